//! PersistentVolumeClaims with real containers: data outlives pods and is deleted with the claim.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::PathBuf;

use anyhow::{Context, Result, ensure};
use corten_e2e::cluster::{TIMEOUT, apply, get, kubectl, manifest};
use corten_testkit::{Sandbox, eventually};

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
    apply(sandbox, "data.yaml")?;
    phase(sandbox, "pod/writer", "Succeeded")?;
    phase(sandbox, "pvc/data", "Bound")?;
    let [dir] = &volume_dirs(sandbox)?[..] else { anyhow::bail!("{:?}", volume_dirs(sandbox)) };
    let metadata = fs::metadata(dir.join("kept")).context("the pod's file")?;
    ensure!((metadata.uid(), metadata.gid()) == (1000, 2000), "{} {}", metadata.uid(), metadata.gid());
    kubectl(sandbox, &["delete", "pod", "writer"])?;
    apply(sandbox, "reader.yaml")?;
    phase(sandbox, "pod/reader", "Succeeded")?;
    ensure!(kubectl(sandbox, &["logs", "reader"])?.trim() == "hello");
    phase(sandbox, "pvc/reader-cache", "Bound")?;
    kubectl(sandbox, &["delete", "pod", "reader"])?;
    kubectl(sandbox, &["delete", "pvc", "data"])?;
    eventually("the volumes are deleted", TIMEOUT, || {
        let volumes = sandbox.kubectl(["get", "pv", "-o", "name"]).run()?;
        let left = volume_dirs(sandbox)?;
        ensure!(volumes.is_empty() && left.is_empty(), "{volumes} {left:?}");
        Ok(())
    })
}

/// The documentation shows the manifests tested here.
#[test]
fn the_documentation_is_tested() -> Result<()> {
    let page = fs::read_to_string(concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/storage.md"))?;
    for name in ["data.yaml", "reader.yaml"] {
        let text = fs::read_to_string(manifest(name))?;
        for part in text.split("---\n").filter(|part| !part.contains("kind: Namespace")) {
            ensure!(page.contains(part), "{name}: docs/storage.md does not show\n{part}");
        }
    }
    Ok(())
}

fn volume_dirs(sandbox: &Sandbox) -> Result<Vec<PathBuf>> {
    let dir = sandbox.data_dir().join("agent/volumes");
    Ok(fs::read_dir(dir)?.flatten().map(|entry| entry.path()).collect())
}

fn phase(sandbox: &Sandbox, object: &str, expected: &str) -> Result<()> {
    eventually(&format!("{object} is {expected}"), TIMEOUT, || {
        let object = get(sandbox, &[object])?;
        ensure!(object["status"]["phase"] == expected, "{}", object["status"]);
        Ok(())
    })
}
