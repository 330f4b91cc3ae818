//! `corten snapshot`, and scheduled snapshots.

pub(crate) mod s3;

use std::fs;
use std::os::unix::fs::PermissionsExt;

use anyhow::{Context, Result, ensure};
use corten_e2e::cluster::{TIMEOUT, apply, get, kubectl};
use corten_e2e::manual::Page;
use corten_testkit::{Lan, Sandbox, eventually};
use serde_json::Value;

use crate::objects::{
    CONFIG_MAPS, config_maps, confine, copy_volumes, corten, create_config_maps, in_sandbox, refuses, start, start_pod,
};

/// The identity and content of the objects that the test created.
fn objects(sandbox: &Sandbox) -> Result<Vec<Value>> {
    let list = get(sandbox, &["configmaps,secrets,serviceaccounts,services,pvc,pv"])?;
    let items = list["items"].as_array().context("no items")?.iter();
    Ok(items.map(|item| [&item["metadata"]["uid"], &item["spec"], &item["data"]].map(Value::clone).into()).collect())
}

fn revision(sandbox: &Sandbox) -> Result<u64> {
    let list: Value = serde_json::from_str(&sandbox.kubectl(["get", "--raw", CONFIG_MAPS]).run()?)?;
    Ok(list["metadata"]["resourceVersion"].as_str().context("no resourceVersion")?.parse()?)
}

/// Checks that a client that has seen this revision must list again.
fn has_expired(sandbox: &Sandbox, seen: u64) -> Result<()> {
    let path = format!("{CONFIG_MAPS}?watch=1&timeoutSeconds=5&resourceVersion={seen}");
    let output = sandbox.kubectl(["get", "--raw", &path]).output()?.all();
    ensure!(output.contains("\"code\":410") || output.contains("(Expired)"), "{output}");
    ensure!(revision(sandbox)? > seen);
    Ok(())
}

/// Returns the locations that `corten snapshot list` prints.
fn list(sandbox: &Sandbox) -> Result<Vec<String>> {
    let rows: Vec<Value> = serde_json::from_str(&corten(sandbox, "snapshot list -o json").run()?)?;
    Ok(rows.iter().filter_map(|row| row["location"].as_str()).map(str::to_owned).collect())
}

/// Waits until retention has replaced a scheduled snapshot, and returns the two that are kept.
fn wait_for_retention(sandbox: &Sandbox) -> Result<Vec<String>> {
    let scheduled =
        || anyhow::Ok(list(sandbox)?.into_iter().filter(|name| name.contains("/node-1_")).collect::<Vec<_>>());
    let first = eventually("a snapshot is saved", TIMEOUT, || scheduled()?.into_iter().next().context("none"))?;
    eventually("it is deleted", TIMEOUT, || {
        let kept = scheduled()?;
        ensure!(kept.len() == 2 && !kept.contains(&first), "{kept:?}");
        Ok(kept)
    })
}

fn wait_for_success(sandbox: &Sandbox, pod: &str) -> Result<String> {
    kubectl(sandbox, &["wait", "--for=jsonpath={.status.phase}=Succeeded", "pod", pod, "--timeout=30s"])?;
    kubectl(sandbox, &["logs", pod])
}

/// Runs docs/operations/snapshots.md. Other tests run its blocks on S3 and on passphrases.
fn manual(old: &Sandbox, new: &Sandbox) -> Result<()> {
    let mut page = Page::load("operations/snapshots.md")?;
    confine(&mut page, old, old)?;
    old.import("v1")?;
    start(old, &["--service-cidr", "10.53.0.0/16"])?;
    eventually("the service account exists", TIMEOUT, || get(old, &["serviceaccount/default"]))?;
    apply(old, "data.yaml")?;
    wait_for_success(old, "writer")?;
    kubectl(old, &["create", "secret", "generic", "password", "--from-literal=value=hunter2"])?;
    kubectl(old, &["create", "service", "clusterip", "web", "--tcp=80"])?;
    create_config_maps(old, "saved", 20, 100_000)?;
    let (saved, token) = (objects(old)?, kubectl(old, &["create", "token", "default"])?);

    page.run(old, "save /mnt/backup/cluster.snapshot")?;
    assert_eq!(fs::metadata(old.dir().join("backup/cluster.snapshot"))?.permissions().mode() & 0o777, 0o600);
    create_config_maps(old, "later", 5, 10)?;
    kubectl(old, &["delete", "secret", "password"])?;
    let seen = revision(old)?;
    page.run(old, "corten down\ncorten snapshot restore")?;
    assert_eq!(objects(old)?, saved);
    has_expired(old, seen)?;

    let seen = revision(old)?;
    page.run(old, "corten store rotate-key")?;
    page.run(old, "corten store verify")?;
    old.terminate()?;
    assert!(page.run(old, "corten store repair")?.contains("Nothing was changed"));
    old.terminate()?;
    page.run(old, "--snapshot-interval 1h")?;
    old.corten("down", [""; 0]).run()?;

    confine(&mut page, new, old)?;
    new.import("v1")?;
    copy_volumes(old, new)?;
    page.run(new, "kubectl get nodes")?;
    assert_eq!(objects(new)?, saved);
    has_expired(new, seen)?;
    assert_eq!(get(new, &["--namespace=default", "service/kubernetes"])?["spec"]["clusterIP"], "10.53.0.1");
    let with_old_kubeconfig =
        |args: &[&str]| new.kubectl(args).env("KUBECONFIG", old.kubeconfig()).args(["--server", &new.url()]);
    with_old_kubeconfig(&["get", "nodes"]).run()?;
    let user =
        new.kubectl(["auth", "whoami", "--token", token.trim(), "--server", &new.url(), "--certificate-authority"]);
    let user = user.args([old.data_dir().join("pki/ca.crt")]).env("KUBECONFIG", "/dev/null").run()?;
    assert!(user.contains("system:serviceaccount:demo:default"), "{user}");
    apply(new, "reader.yaml")?;
    assert_eq!(wait_for_success(new, "reader")?.trim(), "hello");
    page.skip("s3://")?;
    page.skip("encrypted.snapshot")?;
    page.finish()
}

mod smoke {
    use super::*;

    #[test]
    fn the_manual_restores_in_place_and_on_a_new_machine() {
        let Some(mut lan) = Lan::new(2) else { return };
        // Local volumes belong to a node name.
        lan.hosts[1].rename("node-1");
        manual(&lan.hosts[0], &lan.hosts[1]).unwrap();
    }

    #[test]
    fn bad_snapshots_and_wrong_targets_are_refused() {
        let Some(other) = Sandbox::new() else { return };
        in_sandbox(|sandbox| {
            start(sandbox, &[])?;
            let file = |name: &str| sandbox.dir().join(name);
            let restore = |target: &Sandbox, name: &str| corten(target, "snapshot restore").args([file(name)]);
            corten(sandbox, "snapshot save").args([file("good")]).run()?;
            assert!(restore(sandbox, "good").fail()?.contains("is in use"));
            let download = ["get", "--raw", "/corten/v1/snapshot"];
            // Monitoring roles often allow every URL.
            sandbox.kubectl(["create", "clusterrole", "urls", "--verb=get", "--non-resource-url=*"]).run()?;
            sandbox.kubectl(["create", "clusterrolebinding", "a", "--clusterrole=urls", "--user=a"]).run()?;
            assert!(sandbox.kubectl(download).args(["--as=a"]).fail()?.contains("system:masters"));
            sandbox.corten("down", [""; 0]).run()?;

            let good = fs::read(file("good"))?;
            let changed = |offset: usize| [&good[..offset], &[good[offset] ^ 2], &good[offset + 1..]].concat();
            for (content, text) in [
                (good[..good.len() - 1].to_vec(), "truncated"),
                (Vec::new(), "truncated"),
                (changed(good.len() / 2), "corrupt"),
                (changed(8), "format version 3"),
                (b"apiVersion: v1\n".to_vec(), "not a snapshot"),
            ] {
                fs::write(file("bad"), content)?;
                refuses(sandbox, &restore(sandbox, "bad"), text)?;
                restore(&other, "bad").fail()?;
                assert!(!other.data_dir().exists());
            }
            refuses(sandbox, &restore(sandbox, "missing"), "No such file")?;
            refuses(sandbox, &corten(sandbox, "snapshot save").args([sandbox.dir()]), "not a regular file")?;
            other.start()?;
            other.corten("down", [""; 0]).run()?;
            refuses(&other, &restore(&other, "good"), "another cluster")?;
            let settings = fs::read(sandbox.data_dir().join("corten.json"))?;
            fs::write(sandbox.data_dir().join("corten.json"), r#"{"version": 99}"#)?;
            refuses(sandbox, &restore(sandbox, "good"), "format version 99")?;
            fs::write(sandbox.data_dir().join("corten.json"), "{")?;
            let output = restore(sandbox, "good").run();
            fs::write(sandbox.data_dir().join("corten.json"), settings)?;
            output.map(drop)
        });
    }

    #[test]
    fn the_schedule_keeps_the_newest_and_reports_failures() {
        in_sandbox(|sandbox| {
            // A file is in the directory's place.
            let dir = sandbox.dir().join("scheduled");
            fs::write(&dir, "")?;
            start(
                sandbox,
                &["--snapshot-interval=1s", "--snapshot-retention=2", &format!("--snapshot-dir={}", dir.display())],
            )?;
            eventually("the failure is reported", TIMEOUT, || {
                ensure!(corten(sandbox, "snapshot list").fail()?.contains("the last scheduled snapshot failed"));
                Ok(())
            })?;
            fs::remove_file(&dir)?;
            corten(sandbox, "snapshot save").args([dir.join("manual.snapshot")]).run()?;
            create_config_maps(sandbox, "saved", 1, 10)?;
            sandbox.terminate()?;
            sandbox.resume()?;
            wait_for_retention(sandbox)?;
            sandbox.terminate()?;
            let names = list(sandbox)?;
            assert!(names[0].ends_with("manual.snapshot"), "{names:?}");
            corten(sandbox, "snapshot restore").args(names.last()).run()?;
            sandbox.resume()?;
            assert_eq!(config_maps(sandbox, "saved")?, ["saved-000"]);
            Ok(())
        });
    }
}

#[test]
fn one_of_three_servers_is_restored_under_a_new_name_and_grows_again() {
    let Some(lan) = Lan::new(5) else { return };
    let test = || {
        let [first, second, third, new, joining] = &lan.hosts[..] else { unreachable!() };
        lan.start_servers(3, &[])?;
        kubectl(first, &["create", "namespace", "demo"])?;
        create_config_maps(first, "saved", 3, 10)?;
        let (current, stale) = (second.dir().join("current"), second.dir().join("stale"));
        let output = corten(second, "snapshot save").args([&current]).output()?;
        ensure!(output.code == 0 && !output.all().contains("no quorum"), "{}", output.all());
        first.kill()?;
        third.kill()?;
        let output = corten(second, "snapshot save").args([&stale]).output()?;
        ensure!(output.code == 0 && output.all().contains("no quorum"), "{}", output.all());
        second.kill()?;

        corten(new, "snapshot restore").args([&stale]).run()?;
        new.start()?;
        joining.join_as_server(new)?.run()?;
        assert_eq!(config_maps(joining, "saved")?.len(), 3);
        let names: Vec<String> = corten_e2e::servers::members(joining)?.into_iter().map(|member| member.name).collect();
        assert_eq!(names, ["node-4", "node-5"]);
        anyhow::Ok(())
    };
    test().unwrap();
}

#[test]
fn scheduled_snapshots_do_not_fill_the_disk() {
    in_sandbox(|sandbox| {
        sandbox.limit_disk(128)?;
        start(sandbox, &["--snapshot-interval=1s", "--snapshot-retention=2"])?;
        wait_for_retention(sandbox)?;
        let spare = sandbox.data_dir().join("spare");
        fs::write(&spare, vec![0; 8 << 20])?;
        sandbox.fill_disk()?;
        fs::remove_file(spare)?;
        eventually("the snapshot is refused", TIMEOUT, || {
            let output = corten(sandbox, "snapshot list").output()?.all();
            ensure!(output.contains("would stay free"), "{output}");
            Ok(())
        })?;
        assert_eq!(list(sandbox)?.len(), 2);
        sandbox.free_disk()?;
        wait_for_retention(sandbox).map(drop)
    });
}

#[test]
fn a_passphrase_protects_manual_and_scheduled_snapshots() {
    in_sandbox(|sandbox| {
        let mut page = Page::load("operations/snapshots.md")?;
        confine(&mut page, sandbox, sandbox)?;
        sandbox.start()?;
        page.run(sandbox, "encrypted.snapshot")?;
        let plain = sandbox.dir().join("plain.snapshot");
        corten(sandbox, "snapshot save").args([&plain]).run()?;
        sandbox.terminate()?;
        let (right, wrong) = (sandbox.dir().join("snapshot-passphrase"), sandbox.dir().join("wrong"));
        fs::write(&wrong, "wrong")?;
        start(sandbox, &["--snapshot-interval=1s", &format!("--snapshot-passphrase-file={}", right.display())])?;
        let scheduled = eventually("a snapshot is saved", 2 * TIMEOUT, || list(sandbox)?.pop().context("none"))?;
        sandbox.terminate()?;
        for file in [sandbox.dir().join("backup/encrypted.snapshot"), scheduled.into()] {
            let restore = || corten(sandbox, "snapshot restore").args([&file]);
            refuses(
                sandbox,
                &restore().args(["--snapshot-passphrase-file"]).args([&wrong]),
                "passphrase is missing or wrong",
            )?;
            assert!(!restore().run()?.contains("passphrase was not used"));
        }
        assert!(corten(sandbox, "snapshot restore").args([&plain]).run()?.contains("passphrase was not used"));
        Ok(())
    });
}

#[test]
fn a_worker_follows_a_restored_server() {
    let Some(lan) = Lan::new(2) else { return };
    let test = || {
        let (server, worker) = (lan.server(), &lan.hosts[1]);
        worker.import("v1")?;
        start(server, &[])?;
        lan.join(worker)?;
        server.kubectl(["cordon", server.node_name()]).run()?;
        let (kept, file) = (start_pod(server, "kept", &[])?, server.dir().join("snapshot"));
        corten(server, "snapshot save").args([&file]).run()?;
        let discarded = start_pod(server, "discarded", &[])?;
        assert!(corten(worker, "snapshot restore").args([&file]).fail()?.contains("is a worker"));
        server.kill()?;
        corten(server, "snapshot restore").args([&file]).run()?;
        server.resume()?;
        eventually("the later pod stops", 2 * TIMEOUT, || {
            ensure!(!discarded.exists());
            Ok(())
        })?;
        start_pod(server, "new", &[])?;
        assert!(kept.exists());
        anyhow::Ok(())
    };
    test().unwrap();
}
