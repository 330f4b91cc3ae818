//! External access to Services, and cluster DNS.

use std::fs;
use std::os::unix::fs::MetadataExt;

use anyhow::{Context, Result, ensure};
use corten_e2e::cluster::{TIMEOUT, apply, kubectl, ready_pods};
use corten_testkit::{Background, Program, Sandbox, eventually};
use serde_json::json;

/// Address of the external client.
const CLIENT: &str = "172.30.0.2";

#[test]
fn load_balancer_service_is_reachable_externally() {
    let Some(sandbox) = Sandbox::new() else { return };
    if let Err(error) = run_scenario(&sandbox) {
        panic!("{error:?}");
    }
}

#[test]
fn names_resolve_without_the_daemon_until_the_cluster_is_down() -> Result<()> {
    let Some(sandbox) = Sandbox::new() else { return Ok(()) };
    let resolve = || -> Result<()> {
        let response = sandbox.testbox(["resolve", "kubernetes.default.svc.cluster.local.", "10.43.0.10"]).run()?;
        ensure!(response.trim() == "10.43.0.1", "{response}");
        Ok(())
    };
    let servers = || -> Vec<String> {
        let pid = |line: &String| Some(line.trim().strip_prefix("process ")?.strip_suffix(": corten-dns")?.to_owned());
        sandbox.leftovers().iter().filter_map(pid).collect()
    };
    sandbox.start()?;
    eventually("the name resolves", TIMEOUT, resolve)?;
    let first = servers().concat();
    let cgroups = fs::read_to_string(format!("/proc/{first}/cgroup"))?;
    ensure!(cgroups.lines().any(|line| line.contains(sandbox.name()) && line.ends_with("/auxiliary")), "{cgroups}");
    for entry in fs::read_dir(format!("/proc/{first}/fd"))? {
        let file = fs::read_link(entry?.path())?;
        ensure!(!file.starts_with(sandbox.dir()), "the server holds {}", file.display());
    }

    sandbox.kill()?;
    resolve()?;
    sandbox.start()?;
    resolve()?;
    eventually("a new server has replaced the old one", TIMEOUT, || {
        ensure!(matches!(&servers()[..], [only] if *only != first), "{:?}", servers());
        Ok(())
    })?;
    resolve()?;
    ensure!(!sandbox.log().contains("kubernetes.default.svc"), "queries are logged");
    sandbox.corten("down", [""; 0]).run()?;
    ensure!(servers().is_empty() && !sandbox.run_dir().join("dns.sock").exists());
    sandbox.corten("reset", ["--yes"]).run()?;
    ensure!(sandbox.leftovers().is_empty(), "{:?}", sandbox.leftovers());
    Ok(())
}

/// An external client: a network namespace at the peer end of the node's veth. It exists as long as its process.
struct ExternalClient<'a> {
    sandbox: &'a Sandbox,
    process: Background,
}

impl<'a> ExternalClient<'a> {
    fn connect(sandbox: &'a Sandbox) -> Result<Self> {
        let program = Program::new(["unshare", "--net", "sleep", "infinity"]);
        let process = sandbox.in_background(&program, &sandbox.dir().join("outside.log"))?;
        let outside = Self { sandbox, process };
        let namespace = |path: &str| fs::metadata(path).map(|meta| meta.ino()).with_context(|| path.to_owned());
        eventually("the client has its own network namespace", TIMEOUT, || {
            ensure!(namespace(&outside.namespace())? != namespace("/proc/self/ns/net")?);
            Ok(())
        })?;
        let pid = outside.process.pid().to_string();
        sandbox.inside(["ip", "link", "set", "eth0-peer", "netns", &pid]).run()?;
        outside.run(["ip", "address", "add", &format!("{CLIENT}/24"), "dev", "eth0-peer"]).run()?;
        outside.run(["ip", "link", "set", "eth0-peer", "up"]).run()?;
        Ok(outside)
    }

    fn namespace(&self) -> String {
        format!("/proc/{}/ns/net", self.process.pid())
    }

    fn run<const N: usize>(&self, args: [&str; N]) -> Program {
        Program::new(["nsenter", &format!("--net={}", self.namespace())]).args(args)
    }

    /// Returns the name of the pod that responds on the node's port 80.
    fn get_hostname(&self) -> Result<String> {
        let url = format!("http://{}/hostname", self.sandbox.address());
        let program = self.sandbox.testbox_program();
        let response = self.run([program.to_str().context("a path")?, "get", &url]).run()?;
        ensure!(response.starts_with("web-"), "{response}");
        Ok(response)
    }

    fn wait_until_unreachable(&self, why: &str) -> Result<()> {
        eventually(why, TIMEOUT, || {
            ensure!(self.get_hostname().is_err(), "the Service still responds");
            Ok(())
        })
    }
}

fn run_scenario(sandbox: &Sandbox) -> Result<()> {
    sandbox.import("v1")?;
    sandbox.start()?;
    let outside = ExternalClient::connect(sandbox)?;
    apply(sandbox, "web.yaml")?;
    ready_pods(sandbox, 3)?;
    let expose = |name: &str| {
        let name = format!("--name={name}");
        let args = ["expose", "deployment", "web", &name, "--type=LoadBalancer", "--port=80", "--target-port=8080"];
        kubectl(sandbox, &args)
    };
    let expect_external_ip = |name: &str, expected: &str| {
        eventually(&format!("{name} is at {expected}"), TIMEOUT, || {
            let table = kubectl(sandbox, &["get", "service", name, "--no-headers"])?;
            ensure!(table.split_whitespace().nth(3) == Some(expected), "{table}");
            Ok(())
        })
    };
    expose("public")?;
    expect_external_ip("public", sandbox.address())?;
    eventually("the Service responds externally", TIMEOUT, || outside.get_hostname())?;

    eventually("the Service responds on localhost", TIMEOUT, || {
        sandbox.testbox(["get", "http://127.0.0.1/hostname"]).run()
    })?;
    sandbox.inside(["nft", "flush", "ruleset"]).run()?;
    eventually("the Service responds after a flush", TIMEOUT, || outside.get_hostname())?;

    let admit = |range: &str| {
        let patch = json!({"spec": {"loadBalancerSourceRanges": [range]}}).to_string();
        kubectl(sandbox, &["patch", "service", "public", "-p", &patch])
    };
    admit("172.30.0.4/30")?;
    outside.wait_until_unreachable("the client is outside of the range")?;
    admit("172.30.0.0/30")?;
    eventually("the client is inside of the range", TIMEOUT, || outside.get_hostname())?;

    expose("second")?;
    eventually("the second Service reports the port conflict", TIMEOUT, || {
        let text = kubectl(sandbox, &["describe", "service", "second"])?;
        ensure!(text.contains("port 80/TCP") && text.contains("taken by service demo/public"), "{text}");
        Ok(())
    })?;
    expect_external_ip("second", "<pending>")?;
    kubectl(sandbox, &["delete", "service", "public"])?;
    expect_external_ip("second", sandbox.address())?;
    eventually("the second Service responds", TIMEOUT, || outside.get_hostname())?;
    kubectl(sandbox, &["delete", "service", "second"])?;
    outside.wait_until_unreachable("the deleted Services are unreachable")?;
    // A failed incremental update falls back to a full rewrite, which would hide the bug.
    ensure!(!sandbox.log().contains("cannot update the service rules"), "the kernel rejected a rule update");
    Ok(())
}
