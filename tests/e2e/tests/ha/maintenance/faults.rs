//! Upgrades with dead machines, power cuts, full disks and restores.

use std::fs;
use std::time::Duration;

use anyhow::{Result, ensure};
use corten_e2e::alerts::Webhook;
use corten_e2e::cluster::{TIMEOUT, kubectl};
use corten_e2e::failover::{power_off, power_on};
use corten_e2e::publisher::{Publisher, trusted_key};
use corten_e2e::servers::leader;
use corten_testkit::{Lan, Sandbox, eventually};

use super::{CRASH, ensure_runs, mentions, on_cluster, status, upgrade, upgrade_to, wait_for_state, wait_until_clean};
use crate::external_etcd::Etcd;
use crate::objects::{config_maps, corten, create_config_maps};

fn wait_for_upgrade(server: &Sandbox, state: &str) -> Result<()> {
    eventually(&format!("the upgrade is {state}"), 8 * TIMEOUT, || {
        let status = status(server)?;
        ensure!(status["upgrade"]["state"] == state, "{status}");
        Ok(())
    })
}

#[test]
fn an_upgrade_outlives_its_client_and_the_leader_and_offline_nodes_catch_up() {
    on_cluster(3, 1, &[], |lan, publisher| {
        let release = publisher.publish_build("next", lan.outside.program())?;
        let new = publisher.binary("next")?;
        power_off(lan, 2)?;
        mentions(&upgrade_to(lan.server(), &release).fail()?, &["the cluster is unhealthy", "server node-3"])?;
        power_on(lan, 2)?;
        power_off(lan, 3)?;
        let problems = || anyhow::Ok(corten(lan.server(), "status").output()?.all());
        eventually("the others miss the worker", TIMEOUT, || mentions(&problems()?, &["PeerUnreachable"]))?;

        let leading = leader(&lan.hosts[..3])?;
        let followers = Vec::from_iter((0..3).filter(|index| *index != leading).map(|index| &lan.hosts[index]));
        // The leader also has the only upload.
        let output = lan.outside.dir().join("upgrade.log");
        let client = lan.outside.in_background(&upgrade_to(&lan.hosts[leading], &release), &output)?;
        wait_for_state(followers[1], followers[0], "running")?;
        drop(client);
        power_off(lan, leading)?;
        wait_for_upgrade(followers[0], "upgraded")?;
        ensure_runs(followers.iter().copied(), &new)?;

        power_on(lan, leading)?;
        wait_for_state(followers[0], &lan.hosts[leading], "running")?;
        mentions(&upgrade(followers[0], "finalize").run()?, &["is finalized", "catch up when they return:\n  node-4"])?;
        let later = publisher.publish_script("later", CRASH, |_| {})?;
        mentions(&upgrade_to(followers[0], &later).fail()?, &["some nodes have not finished"])?;
        power_on(lan, 3)?;
        wait_for_state(followers[0], &lan.hosts[3], "installed")?;
        ensure_runs(&lan.hosts, &new)?;
        wait_until_clean(&lan.hosts)
    });
}

#[test]
fn a_release_that_exits_or_hangs_is_abandoned_within_the_supervised_process() {
    on_cluster(1, 0, &[], |lan, publisher| {
        let server = lan.server();
        server.terminate()?;
        let supervised = server.in_background(&server.corten("up", [""; 0]), &server.dir().join("run.log"))?;
        eventually("the server is up", TIMEOUT, || status(server))?;
        for (name, script, cause) in [
            ("exits", "exit 0", "it ended (exit status: 0)"),
            ("refuses", r#"echo '{"failed": "the store is too old"}'; exit 1"#, "the store is too old"),
            ("hangs", "exec sleep 600", "did not respond within 75 s"),
        ] {
            mentions(&upgrade_to(server, &publisher.publish_script(name, script, |_| {})?).fail()?, &[cause])?;
            ensure_runs([server], lan.outside.program())?;
        }
        upgrade_to(server, &publisher.publish_build("next", lan.outside.program())?).run()?;
        assert_eq!(server.pid()?.cast_unsigned(), supervised.pid());
        server.terminate()?;
        assert_eq!(supervised.wait(TIMEOUT)?, 0);
        Ok(())
    });
}

#[test]
fn a_release_whose_ingress_proxy_does_not_start_is_abandoned_with_an_alert() {
    on_cluster(1, 0, &[], |lan, publisher| {
        let (server, webhook) = (lan.server(), Webhook::start(&lan.outside)?);
        corten(server, &format!("config set alert-url {}", webhook.url("/"))).run()?;
        let release = publisher.publish_build("next", lan.outside.program())?;
        kubectl(server, &["create", "ingress", "web", "--rule=web.test/=web:80"])?;
        let get = lan.outside.inside(["curl", "-si", "--noproxy", "*"]).args([format!("http://{}", server.address())]);
        eventually("the proxy responds", TIMEOUT, || mentions(&get.run()?, &["HTTP/1.1 404"]))?;
        // A new proxy process needs this name for its socket.
        let obstacle = server.run_dir().join("proxy.new");
        fs::create_dir(&obstacle)?;
        mentions(&upgrade_to(server, &release).fail()?, &["the new binary has failed", "the ingress proxy failed"])?;
        ensure_runs([server], lan.outside.program())?;
        mentions(&get.run()?, &["HTTP/1.1 404"])?;
        let wait_for_alert = |state: &str| {
            eventually(&format!("the alert is {state}"), 4 * TIMEOUT, || {
                let alerts = webhook.alerts("/");
                ensure!(alerts.iter().any(|it| it["cause"] == "UpgradeStopped" && it["state"] == state), "{alerts:?}");
                Ok(())
            })
        };
        wait_for_alert("firing")?;

        fs::remove_dir(obstacle)?;
        upgrade_to(server, &release).run()?;
        ensure_runs([server], &publisher.binary("next")?)?;
        wait_for_alert("resolved")
    });
}

#[test]
fn a_power_cut_in_the_trial_leaves_the_old_binary_and_the_upgrade_continues() {
    on_cluster(1, 0, &[], |lan, publisher| {
        let server = lan.server();
        let release = publisher.publish_build("next", lan.outside.program())?;
        let new = publisher.binary("next")?;
        let parent = server.pid()?;
        let _client = server.in_background(&upgrade_to(server, &release), &server.dir().join("upgrade.log"))?;
        eventually("the trial runs", 4 * TIMEOUT, || ensure_runs([server], &new))?;
        server.inside(["kill", "-KILL", &parent.to_string()]).run()?;
        server.power_off()?;
        mentions(&fs::read_to_string(server.dir().join("bin/.corten-upgrade/selection.json"))?, &["trialStarted"])?;
        server.resume()?;
        wait_for_upgrade(server, "upgraded")?;
        ensure_runs([server], &new)?;

        // Whoever replaces the installed binary decides what runs, as a package manager does.
        let replacement = server.dir().join("bin/replacement");
        fs::copy(lan.outside.program(), &replacement)?;
        fs::rename(replacement, server.program())?;
        server.terminate()?;
        server.resume()?;
        wait_for_upgrade(server, "stopped")?;
        mentions(&upgrade(server, "status").fail()?, &["its binary was replaced"])?;
        ensure_runs([server], lan.outside.program())?;
        upgrade(server, "rollback").run()?;
        wait_until_clean(&lan.hosts)
    });
}

#[test]
fn the_cluster_version_rises_only_with_finalize() {
    let Some(etcd) = Sandbox::tool("CORTEN_ETCD") else { return };
    on_cluster(1, 0, &["--etcd-listen=127.0.0.1:2379"], |lan, publisher| {
        let server = lan.server();
        let supported = status(server)?["clusterVersion"].as_u64().unwrap();
        upgrade_to(server, &publisher.publish_build("next", lan.outside.program())?).run()?;
        // Both builds support the same version, so the cluster is made to look as if it had started from the one before.
        let selection = server.dir().join("bin/.corten-upgrade/selection.json");
        let [before, after] = [supported, supported - 1].map(|version| format!("\"clusterVersion\":{version}"));
        fs::write(&selection, fs::read_to_string(&selection)?.replace(&before, &after))?;
        server.terminate()?;
        server.resume()?;
        let pki = server.data_dir().join("pki");
        let put = server.inside([etcd.join("etcdctl")]).args(["--endpoints=https://127.0.0.1:2379", "put"]);
        (put.args(["/registry/corten/version", &(supported - 1).to_string()]))
            .env("ETCDCTL_CACERT", pki.join("ca.crt"))
            .env("ETCDCTL_CERT", pki.join("admin.crt"))
            .env("ETCDCTL_KEY", pki.join("admin.key"))
            .run()?;
        std::thread::sleep(Duration::from_secs(2));
        assert_eq!(status(server)?["clusterVersion"], supported - 1);
        upgrade(server, "finalize").run()?;
        eventually("the cluster version has risen", TIMEOUT, || {
            ensure!(status(server)?["clusterVersion"] == supported);
            Ok(())
        })
    });
}

#[test]
fn a_restore_resumes_no_upgrade_and_a_user_of_a_namespace_starts_none() {
    on_cluster(1, 0, &[], |lan, publisher| {
        let server = lan.server();
        let release = publisher.publish_build("next", lan.outside.program())?;
        let kubeconfig = server.dir().join("editor.conf");
        fs::write(&kubeconfig, corten(server, "user add editor --namespace demo --role admin").run()?)?;
        for words in
            [&["upgrade", release.to_str().unwrap()][..], &["upgrade", "rollback"], &["node", "reboot", "--all"]]
        {
            let command = server.inside([server.program()]).args(words).args(["--kubeconfig"]).args([&kubeconfig]);
            mentions(&command.fail()?, &["cannot post path"])?;
        }

        create_config_maps(server, "kept", 1, 10)?;
        upgrade_to(server, &release).run()?;
        let snapshot = server.dir().join("upgraded.snapshot");
        corten(server, "snapshot save").args([&snapshot]).run()?;
        corten(server, "down").run()?;
        corten(server, "snapshot restore --force").args([&snapshot]).run()?;
        server.resume()?;
        ensure!(status(server)?["upgrade"].is_null() && config_maps(server, "kept")?.len() == 1);
        ensure_runs([server], &publisher.binary("next")?)?;
        let problems = || anyhow::Ok(corten(server, "status").output()?.all());
        eventually("the node reports its binary", TIMEOUT, || mentions(&problems()?, &["ReleaseNotInstalled"]))?;
        upgrade_to(server, &release).run()?;
        ensure!(!problems()?.contains("ReleaseNotInstalled"));
        upgrade(server, "rollback").run()?;
        ensure_runs([server], lan.outside.program())
    });
}

#[test]
fn a_disk_without_room_for_the_release_refuses_it() {
    let Some(mut lan) = Lan::new(1) else { return };
    let mut check = || {
        let publisher = Publisher::new(&lan.outside.dir().join("releases"))?;
        lan.server().limit_disk(200)?;
        publisher.start(&mut lan, 1, &[])?;
        let release = publisher.publish_script("next", CRASH, |manifest| {
            manifest.servers.values_mut().for_each(|server| server.archive.content.size = 150 << 20);
        })?;
        mentions(
            &upgrade_to(lan.server(), &release).fail()?,
            &["/data has 1", "MiB free, and the upgrade needs 215 MiB"],
        )?;
        kubectl(lan.server(), &["create", "namespace", "demo"])?;
        wait_until_clean(&lan.hosts)
    };
    check().unwrap_or_else(|error: anyhow::Error| panic!("{error:?}"));
}

#[test]
fn servers_with_an_external_etcd_upgrade_and_finalize() {
    let Some(mut lan) = Lan::new(2) else { return };
    let mut check = || {
        let publisher = Publisher::new(&lan.outside.dir().join("releases"))?;
        lan.hosts.iter_mut().try_for_each(|host| publisher.install(host))?;
        let Some(etcd) = Etcd::start(&lan.outside)? else { return Ok(()) };
        let [first, second] = [0, 1].map(|index| &lan.hosts[index]);
        etcd.up(first).args(["--release-key"]).args([trusted_key(first)]).timeout(3 * TIMEOUT).run()?;
        second.join_as_server(first)?.args(["--release-key"]).args([trusted_key(second)]).run()?;
        upgrade_to(second, &publisher.publish_build("next", lan.outside.program())?).run()?;
        upgrade(first, "finalize").run()?;
        ensure_runs(&lan.hosts, &publisher.binary("next")?)?;
        wait_until_clean(&lan.hosts)
    };
    check().unwrap_or_else(|error: anyhow::Error| panic!("{error:?}"));
}
