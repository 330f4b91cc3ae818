//! Static pods and graceful node shutdown.

use std::fs;

use anyhow::{Context, Result, ensure};
use corten_e2e::cluster::{TIMEOUT, processes};
use corten_testkit::{Sandbox, eventually};
use serde_json::{Value, json};

const NONE: [&str; 0] = [];

#[test]
fn static_pod_lifecycle_and_node_shutdown() {
    let Some(sandbox) = Sandbox::new() else { return };
    if let Err(error) = run_scenario(&sandbox) {
        panic!("{error:?}");
    }
}

fn pod(sandbox: &Sandbox, name: &str) -> Result<Value> {
    let text = sandbox.kubectl(["get", "pod", name, "-o", "json"]).run()?;
    serde_json::from_str(&text).context("kubectl printed no JSON")
}

fn container_pids(pod: &Value) -> Result<Vec<i32>> {
    let id = pod["status"]["containerStatuses"][0]["containerID"].as_str().and_then(|id| id.split_once("://"));
    processes(id.context("no container yet")?.1)
}

fn run_scenario(sandbox: &Sandbox) -> Result<()> {
    sandbox.import("v1")?;
    sandbox.start()?;
    let dir = sandbox.data_dir().join("manifests");
    fs::create_dir(&dir)?;
    let manifest = "
apiVersion: v1
kind: Pod
metadata:
  name: own
spec:
  containers:
  - name: main
    image: localhost/testbox:v1
";
    fs::write(dir.join("own.yaml"), manifest)?;
    let ready = ["wait", "--for=condition=Ready", "pod/own-node-1", "--timeout=5s"];
    eventually("the mirror pod is ready", TIMEOUT, || sandbox.kubectl(ready).run())?;
    let before = container_pids(&pod(sandbox, "own-node-1")?)?;
    ensure!(!before.is_empty(), "the container has no process");
    sandbox.kubectl(["delete", "pod", "own-node-1"]).run()?;
    eventually("the mirror pod is recreated", TIMEOUT, || sandbox.kubectl(ready).run())?;
    sandbox.kubectl(["logs", "own-node-1"]).run()?;
    sandbox.kubectl(["exec", "own-node-1", "--", "/testbox", "id"]).run()?;
    sandbox.kill()?;
    sandbox.start()?;
    eventually("the mirror pod is ready after a restart", TIMEOUT, || sandbox.kubectl(ready).run())?;
    ensure!(container_pids(&pod(sandbox, "own-node-1")?)? == before, "the container was restarted");

    let plain = json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "plain"}, "spec": {
        "containers": [{"name": "main", "image": "localhost/testbox:v1"}]}});
    eventually("the pod is admitted", TIMEOUT, || {
        sandbox.kubectl(["create", "-f", "-"]).input(plain.to_string()).run()
    })?;
    sandbox.kubectl(["wait", "--for=condition=Ready", "pod/plain", "--timeout=30s"]).run()?;
    let output = sandbox.corten("shutdown", NONE).run()?;
    ensure!(output.trim() == "all pods have ended", "{output}");
    ensure!(processes(sandbox.name())?.iter().all(|pid| !is_container(*pid)), "containers still run");
    sandbox.start()?;
    let status = &pod(sandbox, "plain")?["status"];
    ensure!(status["phase"] == "Failed" && status["reason"] == "Terminated", "{status:#}");
    eventually("the static pod runs again", TIMEOUT, || sandbox.kubectl(ready).run())?;
    fs::remove_file(dir.join("own.yaml"))?;
    fs::remove_dir(&dir)?;
    eventually("the pod is deleted with its manifest", TIMEOUT, || {
        sandbox.kubectl(["get", "pod", "own-node-1"]).fail()
    })?;
    Ok(())
}

/// Returns whether the process belongs to a container, not a shim.
fn is_container(pid: i32) -> bool {
    fs::read(format!("/proc/{pid}/cmdline")).is_ok_and(|cmdline| cmdline.starts_with(b"/testbox"))
}
