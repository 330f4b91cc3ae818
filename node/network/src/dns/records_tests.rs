//! Tests of the cluster's DNS records.

use expect_test::{Expect, expect};
use serde_json::{Value, json};

use super::*;
use crate::service_cache::cache_of;

fn fixture() -> ServiceCache {
    let service = |name: &str, spec: Value| json!({ "kind": "Service", "metadata": { "name": name, "namespace": "demo" }, "spec": spec });
    let slice = |name: &str, endpoints: Value| {
        json!({ "kind": "EndpointSlice", "addressType": "IPv4", "endpoints": endpoints,
            "metadata": { "name": format!("{name}-1"), "namespace": "demo", "labels": { "kubernetes.io/service-name": name } },
            "ports": [{ "name": "http", "port": 8080 }] })
    };
    let ports =
        json!([{ "name": "http", "port": 80, "protocol": "TCP" }, { "name": "dns", "port": 53, "protocol": "UDP" }]);
    cache_of(&[
        service("web", json!({ "clusterIP": "10.43.0.20", "ports": ports })),
        slice("web", json!([{ "addresses": ["10.42.0.9"], "hostname": "one" }])),
        service("db", json!({ "clusterIP": "None", "ports": [{ "name": "http", "port": 80 }] })),
        slice(
            "db",
            json!([{ "addresses": ["10.42.0.5"], "hostname": "db-0" }, { "addresses": ["10.42.0.6"] },
                { "addresses": ["10.42.0.7"], "hostname": "db-2", "conditions": { "ready": false } }]),
        ),
        service("early", json!({ "clusterIP": "None", "publishNotReadyAddresses": true })),
        slice("early", json!([{ "addresses": ["10.42.0.8"], "conditions": { "ready": false } }])),
        service("dual", json!({ "clusterIPs": ["10.43.0.21", "fd00:43::21"], "ports": ports })),
        service("peers", json!({ "clusterIP": "None", "clusterIPs": ["None"] })),
        slice("peers", json!([{ "addresses": ["10.42.0.4"], "hostname": "p" }])),
        json!({ "kind": "EndpointSlice", "addressType": "IPv6", "ports": [{ "name": "http", "port": 8080 }],
            "metadata": { "name": "peers-2", "namespace": "demo", "labels": { "kubernetes.io/service-name": "peers" } },
            "endpoints": [{ "addresses": ["fd00:42::4"], "hostname": "p" }, { "addresses": ["fd00:42::5"] }] }),
        service("idle", json!({ "clusterIP": "None" })),
        service("away", json!({ "type": "ExternalName", "externalName": "Example.com." })),
        json!({ "kind": "Service", "metadata": { "name": "kubernetes", "namespace": "default" },
            "spec": { "clusterIP": "10.43.0.1", "ports": [{ "name": "https", "port": 443 }] } }),
    ])
}

#[test]
fn an_endpoint_of_an_unreachable_node_keeps_only_its_own_name() {
    let dns_address = Ipv4Addr::new(10, 43, 0, 10);
    let zone = Zone { domain: "cluster.local".to_owned(), dns_address, ranges: Vec::new() };
    let addresses = |unreachable: Range, name: &str| {
        let mut cache = fixture();
        cache.set_unreachable(vec![unreachable]);
        format!("{:?}", zone.answer(&cache, &format!("{name}.demo.svc.cluster.local"), Type::A).records)
    };
    let (one, all) = (([10, 42, 0, 5].into(), 32), ([10, 42, 0, 0].into(), 24));
    assert_eq!(addresses(one, "db"), "[A(10.42.0.6)]");
    assert_eq!(addresses(one, "db-0.db"), "[A(10.42.0.5)]");
    assert_eq!(addresses(all, "db"), "[A(10.42.0.5), A(10.42.0.6)]");
}

fn check(questions: &[(&str, Type)], want: Expect) {
    let zone = Zone {
        domain: "cluster.local".to_owned(),
        dns_address: Ipv4Addr::new(10, 43, 0, 10),
        ranges: ["10.43.0.0/16", "10.42.0.0/16", "fd00:42::/31"]
            .map(|it| crate::family::parse_range(it).unwrap())
            .into(),
    };
    let fixture = fixture();
    let mut text = String::new();
    for (name, kind) in questions {
        let answer = match zone.containing(name) {
            None => "forward".to_owned(),
            Some(_) => render(&zone.answer(&fixture, name, *kind)),
        };
        text += &format!("{name} {kind:?}: {answer}\n");
    }
    want.assert_eq(&text);
}

fn render(answer: &Answer) -> String {
    if !answer.exists {
        return "no such name".to_owned();
    }
    let records: Vec<String> = answer.records.iter().map(|record| format!("{record:?}")).collect();
    if records.is_empty() { "nothing of that type".to_owned() } else { records.join(", ") }
}

#[test]
fn services() {
    check(
        &[
            ("web.demo.svc.cluster.local", Type::A),
            ("web.demo.svc.cluster.local", Type::Other),
            ("web.demo.svc.cluster.local", Type::Srv),
            ("kubernetes.default.svc.cluster.local", Type::A),
            ("nope.demo.svc.cluster.local", Type::A),
            ("web.other.svc.cluster.local", Type::A),
            ("away.demo.svc.cluster.local", Type::A),
            ("away.demo.svc.cluster.local", Type::Cname),
            ("one.web.demo.svc.cluster.local", Type::A),
            ("x.one.web.demo.svc.cluster.local", Type::A),
        ],
        expect![[r#"
            web.demo.svc.cluster.local A: A(10.43.0.20)
            web.demo.svc.cluster.local Other: nothing of that type
            web.demo.svc.cluster.local Srv: nothing of that type
            kubernetes.default.svc.cluster.local A: A(10.43.0.1)
            nope.demo.svc.cluster.local A: no such name
            web.other.svc.cluster.local A: no such name
            away.demo.svc.cluster.local A: Cname("example.com")
            away.demo.svc.cluster.local Cname: Cname("example.com")
            one.web.demo.svc.cluster.local A: A(10.42.0.9)
            x.one.web.demo.svc.cluster.local A: no such name
        "#]],
    );
}

#[test]
fn headless_services() {
    check(
        &[
            ("db.demo.svc.cluster.local", Type::A),
            ("db-0.db.demo.svc.cluster.local", Type::A),
            ("db-0.db.demo.svc.cluster.local", Type::Other),
            ("10-42-0-6.db.demo.svc.cluster.local", Type::A),
            ("db-2.db.demo.svc.cluster.local", Type::A),
            ("early.demo.svc.cluster.local", Type::A),
            ("idle.demo.svc.cluster.local", Type::A),
        ],
        expect![[r#"
            db.demo.svc.cluster.local A: A(10.42.0.5), A(10.42.0.6)
            db-0.db.demo.svc.cluster.local A: A(10.42.0.5)
            db-0.db.demo.svc.cluster.local Other: nothing of that type
            10-42-0-6.db.demo.svc.cluster.local A: A(10.42.0.6)
            db-2.db.demo.svc.cluster.local A: no such name
            early.demo.svc.cluster.local A: A(10.42.0.8)
            idle.demo.svc.cluster.local A: no such name
        "#]],
    );
}

#[test]
fn srv_records() {
    check(
        &[
            ("_http._tcp.web.demo.svc.cluster.local", Type::Srv),
            ("_http._tcp.web.demo.svc.cluster.local", Type::A),
            ("_dns._udp.web.demo.svc.cluster.local", Type::Srv),
            ("_http._udp.web.demo.svc.cluster.local", Type::Srv),
            ("_tcp.web.demo.svc.cluster.local", Type::Srv),
            ("_sctp.web.demo.svc.cluster.local", Type::Srv),
            ("_http._tcp.db.demo.svc.cluster.local", Type::Srv),
        ],
        expect![[r#"
            _http._tcp.web.demo.svc.cluster.local Srv: Srv { weight: 100, port: 80, target: "web.demo.svc.cluster.local" }
            _http._tcp.web.demo.svc.cluster.local A: nothing of that type
            _dns._udp.web.demo.svc.cluster.local Srv: Srv { weight: 100, port: 53, target: "web.demo.svc.cluster.local" }
            _http._udp.web.demo.svc.cluster.local Srv: no such name
            _tcp.web.demo.svc.cluster.local Srv: nothing of that type
            _sctp.web.demo.svc.cluster.local Srv: no such name
            _http._tcp.db.demo.svc.cluster.local Srv: Srv { weight: 50, port: 8080, target: "db-0.db.demo.svc.cluster.local" }, Srv { weight: 50, port: 8080, target: "10-42-0-6.db.demo.svc.cluster.local" }
        "#]],
    );
}

#[test]
fn zone_apex_pod_and_external_names() {
    check(
        &[
            ("cluster.local", Type::Soa),
            ("cluster.local", Type::Ns),
            ("cluster.local", Type::A),
            ("ns.dns.cluster.local", Type::A),
            ("dns-version.cluster.local", Type::Txt),
            ("svc.cluster.local", Type::A),
            ("demo.svc.cluster.local", Type::A),
            ("other.svc.cluster.local", Type::A),
            ("pod.cluster.local", Type::A),
            ("10-42-0-5.demo.pod.cluster.local", Type::A),
            ("ten-42-0-5.demo.pod.cluster.local", Type::A),
            ("example.com.demo.svc.cluster.local", Type::A),
            ("nope.cluster.local", Type::A),
            ("example.com", Type::A),
            ("mycluster.local", Type::A),
        ],
        expect![[r#"
            cluster.local Soa: Soa
            cluster.local Ns: Ns("ns.dns.cluster.local")
            cluster.local A: nothing of that type
            ns.dns.cluster.local A: A(10.43.0.10)
            dns-version.cluster.local Txt: Txt("1.1.0")
            svc.cluster.local A: nothing of that type
            demo.svc.cluster.local A: nothing of that type
            other.svc.cluster.local A: no such name
            pod.cluster.local A: nothing of that type
            10-42-0-5.demo.pod.cluster.local A: A(10.42.0.5)
            ten-42-0-5.demo.pod.cluster.local A: no such name
            example.com.demo.svc.cluster.local A: no such name
            nope.cluster.local A: no such name
            example.com A: forward
            mycluster.local A: forward
        "#]],
    );
}

#[test]
fn reverse_lookups() {
    check(
        &[
            ("20.0.43.10.in-addr.arpa", Type::Ptr),
            ("20.0.43.10.in-addr.arpa", Type::A),
            ("99.0.43.10.in-addr.arpa", Type::Ptr),
            ("5.0.42.10.in-addr.arpa", Type::Ptr),
            ("6.0.42.10.in-addr.arpa", Type::Ptr),
            ("9.0.42.10.in-addr.arpa", Type::Ptr),
            ("1.1.168.192.in-addr.arpa", Type::Ptr),
            ("43.10.in-addr.arpa", Type::Ptr),
        ],
        expect![[r#"
            20.0.43.10.in-addr.arpa Ptr: Ptr("web.demo.svc.cluster.local")
            20.0.43.10.in-addr.arpa A: nothing of that type
            99.0.43.10.in-addr.arpa Ptr: no such name
            5.0.42.10.in-addr.arpa Ptr: Ptr("db-0.db.demo.svc.cluster.local")
            6.0.42.10.in-addr.arpa Ptr: Ptr("10-42-0-6.db.demo.svc.cluster.local")
            9.0.42.10.in-addr.arpa Ptr: no such name
            1.1.168.192.in-addr.arpa Ptr: forward
            43.10.in-addr.arpa Ptr: forward
        "#]],
    );
}

#[test]
fn both_families_have_records() {
    let reverse = |address: &str| {
        let digits = format!("{:032x}", address.parse::<Ipv6Addr>().unwrap().to_bits());
        String::from_iter(digits.chars().rev().flat_map(|digit| [digit, '.'])) + "ip6.arpa"
    };
    check(
        &[
            ("dual.demo.svc.cluster.local", Type::A),
            ("dual.demo.svc.cluster.local", Type::Aaaa),
            ("web.demo.svc.cluster.local", Type::Aaaa),
            ("peers.demo.svc.cluster.local", Type::Aaaa),
            ("p.peers.demo.svc.cluster.local", Type::Aaaa),
            ("fd00-42--5.peers.demo.svc.cluster.local", Type::Aaaa),
            ("_http._tcp.peers.demo.svc.cluster.local", Type::Srv),
            ("fd00-42--9.demo.pod.cluster.local", Type::Aaaa),
            (&reverse("fd00:43::21"), Type::Ptr),
            (&reverse("fd00:42::4"), Type::Ptr),
            (&reverse("2001:db8::1"), Type::Ptr),
        ],
        expect![[r#"
            dual.demo.svc.cluster.local A: A(10.43.0.21)
            dual.demo.svc.cluster.local Aaaa: Aaaa(fd00:43::21)
            web.demo.svc.cluster.local Aaaa: nothing of that type
            peers.demo.svc.cluster.local Aaaa: Aaaa(fd00:42::4), Aaaa(fd00:42::5)
            p.peers.demo.svc.cluster.local Aaaa: Aaaa(fd00:42::4)
            fd00-42--5.peers.demo.svc.cluster.local Aaaa: Aaaa(fd00:42::5)
            _http._tcp.peers.demo.svc.cluster.local Srv: Srv { weight: 50, port: 8080, target: "p.peers.demo.svc.cluster.local" }, Srv { weight: 50, port: 8080, target: "fd00-42--5.peers.demo.svc.cluster.local" }
            fd00-42--9.demo.pod.cluster.local Aaaa: Aaaa(fd00:42::9)
            1.2.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.3.4.0.0.0.0.d.f.ip6.arpa Ptr: Ptr("dual.demo.svc.cluster.local")
            4.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.2.4.0.0.0.0.d.f.ip6.arpa Ptr: Ptr("p.peers.demo.svc.cluster.local")
            1.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.8.b.d.0.1.0.0.2.ip6.arpa Ptr: forward
        "#]],
    );
}
