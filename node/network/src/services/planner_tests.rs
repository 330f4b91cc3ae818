//! Tests that incremental updates equal a plan from scratch.

use proptest::prelude::*;
use serde_json::{Value, json};

use super::super::host_ports;
use super::super::plan::{self, Node};
use super::*;
use crate::HostPort;
use crate::service_cache::{Protocol, ServiceCache, cache_of};

const NODE: IpAddr = IpAddr::V4(std::net::Ipv4Addr::new(192, 0, 2, 1));

/// A change of the planner's input. All values come from small ranges, so that claims compete.
#[derive(Clone, Debug)]
enum Change {
    /// Replaces or deletes a Service or an EndpointSlice.
    Object(Value, bool),
    Zone(&'static str),
    Pod(u8, Vec<HostPort>),
    Listeners(BTreeSet<Frontend>),
    Addresses(BTreeSet<IpAddr>),
}

fn port() -> impl Strategy<Value = (Protocol, u16)> {
    (prop_oneof![3 => Just(Protocol::Tcp), 1 => Just(Protocol::Udp)], 80..82_u16)
}

fn service() -> impl Strategy<Value = Value> {
    let addresses = || prop::sample::subsequence(vec!["192.0.2.1", "192.0.2.2", "10.43.0.1"], 0..3);
    let ranges = prop::sample::subsequence(vec!["10.0.0.0/8", "10.1.0.0/16", "127.0.0.0/8"], 0..2);
    let ports = (port(), prop::option::weighted(0.3, 80..83));
    (0..4, 0..2, ports, addresses(), addresses(), ranges, any::<[bool; 3]>()).prop_map(
        |(number, second, ((protocol, port), node_port), external, ingress, ranges, flags)| {
            let policy = |is_local| if is_local { "Local" } else { "Cluster" };
            let ingress: Vec<Value> = ingress.iter().map(|ip| json!({ "ip": ip })).collect();
            json!({ "kind": "Service", "status": { "loadBalancer": { "ingress": ingress } },
                "metadata": { "namespace": "a", "name": format!("s{number}"),
                    "creationTimestamp": format!("2026-01-01T00:00:0{second}Z") },
                "spec": { "clusterIP": format!("10.43.0.{number}"), "externalIPs": external,
                    "ports": [{ "port": port, "protocol": protocol.name().to_uppercase(), "nodePort": node_port }],
                    "loadBalancerSourceRanges": ranges, "sessionAffinity": if flags[0] { "ClientIP" } else { "None" },
                    "internalTrafficPolicy": policy(flags[1]), "externalTrafficPolicy": policy(flags[2]) } })
        },
    )
}

fn slice() -> impl Strategy<Value = Value> {
    let endpoint = (0..5, any::<[bool; 3]>()).prop_map(|(pod, [is_local, is_ready, in_zone])| {
        json!({ "addresses": [format!("10.42.0.{pod}")], "nodeName": if is_local { "here" } else { "there" },
            "conditions": { "ready": is_ready, "serving": true, "terminating": !is_ready },
            "hints": { "forZones": [{ "name": if in_zone { "y" } else { "z" } }] } })
    });
    (0..5, 0..4, prop::collection::vec(endpoint, 0..4)).prop_map(|(name, service, endpoints)| {
        json!({ "kind": "EndpointSlice", "addressType": "IPv4", "endpoints": endpoints,
            "metadata": { "namespace": "a", "name": format!("e{name}"),
                "labels": { "kubernetes.io/service-name": format!("s{service}") } },
            "ports": [{ "port": 8080, "protocol": "TCP" }, { "port": 8080, "protocol": "UDP" }] })
    })
}

fn change() -> impl Strategy<Value = Change> {
    let frontend = || {
        let addresses = vec![IpFamily::V4.unspecified(), IpFamily::V4.localhost(), NODE, IpAddr::from([192, 0, 2, 9])];
        (prop::sample::select(addresses), port()).prop_map(|(address, (protocol, port))| Frontend {
            address,
            protocol,
            port,
        })
    };
    let host_port = frontend().prop_map(|Frontend { address, protocol, port }| HostPort {
        address: Some(address).filter(|address| !address.is_unspecified()),
        protocol,
        port,
        target: 1,
    });
    let object = (prop_oneof![service(), slice()], prop::bool::weighted(0.8));
    prop_oneof![
        10 => object.prop_map(|(object, keep)| Change::Object(object, keep)),
        1 => prop::sample::select(vec!["y", "z"]).prop_map(Change::Zone),
        1 => (0..2_u8, prop::collection::vec(host_port, 0..2)).prop_map(|(pod, ports)| Change::Pod(pod, ports)),
        2 => prop::collection::btree_set(frontend(), 0..3).prop_map(Change::Listeners),
        1 => prop::sample::subsequence(vec![IpAddr::from([192, 0, 2, 2]), IpAddr::from([192, 0, 2, 9])], 0..=2)
            .prop_map(|addresses| Change::Addresses(addresses.into_iter().collect())),
    ]
}

fn plan_services(cache: &mut ServiceCache, planner: &mut Planner) {
    let node = Node::for_tests(NODE);
    for key in cache.take_unplanned() {
        planner.set_claims(Owner::Service(key.clone()), plan::claims(cache, &key, &node));
    }
}

fn plan_pod(planner: &mut Planner, pod: u8, ports: &[HostPort]) {
    planner.set_claims(Owner::Pod(pod.to_string()), host_ports::claims(IpAddr::from([10, 42, 0, pod]), ports));
}

fn decode<T: serde::de::DeserializeOwned>(object: Option<&Value>) -> Option<T> {
    object.map(|object| serde_json::from_value(object.clone()).expect("an object"))
}

/// Applies a transaction to the whole table, as strictly as the kernel.
fn commit(kernel: &mut Tables, old: &Tables, new: &Tables) {
    let (changes, maps) = (old.changes_to(new), kernel.dispatch_sets());
    changes.new_sets.iter().for_each(|id| assert!(kernel.0.insert(*id, [].into()).is_none(), "{id} exists"));
    for (id, elements) in &changes.removed {
        let set = kernel.0.get_mut(id).expect("the set");
        elements.iter().for_each(|(element, target)| assert_eq!(set.remove(element), Some(*target)));
    }
    for (id, elements) in &changes.added {
        let set = kernel.0.entry(*id).or_default();
        elements.iter().for_each(|(element, target)| assert_eq!(set.insert(*element, *target), None));
    }
    changes.deleted_sets.iter().for_each(|id| drop(kernel.0.remove(id).expect("the set")));
    assert_eq!(kernel.dispatch_sets(), new.dispatch_sets());
    assert_eq!(changes.rewrite_rules, maps != kernel.dispatch_sets());
    kernel.0.retain(|_, elements| !elements.is_empty());
}

proptest! {
    #[test]
    fn incremental_updates_equal_a_full_plan(
        batches in prop::collection::vec(prop::collection::vec(change(), 1..4), 1..20),
    ) {
        let (mut cache, mut planner) = (ServiceCache::default(), Planner::new(Some(NODE)));
        let (mut objects, mut pods, mut listeners) = (BTreeMap::new(), BTreeMap::new(), BTreeSet::new());
        let (mut kernel, mut loopback) = (Tables::default(), BTreeSet::new());
        for batch in batches {
            let refresh = batch.iter().any(|change| matches!(change, Change::Listeners(_)));
            for change in batch {
                match change {
                    Change::Object(object, keep) => {
                        let name = object["metadata"]["name"].to_string();
                        let (before, after) = (objects.remove(&name), keep.then_some(&object));
                        if object["kind"] == "Service" {
                            cache.set_service(decode(before.as_ref()).as_ref(), decode(after).as_ref());
                        } else {
                            cache.set_slice(decode(before.as_ref()).as_ref(), decode(after).as_ref());
                        }
                        objects.extend(keep.then_some((name, object)));
                    }
                    Change::Zone(zone) => {
                        let labels = json!({ "topology.kubernetes.io/zone": zone });
                        let node = json!({ "kind": "Node", "metadata": { "name": "here", "labels": labels } });
                        cache.set_node(None, decode(Some(&node)).as_ref(), "here");
                        objects.insert("here".to_owned(), node);
                    }
                    Change::Pod(pod, ports) => {
                        plan_pod(&mut planner, pod, &ports);
                        pods.insert(pod, ports);
                    }
                    Change::Listeners(found) => listeners = found,
                    Change::Addresses(addresses) => planner.set_addresses(addresses),
                }
            }
            plan_services(&mut cache, &mut planner);
            let Update { old, new } = planner.update(refresh, |_| listeners.clone());
            let intermediate = old.intermediate(&new);
            commit(&mut kernel, &old, &intermediate);
            commit(&mut kernel, &intermediate, &new);
            for (address, is_target) in planner.take_loopback_changes() {
                let is_change = if is_target { loopback.insert(address) } else { loopback.remove(&address) };
                prop_assert!(is_change);
            }

            let mut full = Planner::new(Some(NODE));
            full.set_addresses(planner.addresses.clone());
            pods.iter().rev().for_each(|(pod, ports)| plan_pod(&mut full, *pod, ports));
            plan_services(&mut cache_of(&objects.values().cloned().collect::<Vec<_>>()), &mut full);
            let expected = full.update(true, |_| listeners.clone()).new;
            prop_assert_eq!(kernel.to_string(), expected.to_string());
            prop_assert_eq!(planner.tables(), expected);
            prop_assert_eq!(&planner.ports, &full.ports);
            prop_assert_eq!(&loopback, &full.take_loopback_changes().into_iter().map(|(address, _)| address).collect());
        }
    }
}

#[test]
fn an_update_contains_only_the_changed_frontend() {
    let frontend = |port| Frontend { address: IpFamily::V4.unspecified(), protocol: Protocol::Tcp, port };
    let set = |planner: &mut Planner, port: u16, pod| {
        let claim = Claim::new(Kind::NodePort, vec![Target { address: IpAddr::from([10, 42, 0, pod]), port: 80 }]);
        planner.set_claims(Owner::Service(Key::new("a", port.to_string())), vec![(frontend(port), claim)]);
    };
    let mut planner = Planner::new(Some(NODE));
    (30_000..31_000).for_each(|port| set(&mut planner, port, 2));
    planner.update(false, |_| BTreeSet::new());
    set(&mut planner, 30_500, 3);
    let Update { old, new } = planner.update(false, |_| panic!("no port is new"));
    assert_eq!(old.to_string(), "external-1\n  node tcp 30500 #0 -> 10.42.0.2:80\n");
    assert_eq!(new.to_string(), "external-1\n  node tcp 30500 #0 -> 10.42.0.3:80\nhairpin\n  10.42.0.3\n");
}

#[test]
fn an_external_ip_does_not_hide_a_load_balancer_on_another_address_of_the_node() {
    let secondary = IpAddr::from([192, 0, 2, 9]);
    let frontend = |address| Frontend { address, protocol: Protocol::Tcp, port: 8080 };
    let claim = |kind, pod| Claim::new(kind, vec![Target { address: IpAddr::from([10, 42, 0, pod]), port: 80 }]);
    let mut planner = Planner::new(Some(NODE));
    planner.set_addresses([secondary].into());
    planner.set_claims(Owner::Service(Key::new("b", "web")), vec![(frontend(NODE), claim(Kind::LoadBalancer, 2))]);
    for (pod, takes_effect) in [(3, false), (2, true)] {
        let claims = vec![(frontend(secondary), claim(Kind::ExternalIp, pod))];
        planner.set_claims(Owner::Service(Key::new("a", "rival")), claims);
        planner.update(false, |_| BTreeSet::new());
        assert_eq!(planner.targets(frontend(secondary)).is_some(), takes_effect);
    }
}
