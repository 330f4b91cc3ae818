//! Service rules, host ports and network policies in IPv6.

use std::collections::BTreeSet;
use std::net::UdpSocket;

use corten_network::{HostPort, Overlay, Protocol};
use serde_json::{Value, json};

use super::{CLIENT, WEB, addresses, get, ip, join, serve_from, web};
use crate::common::api::{service, slice};
use crate::common::echo::{request_http, request_udp, serve_tcp, serve_tcp_on, serve_udp};
use crate::overlay::lan::{Host, Lan, NODE_PORT, PORT, run, wait};

#[test]
fn load_balancers_follow_their_policy_affinity_and_source_ranges() {
    let Some(lan) = Lan::new(Overlay::Vxlan) else { return };
    let (a, b) = (join(&lan, 1, "46"), join(&lan, 2, "46"));
    let apply = |spec: Value| {
        let mut service = web(spec);
        service["status"] = json!({ "loadBalancer": { "ingress": [{ "ip": "192.168.77.1" }, { "ip": "fd77::1" }] } });
        lan.api.apply(service);
    };
    let from_outside = |address, port| get(&lan.switch, ip(address), port);
    let servers = |address, port| BTreeSet::from_iter((0..30).map(|_| from_outside(address, port)[..4].to_owned()));
    apply(json!({}));
    serve_from(&lan, &[&a, &b]);
    wait("both pods respond", || servers("fd77::1", 80) == ["n1-0".to_owned(), "n2-0".to_owned()].into());
    assert_eq!(get(a.namespace(), ip("::1"), NODE_PORT), "ConnectionRefused");

    apply(json!({ "sessionAffinity": "ClientIP" }));
    wait("one pod responds", || servers("fd77::1", 80).len() == 1 && servers("fd77::2", NODE_PORT).len() == 1);
    assert!(from_outside("fd77::1", 80).starts_with('n'));
    let listing = a.sh("nft list table ip6 corten");
    assert!(listing.contains("fd77::fe . fd77::1 . tcp . 80") && !listing.contains("invalid"), "{listing}");

    apply(json!({ "externalTrafficPolicy": "Local", "healthCheckNodePort": 31000 }));
    let local = format!("n1-0 {}", CLIENT[1]);
    wait("the client keeps its address", || (0..20).all(|_| from_outside("fd77::1", 80) == local));
    let health = || lan.switch.run(|| request_http((ip("fd77::1"), 31000))).unwrap_or_default();
    wait("the health check counts each pod once", || health().contains(r#""localEndpoints":1"#));

    for (ranges, expected) in [
        (["192.168.77.0/24", "fd78::/64"], [true, false]),
        (["10.0.0.0/8", "fd77::/64"], [false, true]),
        (["0.0.0.0/0"; 2], [true, false]),
    ] {
        apply(json!({ "loadBalancerSourceRanges": ranges }));
        wait(ranges[1], || ["192.168.77.1", "fd77::1"].map(|it| from_outside(it, 80).starts_with('n')) == expected);
    }
}

#[test]
fn a_service_has_only_its_own_families_and_yields_to_listeners_of_the_host() {
    let Some(lan) = Lan::new(Overlay::Vxlan) else { return };
    let a = join(&lan, 1, "46");
    serve_from(&lan, &[&a]);
    let nodes = ["192.168.77.1", "fd77::1"];
    let responses = || nodes.map(|node| get(&lan.switch, ip(node), NODE_PORT)[..4].to_owned());
    for (cluster_ip, expected) in [(WEB[0], ["n1-0", "Conn"]), (WEB[1], ["Conn", "n1-0"])] {
        let mut service = web(json!({}));
        service["spec"]["clusterIPs"] = json!([cluster_ip]);
        lan.api.apply(service);
        wait(cluster_ip, || responses() == expected);
    }
    lan.api.apply(web(json!({})));
    a.namespace().run(|| serve_tcp_on("host", (ip("fd77::1"), NODE_PORT)));
    wait("the listener has its family", || responses() == ["n1-0", "host"]);

    let port = |address, port| HostPort { address, protocol: Protocol::Tcp, port, target: PORT };
    a.network().expose("n1-0", &[port(None, 7000), port(Some(ip("::")), 7001)]).expect("expose");
    let responses = |port| nodes.map(|node| get(&lan.switch, ip(node), port));
    wait("both families have the port", || responses(7000) == CLIENT.map(|client| format!("n1-0 {client}")));
    assert_eq!(responses(7001), ["ConnectionRefused", "n1-0 fd77::fe"]);
    let error = a.network().expose("n1-0", &[port(Some(ip("::1")), 7000)]).expect_err("localhost");
    assert!(error.message.contains("use 127.0.0.1"), "{error}");
}

#[test]
fn a_udp_flow_follows_its_endpoint() {
    let Some(lan) = Lan::new(Overlay::Vxlan) else { return };
    let mut a = join(&lan, 1, "4");
    a.add_pod();
    lan.api.apply(service("udp", "fd00:43::21", 53, json!({ "ports": [{ "port": 53, "protocol": "UDP" }] })));
    let socket = a.namespace().run(|| UdpSocket::bind("[::]:0")).expect("bind");
    for (pod, offset) in a.pods.iter().zip(2..) {
        let name = pod.uid.clone();
        pod.namespace.run(move || serve_udp(&name, PORT));
        let mut slice = slice("udp", "UDP", PORT, &[(&addresses(&a, offset)[1].to_string(), true)]);
        slice["addressType"] = json!("IPv6");
        lan.api.apply(slice);
        wait(&pod.uid, || request_udp(&socket, (ip("fd00:43::21"), 53)).is_ok_and(|it| it.starts_with(&pod.uid)));
    }
}

#[test]
fn policies_apply_to_both_families_also_across_a_restart() {
    let Some(lan) = Lan::new(Overlay::Vxlan) else { return };
    let (mut a, b) = (join(&lan, 1, "46"), join(&lan, 2, "46"));
    lan.switch.run(|| serve_tcp("outside", 9000));
    lan.api.apply(json!({ "kind": "Namespace", "apiVersion": "v1", "metadata": { "name": "demo" } }));
    for host in [&a, &b] {
        let uid = &host.pods[0].uid;
        let ips = Vec::from_iter(addresses(host, 2).iter().map(|ip| json!({ "ip": ip })));
        lan.api.apply(json!({ "kind": "Pod", "apiVersion": "v1", "status": { "podIPs": ips },
            "metadata": { "name": uid, "namespace": "demo", "uid": uid, "labels": { "pod": uid } },
            "spec": { "nodeName": host.config.node_name, "containers": [] } }));
    }
    // In each family: from the other pod, to it, and to the outside.
    let table = |a: &Host| {
        let [own, other] = [a, &b].map(|host| (&host.pods[0].namespace, addresses(host, 2)));
        let paths =
            [0, 1].map(|it| [(other.0, own.1[it], PORT), (own.0, other.1[it], PORT), (own.0, ip(CLIENT[it]), 9000)]);
        let start = |(from, address, port): (&crate::common::Namespace, _, _)| {
            from.run(move || std::thread::spawn(move || crate::common::echo::read_from((address, port).into())))
        };
        let mark = |attempt: std::thread::JoinHandle<_>| if matches!(attempt.join(), Ok(Ok(_))) { 'y' } else { '.' };
        paths.map(|row| row.map(start)).map(|row| String::from_iter(row.map(mark))).join(" ")
    };
    let other = json!([{ "podSelector": { "matchLabels": { "pod": "n2-0" } } }]);
    let block = |cidr: &str, except: &[&str]| json!([{ "to": [{ "ipBlock": { "cidr": cidr, "except": except } }] }]);
    for (ingress, egress, expected) in [
        (json!([]), json!([]), "... ..."),
        (json!([{}]), json!([{}]), "yyy yyy"),
        (json!([{ "from": other, "ports": [{ "port": 8000, "endPort": 8100 }] }]), json!([{ "to": other }]), "yy. yy."),
        (json!([{ "ports": [{ "port": 1 }] }]), block("0.0.0.0/0", &[]), ".yy ..."),
        (json!([]), block("::/0", &["fd00:42::/56"]), "... ..y"),
    ] {
        lan.api.apply(json!({ "kind": "NetworkPolicy", "apiVersion": "networking.k8s.io/v1",
            "metadata": { "name": "test", "namespace": "demo" }, "spec": { "policyTypes": ["Ingress", "Egress"],
                "podSelector": { "matchLabels": { "pod": "n1-0" } }, "ingress": ingress, "egress": egress } }));
        wait(expected, || table(&a) == expected);
    }
    a.stop();
    a.start();
    assert_eq!(table(&a), "... ..y");
    assert!(a.sh("nft list table ip6 corten-policy").contains("fd00:42::2"));

    // An address that the pod has given itself is in no set.
    let inbox = b.pods[0].namespace.run(|| UdpSocket::bind("[::]:7")).expect("bind");
    inbox.set_read_timeout(Some(std::time::Duration::from_secs(1))).expect("a timeout");
    run(&a.pods[0].namespace, "ip address add fd00:42::77/128 dev eth0 nodad");
    let to = (addresses(&b, 2)[1], 7);
    a.pods[0].namespace.run(move || UdpSocket::bind("[fd00:42::77]:0")?.send_to(b"forged", to)).expect("send");
    inbox.recv(&mut [0; 8]).expect_err("a forged packet");
}
