//! A server that runs, but cannot follow the store.

use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use corten_e2e::cluster::{TIMEOUT, get, kubectl};
use corten_e2e::servers::{Api, PEER_PORT, block_on, leader, member};
use corten_testkit::{Lan, Sandbox, eventually};
use http::Method;
use serde_json::json;

use super::{check, create_namespace, curl, live_addresses, wait_for_endpoints, write};

const ADDRESS: &str = "172.30.0.240";
const DISK_MIB: u32 = 256;

/// Starts three servers with an Ingress at [`ADDRESS`]. Returns the server that announces it.
fn start_site(lan: &Lan) -> Result<usize> {
    lan.hosts.iter().try_for_each(|host| host.limit_disk(DISK_MIB).and_then(|()| host.import("v1")).map(drop))?;
    lan.start_servers(3, &["--load-balancer-pool", ADDRESS])?;
    let server = lan.server();
    create_namespace(server)?;
    for command in [
        "create deployment web --image=localhost/testbox:v1 --replicas=3",
        "expose deployment web --port=8080",
        "create ingress web --rule=/*=web:8080",
    ] {
        kubectl(server, &command.split(' ').collect::<Vec<_>>())?;
    }
    roll_out(lan, server, "first")?;
    lan.hosts.iter().position(announces).context("no node announces the address")
}

fn announces(host: &Sandbox) -> bool {
    host.inside(["ip", "route", "show", "dev", "corten-dns"]).run().is_ok_and(|routes| routes.contains(ADDRESS))
}

/// Rolls out a new value, and waits until 40 requests in a row return it.
fn roll_out(lan: &Lan, server: &Sandbox, value: &str) -> Result<()> {
    let variable = format!("ROUND={value}");
    kubectl(server, &["set", "env", "deployment/web", &variable])?;
    server
        .kubectl(["-n", "demo", "rollout", "status", "deployment/web", "--timeout=60s"])
        .timeout(3 * TIMEOUT)
        .run()?;
    eventually("the address serves the new version", TIMEOUT, || {
        (0..40).try_for_each(|_| {
            let environment = curl(&lan.outside, &format!("http://{ADDRESS}/env"))?;
            ensure!(environment.contains(&variable), "{environment}");
            Ok(())
        })
    })
}

/// Sends requests to the address, one at a time, while `work` runs. Returns their failures.
fn under_load(lan: &Lan, work: impl FnOnce() -> Result<()> + Send) -> Result<Vec<anyhow::Error>> {
    std::thread::scope(|scope| {
        let (work, mut failures) = (scope.spawn(work), Vec::new());
        while !work.is_finished() {
            failures.extend(curl(&lan.outside, &format!("http://{ADDRESS}/version")).err());
            std::thread::sleep(Duration::from_millis(50));
        }
        work.join().expect("the work does not panic").map(|()| failures)
    })
}

/// Like [`roll_out`], but no request may fail meanwhile.
fn roll_out_under_load(lan: &Lan, server: &Sandbox, value: &str) -> Result<()> {
    let failures = under_load(lan, || roll_out(lan, server, value))?;
    ensure!(failures.is_empty(), "requests failed in the rollout: {failures:?}");
    Ok(())
}

/// Waits until the sick servers have left the `kubernetes` Service and the address, and returns a healthy one.
fn wait_until_out<'a>(lan: &'a Lan, sick: &[usize]) -> Result<&'a Sandbox> {
    let healthy: Vec<&Sandbox> = (0..3).filter(|index| !sick.contains(index)).map(|index| &lan.hosts[index]).collect();
    let start = Instant::now();
    let failures = under_load(lan, || {
        wait_for_endpoints(healthy[0], &healthy.iter().map(|host| host.address()).collect::<Vec<_>>())?;
        eventually("a healthy server has the address", TIMEOUT, || {
            ensure!(
                healthy.iter().any(|host| announces(host)) && !sick.iter().any(|index| announces(&lan.hosts[*index]))
            );
            Ok(())
        })
    })?;
    eprintln!("a healthy server had the address after {:.1?}; {} requests failed", start.elapsed(), failures.len());
    // A takeover resets the connection that is open.
    ensure!(failures.len() <= 1, "{failures:?}");
    Ok(healthy[0])
}

fn wait_for_log(server: &Sandbox, text: &str) -> Result<()> {
    eventually(text, TIMEOUT, || server.log().contains(text).then_some(()).context("not in the log"))
}

fn fill_disk_until_stalled(lan: &Lan, sick: usize) -> Result<()> {
    let healthy = &lan.hosts[(sick + 1) % 3];
    lan.hosts[sick].fill_disk()?;
    eventually("the node reports its disk", TIMEOUT, || {
        let taints = get(healthy, &["node", lan.hosts[sick].node_name()])?["spec"]["taints"].to_string();
        ensure!(taints.contains("disk-pressure"), "{taints}");
        Ok(())
    })?;
    write(healthy, "large")?;
    block_on(&lan.outside, async || {
        let api = Api::new(healthy, TIMEOUT).await?;
        for number in 0..120 {
            if lan.hosts[sick].log().contains("this member stops until space is freed") {
                return Ok(());
            }
            lan.hosts[sick].fill_disk()?;
            let object = json!({"metadata": {"name": "large"}, "data": {"a": format!("{number:05}").repeat(100_000)}});
            api.call(Method::PUT, "/api/v1/namespaces/demo/configmaps/large", &object).await?;
        }
        anyhow::bail!("the member still follows after 60 MB")
    })
}

#[test]
fn the_site_survives_a_full_disk_on_the_server_that_has_its_address() {
    check(3, |lan| {
        let sick = start_site(lan)?;
        fill_disk_until_stalled(lan, sick)?;
        let healthy = wait_until_out(lan, &[sick])?;
        roll_out_under_load(lan, healthy, "sick")?;

        // Its node must not register again between the removal and the exit.
        member(healthy, &["remove", lan.hosts[sick].node_name()]).run()?;
        eventually("it exits", TIMEOUT, || (!lan.hosts[sick].is_running()).then_some(()).context("it runs"))?;
        assert_eq!(kubectl(healthy, &["get", "node", lan.hosts[sick].node_name(), "--ignore-not-found"])?, "");
        Ok(())
    });
}

#[test]
fn the_site_survives_a_blocked_peer_port_on_the_server_that_has_its_address() {
    check(3, |lan| {
        let sick = start_site(lan)?;
        if leader(&lan.hosts)? == sick {
            // A leader needs no incoming connection to stay one.
            (1..3).try_for_each(|distance| lan.block_port(sick, (sick + distance) % 3, PEER_PORT))?;
        }
        (1..3).try_for_each(|distance| lan.block_port((sick + distance) % 3, sick, PEER_PORT))?;
        let healthy = wait_until_out(lan, &[sick])?;
        roll_out_under_load(lan, healthy, "sick")?;
        let nodes = kubectl(healthy, &["get", "pods", "-ojsonpath={.items[*].spec.nodeName}"])?;
        assert!(nodes.contains(lan.hosts[sick].node_name()), "its node still takes pods: {nodes}");

        lan.hosts[sick].terminate()?;
        lan.hosts[sick].resume()?;
        roll_out(lan, healthy, "restarted")?;

        lan.unblock_all()?;
        wait_for_endpoints(healthy, &live_addresses(&lan.hosts))?;
        wait_for_log(&lan.hosts[sick], "the node uses this server again")?;
        // Only its own server is left to it.
        (1..3).try_for_each(|distance| lan.block_port(sick, (sick + distance) % 3, 6443))?;
        roll_out_under_load(lan, healthy, "healed")
    });
}

#[test]
fn followers_that_cannot_connect_to_the_leader_use_its_api() {
    check(3, |lan| {
        start_site(lan)?;
        let first = leader(&lan.hosts)?;
        (1..3).try_for_each(|distance| lan.block_port((first + distance) % 3, first, PEER_PORT))?;
        let healthy = wait_until_out(lan, &[(first + 1) % 3, (first + 2) % 3])?;
        roll_out_under_load(lan, healthy, "sick")
    });
}
