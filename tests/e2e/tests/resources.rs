//! Node resources: device plugins, exclusive CPUs and log size limits.

use std::collections::BTreeSet;
use std::fs;

use anyhow::{Context, Result, ensure};
use corten_e2e::cluster::{PATIENCE, get, kubectl, processes};
use corten_e2e::disk::Disk;
use corten_grpc::pod_resources::pod_resources_lister_client::PodResourcesListerClient;
use corten_grpc::pod_resources::{GetPodResourcesRequest, PodResources};
use corten_testkit::{DevicePlugin, Sandbox, eventually};
use serde_json::{Value, json};

const WIDGET: &str = "example.com/widget";

#[test]
fn devices_and_processors_have_one_user_at_a_time() {
    let Some(sandbox) = Sandbox::new() else { return };
    if let Err(error) = tell(&sandbox) {
        panic!("{error:?}");
    }
}

/// Starts the cluster with the static CPU manager policy and the first CPU reserved.
fn start(sandbox: &Sandbox) -> Result<()> {
    let first = allowed("self")?.first().context("no CPUs are allowed")?.to_string();
    let settings = ["--cpu-manager-policy", "static", "--reserved-cpus", &first, "--system-reserved", "memory=1Gi"];
    let logs = ["--container-log-max-size", "64Ki", "--container-log-max-files", "2"];
    sandbox.up().args(["--detach"]).args(settings).args(logs).timeout(PATIENCE * 3).run().map(drop)
}

fn pod(name: &str, limits: &Value) -> Value {
    let container = json!({"name": "main", "image": "localhost/testbox:v1", "resources": {"limits": limits}});
    json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": name, "namespace": "demo"},
        "spec": {"terminationGracePeriodSeconds": 1, "containers": [container]}})
}

fn create(sandbox: &Sandbox, pod: &Value) -> Result<()> {
    let apply = || sandbox.kubectl(["apply", "-f", "-"]).input(pod.to_string()).run();
    eventually("the pod is admitted", PATIENCE, apply).map(drop)
}

fn ready(sandbox: &Sandbox, name: &str) -> Result<()> {
    kubectl(sandbox, &["wait", "--for=condition=Ready", &format!("pod/{name}"), "--timeout=30s"]).map(drop)
}

fn tell(sandbox: &Sandbox) -> Result<()> {
    sandbox.import("v1")?;
    start(sandbox)?;
    kubectl(sandbox, &["create", "namespace", "demo"])?;
    devices(sandbox).context("devices")?;
    logs(sandbox).context("logs")?;
    processors(sandbox).context("CPUs")
}

/// Waits until the node reports this capacity and allocatable count of widgets.
fn widgets(sandbox: &Sandbox, all: &str, well: &str) -> Result<()> {
    eventually("the node reports its widgets", PATIENCE, || {
        let status = get(sandbox, &["node/node-1"])?["status"].clone();
        let told = (&status["capacity"][WIDGET], &status["allocatable"][WIDGET]);
        ensure!(told == (&json!(all), &json!(well)), "{told:?}");
        Ok(())
    })
}

/// Queries the pod resources API for a pod.
fn monitored(sandbox: &Sandbox, name: &str) -> Result<PodResources> {
    let socket = sandbox.data_dir().join("agent/pod-resources/kubelet.sock");
    let request = GetPodResourcesRequest { pod_name: name.to_owned(), pod_namespace: "demo".to_owned() };
    tokio::runtime::Builder::new_current_thread().enable_all().build()?.block_on(async {
        let answer = PodResourcesListerClient::new(corten_grpc::connect(&socket)).get(request).await?;
        answer.into_inner().pod_resources.context("empty response")
    })
}

fn devices(sandbox: &Sandbox) -> Result<()> {
    let disk = Disk::new(&sandbox.folder().join("widget"))?;
    let widgets_of_it = ["widget0", "widget1"].map(|id| (id.to_owned(), disk.device.clone())).into();
    let folder = sandbox.data_dir().join("agent/device-plugins");
    let plugin = DevicePlugin::start(&folder, WIDGET, widgets_of_it)?;
    widgets(sandbox, "2", "2")?;
    plugin.set_health("widget0", false);
    widgets(sandbox, "2", "1")?;

    let one = json!({WIDGET: "1"});
    create(sandbox, &pod("first", &one))?;
    ready(sandbox, "first")?;
    let inside = |words: &[&str]| kubectl(sandbox, &[&["exec", "first", "--", "/testbox"], words].concat());
    ensure!(inside(&["env"])?.contains("DEVICES=widget1"), "the environment");
    ensure!(inside(&["ls", "/dev"])?.contains("widget1"), "the device");
    inside(&["cat", "/dev/widget1"]).context("the device must be readable")?;
    let write = ["exec", "first", "--", "/testbox", "write", "/dev/widget1", "x"];
    let said = sandbox.kubectl(["-n", "demo"]).args(write).fail().context("the device must not be writable")?;
    ensure!(said.contains("Operation not permitted"), "{said}");
    ensure!(plugin.calls() == ["allocate widget1", "prepare widget1"], "{:?}", plugin.calls());
    let told = monitored(sandbox, "first")?;
    ensure!(told.containers[0].devices[0].device_ids == ["widget1"], "{told:?}");

    create(sandbox, &pod("second", &one))?;
    eventually("the second pod is unschedulable", PATIENCE, || {
        let conditions = get(sandbox, &["pod/second"])?["status"]["conditions"].to_string();
        ensure!(conditions.contains("Insufficient example.com/widget"), "{conditions}");
        Ok(())
    })?;
    // A pod that bypasses the scheduler fails kubelet admission.
    let mut pushy = pod("pushy", &one);
    pushy["spec"]["nodeName"] = "node-1".into();
    create(sandbox, &pushy)?;
    eventually("the pod is rejected", PATIENCE, || {
        let status = get(sandbox, &["pod/pushy"])?["status"].clone();
        ensure!(status["phase"] == "Failed" && status["reason"] == "UnexpectedAdmissionError", "{status}");
        Ok(())
    })?;

    sandbox.kill()?;
    start(sandbox)?;
    widgets(sandbox, "2", "1")?;
    ensure!(get(sandbox, &["pod/second"])?["spec"]["nodeName"].is_null(), "the device was allocated twice");
    kubectl(sandbox, &["delete", "pod", "first", "pushy"])?;
    ready(sandbox, "second")?;
    kubectl(sandbox, &["delete", "pod", "second"])?;
    drop(plugin);
    widgets(sandbox, "2", "0")
}

/// Log rotation follows the configured size and file count.
fn logs(sandbox: &Sandbox) -> Result<()> {
    let mut noisy = pod("noisy", &json!({}));
    noisy["spec"]["restartPolicy"] = "Never".into();
    noisy["spec"]["containers"][0]["args"] = json!(["log", "20000", "100"]);
    create(sandbox, &noisy)?;
    kubectl(sandbox, &["wait", "--for=jsonpath={.status.phase}=Succeeded", "pod/noisy", "--timeout=30s"])?;
    let folder = fs::read_dir(sandbox.data_dir().join("agent/logs/pods"))?
        .flatten()
        .find(|entry| entry.file_name().to_string_lossy().starts_with("demo_noisy"))
        .context("it has no logs")?;
    let files: Vec<u64> = fs::read_dir(folder.path().join("main"))?
        .flatten()
        .filter_map(|file| Some(file.metadata().ok()?.len()))
        .collect();
    ensure!(files.len() == 2 && files.iter().all(|size| *size < 512 << 10), "{files:?}");
    kubectl(sandbox, &["delete", "pod", "noisy"]).map(drop)
}

/// Returns the CPUs that a process may run on, from `/proc`.
fn allowed(pid: &str) -> Result<BTreeSet<u32>> {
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
fn place(sandbox: &Sandbox, name: &str) -> Result<BTreeSet<u32>> {
    let status = get(sandbox, &[&format!("pod/{name}")])?["status"].clone();
    let id = status["containerStatuses"][0]["containerID"].as_str().and_then(|id| id.split_once("://"));
    let pid = *processes(id.context("no container yet")?.1)?.first().context("it has no process")?;
    allowed(&pid.to_string())
}

fn processors(sandbox: &Sandbox) -> Result<()> {
    let all = allowed("self")?;
    if all.len() < 2 {
        eprintln!("not tested: this machine has only one CPU, which is reserved");
        return Ok(());
    }
    let is = |name: &str, wanted: &BTreeSet<u32>| {
        eventually("the cpuset is applied", PATIENCE, || {
            let cpus = place(sandbox, name)?;
            ensure!(cpus == *wanted, "{name} runs on {cpus:?}, not on {wanted:?}");
            Ok(())
        })
    };
    create(sandbox, &pod("plain", &json!({"memory": "64Mi"})))?;
    ready(sandbox, "plain")?;
    is("plain", &all)?;
    create(sandbox, &pod("own", &json!({"cpu": "1", "memory": "64Mi"})))?;
    ready(sandbox, "own")?;
    let own = place(sandbox, "own")?;
    ensure!(own.len() == 1 && own.first() != all.first(), "it runs on {own:?}");
    is("plain", &(&all - &own))?;
    sandbox.kill()?;
    start(sandbox)?;
    is("own", &own)?;
    kubectl(sandbox, &["delete", "pod", "own"])?;
    is("plain", &all)
}
