//! Growing a cluster that the first release created, and the alerts during an upgrade.

use std::time::Duration;

use anyhow::{Result, ensure};
use corten_e2e::advice::{finding, wait_until_gone};
use corten_e2e::alerts::Webhook;
use corten_e2e::cluster::{apply, from_client, kubectl};
use corten_e2e::releases;
use corten_e2e::servers::leader;
use corten_testkit::{Lan, Program};

use super::{assert_mentions, check, containers, create_namespace, deploy, read, schedule_pod, start, write};

#[test]
fn a_server_of_the_release_grows_to_three_without_restarting_a_container() {
    let Some(released) = releases::binary(releases::FIRST) else { return };
    check(3, |lan| {
        let current = lan.hosts[0].set_program(&released);
        let server = lan.server();
        // The release executes its shim from the run directory.
        Program::new(["mount", "-o", "remount,exec"]).args(server.run_dir().parent()).run()?;
        lan.hosts.iter().try_for_each(|host| host.import("v1").map(drop))?;
        let root = format!("/{}", server.name());
        let up = server.corten("up", ["--detach", "--node-name=node-1", "--cgroup-root", &root, "--kubeconfig"]);
        up.args([server.kubeconfig()]).run()?;
        create_namespace(server)?;
        let before = deploy(server)?;
        write(server, "released")?;
        server.kill()?;

        lan.hosts[0].set_program(&current);
        lan.start_servers(3, &[])?;
        let first = leader(&lan.hosts)?;
        assert_eq!(containers(&lan.hosts[2])?, before);
        from_client(&lan.hosts[2], &["get", "http://web/"])?;

        let [old, survivor, other] = [0, 1, 2].map(|distance| &lan.hosts[(first + distance) % 3]);
        old.kill()?;
        leader(&lan.hosts)?;
        read(survivor, "released")?;
        schedule_pod(survivor, "new", other)
    });
}

#[test]
fn mixed_versions_are_a_risk_and_send_no_alert() {
    let Some(released) = releases::binary(releases::THIRD) else { return };
    check(4, |lan| {
        lan.hosts.iter_mut().for_each(|host| drop(host.set_program(&released)));
        start(lan, 3)?;
        lan.join(&lan.hosts[3])?;
        apply(lan.server(), "alerts.yaml")?;
        lan.server().kubectl(["rollout", "status", "statefulset/db"]).run()?;
        let webhook = Webhook::start(&lan.outside)?;
        let options = ["--alert-url", &webhook.url("/"), "--alert-heartbeat-url", &webhook.url("/beat")];
        (0..2).try_for_each(|index| upgrade(lan, index, &options))?;
        if leader(&lan.hosts[..3])? == 2 {
            lan.hosts[2].terminate()?;
            leader(&lan.hosts[..3])?;
            lan.hosts[2].resume()?;
        }
        stays_quiet(&webhook)?;
        assert_mentions(&finding(lan.server(), "VersionSkew")?.to_string(), &["0.2.0: node-3, node-4"]);
        upgrade(lan, 2, &options)?;
        stays_quiet(&webhook)?;
        upgrade(lan, 3, &[])?;
        wait_until_gone(lan.server(), "VersionSkew")?;

        kubectl(lan.server(), &["create", "service", "clusterip", "broken", "--tcp=80"])?;
        assert_eq!(webhook.wait_for_alerts(1)?, ["firing NoMatchingPods service/broken"]);
        Ok(())
    });
}

fn upgrade(lan: &mut Lan, index: usize, options: &[&str]) -> Result<()> {
    let host = &mut lan.hosts[index];
    host.terminate()?;
    host.set_program(lan.outside.program());
    host.corten("up", ["--detach"]).args(options).run()?;
    leader(&lan.hosts[..3]).map(drop)
}

/// Waits longer than a finding must last. The heartbeats show that a leader examines the cluster meanwhile.
fn stays_quiet(webhook: &Webhook) -> Result<()> {
    let before = webhook.requests("/beat").len();
    std::thread::sleep(Duration::from_secs(85));
    ensure!(webhook.requests("/beat").len() > before, "there was no heartbeat");
    ensure!(webhook.alerts("/").is_empty(), "{:#?}", webhook.alerts("/"));
    Ok(())
}
