//! Tests of the set contents computed from Services and EndpointSlices.

use expect_test::{Expect, expect};
use serde_json::{Value, json};

use super::super::planner::{Owner, Planner};
use super::super::tables::{Element, SetId, Tables};
use super::*;
use crate::service_cache::{Protocol, cache_of};

fn plan(objects: &[Value]) -> Tables {
    let node = Node::for_tests(IpAddr::from([198, 51, 100, 1]));
    let (mut cache, mut planner) = (cache_of(objects), Planner::new(node.address));
    for key in cache.take_unplanned() {
        planner.set_claims(Owner::Service(key.clone()), claims(&cache, &key, &node));
    }
    planner.update(false, |_| BTreeSet::new()).new
}

fn check(objects: &[Value], want: Expect) {
    want.assert_eq(&plan(objects).to_string());
}

fn service(spec: Value) -> Value {
    json!({ "kind": "Service", "metadata": { "name": "web", "namespace": "demo" }, "spec": spec })
}

fn port(port: u16) -> Value {
    json!([{ "name": "http", "port": port, "protocol": "TCP", "nodePort": 30080 }])
}

/// Builds an EndpointSlice. Each endpoint is written as "address node state".
fn slice(name: &str, endpoints: &[&str]) -> Value {
    let endpoints: Vec<Value> = endpoints
        .iter()
        .map(|text| {
            let words: Vec<&str> = text.split(' ').collect();
            let conditions = match words[2] {
                "ready" => json!({ "ready": true }),
                "ending" => json!({ "ready": false, "serving": true, "terminating": true }),
                "dead" => json!({ "ready": false, "serving": false, "terminating": true }),
                _ => json!({ "ready": false }),
            };
            json!({ "addresses": [words[0]], "nodeName": words[1], "conditions": conditions })
        })
        .collect();
    json!({ "kind": "EndpointSlice", "addressType": "IPv4", "endpoints": endpoints,
        "metadata": { "name": name, "namespace": "demo", "labels": { "kubernetes.io/service-name": "web" } },
        "ports": [{ "name": "http", "port": 8080, "protocol": "TCP" }, { "name": "other", "port": 9, "protocol": "UDP" }] })
}

#[test]
fn each_ready_endpoint_has_one_slot() {
    check(
        &[
            service(json!({ "clusterIP": "10.43.0.5", "ports": [{ "name": "http", "port": 80 }] })),
            slice("web-1", &["10.42.0.7 here ready", "10.42.1.9 there ready", "10.42.1.8 there starting"]),
            slice("web-2", &["10.42.0.3 here ready", "10.42.0.7 here ready"]),
        ],
        expect![[r#"
            internal-3
              10.43.0.5 tcp 80 #0 -> 10.42.0.3:8080
              10.43.0.5 tcp 80 #1 -> 10.42.0.7:8080
              10.43.0.5 tcp 80 #2 -> 10.42.1.9:8080
            hairpin
              10.42.0.3
              10.42.0.7
              10.42.1.9
        "#]],
    );
}

#[test]
fn endpoints_of_unreachable_nodes_are_the_last_choice() {
    let targets = |endpoints: &[&str]| {
        let service = service(json!({ "clusterIP": "10.43.0.5", "ports": [{ "name": "http", "port": 80 }] }));
        let mut cache = cache_of(&[service, slice("web-1", endpoints)]);
        cache.set_unreachable(vec![(IpAddr::from([10, 42, 1, 0]), 24), (IpAddr::from([192, 0, 2, 1]), 32)]);
        let claims = claims(&cache, &Key::new("demo", "web"), &Node::for_tests(IpAddr::from([198, 51, 100, 1])));
        Vec::from_iter(claims[0].1.targets.iter().map(|target| target.address.to_string())).join(" ")
    };
    assert_eq!(targets(&["10.42.1.2 a ready", "192.0.2.1 a ready", "10.42.2.2 b ready"]), "10.42.2.2");
    assert_eq!(targets(&["10.42.1.2 a ready", "10.42.2.2 b ending"]), "10.42.2.2");
    assert_eq!(targets(&["10.42.1.2 a ready", "10.42.2.2 b starting"]), "10.42.1.2");
    assert_eq!(targets(&["10.42.1.2 a ending"]), "10.42.1.2");
}

#[test]
fn terminating_endpoints_are_the_fallback() {
    let service = service(json!({ "clusterIP": "10.43.0.5", "ports": [{ "name": "http", "port": 80 }] }));
    check(
        &[
            service.clone(),
            slice("web-1", &["10.42.0.7 here ending", "10.42.0.8 here dead", "10.42.0.9 here starting"]),
        ],
        expect![[r#"
            internal-1
              10.43.0.5 tcp 80 #0 -> 10.42.0.7:8080
            hairpin
              10.42.0.7
        "#]],
    );
    check(&[service, slice("web-1", &["10.42.0.8 here dead"])], expect![[""]]);
}

#[test]
fn node_ports_and_external_ips_use_external_maps() {
    let spec = json!({ "clusterIP": "10.43.0.5", "externalIPs": ["192.0.2.1"], "ports": port(80) });
    check(
        &[service(spec.clone()), slice("web-1", &["10.42.1.9 there ready"])],
        expect![[r#"
            internal-1
              10.43.0.5 tcp 80 #0 -> 10.42.1.9:8080
            external-1
              node tcp 30080 #0 -> 10.42.1.9:8080
              192.0.2.1 tcp 80 #0 -> 10.42.1.9:8080
            hairpin
              10.42.1.9
            excluded
              127.0.0.1 tcp 30080
        "#]],
    );
    check(
        &[service(spec)],
        expect![[r#"
            refused
              node tcp 30080
              192.0.2.1 tcp 80
        "#]],
    );
}

#[test]
fn load_balancer_source_ranges_are_enforced() {
    let balanced = |ranges: &[&str]| {
        let spec = json!({ "type": "LoadBalancer", "clusterIP": "10.43.0.5", "externalIPs": ["192.0.2.9"],
            "ports": [{ "name": "http", "port": 80 }], "loadBalancerSourceRanges": ranges });
        let mut service = service(spec);
        let ingress = json!([{ "ip": "192.0.2.1" }, { "ip": "192.0.2.2", "ipMode": "VIP" },
            { "ip": "192.0.2.3", "ipMode": "Proxy" }, { "hostname": "example.com" }]);
        service["status"] = json!({ "loadBalancer": { "ingress": ingress } });
        service
    };
    check(
        &[
            balanced(&["10.1.0.0/16", " 10.0.0.7/8", "198.51.100.4/32", "fd00::/8"]),
            slice("web-1", &["10.42.1.9 there ready"]),
        ],
        expect![[r#"
            internal-1
              10.43.0.5 tcp 80 #0 -> 10.42.1.9:8080
            external-1
              192.0.2.1 tcp 80 #0 -> 10.42.1.9:8080
              192.0.2.2 tcp 80 #0 -> 10.42.1.9:8080
              192.0.2.9 tcp 80 #0 -> 10.42.1.9:8080
            hairpin
              10.42.1.9
            guarded
              192.0.2.1 tcp 80
              192.0.2.2 tcp 80
            allowed
              10.0.0.0/8 to 192.0.2.1 tcp 80
              10.0.0.0/8 to 192.0.2.2 tcp 80
              198.51.100.4/32 to 192.0.2.1 tcp 80
              198.51.100.4/32 to 192.0.2.2 tcp 80
            balancers
              192.0.2.1 tcp 80
              192.0.2.2 tcp 80
        "#]],
    );
    for (ranges, guarded) in [(&[][..], false), (&["10.0.0.0/8", "0.0.0.0/0"], false), (&["fd00::/8"], true)] {
        let tables = plan(&[balanced(ranges)]);
        assert_eq!(tables.0.contains_key(&SetId::Guarded), guarded, "{ranges:?}");
        assert!(!tables.0.contains_key(&SetId::Allowed), "{ranges:?}");
    }
}

#[test]
fn local_traffic_policies_use_local_endpoints() {
    let spec = json!({ "clusterIP": "10.43.0.5", "ports": port(80),
        "internalTrafficPolicy": "Local", "externalTrafficPolicy": "Local" });
    check(
        &[service(spec.clone()), slice("web-1", &["10.42.0.7 here ready", "10.42.1.9 there ready"])],
        expect![[r#"
            internal-1
              10.43.0.5 tcp 80 #0 -> 10.42.0.7:8080
            external-2
              node tcp 30080 #0 -> 10.42.0.7:8080
              node tcp 30080 #1 -> 10.42.1.9:8080
            external-local-1
              node tcp 30080 #0 -> 10.42.0.7:8080
            pods-2
              node tcp 30080 #0 -> 10.42.0.7:8080
              node tcp 30080 #1 -> 10.42.1.9:8080
            loopback-1
              node tcp 30080 #0 -> 10.42.0.7:8080
            hairpin
              10.42.0.7
              10.42.1.9
        "#]],
    );
    check(
        &[service(spec), slice("web-1", &["10.42.1.9 there ready"])],
        expect![[r#"
            external-1
              node tcp 30080 #0 -> 10.42.1.9:8080
            pods-1
              node tcp 30080 #0 -> 10.42.1.9:8080
            hairpin
              10.42.1.9
            dropped
              node tcp 30080
            excluded
              127.0.0.1 tcp 30080
        "#]],
    );
}

#[test]
fn topology_hints_select_endpoints() {
    let node =
        json!({ "kind": "Node", "metadata": { "name": "here", "labels": { "topology.kubernetes.io/zone": "z" } } });
    let service = service(json!({ "clusterIP": "10.43.0.5", "ports": [{ "name": "http", "port": 80 }] }));
    // The zone hint and the node hint of each of three endpoints.
    let rows = [
        ("z/here z/there y/far", "1"),
        ("z/here z/- y/far", "1 2"),      // one has no node
        ("z/there z/there y/far", "1 2"), // none is for this node
        ("z/- -/- y/-", "1 2 3"),         // one has no zone
        ("y/- y/- x/far", "1 2 3"),       // none is for this zone
    ];
    for (hints, want) in rows {
        let mut slice = slice("web-1", &["10.42.0.1 here ready", "10.42.0.2 there ready", "10.42.0.3 far ready"]);
        let endpoints = slice["endpoints"].as_array_mut().expect("endpoints");
        for (endpoint, hints) in endpoints.iter_mut().zip(hints.split(' ')) {
            let hint = |name: &str| if name == "-" { json!([]) } else { json!([{ "name": name }]) };
            let (zone, node) = hints.split_once('/').expect("a zone and a node");
            endpoint["hints"] = json!({ "forZones": hint(zone), "forNodes": hint(node) });
        }
        // An endpoint that is not ready has no hints, and is ignored.
        endpoints.push(json!({ "addresses": ["10.42.0.4"], "conditions": { "ready": false } }));
        let tables = plan(&[node.clone(), service.clone(), slice]);
        let slots = tables.0.iter().filter(|(id, _)| matches!(id, SetId::Slots { .. }));
        let reached = slots.flat_map(|(_, elements)| elements.values().flatten());
        let reached: Vec<String> = reached.map(|target| crate::family::octets(target.address)[3].to_string()).collect();
        assert_eq!(reached.join(" "), want, "{hints}");
    }
}

#[test]
fn external_local_policy_ignores_topology_hints() {
    let mut endpoints = slice("web-1", &["10.42.0.7 here ready", "10.42.1.9 there ready"]);
    endpoints["endpoints"][0]["hints"] = json!({ "forZones": [{ "name": "y" }] });
    endpoints["endpoints"][1]["hints"] = json!({ "forZones": [{ "name": "z" }] });
    check(
        &[
            json!({ "kind": "Node", "metadata": { "name": "here", "labels": { "topology.kubernetes.io/zone": "z" } } }),
            service(json!({ "clusterIP": "10.43.0.5", "ports": port(80), "externalTrafficPolicy": "Local" })),
            endpoints,
        ],
        expect![[r#"
            internal-1
              10.43.0.5 tcp 80 #0 -> 10.42.1.9:8080
            external-1
              node tcp 30080 #0 -> 10.42.1.9:8080
            external-local-1
              node tcp 30080 #0 -> 10.42.0.7:8080
            pods-1
              node tcp 30080 #0 -> 10.42.1.9:8080
            loopback-1
              node tcp 30080 #0 -> 10.42.0.7:8080
            hairpin
              10.42.0.7
              10.42.1.9
        "#]],
    );
}

#[test]
fn session_affinity_uses_separate_maps() {
    let spec = json!({ "clusterIP": "10.43.0.5", "ports": [{ "name": "http", "port": 80 }], "sessionAffinity": "ClientIP",
        "sessionAffinityConfig": { "clientIP": { "timeoutSeconds": 60 } } });
    check(
        &[service(spec), slice("web-1", &["10.42.0.7 here ready", "10.42.1.9 there ready"])],
        expect![[r#"
            internal-2-sticky-60
              10.43.0.5 tcp 80 #0 -> 10.42.0.7:8080
              10.43.0.5 tcp 80 #1 -> 10.42.1.9:8080
            internal-sticky-60
              10.43.0.5 tcp 80 0x15ba0007 -> 10.42.0.7:8080
              10.43.0.5 tcp 80 0x15ba0109 -> 10.42.1.9:8080
            hairpin
              10.42.0.7
              10.42.1.9
        "#]],
    );
}

/// A tag reduces 48 bits to 32. If two endpoints collide, the map must not get duplicate keys.
#[test]
fn endpoints_with_the_same_tag_share_their_clients() {
    let spec =
        json!({ "clusterIP": "10.43.0.5", "ports": [{ "name": "http", "port": 80 }], "sessionAffinity": "ClientIP" });
    let mut other = slice("web-2", &["10.43.0.7 here ready"]);
    other["ports"][0]["port"] = json!(8081);
    check(
        &[service(spec), slice("web-1", &["10.42.0.7 here ready"]), other],
        expect![[r#"
            internal-2-sticky-10800
              10.43.0.5 tcp 80 #0 -> 10.42.0.7:8080
              10.43.0.5 tcp 80 #1 -> 10.43.0.7:8081
            internal-sticky-10800
              10.43.0.5 tcp 80 0x15ba0007 -> 10.42.0.7:8080
            hairpin
              10.42.0.7
              10.43.0.7
        "#]],
    );
}

#[test]
fn some_services_have_no_rules() {
    let ready = slice("web-1", &["10.42.0.7 here ready"]);
    for spec in [
        json!({ "clusterIP": "None", "ports": port(80) }),
        json!({ "clusterIP": "10.43.0.10", "ports": port(80) }), // the DNS itself
        json!({ "type": "ExternalName", "externalName": "example.com", "ports": port(80) }),
        json!({ "ports": port(80) }),
    ] {
        check(&[service(spec), ready.clone()], expect![[""]]);
    }
    let mut foreign = service(json!({ "clusterIP": "10.43.0.5", "ports": port(80) }));
    foreign["metadata"]["labels"] = json!({ "service.kubernetes.io/service-proxy-name": "x" });
    check(&[foreign, ready], expect![[""]]);
}

#[test]
fn the_headless_label_excludes_a_slice_and_not_a_service() {
    let mut service = service(json!({ "clusterIP": "10.43.0.5", "ports": [{ "name": "http", "port": 80 }] }));
    let mut excluded = slice("web-2", &["10.42.0.8 here ready"]);
    for object in [&mut service, &mut excluded] {
        object["metadata"]["labels"]["service.kubernetes.io/headless"] = json!("");
    }
    let tables = plan(&[service, slice("web-1", &["10.42.0.7 here ready"]), excluded]);
    assert_eq!(tables.to_string(), tables_with_endpoints(&["10.42.0.7 here ready"]).to_string());
}

#[test]
fn the_source_ranges_annotation_applies_without_the_field() {
    let tables = |field: &[&str], annotation: &str| {
        let mut service = service(json!({ "type": "LoadBalancer", "clusterIP": "10.43.0.5",
            "ports": [{ "name": "http", "port": 80 }], "loadBalancerSourceRanges": field }));
        service["metadata"]["annotations"] =
            json!({ "service.beta.kubernetes.io/load-balancer-source-ranges": annotation });
        service["status"] = json!({ "loadBalancer": { "ingress": [{ "ip": "192.0.2.1" }] } });
        plan(&[service, slice("web-1", &["10.42.0.7 here ready"])]).to_string()
    };
    let ranges = ["10.0.0.0/8", "203.0.113.0/24"];
    assert_eq!(tables(&[], " 10.0.0.0/8, 203.0.113.0/24"), tables(&ranges, ""));
    assert_eq!(tables(&ranges, "0.0.0.0/0"), tables(&ranges, ""));
    assert_eq!(tables(&[], "invalid"), tables(&["fd00::/8"], ""), "no client is allowed");
    assert!(tables(&ranges, "").contains("guarded") && !tables(&[], " ").contains("guarded"));
}

/// Returns the tables of one Service with these endpoints.
fn tables_with_endpoints(endpoints: &[&str]) -> Tables {
    let service = service(json!({ "clusterIP": "10.43.0.5", "ports": [{ "name": "http", "port": 80 }] }));
    plan(&[service, slice("web-1", endpoints)])
}

#[test]
fn intermediate_state_keeps_old_and_new_maps() {
    let (two, one) = (&["10.42.0.7 here ready", "10.42.0.8 here ready"][..], &["10.42.0.9 here ready"][..]);
    for (old, new) in [(two, one), (one, two)] {
        let (old, new) = (tables_with_endpoints(old), tables_with_endpoints(new));
        let intermediate = old.intermediate(&new);
        for state in [&old, &new] {
            for (id, elements) in state.0.iter().filter(|(id, _)| matches!(id, SetId::Slots { .. })) {
                assert_eq!(intermediate.0[id], *elements, "{id}");
            }
        }
        assert_eq!(intermediate.intermediate(&new), intermediate);
    }
}

#[test]
fn intermediate_state_keeps_source_ranges() {
    let frontend = Frontend { address: IpAddr::from([192, 0, 2, 1]), protocol: Protocol::Tcp, port: 80 };
    let range = (IpAddr::from([198, 51, 100, 0]), 24);
    let mut guarded = tables_with_endpoints(&["10.42.0.7 here ready"]);
    guarded.add(SetId::Guarded, Element::Frontend(frontend), None);
    guarded.add(SetId::Allowed, Element::Clients(range, frontend), None);
    let empty = Tables::default();
    assert_eq!(guarded.intermediate(&empty), guarded);
    // Intervals must not overlap, so new source ranges replace the old ones.
    let mut wider = guarded.clone();
    wider.0.insert(SetId::Allowed, [(Element::Clients((range.0, 16), frontend), None)].into());
    assert_eq!(guarded.intermediate(&wider), wider);
}

/// An endpoint change touches only a few elements.
#[test]
fn endpoint_changes_are_incremental() {
    let before = tables_with_endpoints(&["10.42.0.7 here ready", "10.42.0.8 here ready"]);
    assert!(before.changes_to(&before).is_empty());

    let same_count = before.changes_to(&tables_with_endpoints(&["10.42.0.7 here ready", "10.42.0.9 here ready"]));
    assert!(!same_count.rewrite_rules && same_count.new_sets.is_empty() && same_count.deleted_sets.is_empty());
    let count = |list: &[(SetId, Vec<_>)]| list.iter().map(|(_, elements)| elements.len()).sum::<usize>();
    assert_eq!((count(&same_count.removed), count(&same_count.added)), (2, 2), "a slot and a hairpin pair");

    let fewer = before.changes_to(&tables_with_endpoints(&["10.42.0.7 here ready"]));
    assert!(fewer.rewrite_rules && fewer.new_sets.len() == 1 && fewer.deleted_sets.len() == 1);
}

#[test]
fn one_service_gets_a_contested_frontend() {
    let rival = |name: &str, second: u8, address: u8, spec: Value, ingress: Value| {
        let mut service = service(json!({ "clusterIP": format!("10.43.0.{address}"), "externalIPs": spec,
            "ports": [{ "name": "http", "port": 80 }] }));
        service["metadata"]["name"] = json!(name);
        service["metadata"]["creationTimestamp"] = json!(format!("2026-01-01T00:00:{second:02}Z"));
        service["status"] = json!({ "loadBalancer": { "ingress": ingress } });
        let mut slice = slice(name, &[&format!("10.42.0.{address} here ready")]);
        slice["metadata"]["labels"]["kubernetes.io/service-name"] = json!(name);
        [service, slice]
    };
    let objects = [
        rival("a-young", 2, 1, json!(["192.0.2.1"]), json!([])),
        rival("old", 1, 2, json!(["192.0.2.1", "192.0.2.2", "10.43.0.3"]), json!([])),
        rival("assigned", 3, 3, json!([]), json!([{ "ip": "192.0.2.2" }])),
    ];
    check(
        objects.as_flattened(),
        expect![[r#"
            internal-1
              10.43.0.1 tcp 80 #0 -> 10.42.0.1:8080
              10.43.0.2 tcp 80 #0 -> 10.42.0.2:8080
              10.43.0.3 tcp 80 #0 -> 10.42.0.3:8080
            external-1
              192.0.2.1 tcp 80 #0 -> 10.42.0.2:8080
              192.0.2.2 tcp 80 #0 -> 10.42.0.3:8080
            hairpin
              10.42.0.1
              10.42.0.2
              10.42.0.3
            balancers
              192.0.2.2 tcp 80
        "#]],
    );
}

#[test]
fn an_annotated_cluster_ip_forwards_all_other_ports() {
    let mut web =
        service(json!({ "clusterIP": "10.43.0.7", "ports": [{ "name": "http", "port": 80, "protocol": "TCP" }] }));
    web["metadata"]["annotations"] = json!({ "corten.dev/all-ports": "true" });
    check(
        &[web, slice("a", &["10.42.0.2 here ready", "10.42.0.3 here ending"])],
        expect![[r"
            internal-1
              10.43.0.7 tcp 80 #0 -> 10.42.0.2:8080
            all-ports-1
              10.43.0.7 #0 -> 10.42.0.2:0
            hairpin
              10.42.0.2
        "]],
    );
}
