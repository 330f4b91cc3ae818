//! Which data a restore takes, and what it keeps of the present.

use corten_e2e::failover::{power_off, power_on};

use super::*;

fn marker(server: &Sandbox, namespace: &str) -> Result<String> {
    eventually("the counter runs", 2 * TIMEOUT, || sh(server, namespace, "cat /b/marker"))
}

#[test]
fn latest_is_the_last_backup_despite_its_date_and_its_post_hook() {
    check(1, 1, |lan, repository| {
        let server = lan.server();
        let hook = json!({"post.hook.backup.velero.io/command": r#"["test", "!", "-e", "/a/broken"]"#});
        start_counter(server, "node-1", &hook, &json!({}))?;
        sh(server, NAMESPACE, "echo old > /b/marker")?;
        repository.backup(server, "create").run()?;
        repository.restic("rewrite --forget --new-time").args(["2100-01-01 00:00:00"]).run()?;
        sh(server, NAMESPACE, "echo new > /b/marker; touch /a/broken")?;
        let failure = repository.backup(server, "create").fail()?;
        ensure!(failure.contains("is partial") && failure.contains("post.hook"), "{failure}");
        repository.backup(server, "restore latest --namespace demo --into copy").run()?;
        assert_eq!(marker(server, "copy")?, "new");
        Ok(())
    });
}

#[test]
fn a_pinned_backup_outlasts_the_retention() {
    check(1, 1, |lan, repository| {
        let server = lan.server();
        let ids = || {
            anyhow::Ok(Vec::from_iter(repository.list(server)?.iter().map(|it| it["id"].as_str().unwrap().to_owned())))
        };
        for words in ["create --pin", "create", "pin latest", "create", "create"] {
            repository.backup(server, words).run()?;
        }
        let all = ids()?;
        repository.backup(server, &format!("unpin {}", all[1])).run()?;
        corten(server, "config set backup-keep-hourly 0 backup-keep-daily 0 backup-keep-weekly 0").run()?;
        repository.backup(server, "prune").run()?;
        assert_eq!(ids()?, [&*all[0], &*all[3]]);
        repository.restic("check").run().map(drop)
    });
}

#[test]
fn a_namespace_that_was_created_again_gets_its_level_and_hears_of_its_retained_volume() {
    check(1, 1, |lan, repository| {
        let server = lan.server();
        start_counter(server, "node-1", &json!({}), &json!({}))?;
        kubectl(server, &["label", "namespace", NAMESPACE, "pod-security.kubernetes.io/enforce=baseline"])?;
        sh(server, NAMESPACE, "echo saved > /b/marker")?;
        repository.backup(server, "create").run()?;
        let volume = kubectl(server, &["get", "pvc", "b-counter-0", "-ojsonpath={.spec.volumeName}"])?;
        kubectl(server, &["patch", "pv", &volume, "-p", r#"{"spec": {"persistentVolumeReclaimPolicy": "Retain"}}"#])?;
        server.kubectl(["delete", "namespace", NAMESPACE]).timeout(2 * TIMEOUT).run()?;
        kubectl(server, &["create", "namespace", NAMESPACE])?;

        let output = repository.backup(server, "restore latest --namespace demo --yes").output()?;
        ensure!(
            output.code == 0 && output.stderr.contains(&format!("the retained volume {volume}")),
            "{}",
            output.all()
        );
        assert_eq!(marker(server, NAMESPACE)?, "saved");
        let privileged = ["-n", NAMESPACE, "run", "p", "--image=busybox", "--privileged", "--dry-run=server"];
        ensure!(server.kubectl(privileged).fail()?.contains("violates PodSecurity"));
        Ok(())
    });
}

#[test]
fn a_claim_can_be_skipped_or_enlarged() {
    check(1, 1, |lan, repository| {
        let server = lan.server();
        start_counter(server, "node-1", &json!({}), &json!({}))?;
        sh(server, NAMESPACE, "echo saved | tee /a/marker > /b/marker")?;
        repository.backup(server, "create").run()?;
        sh(server, NAMESPACE, "echo later | tee /a/marker > /b/marker")?;
        let refusal = repository.backup(server, "restore latest --namespace demo --yes --skip a-counter-0").fail()?;
        ensure!(refusal.contains("pass NAMESPACE/NAME"), "{refusal}");
        let flags = "--skip demo/a-counter-0 --size demo/b-counter-0=3Gi";
        repository.backup(server, &format!("restore latest --namespace demo --yes {flags}")).run()?;
        assert_eq!([marker(server, NAMESPACE)?, sh(server, NAMESPACE, "cat /a/marker")?], ["saved", "later"]);
        let volume = kubectl(server, &["get", "pvc", "b-counter-0", "-ojsonpath={.spec.volumeName}"])?;
        assert_eq!(kubectl(server, &["get", "pv", &volume, "-ojsonpath={.spec.capacity.storage}"])?, "3Gi");
        Ok(())
    });
}

#[test]
fn holes_are_skipped_and_return() {
    check(2, 2, |lan, repository| {
        let server = lan.server();
        start_counter(server, "node-2", &json!({}), &json!({}))?;
        // Reading 200 GiB would exceed each command's timeout.
        let write =
            "mkdir /b/d; cd /b/d; for at in 0 3 9000; do echo $at | dd of=small bs=4k seek=$at conv=notrunc; done
            truncate -s 50000001 small; cp small huge; truncate -s 200G huge; echo end >> huge";
        sh(server, NAMESPACE, write)?;
        let read =
            "cd /b/d; md5sum small; stat -c %s huge; head -c 50000001 huge | md5sum; dd if=huge bs=1M skip=204800";
        let expected = sh(server, NAMESPACE, read)?;
        repository.backup(server, "create").run()?;
        // The second one takes the file from the first.
        repository.backup(server, "create").run()?;
        repository.backup(server, "prune").run()?;
        repository.restic("check --read-data").run()?;
        let target = lan.outside.dir().join("restic");
        repository
            .restic("restore latest:/volumes/demo/b-counter-0/d --include /small --target")
            .args([&target])
            .run()?;
        ensure!(fs::read(target.join("small"))? == fs::read(volume_dir(server, &lan.hosts[1], "b")?.join("d/small"))?);

        repository.backup(server, "restore latest --namespace demo --into copy").run()?;
        corten(server, "volume move demo/a-counter-0 demo/b-counter-0 --to node-1").run()?;
        for namespace in ["copy", NAMESPACE] {
            assert_eq!(eventually("the counter runs", 2 * TIMEOUT, || sh(server, namespace, read))?, expected);
        }
        Ok(())
    });
}

#[test]
fn an_original_that_returns_leaves_the_address_and_the_backups_to_its_replacement() {
    check(2, 1, |lan, repository| {
        let [original, restored] = &lan.hosts[..] else { unreachable!() };
        let announces =
            |host: &Sandbox| anyhow::Ok(!host.inside(["ip", "route", "show", "172.30.0.240"]).run()?.trim().is_empty());
        corten(original, "config set load-balancer-pool 172.30.0.240-172.30.0.240 backup-keep-hourly 0").run()?;
        corten(original, "config set backup-keep-daily 0 backup-keep-weekly 0").run()?;
        kubectl(original, &["create", "service", "loadbalancer", "web", "--tcp=80"])?;
        eventually("the original announces", TIMEOUT, || announces(original)?.then_some(()).context("it does not"))?;
        repository.backup(original, "create").run()?;
        power_off(lan, 0)?;
        repository.backup(restored, "restore latest --node-name node-2").run()?;
        restored.start()?;
        eventually("the copy announces", TIMEOUT, || announces(restored)?.then_some(()).context("it does not"))?;
        repository.backup(restored, "create").run()?;
        let last = repository.list(restored)?.pop().context("no backup")?;

        power_on(lan, 0)?;
        eventually("the original reports its replacement", TIMEOUT, || {
            let node = kubectl(original, &["get", "node", "node-1", "-ojson"])?;
            node.contains("LoadBalancerAddressTakenOver").then_some(()).context("it does not")
        })?;
        ensure!(announces(restored)? && !announces(original)?);
        power_off(lan, 1)?;
        // A standby would take over within this time.
        std::thread::sleep(std::time::Duration::from_secs(6));
        ensure!(!announces(original)?);

        repository.backup(original, "create").run()?;
        repository.backup(original, "prune").run()?;
        let kept = repository.list(original)?;
        ensure!(kept.len() == 2 && kept[0] == last, "{kept:?}");
        let warning = repository.backup(original, "list latest").output()?.stderr;
        ensure!(warning.contains(&last["id"].as_str().context("no ID")?[..8]), "{warning}");
        Ok(())
    });
}
