//! Node resources: device plugins, exclusive CPUs and log size limits.

use std::collections::BTreeSet;
use std::fs;

use anyhow::{Context, Result, ensure};
use corten_e2e::cluster::{TIMEOUT, get, kubectl, processes};
use corten_e2e::disk::LoopDevice;
use corten_grpc::pod_resources::pod_resources_lister_client::PodResourcesListerClient;
use corten_grpc::pod_resources::{GetPodResourcesRequest, PodResources};
use corten_testkit::{DevicePlugin, Sandbox, eventually};
use serde_json::{Value, json};

const WIDGET: &str = "example.com/widget";

#[test]
fn devices_and_cpus_are_allocated_exclusively() {
    let Some(sandbox) = Sandbox::new() else { return };
    if let Err(error) = run_scenario(&sandbox) {
        panic!("{error:?}");
    }
}

/// Starts the cluster with the static CPU manager policy and the first CPU reserved.
fn start(sandbox: &Sandbox) -> Result<()> {
    let first = allowed_cpus("self")?.first().context("no CPUs are allowed")?.to_string();
    let settings = ["--cpu-manager-policy", "static", "--reserved-cpus", &first, "--system-reserved", "memory=1Gi"];
    let logs = ["--container-log-max-size", "64Ki", "--container-log-max-files", "2"];
    sandbox.up().args(["--detach"]).args(settings).args(logs).timeout(TIMEOUT * 3).run().map(drop)
}

fn pod(name: &str, limits: &Value) -> Value {
    let container = json!({"name": "main", "image": "localhost/testbox:v1", "resources": {"limits": limits}});
    json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": name, "namespace": "demo"},
        "spec": {"terminationGracePeriodSeconds": 1, "containers": [container]}})
}

fn create(sandbox: &Sandbox, pod: &Value) -> Result<()> {
    let apply = || sandbox.kubectl(["apply", "-f", "-"]).input(pod.to_string()).run();
    eventually("the pod is admitted", TIMEOUT, apply).map(drop)
}

fn ready(sandbox: &Sandbox, name: &str) -> Result<()> {
    kubectl(sandbox, &["wait", "--for=condition=Ready", &format!("pod/{name}"), "--timeout=30s"]).map(drop)
}

fn run_scenario(sandbox: &Sandbox) -> Result<()> {
    sandbox.import("v1")?;
    start(sandbox)?;
    kubectl(sandbox, &["create", "namespace", "demo"])?;
    devices(sandbox).context("devices")?;
    logs(sandbox).context("logs")?;
    exclusive_cpus(sandbox).context("CPUs")
}

/// Waits until the node reports this capacity and allocatable count of widgets.
fn wait_for_widgets(sandbox: &Sandbox, capacity: &str, allocatable: &str) -> Result<()> {
    eventually("the node reports its widgets", TIMEOUT, || {
        let status = get(sandbox, &["node/node-1"])?["status"].clone();
        let reported = (&status["capacity"][WIDGET], &status["allocatable"][WIDGET]);
        ensure!(reported == (&json!(capacity), &json!(allocatable)), "{reported:?}");
        Ok(())
    })
}

/// Queries the pod resources API for a pod.
fn pod_resources(sandbox: &Sandbox, name: &str) -> Result<PodResources> {
    let socket = sandbox.data_dir().join("agent/pod-resources/kubelet.sock");
    let request = GetPodResourcesRequest { pod_name: name.to_owned(), pod_namespace: "demo".to_owned() };
    tokio::runtime::Builder::new_current_thread().enable_all().build()?.block_on(async {
        let response = PodResourcesListerClient::new(corten_grpc::connect(&socket)).get(request).await?;
        response.into_inner().pod_resources.context("empty response")
    })
}

fn devices(sandbox: &Sandbox) -> Result<()> {
    let disk = LoopDevice::new(&sandbox.dir().join("widget"))?;
    let widget_devices = ["widget0", "widget1"].map(|id| (id.to_owned(), disk.device.clone())).into();
    let dir = sandbox.data_dir().join("agent/device-plugins");
    let plugin = DevicePlugin::start(&dir, WIDGET, widget_devices)?;
    wait_for_widgets(sandbox, "2", "2")?;
    plugin.set_health("widget0", false);
    wait_for_widgets(sandbox, "2", "1")?;

    let one = json!({WIDGET: "1"});
    create(sandbox, &pod("first", &one))?;
    ready(sandbox, "first")?;
    let inside = |args: &[&str]| kubectl(sandbox, &[&["exec", "first", "--", "/testbox"], args].concat());
    ensure!(inside(&["env"])?.contains("DEVICES=widget1"), "the environment");
    ensure!(inside(&["ls", "/dev"])?.contains("widget1"), "the device");
    inside(&["cat", "/dev/widget1"]).context("the device must be readable")?;
    let write = ["exec", "first", "--", "/testbox", "write", "/dev/widget1", "x"];
    let output = sandbox.kubectl(["-n", "demo"]).args(write).fail().context("the device must not be writable")?;
    ensure!(output.contains("Operation not permitted"), "{output}");
    ensure!(plugin.calls() == ["allocate widget1", "prepare widget1"], "{:?}", plugin.calls());
    let resources = pod_resources(sandbox, "first")?;
    ensure!(resources.containers[0].devices[0].device_ids == ["widget1"], "{resources:?}");

    create(sandbox, &pod("second", &one))?;
    eventually("the second pod is unschedulable", TIMEOUT, || {
        let conditions = get(sandbox, &["pod/second"])?["status"]["conditions"].to_string();
        ensure!(conditions.contains("Insufficient example.com/widget"), "{conditions}");
        Ok(())
    })?;
    // A pod that bypasses the scheduler fails kubelet admission.
    let mut pushy = pod("pushy", &one);
    pushy["spec"]["nodeName"] = "node-1".into();
    create(sandbox, &pushy)?;
    eventually("the pod is rejected", TIMEOUT, || {
        let status = get(sandbox, &["pod/pushy"])?["status"].clone();
        ensure!(status["phase"] == "Failed" && status["reason"] == "UnexpectedAdmissionError", "{status}");
        Ok(())
    })?;

    sandbox.kill()?;
    start(sandbox)?;
    wait_for_widgets(sandbox, "2", "1")?;
    ensure!(get(sandbox, &["pod/second"])?["spec"]["nodeName"].is_null(), "the device was allocated twice");
    kubectl(sandbox, &["delete", "pod", "first", "pushy"])?;
    ready(sandbox, "second")?;
    kubectl(sandbox, &["delete", "pod", "second"])?;
    drop(plugin);
    wait_for_widgets(sandbox, "2", "0")
}

/// Log rotation follows the configured size and file count.
fn logs(sandbox: &Sandbox) -> Result<()> {
    let mut noisy = pod("noisy", &json!({}));
    noisy["spec"]["restartPolicy"] = "Never".into();
    noisy["spec"]["containers"][0]["args"] = json!(["log", "20000", "100"]);
    create(sandbox, &noisy)?;
    kubectl(sandbox, &["wait", "--for=jsonpath={.status.phase}=Succeeded", "pod/noisy", "--timeout=30s"])?;
    let dir = fs::read_dir(sandbox.data_dir().join("agent/logs/pods"))?
        .flatten()
        .find(|entry| entry.file_name().to_string_lossy().starts_with("demo_noisy"))
        .context("it has no logs")?;
    let files: Vec<u64> =
        fs::read_dir(dir.path().join("main"))?.flatten().filter_map(|file| Some(file.metadata().ok()?.len())).collect();
    ensure!(files.len() == 2 && files.iter().all(|size| *size < 512 << 10), "{files:?}");
    kubectl(sandbox, &["delete", "pod", "noisy"]).map(drop)
}

/// Returns the CPUs that a process may run on, from `/proc`.
fn allowed_cpus(pid: &str) -> Result<BTreeSet<u32>> {
    let status = fs::read_to_string(format!("/proc/{pid}/status"))?;
    let list = status.lines().find_map(|line| line.strip_prefix("Cpus_allowed_list:")).context("no list")?;
    let mut all = BTreeSet::new();
    for part in list.trim().split(',') {
        let (first, last) = part.split_once('-').unwrap_or((part, part));
        all.extend(first.parse::<u32>()?..=last.parse()?);
    }
    Ok(all)
}

/// Returns the CPUs that a pod's container may run on.
fn container_cpus(sandbox: &Sandbox, name: &str) -> Result<BTreeSet<u32>> {
    let status = get(sandbox, &[&format!("pod/{name}")])?["status"].clone();
    let id = status["containerStatuses"][0]["containerID"].as_str().and_then(|id| id.split_once("://"));
    let pid = *processes(id.context("no container yet")?.1)?.first().context("it has no process")?;
    allowed_cpus(&pid.to_string())
}

fn exclusive_cpus(sandbox: &Sandbox) -> Result<()> {
    let all = allowed_cpus("self")?;
    if all.len() < 2 {
        eprintln!("not tested: this machine has only one CPU, which is reserved");
        return Ok(());
    }
    let expect_cpus = |name: &str, expected: &BTreeSet<u32>| {
        eventually("the cpuset is applied", TIMEOUT, || {
            let cpus = container_cpus(sandbox, name)?;
            ensure!(cpus == *expected, "{name} runs on {cpus:?}, not on {expected:?}");
            Ok(())
        })
    };
    create(sandbox, &pod("plain", &json!({"memory": "64Mi"})))?;
    ready(sandbox, "plain")?;
    expect_cpus("plain", &all)?;
    create(sandbox, &pod("own", &json!({"cpu": "1", "memory": "64Mi"})))?;
    ready(sandbox, "own")?;
    let exclusive = container_cpus(sandbox, "own")?;
    ensure!(exclusive.len() == 1 && exclusive.first() != all.first(), "it runs on {exclusive:?}");
    expect_cpus("plain", &(&all - &exclusive))?;
    sandbox.kill()?;
    start(sandbox)?;
    expect_cpus("own", &exclusive)?;
    kubectl(sandbox, &["delete", "pod", "own"])?;
    expect_cpus("plain", &all)
}
