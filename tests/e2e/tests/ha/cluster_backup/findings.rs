//! The advice about backups and lost data, and the alerts of a restored cluster.

use corten_e2e::advice::{Advice, wait_until_gone};
use corten_e2e::alerts::Webhook;

use super::*;

fn configure(host: &Sandbox, repository: &Repository, interval: &str) -> Result<()> {
    let set = corten(host, &format!("config set backup-interval {interval} backup-repository"));
    set.args([&repository.dir, Path::new("backup-password-file"), &repository.password]).run().map(drop)
}

fn fail_a_backup(host: &Sandbox, repository: &Repository) -> Result<()> {
    let password = fs::read(&repository.password)?;
    fs::write(&repository.password, "wrong")?;
    repository.backup(host, "create").fail()?;
    Ok(fs::write(&repository.password, password)?)
}

#[test]
fn the_advice_for_stale_backups_shows_what_prevents_them() {
    check(1, 1, |lan, repository| {
        let host = lan.server();
        configure(host, repository, "1s")?;
        let error = Advice::of(host, "BackupStale")?.command(host, "backup create")?.fail()?;
        ensure!(error.contains("this server does not have"), "{error}");
        fs::create_dir(&repository.dir)?;
        ["BackupStale", "BackupMissing"].iter().try_for_each(|cause| wait_until_gone(host, cause))
    });
}

#[test]
fn the_advice_for_missing_failed_and_damaged_backups_removes_their_findings() {
    check(1, 1, |lan, repository| {
        let host = lan.server();
        fs::create_dir(&repository.dir)?;
        configure(host, repository, "0")?;
        Advice::of(host, "BackupMissing")?.command(host, "backup create")?.run()?;
        wait_until_gone(host, "BackupMissing")?;

        fail_a_backup(host, repository)?;
        Advice::of(host, "BackupFailed")?.command(host, "backup create")?.run()?;
        wait_until_gone(host, "BackupFailed")?;

        let data = repository.dir.join("data");
        let aside = repository.dir.with_file_name("aside");
        fs::rename(&data, &aside)?;
        let error = corten(host, "backup verify").fail()?;
        ensure!(error.contains("is damaged") && !error.contains("panicked"), "{error}");
        fs::rename(&aside, &data)?;
        Advice::of(host, "BackupDamaged")?.command(host, "backup verify")?.run()?;
        wait_until_gone(host, "BackupDamaged")
    });
}

#[test]
fn the_advice_for_a_lost_volume_restores_it() {
    check(1, 1, |lan, repository| {
        let host = lan.server();
        start_counter(host, "node-1", &json!({}), &json!({}))?;
        sh(host, NAMESPACE, "echo saved | tee /a/note /b/note")?;
        fs::create_dir(&repository.dir)?;
        configure(host, repository, "0")?;
        corten(host, "backup create").run()?;
        sh(host, NAMESPACE, "echo later | tee /a/note /b/note")?;
        fs::rename(volume_dir(host, host, "a")?, host.data_dir().join("agent/lost"))?;
        kubectl(host, &["delete", "pod", "counter-0"])?;

        let restore = Advice::of(host, "VolumeMountFailed")?.command(host, "backup restore")?;
        restore.in_terminal().input("y\n").run()?;
        wait_until_gone(host, "VolumeMountFailed")?;
        assert_eq!(eventually("the pod runs", TIMEOUT, || sh(host, NAMESPACE, "cat /a/note"))?, "saved");
        assert_eq!(sh(host, NAMESPACE, "cat /b/note")?, "later");
        Ok(())
    });
}

#[test]
fn a_restored_cluster_sends_its_own_problems_unless_it_is_passive_and_repeats_no_resolution() {
    check(2, 1, |lan, repository| {
        let [original, trial] = &lan.hosts[..] else { unreachable!() };
        let webhook = Webhook::start(&lan.outside)?;
        let urls = format!("alert-url {} alert-heartbeat-url {}", webhook.url("/"), webhook.url("/secret"));
        corten(original, &format!("config set {urls}")).run()?;
        configure(original, repository, "0")?;
        repository.backup(original, "create").run()?;
        fail_a_backup(original, repository)?;
        kubectl(original, &["create", "service", "clusterip", "web", "--tcp=80"])?;
        let firing = ["firing BackupFailed cluster/local", "firing NoMatchingPods service/web"];
        assert_eq!(webhook.wait_for_alerts(2)?, firing);

        // Both alerts are in the backup, and end after it. Only the Service returns with it.
        repository.backup(original, "create").run()?;
        let snapshot = lan.outside.dir().join("cluster.snapshot");
        corten(original, "snapshot save").args([&snapshot]).run()?;
        kubectl(original, &["delete", "service", "web"])?;
        let mut expected = webhook.wait_for_alerts(4)?;
        corten(original, "down").run()?;

        let heartbeats = webhook.requests("/secret").len();
        let output = repository.backup(trial, "restore latest --node-name node-2 --trial").run()?;
        ensure!(!output.contains("/secret"), "{output}");
        trial.start()?;
        // An active cluster would report the Service within this time.
        std::thread::sleep(std::time::Duration::from_secs(80));
        assert_eq!((webhook.wait_for_alerts(4)?, webhook.requests("/secret").len()), (expected.clone(), heartbeats));
        ensure!(corten(trial, "status").run()?.contains("PassiveCopy"));
        ensure!(repository.backup(trial, "create").fail()?.contains("passive copy"));
        Advice(output).command(trial, "unset passive")?.run()?;
        expected.insert(1, firing[1].to_owned());
        assert_eq!(webhook.wait_for_alerts(5)?, expected);
        corten(trial, "down").run()?;

        let heartbeats = webhook.requests("/secret").len();
        corten(original, "snapshot restore").args([&snapshot]).run()?;
        original.start()?;
        expected.insert(1, firing[1].to_owned());
        assert_eq!(webhook.wait_for_alerts(6)?, expected);
        ensure!(webhook.requests("/secret").len() > heartbeats, "a recovered cluster keeps its heartbeat");
        Ok(())
    });
}
