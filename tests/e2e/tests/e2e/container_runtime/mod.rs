//! Both sides of the Container Runtime Interface: the node agent as a client of Debian's containerd in the same
//! sandbox, and Corten as a CRI server receiving crictl's requests.

#[cfg(target_arch = "x86_64")]
mod containerd_parity;
mod cri_server;
mod unresponsive_shim;

use std::fs;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use corten_e2e::cluster::{TIMEOUT, get, kubectl, processes};
use corten_testkit::{Background, Sandbox, eventually};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::{Value, json};

use crate::monitoring::{log_search, series};

/// A containerd with separate directories, socket and network.
struct Containerd<'a> {
    sandbox: &'a Sandbox,
    /// Directory with `bin` and `cni`, fetched by xtask.
    programs: PathBuf,
    dir: PathBuf,
    process: Option<Background>,
}

impl<'a> Containerd<'a> {
    fn new(sandbox: &'a Sandbox, programs: PathBuf) -> Result<Self> {
        let dir = sandbox.dir().join("containerd");
        let plugins = dir.join("cni/bin");
        fs::create_dir_all(&plugins)?;
        fs::copy(programs.join("cni/loopback"), plugins.join("loopback"))?;
        let root = dir.display();
        let settings = format!(
            r#"version = 2
root = "{root}/root"
state = "{root}/state"
[grpc]
address = "{root}/containerd.sock"
[plugins."io.containerd.grpc.v1.cri"]
sandbox_image = "localhost/pause:v1"
restrict_oom_score_adj = true
netns_mounts_under_state_dir = true
[plugins."io.containerd.grpc.v1.cri".cni]
bin_dir = "{root}/cni/bin"
conf_dir = "{root}/cni/net.d"
[plugins."io.containerd.grpc.v1.cri".containerd.runtimes.runc]
runtime_type = "io.containerd.runc.v2"
[plugins."io.containerd.grpc.v1.cri".containerd.runtimes.corten]
runtime_type = "io.containerd.runc.v2"
[plugins."io.containerd.grpc.v1.cri".containerd.runtimes.corten.options]
BinaryName = "{root}/corten-runc"
Root = "{root}/corten"
"#
        );
        fs::write(dir.join("config.toml"), settings)?;
        symlink(sandbox.program(), dir.join("corten-runc"))?;
        let mut containerd = Self { sandbox, programs, dir, process: None };
        containerd.start()?;
        let pause = sandbox.image("v1").with_file_name("pause-v1.tar");
        for image in [sandbox.image("v1"), pause] {
            containerd.ctr(&["images", "import", image.to_str().context("a path")?])?;
        }
        Ok(containerd)
    }

    fn start(&mut self) -> Result<()> {
        let path = format!("{}:/usr/sbin:/usr/bin:/sbin:/bin", self.programs.join("bin").display());
        let program = self.sandbox.inside([self.programs.join("bin/containerd")]).env("PATH", path);
        let program = program.args([Path::new("-c"), &self.dir.join("config.toml")]);
        self.process = Some(self.sandbox.in_background(&program, &self.dir.join("log"))?);
        eventually("containerd responds", TIMEOUT, || self.ctr(&["version"])).map(drop)
    }

    fn endpoint(&self) -> String {
        format!("unix://{}/containerd.sock", self.dir.display())
    }

    fn ctr(&self, args: &[&str]) -> Result<String> {
        let socket = self.dir.join("containerd.sock");
        let program = self.sandbox.inside([self.programs.join("bin/ctr")]);
        program.args([Path::new("-n"), Path::new("k8s.io"), Path::new("-a"), &socket]).args(args).run()
    }

    fn log(&self) -> String {
        let log = fs::read_to_string(self.dir.join("log")).unwrap_or_default();
        let lines: Vec<&str> = log.lines().filter(|line| !line.contains("level=info")).collect();
        lines[lines.len().saturating_sub(20)..].join("\n")
    }
}

#[test]
fn containerd_runs_the_pods_of_the_node() {
    let Some(sandbox) = Sandbox::new() else { return };
    let Some(programs) = Sandbox::tool("CORTEN_CONTAINERD") else { return };
    let mut containerd = Containerd::new(&sandbox, programs).expect("containerd starts");
    if let Err(error) = run_scenario(&sandbox, &mut containerd) {
        panic!("{error:?}\nthe end of containerd's log:\n{}", containerd.log());
    }
}

fn run_scenario(sandbox: &Sandbox, containerd: &mut Containerd<'_>) -> Result<()> {
    start(sandbox, containerd)?;
    let node = &get(sandbox, &["node/node-1"])?["status"]["nodeInfo"];
    ensure!(
        node["containerRuntimeVersion"].as_str().is_some_and(|version| version.starts_with("containerd://")),
        "{node}"
    );
    kubectl(sandbox, &["create", "namespace", "demo"])?;
    apply(sandbox, &web())?;
    kubectl(sandbox, &["wait", "--for=condition=Ready", "pod/web", "pod/client", "--timeout=60s"])?;
    check_exec_and_stats(sandbox)?;
    check_connectivity(sandbox)?;
    let id = &get(sandbox, &["pod/web"])?["status"]["containerStatuses"][0]["containerID"];
    ensure!(id.as_str().is_some_and(|id| id.starts_with("containerd://")), "{id}");

    let before = container(sandbox)?;
    let first = *processes(&before.0)?.first().context("it has no process")?;
    kill_process(Pid::from_raw(first).context("a pid")?, Signal::KILL)?;
    let after = eventually("the container runs again", TIMEOUT, || {
        let after = container(sandbox)?;
        ensure!(after.1 == before.1 + 1 && after.2, "{after:?}");
        Ok(after)
    })?;
    let previous = kubectl(sandbox, &["logs", "web", "-c", "main", "--previous"])?;
    ensure!(previous.contains("serves http"), "log of the previous attempt: {previous:?}");

    // Restart both corten and containerd; the pods must be unaffected.
    sandbox.kill()?;
    drop(containerd.process.take());
    containerd.start()?;
    start(sandbox, containerd)?;
    eventually("the pod is adopted", TIMEOUT, || check_exec_and_stats(sandbox))?;
    ensure!(container(sandbox)? == after, "the container must keep running");
    check_connectivity(sandbox)?;

    series::wait_for_point(sandbox, "web", "memory", 1e4)?;
    kubectl(sandbox, &["delete", "pod", "web", "client", "--timeout=60s"])?;
    let found = log_search::corten(sandbox, "search-logs", &["-n=demo", "--pod=web", "serves http"]).run()?;
    ensure!(found.lines().count() == 2, "one line for each attempt: {found}");
    eventually("nothing is left in containerd", TIMEOUT, || {
        let left = containerd.ctr(&["containers", "ls", "-q"])?;
        ensure!(left.trim().is_empty(), "{left}");
        Ok(())
    })?;
    let links = sandbox.inside(["ip", "-br", "link"]).run()?;
    let pods = links.lines().filter(|line| line.starts_with("corten") && !line.starts_with("corten-")).count();
    ensure!(pods == 0, "{links}");

    // containerd runs the last pod with corten instead of runc. `corten down` must remove pods that are still running.
    let class = |name: &str, handler: &str| json!({"apiVersion": "node.k8s.io/v1", "kind": "RuntimeClass", "metadata": {"name": name}, "handler": handler});
    let pod_with_class = |name: &str, class: &str| {
        let talker =
            json!({"name": "talker", "image": "localhost/testbox:v1", "command": ["/testbox", "shell"], "tty": true});
        let mut pod = pod(name, json!([{"name": "main", "image": "localhost/testbox:v1"}, talker]));
        pod["spec"]["runtimeClassName"] = class.into();
        pod
    };
    apply(sandbox, &json!([class("ours", "corten"), class("walls", "kata")]))?;
    apply(sandbox, &json!([pod_with_class("last", "ours"), pod_with_class("walled", "walls")]))?;
    kubectl(sandbox, &["wait", "--for=condition=Ready", "pod/last", "--timeout=60s"])?;
    let output = kubectl(sandbox, &["exec", "last", "-c", "main", "--", "/testbox", "echo", "from", "inside"])?;
    ensure!(output == "from inside\n", "{output:?}");
    eventually("the pod with an unknown runtime handler is reported", TIMEOUT, || {
        let events = kubectl(sandbox, &["get", "events", "--field-selector=involvedObject.name=walled"])?;
        ensure!(events.contains(r#"no runtime for "kata" is configured"#), "{events}");
        Ok(())
    })?;
    sandbox.corten("down", [] as [&str; 0]).run()?;
    let left = containerd.ctr(&["containers", "ls", "-q"])?;
    let plugins = fs::read_dir(containerd.dir.join("cni/net.d"))?.count();
    ensure!(
        left.trim().is_empty() && plugins == 0,
        "{plugins} CNI configuration files remain, and these containers: {left}"
    );
    Ok(())
}

#[test]
fn containerd_uses_corten_as_oci_runtime() {
    let Some(sandbox) = Sandbox::new() else { return };
    let Some(programs) = Sandbox::tool("CORTEN_CONTAINERD") else { return };
    let containerd = Containerd::new(&sandbox, programs).expect("containerd starts");
    if let Err(error) = run_by_corten(&sandbox, &containerd) {
        panic!("{error:?}\nthe end of containerd's log:\n{}", containerd.log());
    }
}

/// Runs common `ctr` operations with corten instead of runc.
fn run_by_corten(sandbox: &Sandbox, containerd: &Containerd<'_>) -> Result<()> {
    const IMAGE: &str = "localhost/testbox:v1";
    let (program, root) = (containerd.dir.join("corten-runc"), containerd.dir.join("corten"));
    let (program, root) = (program.to_str().context("a path")?, root.to_str().context("a path")?);
    let version = sandbox.inside([program, "--version"]).run()?;
    ensure!(version.starts_with("corten-runc version ") && version.contains("\nspec: 1."), "{version}");

    let run = |id: &str, flag: &str, args: &[&str]| {
        let cgroup = format!("/{}/{id}", sandbox.name());
        let ctr_args =
            ["run", "--runc-binary", program, "--runc-root", root, "--cgroup", &cgroup, flag, IMAGE, id, "/testbox"];
        containerd.ctr(&[&ctr_args[..], args].concat())
    };
    let output = run("once", "--rm", &["echo", "from", "inside"])?;
    ensure!(output == "from inside\n", "{output:?}");
    run("long", "--detach", &["sleep"])?;
    let output = containerd.ctr(&["task", "exec", "--exec-id", "look", "long", "/testbox", "ls", "/proc/self/ns"])?;
    ensure!(output.contains("mnt"), "{output:?}");
    let expect_status = |status: &str| -> Result<()> {
        let tasks = containerd.ctr(&["task", "ls"])?;
        ensure!(tasks.lines().any(|line| line.starts_with("long") && line.contains(status)), "{tasks}");
        Ok(())
    };
    expect_status("RUNNING")?;
    containerd.ctr(&["task", "pause", "long"])?;
    expect_status("PAUSED")?;
    containerd.ctr(&["task", "resume", "long"])?;
    containerd.ctr(&["task", "kill", "--signal", "SIGKILL", "long"])?;
    eventually("the task has ended", TIMEOUT, || expect_status("STOPPED"))?;
    containerd.ctr(&["task", "rm", "long"])?;
    containerd.ctr(&["containers", "rm", "long"])?;
    let left = fs::read_dir(Path::new(root).join("k8s.io"))?.count();
    ensure!(left == 0, "{left} container state entries remain");
    Ok(())
}

fn start(sandbox: &Sandbox, containerd: &Containerd<'_>) -> Result<()> {
    sandbox.up().args(["--detach", "--container-runtime-endpoint", &containerd.endpoint()]).run().map(drop)
}

fn apply(sandbox: &Sandbox, items: &Value) -> Result<()> {
    let file = sandbox.dir().join("objects.json");
    fs::write(&file, json!({"apiVersion": "v1", "kind": "List", "items": items}).to_string())?;
    let file = file.to_str().context("a path")?;
    eventually("the objects are admitted", TIMEOUT, || kubectl(sandbox, &["apply", "-f", file])).map(drop)
}

fn pod(name: &str, containers: Value) -> Value {
    let metadata = json!({"name": name, "labels": {"app": name}});
    json!({"apiVersion": "v1", "kind": "Pod", "metadata": metadata, "spec": {
        "terminationGracePeriodSeconds": 5, "containers": containers}})
}

fn web() -> Value {
    let service = json!({"apiVersion": "v1", "kind": "Service", "metadata": {"name": "web"},
        "spec": {"selector": {"app": "web"}, "ports": [{"port": 80, "targetPort": 8080}]}});
    let main = json!({
        "name": "main", "image": "localhost/testbox:v1",
        "command": ["/testbox", "serve"],
        "ports": [{"containerPort": 8080, "hostPort": 18080}],
        "readinessProbe": {"exec": {"command": ["/testbox", "cat", "/etc/hosts"]}, "periodSeconds": 1},
        "livenessProbe": {"httpGet": {"path": "/hostname", "port": 8080}, "periodSeconds": 1},
        "resources": {"requests": {"cpu": "10m"}, "limits": {"memory": "64Mi"}},
        "securityContext": {"runAsUser": 1000, "allowPrivilegeEscalation": false, "capabilities": {"drop": ["ALL"]}},
    });
    let talker = json!({"name": "talker", "image": "localhost/testbox:v1", "command": ["/testbox", "shell"],
        "stdin": true, "tty": true});
    let client = json!([{"name": "main", "image": "localhost/testbox:v1", "args": ["sleep"]}]);
    json!([service, pod("web", json!([main, talker])), pod("client", client)])
}

/// Returns the ID, restart count and readiness of the `main` container.
fn container(sandbox: &Sandbox) -> Result<(String, u64, bool)> {
    let pod = get(sandbox, &["pod/web"])?;
    let all = pod["status"]["containerStatuses"].as_array().context("no statuses")?;
    let status = all.iter().find(|status| status["name"] == "main").context("no status")?;
    let id = status["containerID"].as_str().and_then(|id| id.split_once("://")).context("no id")?.1;
    Ok((id.to_owned(), status["restartCount"].as_u64().unwrap_or(0), status["ready"] == true))
}

/// Checks exec (stdin and exit codes) and container stats.
fn check_exec_and_stats(sandbox: &Sandbox) -> Result<()> {
    let exec = |args: &[&str]| {
        let program = sandbox.kubectl(["-n", "demo", "exec", "-i", "web", "-c", "main", "--", "/testbox"]);
        program.args(args).input("typed")
    };
    let stdout = exec(&["cat-stdin"]).run()?;
    ensure!(stdout == "typed", "{stdout:?}");
    let output = exec(&["exit", "7"]).output()?;
    ensure!(output.code == 7, "{output:?}");
    let id = exec(&["id"]).run()?;
    ensure!(id.contains("1000"), "{id}");
    let missing = sandbox.kubectl(["-n", "demo", "exec", "web", "-c", "main", "--", "/no/such"]).fail()?;
    ensure!(missing.contains("/no/such"), "{missing}");
    let path = "/api/v1/nodes/node-1/proxy/stats/summary";
    let summary: Value = serde_json::from_str(&sandbox.kubectl(["get", "--raw", path]).run()?)?;
    let pods = summary["pods"].as_array().context("no pods")?;
    let web = pods.iter().find(|pod| pod["podRef"]["name"] == "web").context("no stats for the pod")?;
    let containers = web["containers"].as_array().context("no containers")?;
    let used = |container: &Value| container["memory"]["workingSetBytes"].as_u64().unwrap_or(0) > 0;
    ensure!(containers.len() == 2 && containers.iter().all(used), "{web}");
    Ok(())
}

/// Checks that the pod is reachable by Service name from another pod, and through its host port.
fn check_connectivity(sandbox: &Sandbox) -> Result<()> {
    let client = ["exec", "client", "--", "/testbox", "get", "http://web/hostname"];
    let response = eventually("the Service reaches the pod", TIMEOUT, || kubectl(sandbox, &client))?;
    ensure!(response.trim() == "web", "{response}");
    let url = format!("http://{}:18080/hostname", sandbox.address());
    let response = eventually("the host port reaches the pod", TIMEOUT, || sandbox.testbox(["get", &url]).run())?;
    ensure!(response.trim() == "web", "{response}");
    Ok(())
}
