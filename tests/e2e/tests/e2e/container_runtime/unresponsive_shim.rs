//! A cluster with one stopped shim and one hung shim.

use std::fs;

use anyhow::{Context, Result};
use corten_e2e::cluster::{create_pod, get, kubectl, processes};
use corten_testkit::Sandbox;
use rustix::process::{Pid, Signal, kill_process};
use serde_json::json;

#[test]
fn commands_and_other_pods_work_and_no_container_is_restarted() -> Result<()> {
    let Some(sandbox) = Sandbox::new() else { return Ok(()) };
    sandbox.import("v1")?;
    sandbox.start()?;
    kubectl(&sandbox, &["create", "namespace", "demo"])?;
    let [stopped, hung] = [run(&sandbox, "stopped")?, run(&sandbox, "hung")?];
    let snapshot = || -> Result<_> {
        let statuses = kubectl(&sandbox, &["get", "pod/stopped", "pod/hung", "-o=jsonpath={..containerStatuses}"])?;
        Ok((statuses, processes(&stopped)?, processes(&hung)?))
    };
    let before = snapshot()?;
    sandbox.kill()?;
    kill_process(Pid::from_raw(shim(&stopped)?).context("no pid")?, Signal::STOP)?;
    freeze(shim(&hung)?)?;
    let status = sandbox.corten("status", [] as [&str; 0]).output()?.all();
    assert!(status.contains("2 pods still run"), "{status}");
    sandbox.start()?;
    run(&sandbox, "new")?;
    assert_eq!(kubectl(&sandbox, &["exec", "stopped", "--", "/testbox", "echo", "resumed"])?, "resumed\n");
    assert_eq!(snapshot()?, before);
    sandbox.corten("down", [] as [&str; 0]).run()?;
    sandbox.corten("reset", ["--yes"]).run()?;
    assert_eq!(sandbox.leftovers(), [] as [&str; 0]);
    Ok(())
}

/// Starts a pod and returns its UID.
fn run(sandbox: &Sandbox, name: &str) -> Result<String> {
    create_pod(sandbox, name, &json!({"containers": [{"name": "main", "image": "localhost/testbox:v1"}]}))?;
    kubectl(sandbox, &["wait", "--for=condition=Ready", "pod", name])?;
    Ok(get(sandbox, &["pod", name])?["metadata"]["uid"].as_str().context("no uid")?.to_owned())
}

fn shim(uid: &str) -> Result<i32> {
    processes(&format!("{uid}/shim"))?.pop().context("no shim")
}

fn freeze(pid: i32) -> Result<()> {
    let cgroups = fs::read_to_string(format!("/proc/{pid}/cgroup"))?;
    let (_, path) = cgroups
        .lines()
        .find(|line| line.ends_with("/shim"))
        .and_then(|line| line.split_once(":/"))
        .context("no cgroup")?;
    fs::write(format!("/sys/fs/cgroup/freezer/{path}/freezer.state"), "FROZEN")
        .or_else(|_| fs::write(format!("/sys/fs/cgroup/{path}/cgroup.freeze"), "1"))
        .context("cannot freeze the shim")
}
