//! Scheduling, preemption and `corten explain-scheduling` on a cluster with real containers.

use std::time::Duration;

use anyhow::{Result, ensure};
use corten_testkit::{Sandbox, eventually};
use serde_json::{Value, json};

/// Timeout sized for a busy machine.
const TIMEOUT: Duration = Duration::from_secs(30);

#[test]
fn high_priority_pod_preempts_and_decisions_are_explained() {
    let Some(sandbox) = Sandbox::new() else { return };
    if let Err(error) = preempt(&sandbox) {
        panic!("{error:?}\n{}", sandbox.log());
    }
}

/// Returns a pod that requests `cpu` millicores.
fn pod(name: &str, cpu: u64, class: &str) -> Value {
    json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": name}, "spec": {
    "priorityClassName": class, "terminationGracePeriodSeconds": 1, "containers": [{
        "name": "main", "image": "localhost/testbox:v1", "resources": {"requests": {"cpu": format!("{cpu}m")}},
    }]}})
}

fn apply(sandbox: &Sandbox, object: &Value) -> Result<()> {
    sandbox.kubectl(["apply", "-f", "-"]).input(object.to_string()).run().map(drop)
}

fn preempt(sandbox: &Sandbox) -> Result<()> {
    sandbox.import("v1")?;
    sandbox.start()?;
    let node: Value = serde_json::from_str(&sandbox.kubectl(["get", "nodes", "-o", "json"]).run()?)?;
    let cpus: u64 = node["items"][0]["status"]["allocatable"]["cpu"].as_str().unwrap_or_default().parse()?;
    let request = cpus * 1000 - 200;
    for (name, value) in [("low", 1), ("high", 1000)] {
        apply(
            sandbox,
            &json!({"apiVersion": "scheduling.k8s.io/v1", "kind": "PriorityClass", "metadata": {"name": name}, "value": value}),
        )?;
    }
    apply(sandbox, &pod("lesser", request, "low"))?;
    sandbox.kubectl(["wait", "--for=condition=Ready", "pod/lesser", "--timeout=30s"]).run()?;
    apply(sandbox, &pod("waiting", request, "low"))?;
    eventually("the pending pod is explained", TIMEOUT, || {
        let output = sandbox.corten("explain-scheduling", ["waiting"]).output()?.all();
        ensure!(
            output.contains("default/waiting fits nowhere: 0/1 nodes are available: 1 Insufficient cpu."),
            "{output}"
        );
        ensure!(output.contains("NodeResourcesFit: Insufficient cpu"), "{output}");
        Ok(())
    })?;
    apply(sandbox, &pod("greater", request, "high"))?;
    sandbox.kubectl(["wait", "--for=condition=Ready", "pod/greater", "--timeout=30s"]).run()?;
    let pods = sandbox.kubectl(["get", "pods", "-o", "name"]).run()?;
    ensure!(!pods.contains("pod/lesser"), "{pods}");
    let events = sandbox.kubectl(["get", "events", "--field-selector=reason=Preempted"]).run()?;
    ensure!(events.contains("Preempted by pod"), "{events}");
    let json = sandbox.corten("explain-scheduling", ["greater", "-o", "json"]).run()?;
    let decision: Value = serde_json::from_str(&json)?;
    ensure!(decision["node"] == node["items"][0]["metadata"]["name"], "{decision}");
    let output = sandbox.corten("explain-scheduling", ["nobody"]).output()?;
    ensure!(
        output.code == 1 && output.all().contains("No scheduling decision is recorded for pod default/nobody"),
        "{}",
        output.all()
    );
    Ok(())
}

#[test]
fn documented_scheduler_profiles_work() -> Result<()> {
    let Some(sandbox) = Sandbox::new() else { return Ok(()) };
    let file = sandbox.dir().join("scheduler.yaml");
    let up = || sandbox.up().args(["--detach", "--scheduler-config"]).args([&file]);
    let mut blocks = include_str!("../../../../docs/applications/scheduling.md").split("```");
    let example = blocks.find_map(|block| block.strip_prefix("yaml\n# scheduler.yaml")).unwrap_or_default();
    std::fs::write(&file, example.replace("MostAllocated", "Fullest"))?;
    let output = up().output()?.all();
    let expected = "scheduler.yaml: profiles[1].pluginConfig[0].args.scoringStrategy.type: unknown variant `Fullest`";
    ensure!(output.contains(expected), "{output}");
    std::fs::write(&file, example)?;
    up().run()?;

    let scheduled =
        |pod| sandbox.kubectl(["wait", "--for=condition=PodScheduled", pod, "--timeout=30s"]).run().map(drop);
    let mut batch = pod("batch", 1, "");
    batch["spec"]["schedulerName"] = "batch".into();
    eventually("pods are admitted", TIMEOUT, || apply(&sandbox, &pod("usual", 1, "")))?;
    scheduled("pod/usual")?;
    apply(&sandbox, &batch)?;
    eventually("the node does not match the profile", TIMEOUT, || {
        let output = sandbox.corten("explain-scheduling", ["batch"]).output()?.all();
        ensure!(output.contains("fits nowhere") && output.contains("NodeAffinity"), "{output}");
        Ok(())
    })?;
    sandbox.kubectl(["label", "nodes", "--all", "pool=batch"]).run()?;
    scheduled("pod/batch")
}
