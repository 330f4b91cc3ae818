//! A user's kubeconfig with Docker, the dashboard, `corten why` and the audit log.

use std::fs;

use anyhow::{Result, ensure};
use corten_e2e::cluster::TIMEOUT;
use corten_e2e::docker::Host;
use corten_testkit::{Sandbox, eventually};
use serde_json::Value;

use super::{ADD_DEV, root};
use crate::servers::{assert_mentions, check};

#[test]
fn a_token_signs_in_to_the_registry_and_the_dashboard() -> Result<()> {
    let Some(host) = Host::create()? else { return Ok(()) };
    let server = &host.sandbox;
    host.import_images()?;
    host.write("policy", "apiVersion: audit.k8s.io/v1\nkind: Policy\nrules: [{level: RequestResponse}]")?;
    let [policy, audit] = ["policy", "audit"].map(|name| host.work_dir().join(name));
    server
        .up()
        .args(["--detach", "--audit-policy-file"])
        .args([&policy])
        .args(["--audit-log-path"])
        .args([&audit])
        .run()?;
    let sh = |script: &str| {
        host.program(["bash", "-euo", "pipefail", "-c", script])
            .env("CORTEN", server.program())
            .env("R", server.url().replace("https://", ""))
            .env("CURL_CA_BUNDLE", server.data_dir().join("pki/ca.crt"))
            .env("no_proxy", "*")
    };
    let add = format!("umask 022; $CORTEN {ADD_DEV} --kubeconfig $KUBECONFIG > dev.conf; stat -c %a dev.conf");
    assert_eq!(sh(&add).run()?.trim(), "600");

    let dev = |script: &str| sh(&format!("export KUBECONFIG=dev.conf; {script}"));
    let token = dev("kubectl config view --raw -o jsonpath='{.users[0].user.token}' | tee token").run()?;
    let login = dev("docker login $R --username dev --password-stdin < token");
    let push = |namespace| dev(&format!("docker tag busybox $R/{namespace}/app; docker push $R/{namespace}/app"));
    login.run()?;
    push("demo").run()?;
    push("default").fail()?;
    let sign_in =
        dev(r#"link=$($CORTEN dashboard); curl -fsS https://$R/ui/session --json "{\"code\":\"${link#*=}\"}""#);
    let session: Value = serde_json::from_str(&sign_in.run()?)?;
    let pods = dev(&format!("kubectl get pods --token {}", session["token"]));
    pods.run()?;

    root(server, "user revoke dev").run()?;
    assert_mentions(&login.fail()?, &["401"]);
    assert_mentions(&pods.fail()?, &["logged in"]);
    push("demo").fail()?;
    sign_in.fail()?;
    let events = eventually("the audit log names the changes", TIMEOUT, || {
        let events = fs::read_to_string(&audit)?;
        ensure!(events.contains("\"add dev\"") && events.contains("\"revoke dev\""));
        Ok(events)
    })?;
    assert!(!events.contains(token.trim()) && !server.log().contains(token.trim()));
    Ok(())
}

#[test]
fn why_names_an_expiring_user_until_it_is_renewed() {
    const KEY: &str = "/registry/corten-access/v1/users/dev";
    let Some(tools) = Sandbox::tool("CORTEN_ETCD") else { return };
    check(1, |lan| {
        let server = lan.server();
        lan.start_servers(1, &["--etcd-listen=127.0.0.1:2379"])?;
        let why = || root(server, "why").output().map(|output| output.all());
        root(server, ADD_DEV).args(["--ttl=1d"]).run()?;
        assert!(!why()?.contains("user renew"));

        let pki = server.data_dir().join("pki");
        let etcdctl = |args: [&str; 3]| {
            let etcdctl = server.inside([tools.join("etcdctl")]).env("ETCDCTL_CACERT", pki.join("ca.crt"));
            let etcdctl = etcdctl.env("ETCDCTL_CERT", pki.join("admin.crt")).env("ETCDCTL_KEY", pki.join("admin.key"));
            etcdctl.args(["--endpoints=https://127.0.0.1:2379"]).args(args).run()
        };
        let mut record: Value = serde_json::from_str(&etcdctl(["get", KEY, "--print-value-only"])?)?;
        record["tokens"][0]["issued"] = "2020-01-01T00:00:00Z".into();
        etcdctl(["put", KEY, &record.to_string()])?;
        assert_mentions(&why()?, &["valid only until", "corten user renew dev"]);
        root(server, "user renew dev").run()?;
        assert!(!why()?.contains("user renew"));
        Ok(())
    });
}
