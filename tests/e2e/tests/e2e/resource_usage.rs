//! Resource usage of real containers and the features built on it: `kubectl top`, autoscaling, log rotation and
//! eviction.

use std::fs;
use std::time::Duration;

use anyhow::{Result, ensure};
use corten_e2e::cluster::{TIMEOUT, apply, get, kubectl, manifest};
use corten_e2e::test_image;
use corten_testkit::{Sandbox, eventually};
use serde_json::{Value, json};

/// The autoscaler syncs every 15 seconds, and its metrics can be as old again.
const SCALING_TIMEOUT: Duration = Duration::from_secs(120);
/// Disk usage is cached for 30 s and checked every 10 s, so an eviction may begin 40 s after the write.
const EVICTION_TIMEOUT: Duration = Duration::from_secs(60);
/// Must fit into the 40 MB that log rotation keeps.
const LINES: usize = 250_000;

#[test]
fn usage_drives_top_autoscaling_and_eviction() {
    let Some(old) = Sandbox::tool("CORTEN_KUBECTL_OLD") else { return };
    let Some(sandbox) = Sandbox::new() else { return };
    if let Err(error) = load(&sandbox, &old) {
        panic!("{error:?}\n{}", sandbox.log());
    }
}

fn load(sandbox: &Sandbox, old: &std::path::Path) -> Result<()> {
    sandbox.import("v1")?;
    sandbox.start()?;
    apply(sandbox, "load.yaml")?;
    eventually("kubectl top pod", TIMEOUT, || {
        let output = kubectl(sandbox, &["top", "pod", "--containers", "--no-headers"])?;
        let words: Vec<&str> = output.split_whitespace().collect();
        ensure!(words.len() >= 4 && words[0].starts_with("load-") && words[1] == "burner", "{output}");
        let cpu: u64 = words[2].trim_end_matches('m').parse()?;
        // The limit is 200m, but a busy machine may provide less.
        ensure!((10..=260).contains(&cpu) && words[3].ends_with("Mi"), "{output}");
        Ok(())
    })?;
    let node = sandbox.kubectl(["top", "node"]).run()?;
    ensure!(node.contains("CPU(cores)") && node.contains("node-1"), "{node}");
    let old = sandbox.inside([old]).args(["top", "pod", "-A"]);
    let old = old.env("KUBECONFIG", sandbox.kubeconfig()).env("HOME", sandbox.dir()).env("NO_PROXY", "*");
    let output = old.run()?;
    ensure!(output.contains("load-"), "{output}");
    let raw = sandbox.kubectl(["get", "--raw", "/api/v1/nodes/node-1/proxy/metrics/cadvisor"]).run()?;
    ensure!(raw.contains("container_cpu_usage_seconds_total{cpu=\"total\",container=\"burner\""), "{raw}");
    eventually("the load is spread over three pods", SCALING_TIMEOUT, || {
        let load = get(sandbox, &["deployment/load"])?;
        ensure!(load["status"]["readyReplicas"] == 3, "{}\n{}", load["status"], get(sandbox, &["hpa/load"])?["status"]);
        Ok(())
    })?;
    kubectl(sandbox, &["delete", "hpa,deployment", "load"])?;
    long_log(sandbox)?;
    size_limit_eviction(sandbox)
}

fn pod(name: &str, container: &Value, volumes: &Value) -> Value {
    let mut container = container.clone();
    container["name"] = "main".into();
    container["image"] = "localhost/testbox:v1".into();
    json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": name, "namespace": "demo"}, "spec": {
        "restartPolicy": "Never", "terminationGracePeriodSeconds": 1, "containers": [container], "volumes": volumes,
    }})
}

/// A log rotated over several files is read as one.
fn long_log(sandbox: &Sandbox) -> Result<()> {
    let noisy = pod("noisy", &json!({"args": ["log", LINES.to_string(), "100"]}), &json!([]));
    sandbox.kubectl(["apply", "-f", "-"]).input(noisy.to_string()).run()?;
    eventually("the pod succeeds", TIMEOUT, || {
        let status = get(sandbox, &["pod/noisy"])?["status"].clone();
        ensure!(status["phase"] == "Succeeded", "{status}");
        Ok(())
    })?;
    let logs = sandbox.data_dir().join("agent/logs/pods");
    let dir =
        fs::read_dir(&logs)?.flatten().find(|entry| entry.file_name().to_string_lossy().starts_with("demo_noisy"));
    let files = dir.map_or(0, |dir| fs::read_dir(dir.path().join("main")).map_or(0, Iterator::count));
    ensure!(files == 4, "{files} files");
    let output = kubectl(sandbox, &["logs", "noisy"])?;
    let numbers: Vec<usize> = output.lines().filter_map(|line| line.parse().ok()).collect();
    ensure!(numbers.iter().copied().eq(0..LINES), "{} lines, the first is {:?}", numbers.len(), numbers.first());
    let tail = kubectl(sandbox, &["logs", "noisy", "--tail=100000"])?;
    ensure!(tail.lines().count() == 100_000, "{}", tail.lines().count());
    kubectl(sandbox, &["delete", "pod", "noisy"]).map(drop)
}

/// A pod that exceeds its emptyDir size limit is evicted.
fn size_limit_eviction(sandbox: &Sandbox) -> Result<()> {
    let container = json!({"volumeMounts": [{"name": "data", "mountPath": "/data"}]});
    let greedy = pod("greedy", &container, &json!([{"name": "data", "emptyDir": {"sizeLimit": "32Ki"}}]));
    sandbox.kubectl(["apply", "-f", "-"]).input(greedy.to_string()).run()?;
    kubectl(sandbox, &["wait", "--for=condition=Ready", "pod/greedy", "--timeout=30s"])?;
    kubectl(sandbox, &["exec", "greedy", "--", "/testbox", "write", "/data/file", &"x".repeat(40_000)])?;
    eventually("it is evicted", EVICTION_TIMEOUT, || {
        let status = get(sandbox, &["pod/greedy"])?["status"].clone();
        ensure!(status["phase"] == "Failed" && status["reason"] == "Evicted", "{status}");
        ensure!(status["message"].as_str().is_some_and(|why| why.contains("EmptyDir volume \"data\"")), "{status}");
        ensure!(status["containerStatuses"][0]["state"]["terminated"].is_object(), "{status}");
        Ok(())
    })
}

/// The documentation shows the manifest tested here.
#[test]
fn the_documentation_is_tested() -> Result<()> {
    let page = fs::read_to_string(concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/applications/autoscaling.md"))?;
    let page = test_image::translate(&page);
    let text = fs::read_to_string(manifest("load.yaml"))?;
    for part in text.split("---\n").filter(|part| !part.contains("kind: Namespace")) {
        let shown = part.replace("  namespace: demo\n", "");
        ensure!(page.contains(&shown), "docs/applications/autoscaling.md does not show\n{shown}");
    }
    Ok(())
}
