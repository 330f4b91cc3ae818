//! Three servers with an address pool that run `manifests/failover.yaml`, for measuring what an outside client sees
//! when a machine fails.

mod load;

use std::net::Ipv4Addr;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use corten_testkit::{Lan, Sandbox, eventually};
use serde_json::json;

use crate::cluster::{NAMESPACE, TIMEOUT, kubectl, manifest};
pub use load::{Load, Request, Target};

/// The number of machines.
pub const SERVERS: usize = 3;
/// The address of the Service of the three replicas.
pub const WEB: Ipv4Addr = Ipv4Addr::new(172, 30, 0, 240);
const SINGLE: Ipv4Addr = Ipv4Addr::new(172, 30, 0, 241);
const DAEMONS: Ipv4Addr = Ipv4Addr::new(172, 30, 0, 243);
const OPTIONS: [&str; 2] = ["--load-balancer-pool=172.30.0.240-172.30.0.243", "--replace-pods-after=10s"];
/// Covers the restart backoff of containers.
const ROLLOUT_TIMEOUT: Duration = Duration::from_secs(120);

/// Starts the servers and the workloads. The single replica's image is built on the first server. Returns the targets of
/// the Service, the Ingress and the single replica, whose requests stall after `timeout`.
pub fn start(lan: &Lan, timeout: Duration) -> Result<[Target; 3]> {
    let server = lan.server();
    lan.start_servers(SERVERS, &OPTIONS)?;
    server.import("v1")?;
    let sources = server.dir().join("built");
    std::fs::create_dir(&sources)?;
    std::fs::write(sources.join("Dockerfile"), "FROM localhost/testbox:v1\nCOPY Dockerfile /\n")?;
    server.corten("build", ["-t", "localhost/built:1"]).args([&sources]).run()?;
    kubectl(server, &["create", "namespace", NAMESPACE])?;
    server.kubectl(["-n", NAMESPACE, "apply", "-f"]).args([manifest("failover.yaml")]).run()?;
    wait_for_pods(server)?;
    let target = |address| Target {
        address,
        host: "web.test",
        path: "/".to_owned(),
        interval: Duration::from_millis(25),
        timeout,
    };
    Ok([WEB, ingress_address(server)?, SINGLE].map(target))
}

/// Rolls out a DaemonSet without probes under 330 connections a second, with this external traffic policy. Returns the
/// requests that failed.
pub fn roll_out_daemons(lan: &Lan, policy: &str, rollouts: usize, timeout: Duration) -> Result<Vec<Request>> {
    let server = lan.server();
    let file = manifest("failover-daemons.yaml");
    let wait = || kubectl(server, &["rollout", "status", "daemonset/daemons"]).map(drop);
    server.kubectl(["-n", NAMESPACE, "apply", "-f"]).args([&file]).run()?;
    let patch = json!({"spec": {"externalTrafficPolicy": policy}}).to_string();
    kubectl(server, &["patch", "service/daemons", "-p", &patch])?;
    wait()?;
    let interval = Duration::from_millis(3);
    let target = Target { address: DAEMONS, host: "daemons.test", path: "/".to_owned(), interval, timeout };
    let failures = Load::during(&lan.outside, [target], |[load]| {
        load.recovery(Instant::now(), TIMEOUT)?;
        let start = Instant::now();
        for _ in 0..rollouts {
            kubectl(server, &["rollout", "restart", "daemonset/daemons"])?;
            wait()?;
        }
        load.recovery(Instant::now(), TIMEOUT)?;
        eprintln!("{policy}: {} requests in {:.0?}", load.since(start).len(), start.elapsed());
        Ok(load.failures_since(start))
    })?;
    server.kubectl(["-n", NAMESPACE, "delete", "--cascade=foreground", "-f"]).args([&file]).run()?;
    Ok(failures)
}

/// Waits until the Ingress `web` has an address from the pool.
pub fn ingress_address(server: &Sandbox) -> Result<Ipv4Addr> {
    eventually("the Ingress has an address from the pool", TIMEOUT, || {
        let address = kubectl(server, &["get", "ingress/web", "-ojsonpath={.status.loadBalancer.ingress[0].ip}"])?;
        address.parse().ok().filter(|address| *address >= WEB).with_context(|| format!("it has {address:?}"))
    })
}

/// Waits until both Deployments have all their pods, and no others.
pub fn wait_for_pods(server: &Sandbox) -> Result<()> {
    eventually("all pods are ready", ROLLOUT_TIMEOUT, || {
        let pods = kubectl(server, &["get", "pods", "--no-headers"])?;
        let is_ready = |line: &str| line.contains(" 1/1 ") && line.contains(" Running ");
        ensure!(pods.lines().count() == SERVERS + 1 && pods.lines().all(is_ready), "{pods}");
        Ok(())
    })
}

/// Moves the single replica to a machine.
pub fn move_single_replica(lan: &Lan, host: usize) -> Result<()> {
    let server = lan.server();
    let others = format!("kubernetes.io/hostname!={}", lan.hosts[host].node_name());
    kubectl(server, &["cordon", "-l", &others])?;
    kubectl(server, &["delete", "pod", "-l", "app=single"])?;
    wait_for_pods(server)?;
    kubectl(server, &["uncordon", "-l", &others]).map(drop)
}

/// Returns the machine that announces a pool address.
pub fn announcer(lan: &Lan, address: Ipv4Addr) -> Result<usize> {
    eventually("a node announces the address", TIMEOUT, || {
        let has_route = |host: &Sandbox| {
            let routes = host.inside(["ip", "route", "show", "dev", "corten-dns"]).run().unwrap_or_default();
            routes.split_whitespace().any(|word| word == address.to_string())
        };
        lan.hosts.iter().position(has_route).context("none has its route")
    })
}

/// Powers a machine off. Nothing leaves it any more, not even the resets of its dying processes.
pub fn power_off(lan: &Lan, host: usize) -> Result<()> {
    lan.partition(host)?;
    lan.hosts[host].power_off()
}

/// Starts a machine after [`power_off`].
pub fn power_on(lan: &Lan, host: usize) -> Result<()> {
    lan.heal(host)?;
    lan.hosts[host].resume().map(drop)
}
