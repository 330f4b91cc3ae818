//! `corten migrate` and `corten volume import`, with the export and the data of an application.

use std::fs;

use anyhow::{Result, ensure};
use corten_e2e::cluster::{NAMESPACE, TIMEOUT, kubectl};
use corten_testkit::{Program, Sandbox, eventually};
use serde_json::json;

use super::{check, describe, node_of_counter, sh, start_counter, starts_between, volume_dir};
use crate::objects::corten;

/// Replaces the counter by its migrated export. Returns the report.
fn migrate(server: &Sandbox, options: &[&str]) -> Result<String> {
    let export = kubectl(server, &["get", "all,pvc,configmap,serviceaccount", "-oyaml"])?;
    let migrated = Program::new([server.program()]).args(["migrate"]).args(options).input(export).output()?;
    kubectl(server, &["delete", "statefulset,pod,pvc", "--all"])?;
    server.kubectl(["apply", "--server-side", "-f", "-"]).input(migrated.stdout).run()?;
    Ok(migrated.stderr)
}

#[test]
fn an_export_waits_for_its_data() {
    check(2, 2, |lan, _| {
        let (server, worker) = (lan.server(), &lan.hosts[1]);
        start_counter(server, "node-2", &json!({}), &json!({}))?;
        let report = migrate(server, &[])?;
        ensure!(report.contains("corten volume import") && report.contains("demo/a-counter-0"), "{report}");
        eventually("`why` names the import", TIMEOUT, || {
            let why = server.inside([server.program()]).args(["why", "pod/counter-0", "-n", NAMESPACE, "--kubeconfig"]);
            let why = why.args([server.kubeconfig()]).output()?.all();
            ensure!(why.contains("corten volume import demo/"), "{why}");
            Ok(())
        })?;

        let (data, archive) = (server.dir().join("old"), server.dir().join("old.tar.gz"));
        let script = "mkdir -p $0/d/$(printf %0120d 0); cd $0; echo 5000 > count; echo a > d/f; ln d/f g; ln -s /x d/s
            truncate -s 9M d/sparse; chown -hR 999:70 .; chmod 2750 d; find . -exec touch -h -d @1000 {} +; tar czSf $1 .";
        Program::new(["sh", "-ec", script]).args([&data, &archive]).run()?;
        let refusal = corten(server, "volume import demo/a-counter-0").input("").fail()?;
        ensure!(refusal.contains("empty or incomplete"), "{refusal}");
        corten(server, "volume import demo/a-counter-0").args([&archive]).run()?;
        assert_eq!(describe(&volume_of(server, worker, "a")?)?, describe(&data)?);
        corten(server, "volume import demo/b-counter-0").args([&data]).run()?;
        starts_between(server, NAMESPACE, 5000..=5000)?;
        assert_eq!(node_of_counter(server)?, "node-2");
        Ok(())
    });
}

fn volume_of(server: &Sandbox, host: &Sandbox, name: &str) -> Result<std::path::PathBuf> {
    kubectl(server, &["wait", "--for=jsonpath={.status.phase}=Bound", &format!("pvc/{name}-counter-0")])?;
    volume_dir(server, host, name)
}

#[test]
fn images_are_filled_and_replaced_only_on_request() {
    check(2, 2, |lan, _| {
        let server = lan.server();
        start_counter(server, "node-2", &json!({}), &json!({}))?;
        migrate(server, &["--storage-class", "local-volume"])?;
        let data = server.dir().join("old");
        fs::create_dir_all(&data)?;
        fs::write(data.join("count"), "7000\n")?;
        fs::write(data.join("origin"), "first")?;
        let import = |claim: &str| corten(server, &format!("volume import demo/{claim}-counter-0")).args([&data]);
        import("a").args(["--node", "node-2"]).run()?;
        import("b").args(["--node", "node-2"]).run()?;
        starts_between(server, NAMESPACE, 7000..=7000)?;

        fs::write(data.join("origin"), "second")?;
        ensure!(import("b").fail()?.contains("--yes"));
        ensure!(import("b").args(["--yes", "--node", "node-1"]).fail()?.contains("is on node-2"));
        assert_eq!(sh(server, NAMESPACE, "cat /b/origin")?, "first");
        let output = import("b").args(["--yes"]).timeout(3 * TIMEOUT).run()?;
        ensure!(output.contains("The previous data is in"), "{output}");
        let origins = eventually("the counter runs", 2 * TIMEOUT, || sh(server, NAMESPACE, "cat /a/origin /b/origin"))?;
        assert_eq!(origins, "firstsecond");
        Ok(())
    });
}

#[test]
fn an_import_that_fills_the_disk_changes_nothing() {
    check(2, 1, |lan, _| {
        let (server, worker) = (lan.server(), &lan.hosts[1]);
        worker.limit_disk(128)?;
        lan.join(worker)?;
        let claim = json!({"apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": {"name": "a-counter-0"},
            "spec": {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}}});
        server.kubectl(["-n", NAMESPACE, "create", "-f", "-"]).input(claim.to_string()).run()?;
        let (small, large, archive) =
            (server.dir().join("small"), server.dir().join("large"), server.dir().join("tgz"));
        let script = "mkdir $0 $1; echo first > $0/origin; yes | head -c 160M > $1/origin; tar czf $2 -C $1 .";
        Program::new(["sh", "-ec", script]).args([&small, &large, &archive]).run()?;
        let import = |source| corten(server, "volume import demo/a-counter-0 --yes --node node-2").args([source]);
        import(&small).run()?;
        let volume = volume_of(server, worker, "a")?;
        // The size of a directory is known beforehand, and that of an archive is not.
        for source in [&large, &archive] {
            let error = import(source).timeout(3 * TIMEOUT).fail()?;
            ensure!(error.contains("no data was changed") && error.contains("space"), "{error}");
            assert_eq!(describe(&volume)?, describe(&small)?);
            eventually("the staged files are removed", TIMEOUT, || {
                let disk = rustix::fs::statvfs(worker.data_dir())?;
                ensure!(disk.f_bavail > disk.f_blocks / 2, "{} of {} blocks are free", disk.f_bavail, disk.f_blocks);
                Ok(())
            })?;
        }
        Ok(())
    });
}
