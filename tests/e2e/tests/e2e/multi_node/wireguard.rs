//! Encrypted pod traffic, also with workers behind NAT.

use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use corten_e2e::cluster::{NAMESPACE, TIMEOUT, kubectl, processes};
use corten_testkit::{Capture, Lan, Program, Sandbox, eventually};
use serde_json::json;

use super::overlay::{FIREWALL, PAYLOAD, check_mesh, run_one_pod_per_node};
use super::{
    apply, check, container, corten, create_namespace, exec, join_at, pod, run_pods, service, start, wait_for_problems,
};

/// The test application in a pod's network namespace, which needs no API server.
fn in_pod(lan: &Lan, name: &str) -> Result<impl Fn(&[&str]) -> Program + use<>> {
    let namespace = format!("--net=/proc/{}/ns/net", processes(&container(lan.server(), name)?)?[0]);
    let testbox = lan.server().testbox_program();
    Ok(move |args: &[&str]| Program::new(["nsenter", &namespace]).args([&testbox]).args(args))
}

fn keys(server: &Sandbox) -> Result<String> {
    kubectl(server, &["get", "nodes", r"-ojsonpath={.items[*].metadata.annotations.corten\.dev/wireguard-key}"])
}

#[test]
fn the_router_sees_no_payload_after_a_switch_to_wireguard() {
    check(3, |lan| {
        lan.add_router()?;
        for (host, address) in ["198.51.100.1", "198.51.100.2", "192.168.3.10"].into_iter().enumerate() {
            lan.relocate(host, address)?;
            lan.hosts[host].inside(["nft", "-f", "-"]).input(FIREWALL).run()?;
        }
        lan.add_nat(2, "203.0.113.3")?;
        let server = lan.server();
        // The other machines get the image from this one.
        server.import("v1")?;
        server.start()?;
        lan.join(&lan.hosts[1])?;
        create_namespace(server, NAMESPACE)?;
        let mut on_host = pod("host", "node-2", "host");
        on_host["spec"]["hostNetwork"] = json!(true);
        let [first, second, _] = run_pods(server, [pod("p1", "node-1", "web"), pod("p2", "node-2", "web"), on_host])?;
        let before = container(server, "p2")?;
        let capture = Capture::start(&lan.outside)?;
        check_mesh(lan, &[first, second])?;
        ensure!(capture.count(PAYLOAD)? > 0, "VXLAN is readable");
        ensure!(corten(server, "doctor").output()?.all().contains("OverlayUnencrypted"));

        corten(server, "config set overlay wireguard").run()?;
        let joined = lan.join(&lan.hosts[2])?;
        ensure!(joined.contains("The worker is ready"), "{joined}");
        apply(server, &[service("host", "host", json!({"ports": [{}]}))])?;
        let addresses = run_one_pod_per_node(lan)?;
        eventually("the pods reach each other", TIMEOUT, || check_mesh(lan, &addresses))?;
        for pod in ["p1", "p3"] {
            assert_eq!(exec(server, pod, &["udp", "198.51.100.2:7001", PAYLOAD])?, PAYLOAD);
            exec(server, pod, &["get", &format!("http://host/hostname?{PAYLOAD}")])?;
        }
        kubectl(server, &["logs", "p3"])?;
        ensure!(kubectl(server, &["get", "--raw=/api/v1/nodes/node-3/proxy/metrics/resource"])?.contains("p3"));
        assert_eq!(container(server, "p2")?, before);
        ensure!(!wait_for_problems(server, &[])?.contains("OverlayUnencrypted"));
        ensure!(corten(server, "config set overlay vxlan").fail()?.contains("node-3"));

        let old = keys(server)?;
        corten(server, "node rotate-key --all").run()?;
        ensure!(keys(server)?.split(' ').filter(|key| !old.contains(key)).count() == 3);
        eventually("the new keys work", TIMEOUT, || check_mesh(lan, &addresses))?;

        let behind_nat = in_pod(lan, "p3")?;
        let echo = || behind_nat(&["udp", &format!("{}:7001", addresses[0]), PAYLOAD]);
        server.kill()?;
        lan.hosts[2].kill()?;
        echo().run()?;
        server.resume()?;
        echo().run()?;
        corten(server, "node remove node-3").run()?;
        eventually("the removed node loses access", TIMEOUT, || echo().fail())?;
        assert_eq!(capture.count(PAYLOAD)?, 0);

        server.inside(["nft", "delete table inet host"]).run()?;
        server.corten("reset", ["--yes"]).run()?;
        assert_eq!(server.leftovers(), super::NONE);
        Ok(())
    });
}

#[test]
fn workers_behind_nat_reach_each_other_through_any_server() {
    check(5, |lan| {
        lan.add_router()?;
        let options = |host: usize| [format!("--node-external-ip=203.0.113.{}", host + 1)];
        (0..3).try_for_each(|host| lan.add_public_address(host, &format!("203.0.113.{}", host + 1)))?;
        lan.server().up().args(["--detach", "--overlay=wireguard"]).args(options(0)).run()?;
        for host in [1, 2] {
            lan.hosts[host].join_as_server(lan.server())?.args(options(host)).run()?;
        }
        lan.hosts[3].import("v1")?;
        for (host, address) in [(3, "192.168.4.10"), (4, "192.168.5.10")] {
            lan.relocate(host, address)?;
            lan.add_nat(host, &format!("203.0.113.{}", host + 1))?;
            join_at(lan, host, "https://203.0.113.1:6443")?.run()?;
        }
        create_namespace(lan.server(), NAMESPACE)?;
        apply(lan.server(), &[service("b", "b", json!({"ports": [{}]}))])?;
        let [a, _] = run_pods(lan.server(), [pod("a", "node-4", "a"), pod("b", "node-5", "b")])?;
        let reaches = |server: &Sandbox| {
            eventually("one worker's pod reaches the other's", TIMEOUT * 2, || {
                ensure!(super::client_address(&exec(server, "a", &["get", "http://b/client"])?) == a);
                Ok(())
            })
        };
        lan.hosts[..3].iter().try_for_each(reaches)?;
        lan.hosts[3]
            .kubectl(["--server=https://10.43.0.1", "get", "--raw=/readyz", "--kubeconfig"])
            .args([lan.server().kubeconfig()])
            .run()?;

        // The relay, through which both have joined.
        lan.partition(0)?;
        lan.server().power_off()?;
        reaches(&lan.hosts[1])?;
        lan.hosts[4].power_off()?;
        lan.hosts[4].resume()?;
        reaches(&lan.hosts[2])
    });
}

#[test]
fn three_servers_switch_and_renew_their_sessions_without_corten() {
    /// The protocol rejects a session after 180 s.
    const DURATION: Duration = Duration::from_secs(185);
    check(3, |lan| {
        let server = lan.server();
        server.import("v1")?;
        lan.start_servers(3, &[])?;
        create_namespace(server, NAMESPACE)?;
        let addresses = run_one_pod_per_node(lan)?;
        corten(server, "config set overlay wireguard").run()?;
        eventually("all servers have switched", TIMEOUT, || {
            lan.hosts.iter().try_for_each(|host| host.inside(["ip", "link", "show", "corten-wg"]).run().map(drop))?;
            check_mesh(lan, &addresses)
        })?;
        let client = in_pod(lan, "p1")?;
        lan.hosts.iter().try_for_each(Sandbox::kill)?;
        let start = Instant::now();
        while start.elapsed() < DURATION {
            client(&["udp", &format!("{}:7001", addresses[1]), "busy"]).run()?;
            std::thread::sleep(Duration::from_millis(100));
        }
        client(&["udp", &format!("{}:7001", addresses[2]), "idle"]).run().map(drop)
    });
}

#[test]
fn stale_keys_are_replaced_after_a_restore_and_on_a_full_disk() {
    check(3, |lan| {
        lan.hosts[2].limit_disk(128)?;
        start(lan, &["--overlay=wireguard"])?;
        let server = lan.server();
        let addresses = run_one_pod_per_node(lan)?;
        let snapshot = server.dir().join("snapshot");
        corten(server, &format!("snapshot save {}", snapshot.display())).run()?;
        corten(server, "node rotate-key --all").run()?;
        let rotated = keys(server)?;
        server.terminate()?;
        corten(server, &format!("snapshot restore {}", snapshot.display())).run()?;
        server.resume()?;
        eventually("the nodes publish their current keys", TIMEOUT * 2, || {
            ensure!(keys(server)? == rotated);
            check_mesh(lan, &addresses)
        })?;

        let worker = &lan.hosts[2];
        worker.fill_disk()?;
        corten(server, "node rotate-key node-3").run()?;
        worker.kill()?;
        worker.resume()?;
        eventually("the full node is connected", TIMEOUT, || {
            worker.testbox(["udp", &format!("{}:7001", addresses[0]), "x"]).run()
        })
        .map(drop)
    });
}

#[test]
fn a_node_cannot_change_its_role_or_its_site() {
    check(1, |lan| {
        lan.start(&[])?;
        for change in ["node-role.kubernetes.io/control-plane-", "corten.dev/site=x"] {
            let command = lan.server().kubectl(["label", "node/node-1", change]);
            let refusal = command.args(["--as=system:node:node-1", "--as-group=system:nodes"]).fail()?;
            ensure!(refusal.contains("is not allowed to modify"), "{refusal}");
        }
        Ok(())
    });
}
