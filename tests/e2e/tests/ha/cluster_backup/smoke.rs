//! The main path, on a server and a worker.

use super::*;

pub(super) const FILES: &str =
    "mkdir -p /b/files/empty; cd /b/files; echo text > file; chown 12:34 file; chmod 4750 file; ln file link
    ln -s /etc/passwd outside; mkfifo fifo; echo x > \"$(printf 'odd\\n\\377\\\\')\"; chmod 1777 .
    dd if=/dev/urandom of=sparse bs=1k count=200 seek=2048";

#[test]
fn data_returns_beside_in_place_and_on_a_new_machine() {
    check(3, 2, |lan, repository| {
        let [server, worker, new] = &lan.hosts[..] else { unreachable!() };
        start_counter(server, "node-2", &json!({}), &json!({}))?;
        sh(server, NAMESPACE, FILES)?;
        let files = describe(&volume_dir(server, worker, "b")?.join("files"))?;
        kubectl(server, &["create", "configmap", "settings", "--from-literal=mode=saved"])?;
        let is_warned = || anyhow::Ok(corten(server, "status").run()?.contains("2 volumes have no recent backup"));
        ensure!(is_warned()?);
        let before = count(server)?;
        let output = repository.backup(server, "create").run()?;
        let saved = before..=count(server)?;
        ensure!(output.contains("claim demo/a-counter-0 of node-2, paused for") && !is_warned()?, "{output}");

        repository.restic("check --read-data").run()?;
        let target = lan.outside.dir().join("restic");
        repository.restic("restore latest --target").args([&target]).run()?;
        assert_eq!(describe(&target.join("volumes/demo/b-counter-0/files"))?, files);

        repository.backup(server, "restore latest --namespace demo --into copy").run()?;
        sh(server, NAMESPACE, "rm -r /b/files")?;
        kubectl(server, &["patch", "configmap", "settings", "-p", r#"{"data": {"mode": "changed"}}"#])?;
        let refusal = repository.backup(server, "restore latest --namespace demo").fail()?;
        ensure!(refusal.contains("ConfigMap demo/settings") && refusal.contains("claim demo/b-counter-0"), "{refusal}");
        ensure!(!refusal.contains("StatefulSet") && sh(server, NAMESPACE, "ls /b/files").is_err(), "{refusal}");
        repository.backup(server, "restore latest --namespace demo --yes").run()?;
        for namespace in ["copy", NAMESPACE] {
            starts_between(server, namespace, saved.clone())?;
        }
        assert_eq!(kubectl(server, &["get", "configmap", "settings", "-ojsonpath={.data.mode}"])?, "saved");

        let refusal = corten(server, "volume move demo/a-counter-0 --to node-1").fail()?;
        ensure!(refusal.contains("also uses demo/b-counter-0"), "{refusal}");
        let last = count(server)?;
        corten(server, "volume move demo/a-counter-0 demo/b-counter-0 --to node-1").run()?;
        starts_between(server, NAMESPACE, last..=u64::MAX)?;
        assert_eq!(describe(&volume_dir(server, server, "b")?.join("files"))?, files);
        let rows: Vec<Value> = serde_json::from_str(&corten(server, "volume ls -o json").run()?)?;
        let moved = rows.iter().find(|row| row["claim"] == "demo/b-counter-0").context("not listed")?;
        ensure!(
            moved["node"] == "node-1" && (200 << 10..1 << 20).contains(&moved["usedBytes"].as_u64().unwrap()),
            "{moved}"
        );
        assert_eq!(rows.iter().filter(|row| row["state"] == "Replaced").count(), 4, "{rows:?}");

        destroy(&lan.hosts[..2])?;
        repository.backup(new, "restore latest --node-name node-3").run()?;
        new.start()?;
        starts_between(new, NAMESPACE, saved)?;
        assert_eq!(describe(&volume_dir(new, new, "b")?.join("files"))?, files);
        assert_eq!(new.kubectl(["get", "nodes", "-oname"]).run()?.trim(), "node/node-3");
        Ok(())
    });
}
