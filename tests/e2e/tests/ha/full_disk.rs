//! A pod fills the disk of the data directory.

use std::fs::File;
use std::io::{self, ErrorKind, Read};
use std::path::{Path, PathBuf};

use anyhow::{Result, bail, ensure};
use corten_e2e::cluster::{TIMEOUT, get, kubectl};
use corten_e2e::servers::{Api, block_on, wait_until_ready};
use corten_testkit::{Sandbox, eventually};
use http::{Method, StatusCode};
use serde_json::json;

use crate::objects::{CONFIG_MAPS, config_maps, corten, create_config_maps, in_sandbox, start, start_pod};

const DISK_MIB: u32 = 128;
const NO_EVICTION: &str = "--eviction-hard=";
const NO_TRANSITION: &str = "--eviction-pressure-transition-period=0";

/// Starts a cluster with the pod `hog`, and returns a file in the pod's volume.
fn start_with_hog(sandbox: &Sandbox, option: &str) -> Result<PathBuf> {
    sandbox.limit_disk(DISK_MIB)?;
    sandbox.import("v1")?;
    start(sandbox, &[option])?;
    Ok(start_pod(sandbox, "hog", &[json!({"name": "scratch", "emptyDir": {}})])?.join("scratch/data"))
}

fn fill(file: &Path) -> Result<()> {
    let mut zeros = io::repeat(0).take(u64::from(DISK_MIB) << 20);
    let result = io::copy(&mut zeros, &mut File::options().create(true).append(true).open(file)?);
    ensure!(result.as_ref().is_err_and(|error| error.kind() == ErrorKind::StorageFull), "{result:?}");
    Ok(())
}

fn is_not_ready(sandbox: &Sandbox) -> Result<()> {
    let response =
        block_on(sandbox, async || Api::new(sandbox, TIMEOUT).await?.send(Method::GET, "/readyz", &json!(null)).await)?;
    ensure!(response.status.is_server_error(), "{response:?}");
    Ok(())
}

/// Creates ConfigMaps until the log segment is used up. Returns the number that were acknowledged.
pub(crate) fn use_up_segment(sandbox: &Sandbox) -> Result<usize> {
    block_on(sandbox, async || {
        let api = Api::new(sandbox, TIMEOUT).await?;
        for number in 0..40 {
            let object =
                json!({"metadata": {"name": format!("large-{number}")}, "data": {"value": "x".repeat(500_000)}});
            let response = api.send(Method::POST, CONFIG_MAPS, &object).await?;
            if response.status != StatusCode::CREATED {
                let is_explained = response.body["message"].as_str().is_some_and(|text| text.contains("is full"));
                ensure!(response.status == StatusCode::SERVICE_UNAVAILABLE && is_explained, "{response:?}");
                return Ok(number);
            }
        }
        bail!("20 MB were accepted on a full disk")
    })
}

/// Fills the disk and the log segment, and restarts with these options. Returns the number of ConfigMaps.
fn restart_on_full_disk(sandbox: &Sandbox, options: &[&str]) -> Result<usize> {
    let file = start_with_hog(sandbox, NO_EVICTION)?;
    fill(&file)?;
    eventually("/readyz fails", TIMEOUT, || is_not_ready(sandbox))?;
    let created = use_up_segment(sandbox)?;
    sandbox.kill()?;
    fill(&file)?;
    corten(sandbox, "store verify").run()?;
    corten(sandbox, "snapshot save").args([sandbox.dir().join("snapshot")]).run()?;
    sandbox.up().args(["--detach"]).args(options).timeout(2 * TIMEOUT).run()?;
    Ok(created)
}

fn is_evicted(sandbox: &Sandbox) -> Result<()> {
    eventually("the pod is evicted", TIMEOUT, || {
        let status = get(sandbox, &["pod/hog"])?["status"].take();
        ensure!(status["reason"] == "Evicted", "{status}");
        Ok(())
    })
}

fn recovers(sandbox: &Sandbox, created: usize) -> Result<()> {
    wait_until_ready(sandbox)?;
    assert_eq!(config_maps(sandbox, "large")?.len(), created);
    create_config_maps(sandbox, "later", 3, 500_000)?;
    corten(sandbox, "store verify").run().map(drop)
}

mod smoke {
    use super::*;

    #[test]
    fn the_cluster_restarts_and_the_pod_can_be_deleted() {
        in_sandbox(|sandbox| {
            let created = restart_on_full_disk(sandbox, &[NO_EVICTION])?;
            is_not_ready(sandbox)?;
            kubectl(sandbox, &["delete", "pod/hog", "--timeout=25s"])?;
            recovers(sandbox, created)?;
            start_pod(sandbox, "later", &[]).map(drop)
        });
    }
}

#[test]
fn the_pod_is_evicted() {
    in_sandbox(|sandbox| {
        fill(&start_with_hog(sandbox, NO_TRANSITION)?)?;
        is_evicted(sandbox)?;
        recovers(sandbox, 0)
    });
}

#[test]
fn eviction_proceeds_from_the_reserve() {
    in_sandbox(|sandbox| {
        let created = restart_on_full_disk(sandbox, &[NO_TRANSITION])?;
        is_evicted(sandbox)?;
        recovers(sandbox, created)
    });
}

#[test]
fn the_cluster_stops_and_starts_on_a_disk_that_something_else_filled() {
    in_sandbox(|sandbox| {
        start_with_hog(sandbox, NO_EVICTION)?;
        sandbox.fill_disk()?;
        sandbox.corten("down", [""; 0]).run()?;
        sandbox.fill_disk()?;
        sandbox.up().args(["--detach", NO_EVICTION]).timeout(2 * TIMEOUT).run()?;
        kubectl(sandbox, &["delete", "pod/hog", "--timeout=25s"])?;
        sandbox.free_disk()?;
        recovers(sandbox, 0)
    });
}
