//! Table tests of address assignment.

use expect_test::{Expect, expect};
use serde_json::{Value, json};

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
    let mut view = View { api_ports: BTreeSet::from([6443]), ..View::default() };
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
    let line = |(key, outcome): (Key, Outcome)| match outcome {
        Ok(addresses) => format!("{key} {}\n", addresses.join(",")),
        Err(pending) => format!("{key} {}: {}\n", pending.reason, pending.message),
    };
    expected.assert_eq(&plan(&view).into_iter().map(line).collect::<String>());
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
