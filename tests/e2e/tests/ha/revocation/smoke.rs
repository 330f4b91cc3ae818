//! The main path, for the default profile.

use std::fs;

use anyhow::Result;

use super::{ADD_DEV, Client, NODE_LOG, PODS, open, revoke, root, start_pod, token};
use crate::servers::{assert_mentions, check};
use corten_testkit::Lan;

#[test]
fn a_user_and_a_copy_of_admin_conf_are_locked_out_of_every_machine() {
    check(4, |lan| {
        lan.start_servers(3, &[])?;
        lan.join(&lan.hosts[3])?;
        revoke_user(lan)?;
        revoke_admin(lan)
    });
}

fn revoke_user(lan: &Lan) -> Result<()> {
    let [servers @ .., worker] = &lan.hosts[..] else { unreachable!() };
    let kubeconfig = root(&servers[1], ADD_DEV).args(["--cluster-role", "system:kubelet-api-admin"]).run()?;
    assert!(servers.iter().all(|server| kubeconfig.contains(&server.url())), "{kubeconfig}");
    fs::write(lan.outside.kubeconfig(), &kubeconfig)?;
    let kubectl = |command: &str| lan.outside.kubectl(command.split(' '));
    start_pod(&lan.outside, worker)?;
    assert_mentions(&kubectl("run root --privileged --image=localhost/testbox:v1").fail()?, &["baseline"]);
    assert_mentions(&kubectl("get secrets -n kube-system").fail()?, &["Forbidden"]);
    assert_mentions(&root(&servers[2], "history pod/web -n demo").run()?, &[" dev"]);
    assert_mentions(&root(&servers[2], "user list").run()?, &["dev", "active", "edit in demo"]);

    let dev = Client::with_token(lan, token(&kubeconfig)?);
    let docker = Client { lan, options: vec!["-u".to_owned(), format!("dev:{}", token(&kubeconfig)?)] };
    let browser = dev.dashboard_session()?;
    let bind = "create clusterrolebinding robot --clusterrole=cluster-admin --serviceaccount=demo:default";
    servers[0].kubectl(bind.split(' ')).run()?;
    let robot = Client::with_token(lan, &kubectl("create token default --duration=8760h").run()?);
    let expect = |code| {
        assert_eq!([robot.status(&servers[2], PODS)?, robot.status(worker, "10250/pods")?], [code; 2]);
        for server in servers {
            assert_eq!(
                [dev.status(server, PODS)?, browser.status(server, PODS)?, docker.status(server, "6443/v2/")?],
                [code; 3]
            );
        }
        lan.hosts.iter().try_for_each(|host| dev.status(host, "10250/pods").map(|found| assert_eq!(found, code)))
    };
    expect(200)?;
    let mut streams = servers.iter().map(|server| dev.watch(server)).collect::<Result<Vec<_>>>()?;
    streams.extend([
        browser.watch(&servers[2])?,
        dev.stream(&servers[0], &format!("{PODS}/web/log?follow=true"))?,
        dev.stream(worker, NODE_LOG)?,
        robot.watch(&servers[2])?,
        robot.stream(worker, NODE_LOG)?,
        open(lan, &kubectl("port-forward web 8080"), "Forwarding")?,
        open(lan, &kubectl("exec -v=6 web -- /testbox sleep"), "101 Switching")?,
        open(lan, &kubectl("attach -v=6 web").env("KUBECTL_REMOTE_COMMAND_WEBSOCKETS", "false"), "101 Switching")?,
    ]);
    let bystander = Client::with_certificate(lan, &servers[0].data_dir().join("pki/admin"))?.watch(&servers[0])?;

    assert_mentions(
        &revoke(&root(&servers[0], "user revoke dev"), streams)?,
        &["4 of 4 machines", "service account tokens"],
    );
    expect(401)?;
    assert_mentions(&kubectl("get pods").fail()?, &["user dev was revoked"]);
    assert!(bystander.is_running()?);

    fs::write(lan.outside.kubeconfig(), root(&servers[0], "user add dev --role view -n demo").run()?)?;
    kubectl("get pod web").run()?;
    assert_mentions(&kubectl("delete pod web").fail()?, &["Forbidden"]);
    expect(401)
}

fn revoke_admin(lan: &Lan) -> Result<()> {
    let [servers @ .., worker] = &lan.hosts[..] else { unreachable!() };
    let remote = |command: &str| {
        let program = lan.outside.inside([lan.outside.program()]).args(command.split(' ')).env("NO_PROXY", "*");
        program.args(["--kubeconfig"]).args([lan.outside.kubeconfig()])
    };
    fs::copy(servers[1].kubeconfig(), lan.outside.kubeconfig())?;
    assert_mentions(&remote("user revoke admin.conf").fail()?, &["as another user"]);
    fs::write(lan.outside.kubeconfig(), remote("user add ops --cluster-role cluster-admin").run()?)?;

    let files = servers[1].data_dir().join("pki/admin");
    let copy = Client::with_certificate(lan, &files)?;
    let browser = copy.dashboard_session()?;
    let streams = vec![copy.watch(&servers[0])?, browser.watch(&servers[2])?, copy.stream(worker, NODE_LOG)?];
    revoke(&remote("user revoke admin.conf"), streams)?;
    let new = Client::with_certificate(lan, &files)?;
    for server in servers {
        assert_eq!(
            [copy.status(server, PODS)?, browser.status(server, PODS)?, new.status(server, PODS)?],
            [401, 401, 200]
        );
        server.kubectl(["logs", "-n", "demo", "web"]).run()?;
    }
    assert_eq!([copy.status(worker, "10250/pods")?, new.status(worker, "10250/pods")?], [401, 200]);
    // With TLS 1.2, the client learns the result within the handshake.
    assert_mentions(&copy.curl(&servers[0], "6444/").args(["--tls-max", "1.2"]).output()?.all(), &["curl: (35)"]);
    Ok(())
}
