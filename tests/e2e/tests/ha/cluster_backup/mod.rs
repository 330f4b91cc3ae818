//! `corten backup` and `corten volume`, judged by the applications and by restic.

mod application;
mod choices;
mod compose;
mod deploy;
mod faults;
mod findings;
mod images;
mod manual;
mod moving_in;
mod rotation;
mod s3;
mod server;
mod smoke;
mod upgrade;

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use corten_e2e::cluster::{NAMESPACE, TIMEOUT, kubectl};
use corten_testkit::{Lan, Program, Sandbox, eventually};
use serde_json::{Value, json};

use crate::objects::corten;

/// Counts in two volumes, first in `a` and then in `b`, and keeps the counts that it found at its start.
const COUNT: &str = "echo $(cat /a/count /b/count) > /a/found; n=$(cat /b/count)
    while :; do n=$((n + 1)); for d in /a /b; do echo $n > $d/next; mv $d/next $d/count; done; usleep 10000; done";

/// A repository outside the cluster's machines.
struct Repository {
    dir: PathBuf,
    password: PathBuf,
    restic: PathBuf,
}

impl Repository {
    fn new(outside: &Sandbox, restic: PathBuf) -> Result<Self> {
        let password = outside.dir().join("password");
        fs::write(&password, "correct horse\n")?;
        Ok(Self { dir: outside.dir().join("repository"), password, restic })
    }

    fn backup(&self, host: &Sandbox, words: &str) -> Program {
        let flags = [Path::new("--repository"), &self.dir, Path::new("--password-file"), &self.password];
        corten(host, &format!("backup {words}")).args(flags).timeout(6 * TIMEOUT)
    }

    fn restic(&self, words: &str) -> Program {
        let flags = [Path::new("--repo"), &self.dir, Path::new("--password-file"), &self.password];
        Program::new([&self.restic]).args(flags).args(["--no-cache"]).args(words.split(' ')).timeout(4 * TIMEOUT)
    }

    fn list(&self, host: &Sandbox) -> Result<Vec<Value>> {
        Ok(serde_json::from_str(&self.backup(host, "list -o json").run()?)?)
    }
}

/// Runs a test on machines of which the first is a server, and the next ones up to `started` are workers.
fn check(machines: usize, started: usize, test: impl FnOnce(&mut Lan, &Repository) -> Result<()>) {
    let tools = Sandbox::tool("CORTEN_RESTIC").zip(Sandbox::tool("CORTEN_DOCKER"));
    let Some(((restic, tools), mut lan)) = tools.zip(Lan::new(machines)) else { return };
    let run = || {
        let (server, workers) = lan.hosts[..started].split_first().context("no server")?;
        server
            .corten_image([
                Path::new("import"),
                &tools.join("busybox.tar"),
                Path::new("--data-dir"),
                &server.data_dir(),
            ])
            .run()?;
        crate::objects::start(server, &[])?;
        workers.iter().try_for_each(|worker| lan.join(worker).map(drop))?;
        let repository = Repository::new(&lan.outside, restic)?;
        test(&mut lan, &repository)
    };
    if let Err(error) = { run }() {
        let running = lan.hosts.iter().find(|host| host.is_running() && host.kubeconfig().exists());
        let state =
            running.map(|host| host.kubectl(["get", "pods,pvc,events", "-A", "-owide"]).run().unwrap_or_default());
        panic!("{error:?}\n{}", state.unwrap_or_default());
    }
}

/// Starts the StatefulSet `counter` on a node, to which only its volumes tie it. `extra` is merged into its template.
fn start_counter(server: &Sandbox, node: &str, annotations: &Value, container: &Value) -> Result<()> {
    let mut main = json!({"name": "main", "image": "busybox:latest", "imagePullPolicy": "IfNotPresent",
        "command": ["sh", "-c", COUNT], "volumeMounts": [{"name": "a", "mountPath": "/a"}, {"name": "b", "mountPath": "/b"}]});
    main.as_object_mut().context("not an object")?.extend(container.as_object().cloned().unwrap_or_default());
    let claim = |name| json!({"metadata": {"name": name}, "spec": {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}}});
    let preference =
        json!({"matchExpressions": [{"key": "kubernetes.io/hostname", "operator": "In", "values": [node]}]});
    let affinity = json!({"nodeAffinity": {"preferredDuringSchedulingIgnoredDuringExecution": [{"weight": 100, "preference": preference}]}});
    let set = json!({"apiVersion": "apps/v1", "kind": "StatefulSet", "metadata": {"name": "counter"}, "spec": {
        "selector": {"matchLabels": {"app": "counter"}}, "volumeClaimTemplates": [claim("a"), claim("b")],
        "template": {"metadata": {"labels": {"app": "counter"}, "annotations": annotations},
            "spec": {"terminationGracePeriodSeconds": 1, "affinity": affinity, "containers": [main]}},
    }});
    server.kubectl(["-n", NAMESPACE, "create", "-f", "-"]).input(set.to_string()).run()?;
    eventually("the counter counts", 2 * TIMEOUT, || sh(server, NAMESPACE, "cat /b/count"))?;
    ensure!(node_of_counter(server)? == node);
    Ok(())
}

fn node_of_counter(server: &Sandbox) -> Result<String> {
    kubectl(server, &["get", "pod", "counter-0", "-ojsonpath={.spec.nodeName}"])
}

fn sh(server: &Sandbox, namespace: &str, script: &str) -> Result<String> {
    Ok(exec_in(server, namespace, "counter-0", &["sh", "-ec", script]).run()?.trim().to_owned())
}

fn exec_in(server: &Sandbox, namespace: &str, pod: &str, command: &[&str]) -> Program {
    server.kubectl(["-n", namespace, "exec", pod, "--"]).args(command)
}

fn count(server: &Sandbox) -> Result<u64> {
    Ok(sh(server, NAMESPACE, "cat /b/count")?.parse()?)
}

/// Waits until the counter has started on data from one instant, with a count in this range.
fn starts_between(server: &Sandbox, namespace: &str, range: std::ops::RangeInclusive<u64>) -> Result<()> {
    let found = eventually("the counter starts", 2 * TIMEOUT, || {
        let counts = sh(server, namespace, "cat /a/found")?;
        let (a, b) = counts.split_once(' ').context("it has not restarted")?;
        Ok((a.parse::<u64>()?, b.parse::<u64>()?))
    })?;
    ensure!(
        range.contains(&found.1) && (found.1..=found.1 + 1).contains(&found.0),
        "{found:?} is not one state in {range:?}"
    );
    Ok(())
}

/// Returns the directory of one of the counter's volumes.
fn volume_dir(server: &Sandbox, host: &Sandbox, name: &str) -> Result<PathBuf> {
    let volume = kubectl(server, &["get", "pvc", &format!("{name}-counter-0"), "-ojsonpath={.spec.volumeName}"])?;
    Ok(host.data_dir().join("agent/volumes").join(volume))
}

/// Returns the names in a node's directory of volumes, without that of its records.
fn files(host: &Sandbox) -> Vec<String> {
    let entries = fs::read_dir(host.data_dir().join("agent/volumes")).into_iter().flatten().flatten();
    entries.map(|entry| entry.file_name().to_string_lossy().into_owned()).filter(|name| name != ".records").collect()
}

/// Lists the names, types, owners, modes, times, links and content of a tree.
fn describe(dir: &Path) -> Result<String> {
    let script = "cd \"$0\" && find . -printf '%p %y %U:%G %m %T@ %l ' '(' -type f -printf '%n %s\\n' -o -printf '\\n' ')' | sort
        find . -type f -print0 | sort -z | xargs -0r sha256sum";
    Program::new(["sh", "-ec", script]).args([dir]).run()
}

/// The machines and their disks are gone.
fn destroy(hosts: &[Sandbox]) -> Result<()> {
    hosts.iter().try_for_each(Sandbox::power_off)?;
    hosts.iter().try_for_each(|host| host.corten("reset", ["--yes"]).run().map(drop))
}
