//! Copies of built and imported images.

use anyhow::ensure;
use corten_testkit::eventually;
use serde_json::{Value, json};

use super::{TIMEOUT, check, create, expect_lost, holders, import, name_in_workload, run, start, wait_for_copies};
use crate::objects::corten;

const APP: &str = "localhost/app:1";

#[test]
fn nodes_that_cannot_keep_a_copy_are_passed_over_and_the_last_copy_is_announced() {
    check(4, |lan| {
        let [server, full, unshared, spare] = [0, 1, 2, 3].map(|index| &lan.hosts[index]);
        start(lan, 1)?;
        import(server, "v1", APP)?;
        import(server, "v2", "localhost/unused:1")?;
        assert!(!corten(server, "image ls").run()?.contains("COPIES"), "a single node keeps no records");

        full.limit_disk(256)?;
        lan.join(full)?;
        full.fill_disk()?;
        let token = server.token(["create"]).run()?;
        unshared.join(&server.url()).args(["--token", token.trim(), "--disable-image-sharing"]).run()?;
        name_in_workload(server, "app", APP)?;
        eventually("the name is recorded, and its only holder is announced", TIMEOUT, || {
            let output = server.corten("reset", [""; 0]).input("n\n").fail()?;
            ensure!(output.contains(&format!("only node-1 has these images: {APP}\n")), "{output}");
            Ok(())
        })?;

        let deletion = server.kubectl(["delete", "node", "node-1", "--dry-run=server"]).output()?;
        assert_eq!(deletion.stderr, format!("Warning: only node-1 has these images: {APP}\n"));

        lan.join(spare)?;
        wait_for_copies(server, &[APP])?;
        assert_eq!(holders(server, APP)?, ["node-1", "node-4"]);
        assert_eq!(holders(server, "localhost/unused:1")?, ["node-1"]);
        let table = corten(server, "image ls").run()?;
        assert!(table.lines().any(|line| line.starts_with(APP) && line.ends_with(" 2")), "{table}");
        let list: Value = serde_json::from_str(&corten(spare, "image ls -o json").run()?)?;
        assert_eq!(list[0]["nodes"], json!(["node-1", "node-4"]));

        let forged = server.kubectl(["create", "--raw", "/corten/v1/image-copies", "-f", "-"]).input("{}").fail()?;
        assert!(forged.contains("only a node has an inventory"), "{forged}");

        let warning = |name: &str| {
            let output = corten(server, &format!("image rm --force {name}")).output()?;
            ensure!(output.code == 0, "{}", output.all());
            Ok(output.stderr)
        };
        assert_eq!(warning(APP)?, "");
        assert!(warning("localhost/unused:1")?.contains("the last copy of localhost/unused:1"));
        Ok(())
    });
}

#[test]
fn the_later_import_wins_although_the_earlier_one_has_a_later_time() {
    check(2, |lan| {
        let [server, worker] = [0, 1].map(|index| &lan.hosts[index]);
        // An import of an earlier release, on a machine whose clock was centuries ahead.
        import(worker, "v1", APP)?;
        let file = worker.data_dir().join("images/refs/localhost%2Fapp:1");
        let mut reference: Value = serde_json::from_slice(&std::fs::read(&file)?)?;
        reference["import"] = json!({"time": 1_u64 << 60, "manifest": reference["manifest"], "is_copy": false});
        std::fs::write(file, reference.to_string())?;
        start(lan, 1)?;
        lan.join(worker)?;
        eventually("the worker reports its import", TIMEOUT, || {
            ensure!(holders(server, APP)? == ["node-2"]);
            Ok(())
        })?;

        import(server, "v2", APP)?;
        eventually("the server reports its import", TIMEOUT, || {
            ensure!(holders(server, APP)?.len() == 2);
            Ok(())
        })?;
        name_in_workload(server, "app", APP)?;
        eventually("the new import is copied without a pod", TIMEOUT, || {
            let list: Vec<Value> = serde_json::from_str(&corten(worker, "image ls -o json").run()?)?;
            ensure!(list.len() == 2, "{list:?}");
            Ok(())
        })?;
        run(server, "on-worker", worker, APP, "v2")?;
        run(server, "on-server", server, APP, "v2")
    });
}

#[test]
fn after_a_restore_the_workers_images_are_found_and_a_lost_one_is_named() {
    check(2, |lan| {
        let [server, worker] = [0, 1].map(|index| &lan.hosts[index]);
        start(lan, 1)?;
        lan.join(worker)?;
        import(server, "v1", APP)?;
        import(server, "v2", "lost:1")?;
        name_in_workload(server, "app", APP)?;
        name_in_workload(server, "lost", "lost:1")?;
        wait_for_copies(server, &[APP, "docker.io/library/lost:1"])?;
        let snapshot = lan.outside.dir().join("cluster.snapshot");
        corten(server, "snapshot save").args([&snapshot]).run()?;

        server.power_off()?;
        server.corten("reset", ["--yes"]).run()?;
        corten(worker, "image rm --force lost:1").run()?;
        corten(worker, &format!("image tag {APP} localhost/later:1")).run()?;
        corten(server, "snapshot restore").args([&snapshot]).run()?;
        server.start()?;

        name_in_workload(server, "later", "localhost/later:1")?;
        eventually("the server has its copies again", TIMEOUT, || {
            let table = corten(server, "image ls").run()?;
            ensure!(table.contains(APP) && table.contains("localhost/later:1"), "{table}");
            Ok(())
        })?;
        run(server, "found", server, APP, "v1")?;
        create(server, "lost", server, "lost:1")?;
        expect_lost(server, "lost")
    });
}
