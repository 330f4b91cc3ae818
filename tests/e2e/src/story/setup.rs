//! Starts a cluster and deploys an application.

use anyhow::{Result, ensure};
use corten_testkit::Sandbox;

use crate::cluster::{self, kubectl, ready_pods};

pub(super) fn start(sandbox: &Sandbox) -> Result<String> {
    sandbox.start()?;
    let nodes = sandbox.kubectl(["get", "nodes", "--no-headers"]).run()?;
    let words: Vec<&str> = nodes.split_whitespace().collect();
    ensure!(words.get(..2) == Some(&["node-1", "Ready"]), "{nodes}");
    Ok(nodes.trim().to_owned())
}

pub(super) fn import(sandbox: &Sandbox) -> Result<String> {
    let one = sandbox.import("v1")?;
    let two = sandbox.import("v2")?;
    ensure!(one.starts_with("localhost/testbox:v1 sha256:") && two.starts_with("localhost/testbox:v2 sha256:"));
    Ok(format!("{one}{two}").trim().to_owned())
}

pub(super) fn apply(sandbox: &Sandbox) -> Result<String> {
    let output = cluster::apply(sandbox, "web.yaml")?;
    ensure!(output.lines().count() == 6 && output.lines().all(|line| line.ends_with(" created")), "{output}");
    Ok(output.trim().to_owned())
}

pub(super) fn rollout(sandbox: &Sandbox) -> Result<String> {
    let output = kubectl(sandbox, &["rollout", "status", "deployment/web", "--timeout=30s"])?;
    ensure!(output.contains("deployment \"web\" successfully rolled out"), "{output}");
    kubectl(sandbox, &["wait", "--for=condition=Ready", "pod/client", "--timeout=30s"])?;
    let pods = ready_pods(sandbox, 3)?;
    ensure!(pods.iter().all(|pod| pod.restarts == 0), "{pods:?}");
    Ok(output.trim().lines().last().unwrap_or_default().to_owned())
}

pub(super) fn apply_again(sandbox: &Sandbox) -> Result<String> {
    let output = cluster::apply(sandbox, "web.yaml")?;
    // `stringData` is write-only, so kubectl always sees a change. Upstream behaves the same.
    let changed: Vec<&str> = output.lines().filter(|line| !line.ends_with(" unchanged")).collect();
    ensure!(changed == ["secret/web configured"], "{output}");
    let resources = sandbox.kubectl(["api-resources", "-o", "name"]).run()?;
    let again = sandbox.kubectl(["api-resources", "-o", "name"]).run()?;
    ensure!(resources == again && again.contains("deployments.apps"), "discovery from the cache differs: {again}");
    Ok(format!("and {} kinds are served", again.lines().count()))
}
