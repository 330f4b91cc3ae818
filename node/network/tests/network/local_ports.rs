//! Ports on the node's own addresses, and long-lived UDP flows to them.

use std::net::{Ipv4Addr, UdpSocket};

use corten_network::{HostPort, Network, Protocol};
use serde_json::json;

use crate::common::api::service;
use crate::common::cluster::{Cluster, WEB, first_word, load_balancer};
use crate::common::echo::{request_tcp, request_udp, serve_tcp, serve_tcp_on, serve_udp};
use crate::common::shell::sh;
use crate::common::{Machine, NODE, OUTSIDE, config, until};

const LOCALHOST: Ipv4Addr = Ipv4Addr::LOCALHOST;
const SECONDARY: Ipv4Addr = Ipv4Addr::new(192, 168, 77, 9);

fn udp() -> UdpSocket {
    UdpSocket::bind("0.0.0.0:0").expect("bind")
}

fn host_port(address: Option<Ipv4Addr>, protocol: Protocol) -> HostPort {
    HostPort { address: address.map(Into::into), protocol, port: 7000, target: 8080 }
}

#[test]
fn ports_are_served_on_localhost_and_secondary_addresses() {
    let Some(machine) = Machine::new() else { return };
    let outside = machine.outside.clone();
    machine.run(|| async move {
        let cluster = Cluster::with_web(config(), &outside).await;
        sh(&format!("ip address add {SECONDARY}/24 dev uplink"));
        cluster.network.expose("b", &[host_port(None, Protocol::Tcp), host_port(None, Protocol::Udp)]).expect("open");
        until("the host port responds", || request_tcp((LOCALHOST, 7000)).is_ok()).await;
        assert_eq!(first_word(request_udp(&udp(), (LOCALHOST, 7000))), "b");
        for (port, pod) in [(80, "a"), (30080, "a"), (7000, "b")] {
            for address in [LOCALHOST, Ipv4Addr::new(127, 0, 1, 1), SECONDARY] {
                assert_eq!(first_word(request_tcp((address, port))), pod, "{address}:{port}");
            }
            for client in [&outside, &cluster.pods[2].namespace] {
                assert_eq!(first_word(client.run(move || request_tcp((SECONDARY, port)))), pod, "{port}");
            }
        }

        cluster.api.apply(load_balancer("private", 81, json!({ "loadBalancerSourceRanges": ["127.0.0.0/8"] }), "VIP"));
        cluster.set_endpoints("private", "TCP", &[(0, true)]);
        until("an allowed client is served", || request_tcp((LOCALHOST, 81)).is_ok()).await;
        outside.run(|| request_tcp((SECONDARY, 81))).expect_err("source ranges apply on every address");

        serve_tcp_on("host", (LOCALHOST, 80));
        serve_tcp("host", 7000);
        for port in [80, 7000] {
            until("a host program keeps localhost", || first_word(request_tcp((LOCALHOST, port))) == "host").await;
        }
        assert_eq!([80, 7000].map(|port| first_word(request_tcp((SECONDARY, port)))), ["a", "host"]);
    });
}

#[test]
fn loopback_stays_private_to_the_host() {
    let Some(machine) = Machine::new() else { return };
    let outside = machine.outside.clone();
    machine.run(|| async move {
        let cluster = Cluster::start().await;
        serve_tcp_on("host", (LOCALHOST, 9000));
        cluster.network.expose("a", &[host_port(Some(LOCALHOST), Protocol::Tcp)]).expect("open");
        until("the host port responds", || request_tcp((LOCALHOST, 7000)).is_ok()).await;
        let enabled = || sh("cd /proc/sys/net/ipv4/conf; grep -l 1 */route_localnet || true");
        assert_eq!(enabled(), "cortenme3dadsj4/route_localnet\n");
        let mut attempts = Vec::new();
        for (client, router) in [(&outside, NODE), (&cluster.pods[0].namespace, Ipv4Addr::new(169, 254, 1, 1))] {
            attempts.extend(client.run(move || {
                sh(&format!(
                    "ip address flush dev lo; echo 1 >/proc/sys/net/ipv4/conf/all/route_localnet
                    ip route add 127.0.0.1 via {router}"
                ));
                [9000, 7000].map(|port| std::thread::spawn(move || request_tcp((LOCALHOST, port)).ok()))
            }));
        }
        attempts.into_iter().for_each(|attempt| assert_eq!(attempt.join().expect("a result"), None));

        cluster.stop().await;
        sh("nft flush chain ip corten loopback-guard");
        let unguarded = cluster.pods[0].namespace.run(|| request_tcp((LOCALHOST, 9000)));
        assert_eq!(first_word(unguarded), "host", "it was the guard that stopped the pod");
    });
}

#[test]
fn udp_flows_follow_a_replaced_host_port_pod() {
    let Some(machine) = Machine::new() else { return };
    let socket = machine.outside.run(udp);
    machine.run(|| async move {
        let cluster = Cluster::start().await;
        for pod in ["a", "b"] {
            until("the port is closed", || request_udp(&socket, (NODE, 7000)).is_err()).await;
            cluster.network.expose(pod, &[host_port(None, Protocol::Udp)]).expect("open");
            until("the same flow reaches the pod", || first_word(request_udp(&socket, (NODE, 7000))) == pod).await;
            cluster.network.detach(pod).await.expect("detach");
        }
    });
}

#[test]
fn udp_flows_that_predate_their_rules_recover() {
    let Some(machine) = Machine::new() else { return };
    machine.outside.run(|| serve_udp("outside", 9000));
    let flows = [(NODE, 30080), (NODE, 80)].map(|to| (machine.outside.run(udp), to));
    machine.run(|| async move {
        let mut cluster = Cluster::start().await;
        let mut flows = Vec::from(flows);
        flows.push((cluster.pods[2].namespace.run(udp), WEB));
        flows.iter().for_each(|(socket, to)| drop(request_udp(socket, *to).expect_err("no service yet")));
        let ports = json!([{ "port": 80, "protocol": "UDP", "nodePort": 30080 }]);
        cluster.api.apply(service(
            "web",
            "10.43.0.20",
            80,
            json!({ "ports": ports, "externalIPs": [NODE.to_string()] }),
        ));
        cluster.set_endpoints("web", "UDP", &[(0, true)]);
        let all_reach = |pod| flows.iter().all(|(socket, to)| first_word(request_udp(socket, *to)) == pod);
        until("the flows reach the new service", || all_reach("a")).await;

        // The endpoint changes and the table is lost while no process runs; a firewall keeps conntrack active.
        cluster.stop().await;
        cluster.set_endpoints("web", "UDP", &[(1, true)]);
        sh("nft 'flush ruleset; table ip other { chain c { type nat hook postrouting priority 0; ct state new; }; }'");
        let egress = cluster.pods[2].namespace.run(udp);
        egress.send_to(b"?", (OUTSIDE, 9000)).expect("send");
        cluster.network = Network::open(config()).await.expect("open");
        cluster.run();
        cluster.network.reconciled().await;
        assert!(all_reach("b"));
        assert_eq!(request_udp(&egress, (OUTSIDE, 9000)).expect("a reply"), format!("outside {NODE}"));
    });
}
