//! Chaos test: sends SIGKILL at random moments and checks that each restart adopts or removes what it finds.
//!
//! A seed determines the victims and the timing, as far as a real machine allows.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};
use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use corten_base::Random;
use corten_testkit::{Background, Sandbox, eventually};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;

use crate::cluster::{apply, processes};

const NAMESPACE: &str = "storm";
/// Number of pods: those of `manifests/storm.yaml` plus the static pod.
const PODS: usize = 6;
const STATIC_POD: &str = "
apiVersion: v1
kind: Pod
metadata:
  name: own
  namespace: storm
spec:
  terminationGracePeriodSeconds: 2
  containers:
  - name: main
    image: localhost/testbox:v1
";
/// Maximum delay between two kills, and between killing corten and restarting it.
const MAX_KILL_INTERVAL_MS: usize = 900;
const MAX_RESTART_DELAY_MS: usize = 400;
const MAX_RESTART_BACKOFF: Duration = Duration::from_secs(300);
const TIMEOUT: Duration = Duration::from_secs(60);

/// Kind of process to kill.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Victim {
    Corten,
    Shim,
    Container,
}

/// Runs several kinds of pods, kills `kills` processes, then checks that the pods recover and that deleting them leaks
/// nothing. Returns a summary.
pub fn run_storm(sandbox: &Sandbox, kills: usize, seed: u64) -> Result<String> {
    let random = Random::seeded(seed);
    sandbox.import("v1")?;
    let mut corten = Corten::start(sandbox, 0)?;
    eventually("the node is ready", TIMEOUT, || {
        sandbox.kubectl(["wait", "--for=condition=Ready", "node/node-1", "--timeout=1s"]).run()
    })?;
    sandbox.kubectl(["create", "namespace", NAMESPACE]).run()?;
    let before = eventually("the nftables rules are installed", TIMEOUT, || {
        let before = pod_resources(sandbox)?;
        sleep(Duration::from_millis(500));
        let is_stable = before.iter().any(|thing| thing.contains("table")) && before == pod_resources(sandbox)?;
        ensure!(is_stable, "{before:#?}");
        Ok(before)
    })?;
    eventually("the namespace admits pods", TIMEOUT, || apply(sandbox, "storm.yaml"))?;
    let static_pod_dir = sandbox.data_dir().join("manifests");
    fs::create_dir(&static_pod_dir)
        .and_then(|()| fs::write(static_pod_dir.join("own.yaml"), STATIC_POD))
        .context("cannot write a manifest")?;
    eventually("the pods run", TIMEOUT, || check_pods_healthy(sandbox))?;

    let (mut killed, first_kill) = (Vec::new(), Instant::now());
    for number in 1..=kills {
        sleep(Duration::from_millis(random.below(MAX_KILL_INTERVAL_MS) as u64));
        corten.check()?;
        let victim = [Victim::Corten, Victim::Shim, Victim::Container][random.below(3)];
        match victim {
            Victim::Corten => {
                drop(corten);
                sleep(Duration::from_millis(random.below(MAX_RESTART_DELAY_MS) as u64));
                corten = Corten::start(sandbox, number)?;
            }
            Victim::Shim | Victim::Container => {
                let pids = victims(sandbox, victim)?;
                if let Some(pid) = pids.get(random.below(pids.len())).copied().and_then(Pid::from_raw) {
                    // The process may have exited already.
                    let _ = kill_process(pid, Signal::KILL);
                }
            }
        }
        killed.push(victim);
    }

    let start = Instant::now();
    // Give the cluster time to notice the last kill.
    sleep(Duration::from_secs(1));
    // A backoff doubles, so it is about as long as all earlier ones together.
    let timeout = first_kill.elapsed().min(MAX_RESTART_BACKOFF) + TIMEOUT;
    eventually("the pods recover after the last kill", timeout, || {
        corten.check()?;
        check_pods_healthy(sandbox)
    })
    .with_context(|| {
        let events = sandbox.kubectl(["-n", NAMESPACE, "events", "--types=Warning"]).run().unwrap_or_default();
        format!("killed {killed:?}\n{events}\n{}", corten.log())
    })?;
    let took = start.elapsed().as_secs_f64();
    fs::remove_dir_all(&static_pod_dir).context("cannot remove a manifest")?;
    sandbox.kubectl(["delete", "namespace", NAMESPACE]).timeout(TIMEOUT).run()?;
    eventually("the pods' resources are released", TIMEOUT, || {
        let now = pod_resources(sandbox)?;
        let leaked: Vec<_> = now.difference(&before).collect();
        let missing: Vec<_> = before.difference(&now).collect();
        ensure!(leaked.is_empty() && missing.is_empty(), "leaked: {leaked:#?}\nmissing: {missing:#?}");
        Ok(())
    })?;
    drop(corten);
    sandbox.corten("reset", ["--yes"]).run()?;
    let left: Vec<String> = sandbox.leftovers();
    ensure!(left.is_empty(), "{left:#?}");
    let count = |victim| killed.iter().filter(|kind| **kind == victim).count();
    Ok(format!(
        "killed corten {} times, shims {}, containers {}; recovered {took:.1} s after the last kill",
        count(Victim::Corten),
        count(Victim::Shim),
        count(Victim::Container)
    ))
}

/// The `corten up` process, killed on drop.
struct Corten {
    process: Background,
    log: PathBuf,
}

impl Corten {
    /// Does not wait for readiness, so that the next kill can hit during startup.
    fn start(sandbox: &Sandbox, number: usize) -> Result<Self> {
        let log = sandbox.dir().join(format!("corten-{number}.log"));
        Ok(Self { process: sandbox.in_background(&sandbox.up(), &log)?, log })
    }

    fn check(&self) -> Result<()> {
        ensure!(self.process.is_running()?, "corten exited unexpectedly:\n{}", self.log());
        Ok(())
    }

    fn log(&self) -> String {
        fs::read_to_string(&self.log).unwrap_or_default()
    }
}

/// Returns the PIDs of shims or of container processes.
fn victims(sandbox: &Sandbox, victim: Victim) -> Result<Vec<i32>> {
    let shims = |command: &str| command.starts_with("corten-shim");
    let all = sandbox_processes(sandbox)?.into_iter();
    let matching = all.filter(|(_, command)| shims(command) == (victim == Victim::Shim));
    Ok(matching.map(|(pid, _)| pid).collect())
}

/// Processes in the sandbox's cgroups, with their command lines.
fn sandbox_processes(sandbox: &Sandbox) -> Result<Vec<(i32, String)>> {
    let mut found = Vec::new();
    for pid in processes(sandbox.name())? {
        let command = fs::read(format!("/proc/{pid}/cmdline")).unwrap_or_default();
        // A process without a command line has exited. Under systemd, `sleep infinity` keeps the cgroup alive.
        if !command.is_empty() && !command.starts_with(b"sleep\0infinity") {
            found.push((pid, String::from_utf8_lossy(&command).replace('\0', " ")));
        }
    }
    Ok(found)
}

/// Checks that every pod is running and ready, has container processes, and is reachable at its IP.
fn check_pods_healthy(sandbox: &Sandbox) -> Result<()> {
    let text = sandbox.kubectl(["-n", NAMESPACE, "get", "pods", "-o", "json"]).run()?;
    let list: Value = serde_json::from_str(&text).context("kubectl printed no JSON")?;
    let pods = list["items"].as_array().map(Vec::as_slice).unwrap_or_default();
    ensure!(pods.len() == PODS, "there are {} pods", pods.len());
    for pod in pods {
        let (name, status) = (pod["metadata"]["name"].as_str().unwrap_or_default(), &pod["status"]);
        let mut conditions = status["conditions"].as_array().into_iter().flatten();
        let ready = conditions.any(|condition| condition["type"] == "Ready" && condition["status"] == "True");
        ensure!(status["phase"] == "Running" && ready, "{name}: {status:#}");
        for container in status["containerStatuses"].as_array().into_iter().flatten() {
            let id = container["containerID"].as_str().and_then(|id| id.split_once("://")).context("no id")?.1;
            ensure!(!processes(id)?.is_empty(), "{name}: no process in {container:#}");
        }
        let port = if name == "host" { 18080 } else { 8080 };
        let url = format!("http://{}:{port}/hostname", status["podIP"].as_str().unwrap_or_default());
        let response = sandbox.testbox(["get", &url]).run()?;
        ensure!(name == "host" || response.trim() == name, "{url} is {response}, not {name}");
    }
    let url = format!("http://{}:18081/hostname", sandbox.address());
    let response = sandbox.testbox(["get", &url]).run()?;
    ensure!(response.trim() == "port", "{url} is {response}");
    Ok(())
}

/// Lists the kernel and on-disk resources held by pods.
fn pod_resources(sandbox: &Sandbox) -> Result<BTreeSet<String>> {
    // Each start replaces the DNS server, so it is counted instead of identified.
    let (dns, others): (Vec<_>, Vec<_>) =
        sandbox_processes(sandbox)?.into_iter().partition(|(_, command)| command.starts_with("corten-dns"));
    ensure!(dns.len() == 1, "expected one DNS server: {dns:?}");
    let mut found: BTreeSet<String> =
        others.into_iter().map(|(pid, command)| format!("process {pid}: {command}")).collect();
    let pod_kinds = ["mount ", "link ", "rule or route "];
    found.extend(sandbox.leftovers().into_iter().filter(|thing| pod_kinds.iter().any(|kind| thing.starts_with(kind))));
    let rules = sandbox.inside(["nft", "--stateless", "list", "ruleset"]).run()?;
    found.extend(rules.lines().flat_map(|line| line.split(", ")).map(|part| format!("rule {}", part.trim())));
    for hierarchy in fs::read_dir("/sys/fs/cgroup").context("cannot list cgroups")?.flatten() {
        collect_cgroups(&hierarchy.path().join(sandbox.name()), &mut found);
    }
    for name in [sandbox.name().to_owned(), format!("{}.scope", sandbox.name())] {
        collect_cgroups(&Path::new("/sys/fs/cgroup").join(name), &mut found);
    }
    let (data, run) = (sandbox.data_dir(), sandbox.run_dir());
    for path in [
        run.join("runtime/pods"),
        data.join("runtime/containers"),
        data.join("agent/pods"),
        data.join("agent/logs/pods"),
        sandbox.dir().join("log/pods"),
        sandbox.dir().join("log/containers"),
    ] {
        let entries = fs::read_dir(path).into_iter().flatten().flatten();
        found.extend(entries.map(|entry| format!("file {}", entry.path().display())));
    }
    Ok(found)
}

/// Collects a cgroup directory and its descendants.
fn collect_cgroups(path: &Path, found: &mut BTreeSet<String>) {
    let Ok(entries) = fs::read_dir(path) else { return };
    found.insert(format!("cgroup {}", path.display()));
    for entry in entries.flatten().filter(|entry| entry.file_type().is_ok_and(|kind| kind.is_dir())) {
        collect_cgroups(&entry.path(), found);
    }
}
