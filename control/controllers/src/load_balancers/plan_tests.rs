//! Table tests of address assignment.

use corten_api::address_range::parse_address_range;
use expect_test::{Expect, expect};
use serde_json::{Value, json};

use super::super::pool;
use super::*;

fn node(number: u8, change: Value) -> Value {
    let mut node = json!({"kind": "Node", "metadata": {"name": format!("node-{number}")}, "spec": {}, "status": {
        "addresses": [{"type": "Hostname", "address": "n"}, {"type": "InternalIP", "address": format!("10.0.0.{number}")}],
        "conditions": [{"type": "Ready", "status": "True"}],
        "daemonEndpoints": {"kubeletEndpoint": {"Port": 10250}},
    }});
    merge(&mut node, change);
    node
}

/// Builds a LoadBalancer Service created at this second.
fn service(name: &str, second: u8, port: i32, change: Value) -> Value {
    let created = format!("2026-01-01T00:00:{second:02}Z");
    let mut service = json!({"kind": "Service",
        "metadata": {"name": name, "namespace": "a", "creationTimestamp": created},
        "spec": {"type": "LoadBalancer", "ports": [{"port": port, "protocol": "TCP"}]}});
    merge(&mut service, change);
    service
}

fn pod(node: &str, port: Value) -> Value {
    json!({"kind": "Pod", "metadata": {"name": "p", "namespace": "a"},
        "spec": {"nodeName": node, "containers": [{"name": "c", "ports": [port]}]}})
}

fn merge(value: &mut Value, change: Value) {
    match (value, change) {
        (Value::Object(value), Value::Object(change)) => {
            change.into_iter().for_each(|(key, change)| merge(value.entry(key).or_insert(Value::Null), change));
        }
        (value, change) => *value = change,
    }
}

fn check(objects: &[Value], expected: Expect) {
    expected.assert_eq(&describe(plan(&view(objects), &BTreeMap::new())));
}

fn check_pool(ranges: &str, objects: &[Value], expected: Expect) {
    let ranges: Vec<_> = ranges.split(',').map(|range| parse_address_range(range).expect("a range")).collect();
    let view = view(objects);
    expected.assert_eq(&describe(plan(&view, &pool::plan(&view, &ranges))));
}

fn view(objects: &[Value]) -> View {
    let mut view = View { api_ports: BTreeSet::from([6443]), overlay_port: 8472, peer_port: 6444, ..View::default() };
    view.backends.insert(Key::new("a", "local"), BTreeSet::from(["node-2".to_owned()]));
    for object in objects {
        let object = object.clone();
        match object["kind"].as_str() {
            Some("Node") => view.nodes.push(serde_json::from_value(object).expect("a node")),
            Some("Service") => view.services.push(serde_json::from_value(object).expect("a service")),
            _ => {
                let pod: Pod = serde_json::from_value(object).expect("a pod");
                view.pod_ports.insert(Key::from_object(&pod), pod_ports(&pod));
            }
        }
    }
    view
}

fn describe(plan: Plan<'_>) -> String {
    let line = |(key, outcome): (Key, Outcome)| match outcome {
        Ok(addresses) => format!("{key} {}\n", addresses.join(",")),
        Err(pending) => format!("{key} {}: {}\n", pending.reason, pending.message),
    };
    let omissions = plan.omissions.into_iter().map(|(service, why)| format!("{} {why}\n", Key::from_object(service)));
    plan.outcomes.into_iter().map(line).chain(omissions).collect()
}

#[test]
fn services_get_the_addresses_of_eligible_nodes() {
    let excluded = json!({"metadata": {"labels": {"node.kubernetes.io/exclude-from-external-load-balancers": ""}}});
    let leaving = json!({"spec": {"taints": [{"key": "ToBeDeletedByClusterAutoscaler", "effect": "NoSchedule"}]}});
    let unreachable = json!({"status": {"conditions": [{"type": "Ready", "status": "Unknown"}]}});
    let nodes = [
        node(1, json!({})),
        node(2, json!({"spec": {"unschedulable": true}})),
        node(3, excluded),
        node(4, leaving),
        node(5, unreachable.clone()),
    ];
    let restarts = json!({"spec": {"externalTrafficPolicy": "Local"},
        "status": {"loadBalancer": {"ingress": [{"ip": "10.0.0.1"}]}}});
    let services = [
        service("web", 1, 80, json!({})),
        service("local", 2, 81, json!({"spec": {"externalTrafficPolicy": "Local"}})),
        service("local-nowhere", 3, 82, json!({"spec": {"externalTrafficPolicy": "Local"}})),
        service("local-restarts", 3, 88, restarts),
        service("one", 4, 83, json!({"spec": {"loadBalancerIP": "10.0.0.2"}})),
        service("another", 5, 84, json!({"spec": {"loadBalancerIP": "192.0.2.7"}})),
        service("foreign", 6, 85, json!({"spec": {"loadBalancerClass": "a/b"}})),
        service("plain", 7, 86, json!({"spec": {"type": "NodePort"}})),
        service("leaving", 8, 87, json!({"metadata": {"deletionTimestamp": "2026-01-01T00:00:00Z"}})),
    ];
    check(
        &[&nodes[..], &services].concat(),
        expect![[r#"
            a/another SyncLoadBalancerFailed: Error syncing load balancer: failed to ensure load balancer: spec.loadBalancerIP 192.0.2.7 is not the address of a node that can serve it
            a/local 10.0.0.2
            a/local-nowhere UnAvailableLoadBalancer: There are no available nodes for LoadBalancer: externalTrafficPolicy is Local, and none has a ready endpoint
            a/local-restarts 10.0.0.1
            a/one 10.0.0.2
            a/web 10.0.0.1,10.0.0.2
        "#]],
    );
    // With no ready node, no new addresses are assigned but existing ones are kept.
    let had = json!({"status": {"loadBalancer": {"ingress": [{"ip": "10.0.0.5"}]}}});
    check(
        &[
            node(1, unreachable.clone()),
            node(5, unreachable),
            service("old", 1, 80, had),
            service("new", 2, 81, json!({})),
        ],
        expect![[r#"
            a/new UnAvailableLoadBalancer: There are no available nodes for LoadBalancer: no eligible node is Ready
            a/old 10.0.0.5
        "#]],
    );
}

#[test]
fn port_is_assigned_to_the_oldest_service() {
    let both = json!({"spec": {"ports": [{"port": 80, "protocol": "TCP"}, {"port": 53, "protocol": "UDP"}]}});
    let services = [
        service("a-late", 9, 80, json!({})),
        service("first", 1, 80, json!({})),
        service("late", 9, 53, json!({})),
        service("other", 2, 53, json!({"spec": {"ports": [{"port": 53, "protocol": "UDP"}]}})),
        service("wants-both", 3, 0, both),
    ];
    check(
        &[&[node(1, json!({}))][..], &services[..]].concat(),
        expect![[r#"
            a/a-late SyncLoadBalancerFailed: Error syncing load balancer: failed to ensure load balancer: no node has port 80/TCP free: at 10.0.0.1 it is taken by service a/first
            a/first 10.0.0.1
            a/late 10.0.0.1
            a/other 10.0.0.1
            a/wants-both SyncLoadBalancerFailed: Error syncing load balancer: failed to ensure load balancer: no node has port 80/TCP free: at 10.0.0.1 it is taken by service a/first
        "#]],
    );
    // Once the first is deleted, the next oldest gets the port.
    check(
        &[&[node(1, json!({}))][..], &services[..1], &services[4..]].concat(),
        expect![[r#"
            a/a-late SyncLoadBalancerFailed: Error syncing load balancer: failed to ensure load balancer: no node has port 80/TCP free: at 10.0.0.1 it is taken by service a/wants-both
            a/wants-both 10.0.0.1
        "#]],
    );
}

#[test]
fn an_older_service_cannot_be_edited_onto_an_assigned_port() {
    let assigned = |port: i32| {
        let ingress = json!({"ip": "10.0.0.1", "ports": [{"port": port, "protocol": "TCP"}]});
        json!({"status": {"loadBalancer": {"ingress": [ingress]}}})
    };
    let mut extended = assigned(82);
    extended["spec"] = json!({"ports": [{"port": 82, "protocol": "TCP"}, {"port": 80, "protocol": "TCP"}]});
    check(
        &[
            node(1, json!({})),
            service("changed", 1, 80, assigned(81)),
            service("extended", 2, 0, extended),
            service("holder", 9, 80, assigned(80)),
        ],
        expect![[r#"
            a/changed SyncLoadBalancerFailed: Error syncing load balancer: failed to ensure load balancer: no node has port 80/TCP free: at 10.0.0.1 it is taken by service a/holder
            a/extended SyncLoadBalancerFailed: Error syncing load balancer: failed to ensure load balancer: no node has port 80/TCP free: at 10.0.0.1 it is taken by service a/holder
            a/holder 10.0.0.1
        "#]],
    );
}

#[test]
fn ports_in_use_on_nodes_are_not_assigned() {
    let own_node_port = json!({"spec": {"ports": [{"port": 30001, "protocol": "TCP", "nodePort": 30001}]}});
    let others_node_port = json!({"spec": {"type": "NodePort", "ports": [{"port": 1, "nodePort": 30002}]}});
    let external = json!({"spec": {"type": "ClusterIP", "externalIPs": ["10.0.0.2"]}});
    check(
        &[
            node(1, json!({})),
            node(2, json!({})),
            pod("node-1", json!({"containerPort": 1, "hostPort": 8080, "protocol": "TCP"})),
            service("external", 1, 8081, external),
            service("node-port", 1, 1, others_node_port),
            service("t-api", 2, 6443, json!({})),
            service("t-external", 2, 8081, json!({})),
            service("t-host-port", 2, 8080, json!({})),
            service("t-kubelet", 2, 10250, json!({})),
            service("t-node-port", 2, 30002, json!({})),
            service("t-own-node-port", 2, 1, own_node_port),
            service("t-ssh", 2, 22, json!({})),
        ],
        expect![[r#"
            a/t-api SyncLoadBalancerFailed: Error syncing load balancer: failed to ensure load balancer: no node has port 6443/TCP free: at 10.0.0.1 it is taken by the node's API server
            a/t-external 10.0.0.1
            a/t-host-port 10.0.0.2
            a/t-kubelet SyncLoadBalancerFailed: Error syncing load balancer: failed to ensure load balancer: no node has port 10250/TCP free: at 10.0.0.1 it is taken by the node's kubelet
            a/t-node-port SyncLoadBalancerFailed: Error syncing load balancer: failed to ensure load balancer: no node has port 30002/TCP free: at 10.0.0.1 it is taken by service a/node-port
            a/t-own-node-port 10.0.0.1,10.0.0.2
            a/t-ssh SyncLoadBalancerFailed: Error syncing load balancer: failed to ensure load balancer: no node has port 22/TCP free: at 10.0.0.1 it is taken by the node's ssh
        "#]],
    );
}

#[test]
fn loopback_ports_and_ports_of_terminal_pods_are_free() {
    let port = json!({"containerPort": 1, "hostPort": 80});
    let mut ended = pod("node-1", port.clone());
    ended["status"] = json!({"phase": "Succeeded"});
    let inside = json!({"containerPort": 1, "hostPort": 80, "hostIP": "127.0.0.1"});
    for (pod, count) in [(pod("node-1", port.clone()), 1), (ended, 0), (pod("node-1", inside), 0), (pod("", port), 0)] {
        let pod: Pod = serde_json::from_value(pod).expect("a pod");
        assert_eq!(pod_ports(&pod).len(), count, "{pod:?}");
    }
}

#[test]
fn addresses_follow_nodes_that_join_leave_or_fail() {
    let down = json!({"status": {"conditions": [{"type": "Ready", "status": "False"}]}});
    let web = service(
        "web",
        1,
        80,
        json!({"status": {"loadBalancer": {"ingress": [{"ip": "10.0.0.1"}, {"ip": "10.0.0.2"}, {"ip": "10.0.0.3"}]}}}),
    );
    let overlay = service("overlay", 2, 0, json!({"spec": {"ports": [{"port": 8472, "protocol": "UDP"}]}}));
    check(
        &[node(1, json!({})), node(2, down), node(4, json!({})), web, overlay],
        expect![[r#"
        a/overlay SyncLoadBalancerFailed: Error syncing load balancer: failed to ensure load balancer: no node has port 8472/UDP free: at 10.0.0.1 it is taken by the node's overlay
        a/web 10.0.0.1,10.0.0.4
    "#]],
    );
}

/// Builds a LoadBalancer Service that has `ip` in its status.
fn holder(name: &str, second: u8, ip: &str, mut change: Value) -> Value {
    change["status"] = json!({"loadBalancer": {"ingress": [{"ip": ip}]}});
    service(name, second, 80, change)
}

fn request(ip: &str) -> Value {
    json!({"spec": {"loadBalancerIP": ip}})
}

#[test]
fn pool_addresses_are_stable_and_unique() {
    check_pool(
        "192.0.2.1-192.0.2.4,192.0.2.3,192.0.2.8/31",
        &[
            service("new", 0, 80, json!({})),
            holder("kept", 5, "192.0.2.1", json!({})),
            holder("kept-duplicate", 6, "192.0.2.1", json!({})),
            holder("from-node-addresses", 7, "10.0.0.1", json!({})),
            holder("from-old-pool", 8, "192.0.2.77", json!({})),
            service("requests", 9, 80, request("192.0.2.2")),
            service("too-late", 10, 80, json!({})),
        ],
        expect![[r#"
            a/from-node-addresses 192.0.2.8
            a/from-old-pool 192.0.2.9
            a/kept 192.0.2.1
            a/kept-duplicate 192.0.2.4
            a/new 192.0.2.3
            a/requests 192.0.2.2
            a/too-late LoadBalancerPoolExhausted: the pool 192.0.2.1-192.0.2.4,192.0.2.3-192.0.2.3,192.0.2.8-192.0.2.9 has no free address; delete a LoadBalancer Service or extend --load-balancer-pool
        "#]],
    );
}

#[test]
fn pool_addresses_in_use_are_not_assigned() {
    let deleted = json!({"metadata": {"deletionTimestamp": "2026-01-01T00:00:00Z"}});
    check_pool(
        "9.255.255.255-10.0.0.9",
        &[
            node(1, json!({})),
            holder("deleted", 1, "10.0.0.2", deleted),
            holder("retyped", 1, "10.0.0.3", json!({"spec": {"type": "ClusterIP"}})),
            holder("foreign", 1, "10.0.0.4", json!({"spec": {"loadBalancerClass": "a/b"}})),
            service("external", 1, 80, json!({"spec": {"type": "ClusterIP", "externalIPs": ["10.0.0.5", "10.0.0.9"]}})),
            holder("kept", 2, "10.0.0.9", json!({})),
            holder("on-node-address", 2, "10.0.0.1", json!({})),
            service("wants-kept", 1, 80, request("10.0.0.9")),
            service("wants-node", 3, 80, request("10.0.0.1")),
            service("wants-outside", 3, 80, request("192.0.2.1")),
        ],
        expect![[r#"
            a/kept 10.0.0.9
            a/on-node-address 10.0.0.6
            a/wants-kept LoadBalancerIPUnavailable: spec.loadBalancerIP 10.0.0.9 is in use by service a/kept; choose another address or remove the field
            a/wants-node LoadBalancerIPUnavailable: spec.loadBalancerIP 10.0.0.1 is in use by node node-1; choose another address or remove the field
            a/wants-outside LoadBalancerIPUnavailable: spec.loadBalancerIP 192.0.2.1 is not in the pool 9.255.255.255-10.0.0.9; choose another address or remove the field
        "#]],
    );
}

/// Both statuses are cleared first, so that no address is ever in two.
#[test]
fn services_can_swap_pool_addresses() {
    let (first, second) = ("192.0.2.1", "192.0.2.2");
    check_pool(
        "192.0.2.0/30",
        &[holder("a", 1, first, request(second)), holder("b", 2, second, request(first))],
        expect![[r#"
            a/a LoadBalancerIPUnavailable: spec.loadBalancerIP 192.0.2.2 is in use by service a/b; choose another address or remove the field
            a/b LoadBalancerIPUnavailable: spec.loadBalancerIP 192.0.2.1 is in use by service a/a; choose another address or remove the field
        "#]],
    );
    check_pool(
        "192.0.2.0/30",
        &[service("a", 1, 80, request(second)), service("b", 2, 80, request(first))],
        expect![[r#"
            a/a 192.0.2.2
            a/b 192.0.2.1
        "#]],
    );
}

#[test]
fn a_service_cannot_take_a_port_from_its_user() {
    let external = |ip: &str| json!({"spec": {"type": "ClusterIP", "externalIPs": [ip]}});
    let assigned = json!({"status": {"loadBalancer": {"ingress": [{"ip": "10.0.0.1"}]}}});
    let objects = [
        node(1, json!({"metadata": {"annotations": {"corten.dev/ingress-ports": "80"}}})),
        service("edited", 1, 80, assigned.clone()),
        service("peer", 1, 6444, json!({})),
        service("kept", 2, 81, assigned),
        service("rival", 1, 81, external("10.0.0.1")),
        service("api", 1, 6443, external("10.0.0.1")),
        service("dns", 1, 53, external("10.43.0.10")),
        service("free", 1, 82, external("10.0.0.1")),
        service("elsewhere", 1, 6443, external("192.0.2.1")),
    ];
    check(
        &objects,
        expect![[r#"
        a/edited SyncLoadBalancerFailed: Error syncing load balancer: failed to ensure load balancer: no node has port 80/TCP free: at 10.0.0.1 it is taken by the node's ingress proxy
        a/kept 10.0.0.1
        a/peer SyncLoadBalancerFailed: Error syncing load balancer: failed to ensure load balancer: no node has port 6444/TCP free: at 10.0.0.1 it is taken by the node's store replication
    "#]],
    );
    let view = view(&objects);
    let conflicts = external_ip_conflicts(&view, &["10.43.0.0/16".parse().expect("a range")]);
    let lines: Vec<String> = conflicts.iter().map(|(service, why)| format!("{}: {why}", service.name_any())).collect();
    expect![[r#"
        api: port 6443/TCP of external IP 10.0.0.1 conflicts with the node's API server; choose another port
        dns: external IP 10.43.0.10 is in the cluster's range 10.43.0.0/16; choose another address"#]]
    .assert_eq(&lines.join("\n"));
}

#[test]
fn external_addresses_are_published_and_share_their_ports_with_the_internal_ones() {
    let machine = |number: u8, site: &str, external: Option<&str>| {
        let from_cloud_controller = "198.51.100.1";
        let addresses = json!([{"type": "InternalIP", "address": format!("10.0.0.{number}")},
            {"type": "ExternalIP", "address": external.unwrap_or(from_cloud_controller)}]);
        let annotations = external.map(|address| json!({"corten.dev/external-ip": address}));
        json!({"kind": "Node",
            "metadata": {"name": format!("node-{number}"), "labels": {"corten.dev/site": site}, "annotations": annotations},
            "status": {"addresses": addresses, "conditions": [{"type": "Ready", "status": "True"}]}})
    };
    let held = json!({"ingress": [{"ip": "10.0.0.1", "ports": [{"port": 81, "protocol": "TCP"}]}]});
    check(
        &[
            machine(1, "", Some("203.0.113.1")),
            machine(2, "home", None),
            machine(3, "", Some("203.0.113.1")),
            machine(4, "", None),
            service("all", 0, 80, json!({})),
            service("older", 1, 81, json!({})),
            service("holder", 2, 81, json!({"spec": {"loadBalancerIP": "10.0.0.1"}, "status": {"loadBalancer": held}})),
            service("local", 3, 82, json!({"spec": {"externalTrafficPolicy": "Local"}})),
        ],
        expect![[r#"
            a/all 203.0.113.1,10.0.0.4
            a/holder 203.0.113.1
            a/local 10.0.0.2
            a/older 10.0.0.4
        "#]],
    );
}

#[test]
fn each_family_of_a_service_gets_addresses() {
    let with = |addresses: &[&str]| {
        let addresses: Value = addresses.iter().map(|it| json!({"type": "InternalIP", "address": it})).collect();
        json!({"status": {"addresses": addresses}})
    };
    let families = |families: &[&str]| json!({"spec": {"ipFamilies": families}});
    let objects = [
        node(1, with(&["10.0.0.1", "2001:db8::1"])),
        node(2, with(&["2001:db8::2"])),
        node(3, json!({})),
        pod("node-1", json!({"containerPort": 80, "hostPort": 82})),
        service("four", 1, 80, families(&["IPv4"])),
        service("six", 2, 80, families(&["IPv6"])),
        service("dual", 3, 81, families(&["IPv6", "IPv4"])),
        service("host-port", 4, 82, families(&["IPv4", "IPv6"])),
    ];
    check(
        &objects,
        expect![[r#"
            a/dual 2001:db8::1,2001:db8::2,10.0.0.1,10.0.0.3
            a/four 10.0.0.1,10.0.0.3
            a/host-port 10.0.0.3,2001:db8::2
            a/six 2001:db8::1,2001:db8::2
        "#]],
    );
    check_pool(
        "192.0.2.1-192.0.2.9",
        &objects,
        expect![[r#"
            a/dual 2001:db8::1,2001:db8::2,192.0.2.2
            a/four 192.0.2.1
            a/host-port 192.0.2.3,2001:db8::2
            a/six 2001:db8::1,2001:db8::2
        "#]],
    );
    check(
        &objects[2..],
        expect![[r#"
            a/dual 10.0.0.3
            a/four 10.0.0.3
            a/host-port 10.0.0.3
            a/six UnAvailableLoadBalancer: There are no available nodes for LoadBalancer: no eligible node has an IPv6 address
        "#]],
    );
    check(
        &[objects[0].clone(), objects[5].clone(), service("late", 5, 80, families(&["IPv4", "IPv6"]))],
        expect![[r#"
            a/late 10.0.0.1
            a/six 2001:db8::1
            a/late No IPv6 address: Error syncing load balancer: failed to ensure load balancer: no node has port 80/TCP free: at 2001:db8::1 it is taken by service a/six
        "#]],
    );
}
