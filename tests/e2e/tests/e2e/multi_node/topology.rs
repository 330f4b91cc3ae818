//! Machines with public addresses, several interfaces and NAT.

use anyhow::{Result, ensure};
use corten_e2e::cluster::{NAMESPACE, TIMEOUT, kubectl};
use corten_testkit::{Capture, Lan, eventually};
use serde_json::json;

use super::overlay::{PAYLOAD, check_mesh, run_one_pod_per_node};
use super::{
    apply, check, corten, create_namespace, exec, join_at, pod, run_pods, service, start, wait_for_field,
    wait_for_problems,
};

const BALANCER_IPS: &str = ".status.loadBalancer.ingress[*].ip";
const NODE_IPS: &str = ".items[*].status.addresses[?(@.type=='InternalIP')].address";

#[test]
fn machines_behind_one_to_one_nat_use_their_external_addresses() {
    const URL: &str = "https://203.0.113.1:6443";
    check(3, |lan| {
        lan.add_router()?;
        lan.relocate(2, "192.168.3.10")?;
        (0..3).try_for_each(|host| lan.add_public_address(host, &format!("203.0.113.{}", host + 1)))?;
        let server = lan.server();
        server.import("v1")?;
        ensure!(server.up().args(["--detach", "--node-external-ip=203.0.113.1"]).run()?.contains(URL));
        ensure!(server.token(["create"]).output()?.all().contains(&format!("corten join {URL}")));
        ensure!(corten(server, "dashboard").run()?.starts_with(URL));
        lan.outside.kubectl(["get", "nodes", "--server", URL, "--kubeconfig"]).args([server.kubeconfig()]).run()?;
        create_namespace(server, NAMESPACE)?;

        join_at(lan, 1, URL)?.args(["--node-external-ip=203.0.113.2"]).run()?;
        let refusal = join_at(lan, 2, URL)?.fail()?;
        ensure!(refusal.contains("overlay wireguard") && refusal.contains("--node-external-ip"), "{refusal}");
        join_at(lan, 2, URL)?.args(["--node-external-ip=203.0.113.3"]).run()?;
        wait_for_field(server, "nodes", r".items[*].metadata.labels.corten\.dev/site", "node-3")?;
        check_mesh(lan, &run_one_pod_per_node(lan)?)?;
        // Whether the receiver verifies a checksum that NAT has corrupted depends on the kernel.
        let tunnel = server.inside(["ip", "-details", "-json", "link", "show", "type", "vxlan"]).run()?;
        ensure!(tunnel.contains(r#""udp_csum":false"#), "{tunnel}");
        let report = corten(server, "doctor").output()?.all();
        ensure!(report.contains("OverlayUnencrypted") && report.contains("node-3 (203.0.113.3)"), "{report}");

        let mut balancer = service("web", "web", json!({"type": "LoadBalancer", "ports": [{}]}));
        balancer["spec"]["ports"][0]["port"] = json!(81);
        apply(server, &[balancer])?;
        kubectl(server, &["create", "ingress", "web", "--rule=/*=web:81"])?;
        wait_for_field(server, "service/web", BALANCER_IPS, "203.0.113.1 203.0.113.2 203.0.113.3")?;
        wait_for_field(server, "ingress/web", BALANCER_IPS, "203.0.113.1")?;
        for url in ["1", "1:81", "2:81", "3:81"].map(|end| format!("http://203.0.113.{end}/")) {
            eventually(&url, TIMEOUT, || lan.outside.testbox(["get", &url]).run())?;
            lan.outside.testbox(["get", &url, "20"]).run()?;
            exec(server, "p3", &["get", &url, "20"])?;
        }

        lan.hosts[1].terminate()?;
        lan.hosts[1].corten("up", ["--detach", "--forget=node-external-ip"]).run()?;
        wait_for_field(server, "node/node-2", ".status.addresses[?(@.type=='ExternalIP')].address", "")?;
        wait_for_field(server, "service/web", BALANCER_IPS, "203.0.113.1 172.30.0.2 203.0.113.3")
    });
}

/// Two servers and a worker, of which only the first is given its address.
fn start_on_vpn(lan: &Lan) -> Result<()> {
    const URL: &str = "https://100.64.0.1:6443";
    lan.add_router()?;
    (0..3).try_for_each(|host| lan.connect_vpn(host))?;
    let server = lan.server();
    server.import("v1")?;
    server.up().args(["--detach", "--bind-address=100.64.0.1"]).run()?;
    let token = server.token(["create", "--server"]).run()?;
    let join = lan.hosts[1].join(URL).args(["--server", "--token", token.trim(), "--kubeconfig"]);
    join.args([lan.hosts[1].kubeconfig()]).run()?;
    join_at(lan, 2, URL)?.run()?;
    create_namespace(server, NAMESPACE)
}

#[test]
fn a_cluster_stays_on_a_vpn_that_goes_away_or_comes_late() {
    check(3, |lan| {
        start_on_vpn(lan)?;
        let server = lan.server();
        let is_on_vpn = || wait_for_field(server, "nodes", NODE_IPS, "100.64.0.1 100.64.0.2 100.64.0.3");
        is_on_vpn()?;
        let listeners = server.inside(["ss", "-Hltn"]).run()?;
        let mut local = listeners.lines().filter_map(|line| line.split_whitespace().nth(3));
        ensure!(
            !local.any(|it| it.starts_with(['0', '*', '['])) && listeners.contains("127.0.0.1:6443"),
            "{listeners}"
        );
        let addresses = run_one_pod_per_node(lan)?;
        let capture = Capture::start(&lan.outside)?;
        check_mesh(lan, &addresses)?;
        ensure!(capture.count(PAYLOAD)? > 0);

        let worker = &lan.hosts[2];
        worker.inside(["ip", "route", "del", "100.64.0.0/24"]).run()?;
        worker.testbox(["udp", &format!("{}:7001", addresses[0]), "leak-check"]).fail()?;
        assert_eq!(capture.count("leak-check")?, 0, "pod traffic took the default route");
        eventually("the lost route is reported", TIMEOUT, || {
            ensure!(worker.corten("status", ["-o=json"]).output()?.all().contains("PeerRouteLost"));
            Ok(())
        })?;

        for (index, host) in lan.hosts.iter().enumerate() {
            lan.disconnect_vpn(index)?;
            host.kill()?;
        }
        for host in &lan.hosts {
            let output = host.resume()?;
            ensure!(output.contains("NodeAddressMissing"), "{output}");
        }
        (0..3).try_for_each(|host| lan.connect_vpn(host))?;
        eventually("the pods reach each other again", TIMEOUT * 2, || check_mesh(lan, &addresses))?;
        is_on_vpn()
    });
}

#[test]
fn a_node_that_is_cut_off_gets_no_new_pods() {
    const BLOCK: &str =
        "table netdev switch { chain in { type filter hook ingress device port1 priority 0; udp dport 4789 drop; }; }";
    check(3, |lan| {
        start(lan, &["--overlay=wireguard"])?;
        let server = lan.server();
        run_pods(server, [pod("before", "node-2", "web")])?;
        lan.outside.inside(["nft", "-f", "-"]).input(BLOCK).run()?;
        wait_for_field(server, "node/node-2", ".spec.taints[*].key", "node.kubernetes.io/network-unavailable")?;
        ensure!(wait_for_problems(server, &["PeerUnreachable"])?.contains("node-2 (172.30.0.2)"));
        wait_for_field(server, "nodes", ".items[*].spec.taints[*].effect", "NoSchedule")?;
        let mut later = pod("later", "", "web");
        later["spec"]["nodeSelector"] = json!({"kubernetes.io/hostname": "node-2"});
        apply(server, &[later])?;
        wait_for_field(server, "pod/later", ".status.conditions[0].reason", "Unschedulable")?;
        lan.outside.inside(["nft", "flush", "ruleset"]).run()?;
        wait_for_field(server, "pods", ".items[*].status.phase", "Running Running")
    });
}
