//! Tests of Services whose clients and endpoints are on different nodes.

use std::collections::BTreeSet;
use std::net::{Ipv4Addr, UdpSocket};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use serde_json::{Value, json};

use super::lan::{CLIENT, Lan, Transport, request, run, wait};
use crate::common::Namespace;
use crate::common::api::service;
use crate::common::cluster::{WEB, first_word};
use crate::common::echo::{request_http, request_tcp, request_udp};

const EXTERNAL: Ipv4Addr = Ipv4Addr::new(192, 168, 77, 200);

/// Builds the Service `web`, on every kind of frontend. The client reaches its other addresses through node 0.
fn web(lan: &Lan, mut spec: Value) -> Value {
    run(
        &lan.client,
        format!("for to in {EXTERNAL} 10.43.0.0/16; do ip route replace $to via {}; done", lan.nodes[0].address),
    );
    spec["type"] = json!("LoadBalancer");
    spec["ports"] = json!([{ "port": 80, "nodePort": 30080 }]);
    spec["externalIPs"] = json!([EXTERNAL]);
    let mut service = service("web", "10.43.0.20", 80, spec);
    let ingress: Value = lan.nodes.iter().map(|node| json!({ "ip": node.address })).collect();
    service["status"] = json!({ "loadBalancer": { "ingress": ingress } });
    service
}

fn external_frontends(lan: &Lan) -> [(Ipv4Addr, u16); 3] {
    [(lan.nodes[0].address, 30080), (lan.nodes[0].address, 80), (EXTERNAL, 80)]
}

/// The servers that respond to 40 requests.
fn servers(from: &Namespace, to: (Ipv4Addr, u16)) -> Vec<String> {
    from.run(move || (0..40).map(|_| first_word(request_tcp(to))).collect::<BTreeSet<_>>()).into_iter().collect()
}

/// Returns once every node has applied all earlier changes.
fn settle(lan: &Lan, round: &mut u8) {
    // The first marker shows that the changes are in the cache. A batch that was already running can apply it before them.
    for _ in 0..2 {
        *round += 1;
        let (name, address) = (format!("marker-{round}"), Ipv4Addr::new(10, 43, 9, *round));
        lan.api.apply(service(&name, &address.to_string(), 80, json!({})));
        lan.set_endpoints(&name, "TCP", &["b0"]);
        for node in &lan.nodes {
            wait("the marker responds", || request(&node.host, (address, 80)).starts_with("b0"));
        }
    }
}

fn every_client_reaches_remote_endpoints(transport: Transport) {
    let Some(lan) = Lan::new(2, transport) else { return };
    let (node, pod, mut round) = (&lan.nodes[0], &lan.nodes[0].pods[0], 0);
    node.sh("nft 'table ip watch { chain c { type filter hook output priority 0;
        udp dport 8472 meta mark != 0 counter; }; }'");
    lan.api.apply(web(&lan, json!({})));
    for server in ["a1", "n1", "b0", "n0"] {
        lan.set_endpoints("web", "TCP", &[server]);
        settle(&lan, &mut round);
        for (client, name) in [(&pod.namespace, "a pod"), (&node.host, "the node"), (&lan.client, "outside")] {
            for to in external_frontends(&lan).into_iter().chain([WEB]) {
                let response = request(client, to);
                assert!(response.starts_with(server), "from {name} to {to:?}: {response}, not {server}");
            }
        }
        let source = if server == "n1" { node.address } else { pod.address };
        assert_eq!(request(&pod.namespace, WEB), format!("{server} {source}"));
        if server.ends_with('0') {
            assert_eq!(request(&node.host, WEB), format!("{server} {}", node.address));
        }
    }
    assert!(node.sh("nft list table ip watch").contains("packets 0 "), "the outer packets have no mark");

    let localhost = (Ipv4Addr::LOCALHOST, 30080);
    lan.set_endpoints("web", "TCP", &["a0", "a1"]);
    settle(&lan, &mut round);
    wait("localhost is served", || request(&node.host, localhost).starts_with("a0"));
    assert_eq!(servers(&node.host, localhost), ["a0"]);
    assert_eq!(servers(&pod.namespace, WEB), ["a0", "a1"]);
    lan.set_endpoints("web", "TCP", &["a1"]);
    settle(&lan, &mut round);
    assert_eq!(request(&node.host, localhost), "ConnectionRefused");
}

#[test]
fn every_client_reaches_remote_endpoints_by_routes() {
    every_client_reaches_remote_endpoints(Transport::Routes);
}

#[test]
fn every_client_reaches_remote_endpoints_by_vxlan() {
    every_client_reaches_remote_endpoints(Transport::Vxlan);
}

#[test]
fn local_policies_stay_on_the_node() {
    let Some(lan) = Lan::new(2, Transport::Vxlan) else { return };
    let (node, pod, mut round) = (&lan.nodes[0], &lan.nodes[0].pods[1].namespace, 0);
    let spec =
        json!({ "internalTrafficPolicy": "Local", "externalTrafficPolicy": "Local", "healthCheckNodePort": 31000 });
    lan.api.apply(web(&lan, spec.clone()));
    let health = |expected: &str| {
        let to = (node.address, 31000);
        wait(expected, || lan.client.run(move || request_http(to)).is_ok_and(|response| response.contains(expected)))
    };
    for (endpoints, status) in [(["a0", "a1"], "200 OK"), (["-a0", "a1"], "503 Service")] {
        lan.set_endpoints("web", "TCP", &endpoints);
        settle(&lan, &mut round);
        health(status);
        for to in external_frontends(&lan) {
            assert_eq!(servers(&lan.client, to), ["a0"]);
            assert_eq!(request(&lan.client, to), format!("a0 {CLIENT}"));
        }
        assert_eq!(servers(pod, WEB), ["a0"]);
    }
    lan.set_endpoints("web", "TCP", &["a1"]);
    settle(&lan, &mut round);
    assert_eq!(request(pod, WEB), "ConnectionRefused");
    assert_eq!(request(&lan.client, (node.address, 80)), "TimedOut");
    assert_eq!(request(&lan.client, (lan.nodes[1].address, 80)), format!("a1 {CLIENT}"));
    for client in [pod, &node.host] {
        assert_eq!(servers(client, (EXTERNAL, 80)), ["a1"], "clients in the cluster reach any endpoint");
    }
    lan.api.delete(&web(&lan, spec));
    wait("the health check port closes", || request(&lan.client, (node.address, 31000)) == "ConnectionRefused");
}

#[test]
fn affinity_and_udp_flows_follow_remote_endpoints() {
    let Some(lan) = Lan::new(2, Transport::Vxlan) else { return };
    let (node, pod, mut round) = (&lan.nodes[0], &lan.nodes[0].pods[0].namespace, 0);
    lan.api.apply(web(&lan, json!({ "sessionAffinity": "ClientIP" })));
    lan.api.apply(service("udp", "10.43.0.21", 80, json!({ "ports": [{ "port": 80, "protocol": "UDP" }] })));
    let socket = pod.run(|| UdpSocket::bind("0.0.0.0:0").expect("bind"));
    let udp = || first_word(request_udp(&socket, (Ipv4Addr::new(10, 43, 0, 21), 80)));
    for (endpoints, expected) in [(&["a1"][..], "a1"), (&["a1", "b0", "b1"], "a1"), (&["b1"], "b1")] {
        lan.set_endpoints("web", "TCP", endpoints);
        lan.set_endpoints("udp", "UDP", endpoints);
        settle(&lan, &mut round);
        for (client, to) in [(pod, WEB), (&node.host, WEB), (&lan.client, (node.address, 30080))] {
            wait("the Service exists", || request(client, to) != "ConnectionRefused");
            assert_eq!(servers(client, to), [expected]);
        }
        wait("the flow has its endpoint", || udp() == expected);
    }
}

#[test]
fn a_drain_under_load_loses_no_request() {
    let Some(lan) = Lan::new(3, Transport::Vxlan) else { return };
    let (node, mut round) = (&lan.nodes[0], 0);
    lan.api.apply(web(&lan, json!({})));
    lan.set_endpoints("web", "TCP", &["a1", "b1"]);
    settle(&lan, &mut round);
    let clients = [(&node.pods[0].namespace, WEB), (&lan.nodes[1].host, WEB), (&lan.client, (node.address, 30080))];
    clients.iter().for_each(|(client, to)| _ = wait("it responds", || request(client, *to).contains("1 ")));
    let is_done = Arc::new(AtomicBool::new(false));
    let loads = clients.map(|(client, to)| {
        let is_done = Arc::clone(&is_done);
        // Fewer requests than ephemeral ports, so that none meets a connection in TIME_WAIT.
        let requests = (0..20_000).take_while(move |_| !is_done.load(Ordering::Relaxed));
        client.run(move || {
            std::thread::spawn(move || requests.map(|_| first_word(request_tcp(to))).collect::<BTreeSet<_>>())
        })
    });
    for _ in 0..5 {
        for step in
            [&["-a1", "-b1"][..], &["-a1", "-b1", "a2"], &["a2", "b2"], &["-a2", "-b2"], &["-b2", "a1"], &["a1", "b1"]]
        {
            lan.set_endpoints("web", "TCP", step);
            settle(&lan, &mut round);
        }
    }
    is_done.store(true, Ordering::Relaxed);
    for load in loads {
        let responses = load.join().expect("responses");
        assert!(responses.iter().all(|response| ["a1", "b1", "a2", "b2"].contains(&&**response)), "{responses:?}");
        assert!(responses.len() > 2, "the load overlapped the drain: {responses:?}");
    }
}
