//! Tests of the announcement of load balancer addresses from a pool.

use std::io::Read;
use std::net::{Ipv4Addr, SocketAddrV4, TcpStream};
use std::time::Duration;

use rustix::net::{AddressFamily, SocketType, sockopt};
use serde_json::{Value, json};

use crate::common::api::service;
use crate::common::block_on;
use crate::common::cluster::WEB;
use crate::services::lan::{CLIENT, Lan, Transport, mac, node_object, request, run, wait};

const ADDRESS: Ipv4Addr = Ipv4Addr::new(192, 168, 77, 240);
const FRONTEND: (Ipv4Addr, u16) = (ADDRESS, 80);

fn pooled(address: Ipv4Addr, policy: &str) -> Value {
    let spec = json!({ "type": "LoadBalancer", "externalTrafficPolicy": policy,
        "ports": [{ "port": 80, "nodePort": 30080 }] });
    let mut service = service("web", "10.43.0.20", 80, spec);
    let condition = json!({ "type": "corten.dev/LoadBalancerPoolAddress", "status": "True", "reason": "Assigned",
        "message": address, "lastTransitionTime": "2026-01-01T00:00:00Z" });
    service["status"] = json!({ "loadBalancer": { "ingress": [{ "ip": address }] }, "conditions": [condition] });
    service
}

/// The nodes that have the route of an announcer.
fn announcers(lan: &Lan) -> Vec<usize> {
    (0..lan.nodes.len()).filter(|node| !lan.nodes[*node].sh(format!("ip route show {ADDRESS}")).is_empty()).collect()
}

/// The node that the client's ARP cache has for the address.
fn cached(lan: &Lan) -> Option<usize> {
    let entry = run(&lan.client, format!("ip neighbour show {ADDRESS}"));
    lan.nodes.iter().position(|node| entry.contains(&mac(node.number)))
}

/// Waits until one node announces the address and the client reaches `server` through it. Returns that node.
fn wait_for_announcer(lan: &Lan, server: &str) -> usize {
    let mut found = None;
    wait("one node announces the address", || {
        let responds = !announcers(lan).is_empty() && request(&lan.client, FRONTEND).starts_with(server);
        found = cached(lan).filter(|node| responds && announcers(lan) == [*node]);
        found.is_some()
    });
    found.expect("a node")
}

/// Makes the client resolve the address again, and returns the nodes that replied.
fn repliers(lan: &Lan, server: &str) -> Vec<usize> {
    run(
        &lan.client,
        format!(
            "nft 'table arp watch; delete table arp watch
            table arp watch {{ set seen {{ type ether_addr; flags dynamic; }};
            chain c {{ type filter hook input priority 0;
                arp operation reply arp saddr ip {ADDRESS} add @seen {{ arp saddr ether }}; }}; }}'"
        ),
    );
    let mut found = Vec::new();
    // An announcement can fill the cache before the client asks.
    wait("a node replies", || {
        run(&lan.client, "ip neighbour flush dev lan");
        let response = request(&lan.client, FRONTEND);
        assert!(response.starts_with(server), "{response}");
        let seen = run(&lan.client, "nft list set arp watch seen");
        found = (0..lan.nodes.len()).filter(|node| seen.contains(&mac(*node as u8))).collect();
        !found.is_empty()
    });
    found
}

fn has_arp_socket(lan: &Lan, node: usize) -> bool {
    lan.nodes[node].sh("cat /proc/net/packet").contains(" 0806 ")
}

#[test]
fn one_node_answers_and_another_takes_over_without_the_api() {
    let Some(mut lan) = Lan::new(3, Transport::Routes) else { return };
    // Every node serves the address from its own pod, so that the endpoint does not fail with the announcer.
    lan.api.apply(pooled(ADDRESS, "Local"));
    lan.set_endpoints("web", "TCP", &["a0", "a1", "a2"]);
    let first = wait_for_announcer(&lan, "a");
    assert_eq!(repliers(&lan, "a"), [first]);

    // The client sends nothing, so only a gratuitous ARP can update its cache.
    run(&lan.client, format!("ip link set port{first} down"));
    let took = wait("the client learns of a takeover", || cached(&lan).is_some_and(|node| node != first));
    println!("failover after a lost link: {took:?}");
    let second = wait_for_announcer(&lan, "a");
    assert_eq!(request(&lan.client, FRONTEND), format!("a{second} {CLIENT}"));

    run(&lan.client, format!("ip link set port{first} up"));
    lan.nodes[second].kill();
    let took = wait("the client learns of a takeover", || cached(&lan).is_some_and(|node| node != second));
    println!("failover after a killed process: {took:?}");
    lan.nodes[second].start(&lan.api);
    let third = wait_for_announcer(&lan, "a");
    assert_eq!(repliers(&lan, "a"), [third]);

    // A partition that the node cannot see.
    run(&lan.client, format!("ip link set port{third} nomaster"));
    wait("both sides announce", || announcers(&lan).len() == 2);
    run(&lan.client, format!("ip link set port{third} master lan"));
    let last = wait_for_announcer(&lan, "a");
    assert_eq!(repliers(&lan, "a"), [last]);
    lan.nodes.iter().for_each(|node| assert_eq!(node.problems(), ""));
}

#[test]
fn the_address_follows_endpoints_and_node_readiness() {
    let Some(lan) = Lan::new(2, Transport::Vxlan) else { return };
    lan.api.apply(pooled(ADDRESS, "Local"));
    for (endpoints, node) in [(&["a0"][..], 0), (&["-a0", "a1"], 1), (&["a0", "-a1"], 0)] {
        lan.set_endpoints("web", "TCP", endpoints);
        assert_eq!(wait_for_announcer(&lan, &format!("a{node}")), node);
        assert_eq!(repliers(&lan, &format!("a{node} {CLIENT}")), [node]);
    }
    lan.api.apply(pooled(ADDRESS, "Cluster"));
    lan.api.apply(node_object(0, false));
    wait("the Ready node announces", || announcers(&lan) == [1]);
    assert_eq!(wait_for_announcer(&lan, "a0"), 1);

    lan.api.delete(&pooled(ADDRESS, "Cluster"));
    wait("nothing is left", || announcers(&lan).is_empty() && !has_arp_socket(&lan, 0) && !has_arp_socket(&lan, 1));
    for node in &lan.nodes {
        // Netlink marks a dump during which the links changed, and expects the reader to retry.
        let mut entries = String::new();
        wait("a consistent dump", || {
            entries = node.sh("ip neighbour show proxy");
            !entries.contains("Dump was interrupted")
        });
        assert_eq!(entries, "");
    }
}

#[test]
fn an_address_that_returns_forgets_its_old_connections() {
    let Some(lan) = Lan::new(2, Transport::Vxlan) else { return };
    let connect_from_fixed_port = || {
        lan.client.run(|| {
            let socket = rustix::net::socket(AddressFamily::INET, SocketType::STREAM, None).expect("a socket");
            sockopt::set_socket_linger(&socket, Some(Duration::ZERO)).expect("a reset on close");
            sockopt::set_socket_timeout(&socket, sockopt::Timeout::Send, Some(Duration::from_secs(20)))
                .expect("a timeout");
            rustix::net::bind(&socket, &SocketAddrV4::new(CLIENT, 20_000)).expect("bind");
            rustix::net::connect(&socket, &SocketAddrV4::new(ADDRESS, 80)).expect("connect");
            let mut stream = TcpStream::from(socket);
            let mut server = [0; 2];
            stream.read_exact(&mut server).expect("a response");
            (server, stream)
        })
    };
    let move_to = |endpoint: &str, node| {
        lan.set_endpoints("web", "TCP", &[endpoint]);
        assert_eq!(wait_for_announcer(&lan, endpoint), node);
    };
    lan.api.apply(pooled(ADDRESS, "Local"));
    move_to("a0", 0);
    let (server, stream) = connect_from_fixed_port();
    assert_eq!(&server, b"a0");
    // The first node does not see the end of the connection.
    move_to("a1", 1);
    drop(stream);
    move_to("b0", 0);
    assert_eq!(&connect_from_fixed_port().0, b"b0");
}

#[test]
fn a_single_node_answers_while_stopped_and_exposes_only_the_service() {
    let Some(mut lan) = Lan::new(1, Transport::Routes) else { return };
    let mut foreign = pooled(ADDRESS, "Cluster");
    foreign["status"]["conditions"] = json!([]);
    lan.api.apply(foreign);
    lan.set_endpoints("web", "TCP", &["a0"]);
    wait("the Service responds", || request(&lan.nodes[0].host, WEB).starts_with("a0"));
    assert!(!has_arp_socket(&lan, 0), "another controller's address costs nothing");

    lan.api.apply(pooled(ADDRESS, "Cluster"));
    wait_for_announcer(&lan, "a0");
    for client in [&lan.client, &lan.nodes[0].host, &lan.nodes[0].pods[1].namespace] {
        assert!(request(client, FRONTEND).starts_with("a0"));
        for port in [9000, 30080] {
            assert!(request(client, (lan.nodes[0].address, port)).contains("0 "));
            assert_eq!(request(client, (ADDRESS, port)), "ConnectionRefused", "port {port}");
        }
    }
    let is_proxied = |lan: &Lan| lan.nodes[0].sh("ip neighbour show proxy").contains(&ADDRESS.to_string());
    for damage in [
        &format!("ip route delete {ADDRESS}"),
        "ip link delete corten-dns",
        "ip link set uplink down; ip link set uplink up",
    ] {
        lan.nodes[0].sh(damage);
        wait(damage, || announcers(&lan) == [0] && is_proxied(&lan));
    }

    lan.nodes[0].kill();
    assert_eq!(repliers(&lan, "a0"), [0]);
    lan.nodes[0].start(&lan.api);
    assert!(announcers(&lan) == [0] && is_proxied(&lan), "a restart adopts the address");
    assert_eq!(repliers(&lan, "a0"), [0]);

    lan.nodes[0].kill();
    lan.api.delete(&pooled(ADDRESS, "Cluster"));
    lan.nodes[0].start(&lan.api);
    wait("an address freed meanwhile is withdrawn", || announcers(&lan).is_empty() && !is_proxied(&lan));

    lan.api.apply(pooled(ADDRESS, "Cluster"));
    lan.nodes[0].sh("ip neighbour add proxy 192.168.77.250 dev uplink");
    wait("the kernel answers again", || is_proxied(&lan));
    lan.nodes[0].kill();
    lan.nodes[0].host.run(|| block_on(corten_network::purge())).expect("purge");
    assert!(announcers(&lan).is_empty());
    assert_eq!(lan.nodes[0].sh("ip neighbour show proxy").trim(), "192.168.77.250 dev uplink proxy");
}

#[test]
fn an_address_in_use_is_reported_and_not_taken() {
    let Some(lan) = Lan::new(1, Transport::Routes) else { return };
    let node = &lan.nodes[0];
    lan.set_endpoints("web", "TCP", &["a0"]);
    lan.api.apply(pooled(node.address, "Cluster"));
    wait("the node's own address is refused", || node.problems().ends_with("it is an address of this node"));

    run(&lan.client, format!("ip address add {ADDRESS}/24 dev lan"));
    lan.api.apply(pooled(ADDRESS, "Cluster"));
    wait("the conflict is reported", || node.problems().contains("192.168.77.240 is in use by 02:00:00:00:00:ff"));
    assert!(announcers(&lan).is_empty());

    run(&lan.client, format!("ip address delete {ADDRESS}/24 dev lan"));
    wait_for_announcer(&lan, "a0");
    wait("the problem is resolved", || node.problems().is_empty());
}
