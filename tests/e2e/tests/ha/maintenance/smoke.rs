//! One server and one worker.

use std::fs;

use anyhow::ensure;
use corten_e2e::advice::Advice;
use corten_e2e::cluster::{TIMEOUT, kubectl};
use corten_e2e::publisher::{Publisher, trusted_key};
use corten_testkit::eventually;

use super::{CRASH, containers, ensure_runs, mentions, on_cluster, status, upgrade, upgrade_to, wait_until_clean};
use crate::objects::{config_maps, corten, create_config_maps, start_pod};

#[test]
fn a_cluster_refuses_bad_releases_survives_a_crash_and_upgrades() {
    on_cluster(1, 1, &[], |lan, publisher| {
        let [server, worker] = [0, 1].map(|index| &lan.hosts[index]);
        let old = lan.outside.program();
        worker.import("v1")?;
        kubectl(server, &["cordon", server.node_name()])?;
        start_pod(server, "kept", &[])?;
        let before = containers(server)?;
        let own_file = server.data_dir().join("upgrade/before.tar.gz");
        fs::create_dir_all(server.data_dir().join("upgrade"))?;
        fs::write(&own_file, "an operator's copy")?;

        let stranger = Publisher::new(&lan.outside.dir().join("stranger"))?;
        let truncated = publisher.publish_script("truncated", CRASH, |_| {})?;
        fs::write(truncated.join("corten.tar.gz"), "half")?;
        let other_architecture = publisher.publish_script("other", CRASH, |manifest| {
            manifest.servers = manifest.servers.values().map(|server| ("s390x".to_owned(), server.clone())).collect();
        })?;
        for (release, refusal) in [
            (stranger.publish_script("forged", CRASH, |_| {})?, "matches no trusted key"),
            (truncated, "corten.tar.gz is truncated: it has 4 of"),
            (other_architecture, "node-2: the release has no program for"),
            (publisher.publish_script("far", CRASH, |it| it.version = "0.99.0".into())?, "cannot skip to 0.99.0"),
            (publisher.publish_script("past", CRASH, |it| it.version = "0.1.0".into())?, "0.1.0 is older than"),
        ] {
            mentions(&upgrade_to(server, &release).fail()?, &[refusal])?;
        }
        let crashing = publisher.publish_script("crashing", CRASH, |_| {})?;
        fs::copy(stranger.key(), trusted_key(worker))?;
        mentions(&upgrade_to(server, &crashing).fail()?, &["node-2: the release does not verify"])?;
        fs::copy(publisher.key(), trusted_key(worker))?;
        mentions(
            &upgrade_to(server, &crashing).args(["--dry-run"]).run()?,
            &["node-1", "node-2", "Nothing was changed"],
        )?;
        mentions(&upgrade(server, "rollback").fail()?, &["there is no upgrade"])?;
        ensure!(status(server)?["upgrade"].is_null());
        wait_until_clean(&lan.hosts)?;

        mentions(
            &upgrade_to(server, &crashing).fail()?,
            &["has stopped: node-1: the new binary has failed", "SIGSEGV"],
        )?;
        ensure_runs(&lan.hosts, old)?;
        mentions(&Advice::of(server, "UpgradeStopped")?.0, &["corten upgrade rollback"])?;
        mentions(&upgrade(server, "finalize").fail()?, &["is stopped"])?;

        let release = publisher.publish_build("next", old)?;
        let new = publisher.binary("next")?;
        mentions(&upgrade_to(server, &release.join("corten.tar.gz")).run()?, &["The cluster runs", "(next)"])?;
        ensure_runs(&lan.hosts, &new)?;
        ensure!(server.data_dir().join("corten-upgrade").is_dir());
        mentions(&corten(server, "snapshot list").run()?, &[".snapshot"])?;
        mentions(&upgrade_to(server, &crashing).fail()?, &["(next) is open"])?;
        worker.terminate()?;
        worker.resume()?;
        ensure_runs([worker], &new)?;

        create_config_maps(server, "upgraded", 1, 10)?;
        mentions(&upgrade(server, "rollback").run()?, &["is rolled back"])?;
        ensure_runs(&lan.hosts, old)?;
        ensure!(config_maps(server, "upgraded")?.len() == 1);
        wait_until_clean(&lan.hosts)?;

        // From a laptop, which alone reaches the release.
        let laptop = &lan.outside;
        let serve =
            laptop.inside(["python3", "-um", "http.server", "--bind=127.0.0.1", "--directory"]).args([&release]);
        let _web = laptop.in_background(&serve, &laptop.dir().join("web.log"))?;
        eventually("it is served", TIMEOUT, || {
            mentions(&fs::read_to_string(laptop.dir().join("web.log"))?, &["Serving"])
        })?;
        let remote = laptop.inside([old]).args(["upgrade", "http://127.0.0.1:8000", "--kubeconfig"]);
        remote.args([server.kubeconfig()]).env("NO_PROXY", "*").timeout(8 * TIMEOUT).run()?;
        mentions(&upgrade(server, "finalize").run()?, &["is finalized"])?;
        for host in &lan.hosts {
            ensure_runs([host], host.program())?;
        }
        ensure_runs(&lan.hosts, &new)?;
        mentions(&upgrade(server, "rollback").fail()?, &["is final", ".snapshot"])?;
        wait_until_clean(&lan.hosts)?;
        assert_eq!(containers(server)?, before);
        ensure!(own_file.exists(), "the operator's file was deleted");
        Ok(())
    });
}
