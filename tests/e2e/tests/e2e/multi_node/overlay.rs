//! Pod traffic between nodes.

use anyhow::{Result, ensure};
use corten_e2e::cluster::{TIMEOUT, get, processes};
use corten_testkit::{Lan, eventually, url_host};

use super::{NONE, check, client_address, container, create_namespace, exec, pod, run_pods, start, wait_for_problems};

/// The text that [`check_mesh`] sends between pods.
pub(super) const PAYLOAD: &str = "top-secret";
pub(super) const FIREWALL: &str = "table inet host {
    chain input { type filter hook input priority 0; policy drop; ct state established accept; iif lo accept; tcp dport 6443 accept; }
    chain forward { type filter hook forward priority 0; policy drop; }
}";
const PODS: [&str; 3] = ["p1", "p2", "p3"];

pub(super) fn run_one_pod_per_node(lan: &Lan) -> Result<[String; 3]> {
    run_pods(lan.server(), [0, 1, 2].map(|index| pod(PODS[index], lan.hosts[index].node_name(), "web")))
}

/// Every pod reaches every pod under its own address and with large packets, and so does every node.
pub(super) fn check_mesh(lan: &Lan, addresses: &[String]) -> Result<()> {
    let (server, large) = (lan.server(), PAYLOAD.repeat(2000));
    for (from, source) in addresses.iter().enumerate() {
        for target in addresses.iter().filter(|target| *target != source) {
            let target = url_host(target);
            let url = format!("http://{target}:8080/client");
            let response = exec(server, PODS[from], &["get", &url])?;
            ensure!(client_address(&response) == source, "{source} reached {target} as {response}");
            ensure!(exec(server, PODS[from], &["tcp", &format!("{target}:7000"), &large])? == large);
            lan.hosts[from].testbox(["get", &url]).run()?;
        }
    }
    Ok(())
}

fn tunnels(lan: &Lan) -> Result<usize> {
    let links = lan.hosts.iter().map(|host| host.inside(["ip", "-o", "link", "show", "type", "vxlan"]).run());
    Ok(links.collect::<Result<String>>()?.lines().count())
}

#[test]
fn pods_communicate_in_both_modes_and_workers_follow_the_server() {
    check(3, |lan| {
        for (index, host) in lan.hosts.iter().enumerate() {
            host.inside(["ip", "link", "set", "eth0", "mtu", "1400"]).run()?;
            lan.outside.inside(["ip", "link", "set", &format!("port{index}"), "mtu", "1400"]).run()?;
        }
        start(lan, &[])?;
        let (server, addresses) = (lan.server(), run_one_pod_per_node(lan)?);
        check_mesh(lan, &addresses)?;
        assert_eq!(exec(server, "p3", &["cat", "/sys/class/net/eth0/mtu"])?, "1350");
        assert_eq!(tunnels(lan)?, 3);

        let before = processes(&container(server, "p2")?)?;
        server.kill()?;
        server.up().args(["--detach", "--overlay=host-gw"]).run()?;
        eventually("all nodes route directly", TIMEOUT, || {
            ensure!(tunnels(lan)? == 0);
            check_mesh(lan, &addresses)
        })?;
        assert_eq!(processes(&container(server, "p2")?)?, before);
        for host in lan.hosts.iter().rev() {
            host.corten("reset", ["--yes"]).run()?;
            assert_eq!(host.leftovers(), NONE);
            let routes = host.inside(["ip", "route"]).run()?;
            ensure!(!routes.contains("10.42."), "{routes}");
        }
        Ok(())
    });
}

#[test]
fn the_overlay_is_repaired_and_passes_a_firewall_that_drops_by_default() {
    check(3, |lan| {
        lan.hosts.iter().try_for_each(|host| host.inside(["nft", "-f", "-"]).input(FIREWALL).run().map(drop))?;
        start(lan, &[])?;
        let addresses = run_one_pod_per_node(lan)?;
        eventually("the firewalls are open", TIMEOUT, || check_mesh(lan, &addresses))?;
        let worker = &lan.hosts[1];
        worker.inside(["nft", "-f", "-"]).input(format!("flush ruleset\n{FIREWALL}")).run()?;
        worker.inside(["sh", "-c", "ip link del $(ip -br link show type vxlan | cut -d' ' -f1)"]).run()?;
        eventually("the network is repaired", TIMEOUT, || check_mesh(lan, &addresses))
    });
}

#[test]
fn a_blocked_overlay_port_is_reported_until_it_is_opened() {
    const BLOCK: &str =
        "table netdev switch { chain in { type filter hook ingress device port1 priority 0; udp dport 4789 drop; }; }";
    check(2, |lan| {
        lan.outside.inside(["nft", "-f", "-"]).input(BLOCK).run()?;
        lan.start(&[])?;
        eventually("the node has a condition", TIMEOUT * 2, || {
            let conditions = get(lan.server(), &["node", "node-2"])?["status"]["conditions"].to_string();
            ensure!(conditions.contains("4789") && conditions.contains("node-1"), "{conditions}");
            Ok(())
        })?;
        lan.outside.inside(["nft", "flush", "ruleset"]).run()?;
        lan.hosts.iter().try_for_each(|host| wait_for_problems(host, &[]).map(drop))
    });
}

#[test]
fn a_pod_of_a_single_node_reaches_the_first_worker() {
    check(2, |lan| {
        let server = lan.server();
        lan.hosts.iter().try_for_each(|host| host.import("v1").map(drop))?;
        server.start()?;
        create_namespace(server, "demo")?;
        let [first] = run_pods(server, [pod("p1", "node-1", "web")])?;
        assert_eq!(tunnels(lan)?, 0);
        lan.join(&lan.hosts[1])?;
        let [second] = run_pods(server, [pod("p2", "node-2", "web")])?;
        check_mesh(lan, &[first, second])
    });
}
