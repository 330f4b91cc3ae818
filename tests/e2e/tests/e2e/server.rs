//! Tests that need and modify a full host with systemd, huge pages and NFS. They run only under `cargo xtask vm`.

use std::fs;

use anyhow::{Context, Result, ensure};
use corten_e2e::cluster::{TIMEOUT, get, kubectl, processes};
use corten_testkit::{Program, Sandbox, eventually};
use serde_json::{Value, json};

use crate::monitoring::series;

fn check(test: fn(&Sandbox) -> Result<()>) {
    let Some(sandbox) = Sandbox::tool("CORTEN_VM").and_then(|_| Sandbox::new()) else { return };
    if let Err(error) = sandbox.import("v1").and_then(|_| test(&sandbox)) {
        panic!("{error:?}\n{}", sandbox.log());
    }
}

/// Starts the pod `one`, with its volume at `/data`.
fn start_pod(sandbox: &Sandbox, resources: &Value, volume: &Value) -> Result<()> {
    let pod = json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "one", "namespace": "demo"}, "spec": {
        "terminationGracePeriodSeconds": 1, "volumes": [volume],
        "containers": [{"name": "main", "image": "localhost/testbox:v1", "resources": resources,
            "volumeMounts": [{"name": "data", "mountPath": "/data"}]}],
    }});
    eventually("the API responds", TIMEOUT, || kubectl(sandbox, &["create", "namespace", "demo"]))?;
    eventually("the pod is admitted", TIMEOUT, || sandbox.kubectl(["create", "-f", "-"]).input(pod.to_string()).run())?;
    let ready = kubectl(sandbox, &["wait", "--for=condition=Ready", "pod/one", "--timeout=30s"]);
    ready.map(drop).with_context(|| kubectl(sandbox, &["describe", "pod/one"]).unwrap_or_default())
}

/// Reads a file inside the pod.
fn read(sandbox: &Sandbox, file: &str) -> Result<String> {
    Ok(kubectl(sandbox, &["exec", "one", "--", "/testbox", "cat", file])?.trim().to_owned())
}

fn systemctl(args: &[&str]) -> Result<String> {
    Program::new(["systemctl"]).args(args).run()
}

#[test]
fn containers_and_their_limits_outlive_the_service() {
    check(|sandbox| {
        let (service, scope) = (format!("{}.service", sandbox.name()), format!("{}.scope", sandbox.name()));
        let up = sandbox.up().args(["--memory-throttling-factor=0.5", "--memory-reservation-policy=TieredReservation"]);
        up.under(["systemd-run", "--collect", "--unit", &service]).run()?;
        let resources = json!({"requests": {"memory": "32Mi"}, "limits": {"memory": "64Mi", "cpu": "500m"}});
        start_pod(sandbox, &resources, &json!({"name": "data", "emptyDir": {}}))?;
        let status = get(sandbox, &["pod/one"])?["status"]["containerStatuses"][0].clone();
        let id = status["containerID"].as_str().and_then(|id| id.split_once("://")).context("an id")?.1;
        let before = processes(id)?;
        let cgroup = fs::read_to_string(format!("/proc/{}/cgroup", before.first().context("a process")?))?;
        ensure!(cgroup.starts_with(&format!("0::/{scope}/")), "{cgroup}");

        systemctl(&["daemon-reload"])?;
        systemctl(&["restart", &service])?;
        let quota = eventually("the pod is reachable again", TIMEOUT, || read(sandbox, "/sys/fs/cgroup/cpu.max"))?;
        ensure!(quota == "50000 100000", "{quota}");
        ensure!(processes(id)? == before, "the container was restarted");
        for (file, mebibytes) in [("memory.low", 32), ("memory.high", 48), ("memory.max", 64)] {
            let bytes: u64 = read(sandbox, &format!("/sys/fs/cgroup/{file}"))?.parse()?;
            ensure!(bytes == mebibytes << 20, "{file}: {bytes}");
        }
        ensure!(read(sandbox, "/sys/fs/cgroup/memory.oom.group")? == "1");
        let memory_low: u64 = systemctl(&["show", "--value", "--property=MemoryLow", &scope])?.trim().parse()?;
        ensure!(memory_low == 32 << 20, "the scope's MemoryLow is {memory_low} bytes");

        sandbox.corten("down", [""; 0]).run()?;
        ensure!(systemctl(&["is-active", &scope]).is_err(), "the scope is still active");
        Ok(())
    });
}

#[test]
fn requested_huge_pages_are_provided() {
    check(|sandbox| {
        sandbox.start()?;
        let resources = json!({"limits": {"memory": "64Mi", "hugepages-2Mi": "4Mi"}});
        start_pod(sandbox, &resources, &json!({"name": "data", "emptyDir": {"medium": "HugePages"}}))?;
        let limit: u64 = read(sandbox, "/sys/fs/cgroup/hugetlb.2MB.max")?.parse()?;
        ensure!(limit == 4 << 20, "{limit}");
        let mounts = read(sandbox, "/proc/mounts")?;
        ensure!(mounts.contains(" /data hugetlbfs "), "{mounts}");
        kubectl(sandbox, &["delete", "pod/one"]).map(drop)
    });
}

#[test]
fn nfs_volume_writes_persist_on_the_server() {
    check(|sandbox| {
        let export = sandbox.dir().join("export");
        let _server = sandbox.serve_nfs(&export)?;
        sandbox.start()?;
        start_pod(sandbox, &json!({}), &json!({"name": "data", "nfs": {"server": sandbox.address(), "path": "/"}}))?;
        kubectl(sandbox, &["exec", "one", "--", "/testbox", "write", "/data/file", "kept"])?;
        kubectl(sandbox, &["delete", "pod/one"])?;
        eventually("it is unmounted", TIMEOUT, || {
            let mounts = fs::read_to_string("/proc/mounts")?;
            ensure!(!mounts.contains("kubernetes.io~nfs"), "{mounts}");
            Ok(())
        })?;
        ensure!(fs::read_to_string(export.join("file"))?.trim() == "kept");
        Ok(())
    });
}

#[test]
fn disk_writes_of_a_pod_are_recorded() {
    check(|sandbox| {
        sandbox.start()?;
        start_pod(sandbox, &json!({}), &json!({"name": "data", "hostPath": {"path": "/var/tmp"}}))?;
        // A rate needs an earlier sample.
        series::wait_for_point(sandbox, "one", "memory", 0.0)?;
        let (inside, outside) = (format!("/data/{}", sandbox.name()), format!("/var/tmp/{}", sandbox.name()));
        kubectl(sandbox, &["exec", "one", "--", "/testbox", "write", &inside, &"x".repeat(45_000)])?;
        fs::File::open(&outside)?.sync_all()?;
        fs::remove_file(outside)?;
        series::wait_for_point(sandbox, "one", "diskWrite", 2000.0)
    });
}
