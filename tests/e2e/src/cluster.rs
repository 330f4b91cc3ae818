//! Helpers for inspecting the cluster in a sandbox: objects through kubectl, host processes through `/proc`.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use corten_testkit::{Sandbox, eventually};
use serde_json::Value;

/// Namespace of the acceptance scenario.
pub const NAMESPACE: &str = "demo";
/// Default timeout, sized for a busy machine.
pub const TIMEOUT: Duration = Duration::from_secs(30);

/// Returns the path of a manifest in `tests/e2e/manifests`.
#[must_use]
pub fn manifest(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("manifests").join(name)
}

/// `kubectl apply -f` of a manifest.
pub fn apply(sandbox: &Sandbox, name: &str) -> Result<String> {
    sandbox.kubectl(["apply", "-f"]).args([manifest(name)]).run()
}

/// Creates a pod with this spec, as soon as the namespace has its service account.
pub fn create_pod(sandbox: &Sandbox, name: &str, spec: &Value) -> Result<()> {
    eventually("the service account exists", TIMEOUT, || get(sandbox, &["serviceaccount/default"]))?;
    let pod = serde_json::json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": name}, "spec": spec});
    sandbox.kubectl(["-n", NAMESPACE, "create", "-f", "-"]).input(pod.to_string()).run().map(drop)
}

/// `kubectl -n demo …`.
pub fn kubectl(sandbox: &Sandbox, args: &[&str]) -> Result<String> {
    sandbox.kubectl(["-n", NAMESPACE]).args(args).run()
}

/// `kubectl -n demo get … -o json`.
pub fn get(sandbox: &Sandbox, args: &[&str]) -> Result<Value> {
    let text = sandbox.kubectl(["-n", NAMESPACE, "get", "-o", "json"]).args(args).run()?;
    serde_json::from_str(&text).context("kubectl printed no JSON")
}

/// `kubectl -n demo exec client -- /testbox …`.
pub fn from_client(sandbox: &Sandbox, args: &[&str]) -> Result<String> {
    kubectl(sandbox, &[&["exec", "client", "--", "/testbox"], args].concat())
}

/// A pod of the `web` Deployment.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct WebPod {
    /// Pod name.
    pub name: String,
    /// Pod IP.
    pub ip: String,
    /// Whether its container is ready.
    pub ready: bool,
    /// Restart count of its container.
    pub restarts: u64,
    /// Container ID.
    pub container: String,
}

/// Returns the Deployment's pods that are not terminating, sorted by name.
pub fn web_pods(sandbox: &Sandbox) -> Result<Vec<WebPod>> {
    let list = get(sandbox, &["pods", "-l", "app=web"])?;
    let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
    let mut pods: Vec<WebPod> = list["items"]
        .as_array()
        .into_iter()
        .flatten()
        .filter(|pod| pod["metadata"]["deletionTimestamp"].is_null())
        .map(|pod| {
            let container = &pod["status"]["containerStatuses"][0];
            let id = text(&container["containerID"]);
            WebPod {
                name: text(&pod["metadata"]["name"]),
                ip: text(&pod["status"]["podIP"]),
                ready: container["ready"].as_bool().unwrap_or(false),
                restarts: container["restartCount"].as_u64().unwrap_or(0),
                container: id.split_once("://").map_or(String::new(), |(_, id)| id.to_owned()),
            }
        })
        .collect();
    pods.sort();
    Ok(pods)
}

/// Waits until the Deployment has exactly `count` pods, all ready.
pub fn ready_pods(sandbox: &Sandbox, count: usize) -> Result<Vec<WebPod>> {
    eventually("the pods are ready", TIMEOUT, || {
        let pods = web_pods(sandbox)?;
        ensure!(pods.len() == count && pods.iter().all(|pod| pod.ready), "{pods:?}");
        Ok(pods)
    })
}

/// Addresses of the service's ready endpoints.
pub fn endpoints(sandbox: &Sandbox) -> Result<Vec<String>> {
    let list = get(sandbox, &["endpointslices", "-l", "kubernetes.io/service-name=web"])?;
    let slices = list["items"].as_array().into_iter().flatten();
    let endpoints = slices.flat_map(|slice| slice["endpoints"].as_array().into_iter().flatten());
    let mut ready: Vec<String> = endpoints
        .filter(|endpoint| endpoint["conditions"]["ready"] == true)
        .filter_map(|endpoint| endpoint["addresses"][0].as_str().map(str::to_owned))
        .collect();
    ready.sort();
    Ok(ready)
}

/// Returns the host PIDs in a container's cgroup, in ascending order.
pub fn processes(container: &str) -> Result<Vec<i32>> {
    ensure!(!container.is_empty(), "the pod status has no container ID");
    let mut found: Vec<i32> = Vec::new();
    for entry in fs::read_dir("/proc").context("cannot list processes")?.flatten() {
        let Some(pid) = entry.file_name().to_str().and_then(|text| text.parse().ok()) else { continue };
        let cgroups = fs::read_to_string(entry.path().join("cgroup")).unwrap_or_default();
        if cgroups.contains(container) {
            found.push(pid);
        }
    }
    found.sort_unstable();
    Ok(found)
}
