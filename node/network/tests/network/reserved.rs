//! Addresses and ports that no Service or pod can take.

use std::net::{Ipv4Addr, UdpSocket};

use corten_network::{Config, HostPort, Network, Protocol, Server};
use serde_json::{Value, json};

use crate::common::api::service;
use crate::common::cluster::{Cluster, WEB, first_word, load_balancer};
use crate::common::echo::{request_tcp, request_udp, serve_tcp, serve_udp};
use crate::common::shell::sh;
use crate::common::{DNS, Machine, NODE, OUTSIDE, config, until};

const SECONDARY: Ipv4Addr = Ipv4Addr::new(192, 168, 77, 9);

/// Creates or replaces a Service with these external IPs and ports.
fn claim(cluster: &Cluster, addresses: &[Ipv4Addr], protocol: &str, ports: &[u16]) {
    let ports: Vec<Value> = ports.iter().map(|port| json!({ "port": port, "protocol": protocol })).collect();
    cluster.api.apply(service("rival", "10.43.0.99", 0, json!({ "externalIPs": addresses, "ports": ports })));
}

fn responder(to: (Ipv4Addr, u16)) -> String {
    first_word(request_tcp(to))
}

#[test]
fn external_ips_and_host_ports_get_only_free_ports() {
    let Some(machine) = Machine::new() else { return };
    let outside = machine.outside.clone();
    machine.run(|| async move {
        sh(&format!("ip address add {SECONDARY}/24 dev uplink"));
        let config = Config { reserved_ports: vec![6443, 6444], ..config() };
        let cluster = Cluster::with_web(config, &outside).await;
        let host_port = |address: Option<Ipv4Addr>, port| HostPort {
            address: address.map(Into::into),
            protocol: Protocol::Tcp,
            port,
            target: 8080,
        };
        let ports = [6443, 6444, 9000, 30080].map(|port| [host_port(None, port), host_port(Some(NODE), port)]);
        cluster.network.expose("c", ports.as_flattened()).expect("open");
        let addresses = [NODE, SECONDARY, WEB.0, DNS, cluster.pods[0].address];
        claim(&cluster, &addresses, "TCP", &[53, 80, 6443, 6444, 7000, 8080, 9000, 30080]);
        for is_ready in [true, false] {
            cluster.set_endpoints("rival", "TCP", &[(2, is_ready)]);
            until("a free port follows the Service", || (responder((NODE, 7000)) == "c") == is_ready).await;
            cluster.check_paths(&outside);
            let check = || {
                for address in [NODE, SECONDARY] {
                    assert_eq!([6443, 9000, 30080].map(|port| responder((address, port))), ["api", "node", "a"]);
                    request_tcp((address, 6444)).expect_err("a reserved port is not forwarded without a listener");
                }
                request_tcp((WEB.0, 7000)).expect_err("a cluster IP has only the ports of its Service");
            };
            check();
            outside.run(check);
            cluster.pods[1].namespace.run(check);
        }
    });
}

#[test]
fn the_address_of_another_node_is_left_to_that_node() {
    let Some(machine) = Machine::new() else { return };
    machine.outside.run(|| [22, 23].map(|port| serve_tcp("outside", port)));
    machine.run(|| async move {
        let cluster = Cluster::start().await;
        claim(&cluster, &[OUTSIDE], "TCP", &[22]);
        let mut balancer = load_balancer("balancer", 23, json!({}), "VIP");
        balancer["status"]["loadBalancer"]["ingress"][0]["ip"] = json!(OUTSIDE);
        cluster.api.apply(balancer);
        cluster.set_endpoints("rival", "TCP", &[(2, true)]);
        cluster.set_endpoints("balancer", "TCP", &[(2, true)]);
        let responders = || [22, 23].map(|port| responder((OUTSIDE, port)));
        until("the Services have the address", || responders() == ["c", "c"]).await;

        let node = json!({ "kind": "Node", "apiVersion": "v1", "metadata": { "name": "other" },
            "status": { "addresses": [{ "type": "InternalIP", "address": OUTSIDE }] } });
        cluster.api.apply(node.clone());
        until("the node has the address", || responders() == ["outside", "outside"]).await;
        assert_eq!(cluster.pods[0].namespace.run(responders), ["outside", "outside"]);
        cluster.api.delete(&node);
        until("the Services have it again", || responders() == ["c", "c"]).await;
    });
}

#[test]
fn a_node_reaches_its_servers_despite_current_and_stale_rules() {
    let Some(machine) = Machine::new() else { return };
    machine.outside.run(|| [443, 7000, 8443].map(|port| serve_tcp("outside", port)));
    machine.run(|| async move {
        let servers = [Server { address: Some(OUTSIDE.into()), port: 8443 }, Server { address: None, port: 443 }];
        let responders = || [443, 8443].map(|port| responder((OUTSIDE, port)));
        let mut cluster = Cluster::start().await;
        claim(&cluster, &[OUTSIDE], "TCP", &[443, 7000, 8443]);
        cluster.set_endpoints("rival", "TCP", &[(2, true)]);
        until("the Service has the ports", || responders() == ["c", "c"]).await;
        cluster.stop().await;

        // The tables of earlier releases have no exemptions.
        sh("for chain in external send-refusal; do
                handle=$(nft -a list chain ip corten $chain | sed -n 's/.*jump reserved # handle //p')
                nft delete rule ip corten $chain handle $handle
            done
            nft 'flush chain ip corten reserved; delete chain ip corten reserved; delete set ip corten balancers'");
        for (count, expected) in [(1, ["c", "outside"]), (2, ["outside", "outside"])] {
            let config = Config { servers: servers[..count].to_vec(), ..config() };
            cluster.network = Network::open(config).await.expect("open");
            assert_eq!(responders(), expected, "before the node has read the API");
        }
        cluster.run();
        for is_ready in [false, true] {
            cluster.set_endpoints("rival", "TCP", &[(2, is_ready)]);
            until("another port follows the Service", || (responder((OUTSIDE, 7000)) == "c") == is_ready).await;
            assert_eq!(responders(), ["outside", "outside"]);
        }

        let mut balancer = load_balancer("rival", 99, json!({ "ports": [{ "port": 443 }, { "port": 8443 }] }), "VIP");
        balancer["status"]["loadBalancer"]["ingress"][0]["ip"] = json!(OUTSIDE);
        cluster.api.apply(balancer);
        until("a load balancer may share a server's port only", || responders() == ["c", "outside"]).await;
    });
}

#[test]
fn a_service_without_endpoints_rejects_neither_replies_nor_the_dns_queries_of_the_node() {
    let Some(machine) = Machine::new() else { return };
    machine.outside.run(|| serve_udp("outside", 53));
    let client = machine.outside.run(|| UdpSocket::bind((OUTSIDE, 40_000)).expect("bind"));
    machine.run(|| async move {
        serve_udp("node", 9000);
        let cluster = Cluster::start().await;
        claim(&cluster, &[OUTSIDE], "UDP", &[53, 40_000]);
        until("the rules exist", || sh("nft list set ip corten refused").contains("40000")).await;
        assert_eq!(first_word(request_udp(&client, (NODE, 9000))), "node");
        let resolver = UdpSocket::bind((NODE, 0)).expect("bind");
        assert_eq!(first_word(request_udp(&resolver, (OUTSIDE, 53))), "outside");
    });
}
