//! PersistentVolumeClaims with real containers: data is deleted only with its claim, and never silently replaced.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use corten_e2e::cluster::{TIMEOUT, apply, get, kubectl, manifest};
use corten_e2e::test_image;
use corten_testkit::{Sandbox, eventually};

const NONE: [&str; 0] = [];

#[test]
fn data_outlives_its_pod_and_is_deleted_with_its_claim() {
    let Some(sandbox) = Sandbox::new() else { return };
    if let Err(error) = run_scenario(&sandbox) {
        panic!("{error:?}");
    }
}

fn run_scenario(sandbox: &Sandbox) -> Result<()> {
    sandbox.import("v1")?;
    sandbox.start()?;
    let snapshot = sandbox.dir().join("empty.snapshot");
    snapshot_command(sandbox, "save", &snapshot)?;
    apply(sandbox, "data.yaml")?;
    phase(sandbox, "pod/writer", "Succeeded")?;
    phase(sandbox, "pvc/data", "Bound")?;
    let dirs = volume_dirs(&sandbox.data_dir())?;
    let [dir] = &dirs[..] else { anyhow::bail!("{dirs:?}") };
    let metadata = fs::metadata(dir.join("kept")).context("the pod's file")?;
    ensure!((metadata.uid(), metadata.gid()) == (1000, 2000), "{} {}", metadata.uid(), metadata.gid());
    a_later_claim_gets_its_data_back_after_a_rollback(sandbox, &snapshot, dir)?;
    fs::write(dir.join("kept"), "original")?;
    // The agent's directory may be a mount point, so the data stays inside it.
    let copy = dir.with_file_name("copy");
    fs::rename(dir, &copy)?;
    a_lost_volume_fails_to_mount(sandbox, dir)?;

    // The claim gets the original data, and the data directory moves.
    sandbox.corten("down", NONE).run()?;
    fs::rename(copy, dir)?;
    let moved = sandbox.dir().join("moved");
    fs::rename(sandbox.data_dir(), &moved)?;
    let corten =
        |args: &[&str]| sandbox.inside([sandbox.program()]).args(args).args(["--data-dir"]).args([&moved]).run();
    let result = corten(&["up", "--detach"]).and_then(|_| data_is_read_and_deleted(sandbox, &moved));
    corten(&["down"])?;
    ensure!(!sandbox.data_dir().exists(), "the previous data directory was created again");
    fs::rename(&moved, sandbox.data_dir())?;
    result
}

fn snapshot_command(sandbox: &Sandbox, verb: &str, file: &Path) -> Result<String> {
    let program = sandbox.inside([sandbox.program()]).args(["snapshot", verb, "--data-dir"]);
    program.args([&sandbox.data_dir(), file]).run()
}

fn a_later_claim_gets_its_data_back_after_a_rollback(sandbox: &Sandbox, snapshot: &Path, dir: &Path) -> Result<()> {
    fs::write(dir.join("later"), "")?;
    sandbox.corten("down", NONE).run()?;
    snapshot_command(sandbox, "restore", snapshot)?;
    sandbox.resume()?;
    apply(sandbox, "data.yaml")?;
    phase(sandbox, "pod/writer", "Succeeded")?;
    kubectl(sandbox, &["delete", "pod", "writer"])?;
    ensure!(volume_dirs(&sandbox.data_dir())? == [dir] && dir.join("later").exists());
    // Otherwise it would be kept when its claim is deleted.
    sandbox.kubectl(["annotate", "pv", "--all", "corten.dev/retain-until-"]).run().map(drop)
}

fn a_lost_volume_fails_to_mount(sandbox: &Sandbox, dir: &Path) -> Result<()> {
    apply(sandbox, "reader.yaml")?;
    eventually("`corten why` reports the loss", TIMEOUT, || {
        let why = sandbox.inside([sandbox.program()]).args(["why", "pod/reader", "-n", "demo", "--kubeconfig"]);
        let report = why.args([sandbox.kubeconfig()]).output()?.all();
        ensure!(report.contains("data is missing on node"), "{report}");
        Ok(())
    })?;
    ensure!(kubectl(sandbox, &["get", "events", "--field-selector=reason=FailedMount"])?.contains("data is missing"));
    ensure!(!dir.exists());
    Ok(())
}

fn data_is_read_and_deleted(sandbox: &Sandbox, data_dir: &Path) -> Result<()> {
    phase(sandbox, "pod/reader", "Succeeded")?;
    ensure!(kubectl(sandbox, &["logs", "reader"])?.trim() == "original");
    phase(sandbox, "pvc/reader-cache", "Bound")?;
    kubectl(sandbox, &["delete", "pod", "reader"])?;
    kubectl(sandbox, &["delete", "pvc", "data"])?;
    eventually("the volumes are deleted", TIMEOUT, || {
        let volumes = sandbox.kubectl(["get", "pv", "-o", "name"]).run()?;
        let left = volume_dirs(data_dir)?;
        ensure!(volumes.is_empty() && left.is_empty(), "{volumes} {left:?}");
        Ok(())
    })
}

/// The documentation shows the manifests tested here.
#[test]
fn the_documentation_is_tested() -> Result<()> {
    let page = fs::read_to_string(concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/applications/storage.md"))?;
    let page = test_image::translate(&page);
    for name in ["data.yaml", "reader.yaml"] {
        let text = fs::read_to_string(manifest(name))?;
        for part in text.split("---\n").filter(|part| !part.contains("kind: Namespace")) {
            ensure!(page.contains(part), "{name}: docs/applications/storage.md does not show\n{part}");
        }
    }
    Ok(())
}

fn volume_dirs(data_dir: &Path) -> Result<Vec<PathBuf>> {
    let dir = data_dir.join("agent/volumes");
    Ok(fs::read_dir(dir)?.flatten().map(|entry| entry.path()).filter(|path| !path.ends_with(".records")).collect())
}

fn phase(sandbox: &Sandbox, object: &str, expected: &str) -> Result<()> {
    eventually(&format!("{object} is {expected}"), TIMEOUT, || {
        let object = get(sandbox, &[object])?;
        ensure!(object["status"]["phase"] == expected, "{}", object["status"]);
        Ok(())
    })
}
