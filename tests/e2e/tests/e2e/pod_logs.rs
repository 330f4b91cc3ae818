//! Container logs in the kubelet's layout.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use corten_e2e::cluster::{TIMEOUT, create_pod, get, kubectl, processes};
use corten_testkit::{Sandbox, eventually};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::json;

#[test]
fn collectors_find_logs_and_only_this_clusters_are_removed() -> Result<()> {
    let Some(sandbox) = Sandbox::new() else { return Ok(()) };
    let log = sandbox.dir().join("log");
    let foreign = [log.join("pods/demo_web_other"), log.join("containers/web_demo_main-other.log")];
    fs::create_dir_all(&foreign[0])?;
    fs::create_dir_all(log.join("containers"))?;
    symlink(foreign[0].join("main/0.log"), &foreign[1])?;
    start(&sandbox, &log)?;
    let link = log.join(format!("containers/web_demo_main-{}.log", running(&sandbox, 0)?));
    let pod = get(&sandbox, &["pod/web"])?;
    let uid = pod["metadata"]["uid"].as_str().context("no uid")?;
    assert_eq!(fs::read_link(&link)?, log.join(format!("pods/demo_web_{uid}/main/0.log")));
    let seen = kubectl(&sandbox, &["exec", "web", "--", "/testbox", "cat", &link.to_string_lossy()])?;
    assert!(seen.contains(" stdout F "), "{seen}");
    kubectl(&sandbox, &["delete", "pod", "web"])?;
    eventually("the pod's logs are removed", TIMEOUT, || {
        ensure!(entries(&log) == foreign, "{:?}", entries(&log));
        Ok(())
    })?;
    create_collector(&sandbox, &log)?;
    running(&sandbox, 0)?;
    assert_eq!(entries(&log).len(), 4);
    sandbox.corten("reset", ["--yes"]).run()?;
    assert_eq!(entries(&log), foreign);
    Ok(())
}

#[test]
fn logs_follow_a_changed_directory() -> Result<()> {
    let Some(sandbox) = Sandbox::new() else { return Ok(()) };
    // The last is on another file system.
    let directories = ["log", "moved", "run/log"].map(|name| sandbox.dir().join(name));
    let counts = || directories.each_ref().map(|directory| entries(directory).len());
    start(&sandbox, &directories[0])?;
    let id = running(&sandbox, 0)?;
    for directory in &directories[1..] {
        sandbox.kill()?;
        sandbox.up_with_logs(&directory.join("pods")).args(["--detach"]).run()?;
        assert_eq!(running(&sandbox, 0)?, id);
        eventually("a running container's log moves within its file system", TIMEOUT, || {
            ensure!(counts() == [0, 2, 0], "{:?}", counts());
            Ok(())
        })?;
    }
    kill_process(processes(&id)?.first().copied().and_then(Pid::from_raw).context("no process")?, Signal::KILL)?;
    running(&sandbox, 1)?;
    assert_eq!(counts(), [0, 0, 3]);
    assert!(kubectl(&sandbox, &["logs", "web", "--previous"])?.contains("serves http"));
    Ok(())
}

fn start(sandbox: &Sandbox, log: &Path) -> Result<()> {
    sandbox.import("v1")?;
    sandbox.start()?;
    kubectl(sandbox, &["create", "namespace", "demo"])?;
    create_collector(sandbox, log)
}

/// Creates a pod that mounts the sandbox's `/var/log`, like a log collector.
fn create_collector(sandbox: &Sandbox, log: &Path) -> Result<()> {
    create_pod(
        sandbox,
        "web",
        &json!({
            "containers": [{"name": "main", "image": "localhost/testbox:v1",
                "volumeMounts": [{"name": "log", "mountPath": log, "readOnly": true}]}],
            "volumes": [{"name": "log", "hostPath": {"path": log, "type": "DirectoryOrCreate"}}],
        }),
    )
}

/// Waits until this attempt runs and `kubectl logs` shows its output; returns the container's id.
fn running(sandbox: &Sandbox, attempt: u32) -> Result<String> {
    eventually("the container runs", TIMEOUT, || {
        let status = &get(sandbox, &["pod/web"])?["status"]["containerStatuses"][0];
        ensure!(status["restartCount"] == attempt && status["ready"] == true, "{status}");
        ensure!(kubectl(sandbox, &["logs", "web"])?.contains("serves http"), "no output");
        Ok(status["containerID"].as_str().and_then(|id| id.split_once("://")).context("no id")?.1.to_owned())
    })
}

fn entries(log: &Path) -> Vec<PathBuf> {
    let listings = ["pods", "containers"].map(|name| fs::read_dir(log.join(name)));
    listings.into_iter().flatten().flatten().flatten().map(|entry| entry.path()).collect()
}
