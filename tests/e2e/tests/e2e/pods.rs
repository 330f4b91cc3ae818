//! Pod features that need a real kernel: lifecycle hooks, host ports, ephemeral containers, in-place resize and
//! security settings.

use std::fs;

use anyhow::{Context, Result, ensure};
use corten_e2e::cluster::{TIMEOUT, create_pod, get, kubectl, manifest};
use corten_testkit::{Sandbox, eventually};
use serde_json::{Value, json};

#[test]
fn hooks_host_port_debug_container_and_resize() {
    let Some(sandbox) = Sandbox::new() else { return };
    if let Err(error) = run_scenario(&sandbox) {
        panic!("{error:?}");
    }
}

fn run_scenario(sandbox: &Sandbox) -> Result<()> {
    sandbox.import("v1")?;
    sandbox.start()?;
    kubectl(sandbox, &["create", "namespace", "demo"])?;
    let shared = sandbox.dir().join("shared");
    fs::create_dir_all(&shared)?;
    let write = |name: &str| json!({"exec": {"command": ["/testbox", "write", format!("/shared/{name}"), name]}});
    let pod = json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "life"}, "spec": {
        "containers": [{
            "name": "main", "image": "localhost/testbox:v1",
            "ports": [{"containerPort": 8080, "hostPort": 18080}],
            "lifecycle": {"postStart": write("hello"), "preStop": write("bye")},
            "resources": {"requests": {"cpu": "10m"}, "limits": {"cpu": "100m"}},
            "volumeMounts": [{"name": "shared", "mountPath": "/shared"}],
        }],
        "volumes": [{"name": "shared", "hostPath": {"path": shared}}],
    }});
    let file = sandbox.dir().join("life.json");
    fs::write(&file, pod.to_string())?;
    eventually("the pod is admitted", TIMEOUT, || {
        kubectl(sandbox, &["apply", "-f", file.to_str().context("a path")?])
    })?;
    kubectl(sandbox, &["wait", "--for=condition=Ready", "pod/life", "--timeout=30s"])?;
    ensure!(fs::read_to_string(shared.join("hello"))?.contains("hello"), "postStart must run before the pod is Ready");

    let url = format!("http://{}:18080/hostname", sandbox.address());
    let response = eventually("the host port reaches the pod", TIMEOUT, || sandbox.testbox(["get", &url]).run())?;
    ensure!(response.trim() == "life", "{response}");

    let debug = ["debug", "life", "--image=localhost/testbox:v1", "--target=main", "-c", "look", "--profile=general"];
    kubectl(sandbox, &[&debug[..], &["--", "/testbox", "sleep"]].concat())?;
    let seen = eventually("the debugger runs", TIMEOUT, || {
        kubectl(sandbox, &["exec", "life", "-c", "look", "--", "/testbox", "ls", "/proc"])
    })?;
    let processes = seen.split_whitespace().filter(|name| name.parse::<u32>().is_ok()).count();
    ensure!(processes == 3, "main, the debugger and ls: {seen}");

    let change = r#"{"spec":{"containers":[{"name":"main","resources":{"limits":{"cpu":"200m"}}}]}}"#;
    kubectl(sandbox, &["patch", "pod", "life", "--subresource=resize", "-p", change])?;
    eventually("the new CPU limit is applied", TIMEOUT, || {
        let status = &get(sandbox, &["pod/life"])?["status"]["containerStatuses"][0];
        ensure!(status["resources"]["limits"]["cpu"] == "200m" && status["restartCount"] == 0, "{status}");
        let id = status["containerID"].as_str().and_then(|id| id.split_once("://")).context("an id")?.1;
        let quota = quota(id)?;
        ensure!(quota == "20000", "{quota}");
        Ok(())
    })?;

    kubectl(sandbox, &["delete", "pod", "life"])?;
    ensure!(fs::read_to_string(shared.join("bye"))?.contains("bye"), "preStop must run before termination");
    Ok(())
}

/// Returns a container's CFS quota from its cgroup, in microseconds per 100 ms.
fn quota(container: &str) -> Result<String> {
    let pid = *corten_e2e::cluster::processes(container)?.first().context("it has no process")?;
    let cgroups = fs::read_to_string(format!("/proc/{pid}/cgroup"))?;
    for line in cgroups.lines() {
        let [_, controllers, path] = line.splitn(3, ':').collect::<Vec<_>>()[..] else { continue };
        let file = match controllers {
            "" => format!("/sys/fs/cgroup{path}/cpu.max"),
            names if names.split(',').any(|names| names == "cpu") => {
                format!("/sys/fs/cgroup/cpu{path}/cpu.cfs_quota_us")
            }
            _ => continue,
        };
        if let Ok(text) = fs::read_to_string(file) {
            return Ok(text.split_whitespace().next().unwrap_or_default().to_owned());
        }
    }
    anyhow::bail!("no CPU controller in {cgroups}")
}

#[test]
fn security_context_is_applied() {
    let Some(sandbox) = Sandbox::new() else { return };
    if let Err(error) = check_security_context(&sandbox) {
        panic!("{error:?}");
    }
}

fn check_security_context(sandbox: &Sandbox) -> Result<()> {
    sandbox.import("v1")?;
    sandbox.start()?;
    kubectl(sandbox, &["create", "namespace", "demo"])?;
    let profiles = sandbox.data_dir().join("agent/seccomp");
    fs::create_dir_all(&profiles)?;
    let no_dirs = json!({"defaultAction": "SCMP_ACT_ALLOW",
        "syscalls": [{"names": ["mkdir", "mkdirat"], "action": "SCMP_ACT_ERRNO"}]});
    fs::write(profiles.join("no-mkdir.json"), no_dirs.to_string())?;
    let data = sandbox.dir().join("data-of-pod");
    fs::create_dir_all(&data)?;
    let container = |name: &str, profile: &str| {
        json!({
            "name": name, "image": "localhost/testbox:v1", "command": ["/testbox", "sleep"],
            "securityContext": {"seccompProfile": {"type": "Localhost", "localhostProfile": profile}},
            "volumeMounts": [
                {"name": "tools", "mountPath": "/tools"},
                {"name": "data", "mountPath": "/data", "readOnly": true, "recursiveReadOnly": "Enabled"},
            ],
        })
    };
    let pod = |name: &str, sysctl: &str, containers: Value| {
        json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": name}, "spec": {
            "hostUsers": false, "automountServiceAccountToken": false, "containers": containers,
            "securityContext": {"runAsUser": 7, "runAsGroup": 8, "supplementalGroups": [9],
                "supplementalGroupsPolicy": "Strict", "sysctls": [{"name": sysctl, "value": "1000"}]},
            "volumes": [
                {"name": "tools", "image": {"reference": "localhost/testbox:v1", "pullPolicy": "Never"}},
                {"name": "data", "hostPath": {"path": data}},
            ],
        }})
    };
    let both = json!([container("main", "no-mkdir.json"), container("lost", "none.json")]);
    let pods = [
        pod("own", "net.ipv4.ip_unprivileged_port_start", both),
        pod("greedy", "net.core.somaxconn", json!([container("main", "no-mkdir.json")])),
    ];
    let file = sandbox.dir().join("confined.json");
    fs::write(&file, json!({"apiVersion": "v1", "kind": "List", "items": pods}).to_string())?;
    eventually("the pods are admitted", TIMEOUT, || {
        kubectl(sandbox, &["apply", "-f", file.to_str().context("a path")?])
    })?;
    let statuses = eventually("one container runs and the other cannot", TIMEOUT, || {
        let status = get(sandbox, &["pod/own"])?["status"]["containerStatuses"].clone();
        ensure!(!status[0]["state"]["running"].is_null(), "{status}");
        ensure!(status[1]["state"]["waiting"]["reason"] == "CreateContainerError", "{status}");
        Ok(status)
    })?;
    let why = statuses[1]["state"]["waiting"]["message"].as_str().unwrap_or_default();
    ensure!(why.contains(&format!("{:?}", profiles.join("none.json"))), "it names the file: {why}");
    ensure!(statuses[0]["user"]["linux"] == json!({"uid": 7, "gid": 8, "supplementalGroups": [8, 9]}), "{statuses}");
    ensure!(statuses[0]["volumeMounts"][1]["recursiveReadOnly"] == "Enabled", "{statuses}");

    let inside = |args: &[&str]| kubectl(sandbox, &[&["exec", "own", "-c", "main", "--", "/testbox"], args].concat());
    ensure!(inside(&["ls", "/tools"])?.contains("testbox"), "the image's files");
    let ids = inside(&["cat", "/proc/self/uid_map"])?;
    ensure!(ids.split_whitespace().nth(1) != Some("0"), "root must map to an unprivileged host user: {ids}");
    let port = inside(&["cat", "/proc/sys/net/ipv4/ip_unprivileged_port_start"])?;
    ensure!(port.trim() == "1000", "{port}");

    eventually("the unsafe sysctl is rejected", TIMEOUT, || {
        let status = get(sandbox, &["pod/greedy"])?["status"].clone();
        ensure!(status["phase"] == "Failed" && status["reason"] == "SysctlForbidden", "{status}");
        Ok(())
    })
}

#[test]
fn pod_environment_and_kubelet_endpoints() -> Result<()> {
    let Some(sandbox) = &Sandbox::new() else { return Ok(()) };
    sandbox.import("v1")?;
    sandbox.start()?;
    kubectl(sandbox, &["create", "namespace", "demo"])?;
    let apply = sandbox.kubectl(["-n", "demo", "apply", "-f"]).args([manifest("pod-environment.yaml")]);
    eventually("the pods are admitted", TIMEOUT, || apply.run())?;
    kubectl(sandbox, &["wait", "--for=condition=Ready", "pod/info", "--timeout=30s"])?;
    let expect_output = |args: &[&str], expected: &str| {
        eventually(expected, TIMEOUT, || {
            let output = kubectl(sandbox, args)?;
            ensure!(output.contains(expected), "{output}");
            Ok(())
        })
    };

    kubectl(sandbox, &["exec", "info", "--", "/testbox", "write", "/own/file", "written"])?;
    kubectl(sandbox, &["label", "pod/info", "age=old"])?;
    for (file, expected) in [
        ("/proc/sys/kernel/hostname", "one.many.demo.svc.cluster.local"),
        ("/etc/hosts", "127.0.0.9\talias.test"),
        ("/etc/resolv.conf", " more.test"),
        ("/all/info/file", "written"),
        ("/facts/labels", "age=\"old\"\ncolour=\"rust\""),
        // After the update of the volume around it.
        ("/facts/nested/info/file", "written"),
    ] {
        expect_output(&["exec", "info", "--", "/testbox", "cat", file], expected)?;
    }
    for (path, expected) in [
        ("stats/summary", "\"info\""),
        ("metrics/resource", "container_memory_working_set_bytes{container=\"echo\""),
        ("metrics/probes", "probe_type=\"Startup\""),
        ("configz", "\"kubeletconfig\""),
    ] {
        expect_output(&["get", "--raw", &format!("/api/v1/nodes/node-1/proxy/{path}")], expected)?;
    }
    expect_output(&["get", "pod/hog"], "OOMKilled")?;

    sandbox.kubectl(["-n", "demo", "attach", "-i", "info", "-c", "echo"]).input("exit 7\n").run()?;
    expect_output(&["get", "pod/info", "-o", "jsonpath={..lastState.terminated.exitCode}"], "7")
}

#[test]
fn cgroup_namespace_shared_memory_and_restarting_resize() -> Result<()> {
    let Some(sandbox) = &Sandbox::new() else { return Ok(()) };
    sandbox.import("v1")?;
    sandbox.start()?;
    kubectl(sandbox, &["create", "namespace", "demo"])?;
    let container = |name: &str, is_privileged: bool| {
        json!({
            "name": name, "image": "localhost/testbox:v1", "securityContext": {"privileged": is_privileged},
            "command": if is_privileged { json!(["/testbox", "sleep"]) } else { json!(["/testbox", "serve"]) },
            "resources": {"requests": {"cpu": "10m"}, "limits": {"cpu": if is_privileged { "50m" } else { "500m" }}},
            "resizePolicy": [{"resourceName": "cpu", "restartPolicy": "RestartContainer"}],
        })
    };
    let containers = [container("plain", false), container("privileged", true)];
    create_pod(sandbox, "own", &json!({"containers": containers, "terminationGracePeriodSeconds": 1}))?;
    let spec =
        json!({"containers": [container("plain", false)], "hostUsers": false, "automountServiceAccountToken": false});
    create_pod(sandbox, "mapped", &spec)?;
    kubectl(sandbox, &["wait", "--for=condition=Ready", "pod/own", "pod/mapped", "--timeout=30s"])?;
    let inside =
        |name: &str, args: &[&str]| kubectl(sandbox, &[&["exec", "own", "-c", name, "--", "/testbox"], args].concat());
    for (name, sees_the_node) in [("plain", false), ("privileged", true)] {
        let cgroups = inside(name, &["cat", "/proc/1/cgroup"])?;
        ensure!(cgroups.contains("/pods/burstable/pod") == sees_the_node, "{name}: {cgroups}");
    }
    inside("privileged", &["write", "/dev/shm/segment", "shared"])?;

    let change = r#"{"spec":{"containers":[{"name":"plain","resources":{"limits":{"cpu":"100m"}}}]}}"#;
    kubectl(sandbox, &["patch", "pod", "own", "--subresource=resize", "-p", change])?;
    eventually("the container restarts and the resize ends", TIMEOUT, || {
        let status = &get(sandbox, &["pod/own"])?["status"];
        let plain = &status["containerStatuses"][0];
        ensure!(plain["restartCount"] == 1 && plain["resources"]["limits"]["cpu"] == "100m", "{status}");
        ensure!(!status["conditions"].to_string().contains("PodResize"), "{status}");
        Ok(())
    })?;
    let events = kubectl(sandbox, &["get", "events"])?;
    ensure!(!events.contains("ResizeError"), "{events}");
    ensure!(inside("plain", &["cat", "/dev/shm/segment"])?.trim() == "shared");

    let metrics = kubectl(sandbox, &["get", "--raw", "/api/v1/nodes/node-1/proxy/metrics"])?;
    for expected in [
        "kubelet_started_pods_total 2",
        "kubelet_started_user_namespaced_pods_total 1",
        r#"kubelet_started_containers_total{container_type="container"} 4"#,
        r#"kubelet_terminated_containers_total{container_type="container",exit_code="0",reason="Completed"} 1"#,
    ] {
        ensure!(metrics.lines().any(|line| line == expected), "{expected} is not in {metrics}");
    }
    Ok(())
}
