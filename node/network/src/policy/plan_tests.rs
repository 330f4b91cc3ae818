//! Compares the planned table, applied to a model of the kernel, with a direct evaluation of the API objects.

use proptest::collection::vec;
use proptest::prelude::*;
use proptest::sample::select;
use serde_json::{Value, from_value, json};

use super::*;
use crate::IpFamily;
use crate::family::{first_address, parse_range};
use crate::policy::blocks::port_mask;
use crate::policy::cache::{Cache, Policies};

const DNS: IpAddr = IpAddr::V4(std::net::Ipv4Addr::new(10, 43, 0, 10));
const NAMESPACES: [&str; 2] = ["demo", "kube-system"];
const STATIC_UID: &str = "0123456789abcdef0123456789abcdef";

/// API objects and local addresses, and the table that was planned from their changes.
struct Node {
    objects: BTreeMap<[String; 3], Value>,
    local: BTreeMap<IpAddr, String>,
    policies: Policies,
    cache: Cache,
    plan: Plan,
    kernel: Kernel,
}

/// Rejects the changes that the kernel would reject.
#[derive(Debug, Default, PartialEq)]
struct Kernel {
    chains: BTreeMap<Chain, BTreeSet<Shape>>,
    elements: BTreeSet<Element>,
}

impl Kernel {
    fn apply(&mut self, changes: &Changes) {
        changes
            .created
            .iter()
            .for_each(|(chain, shapes)| assert!(self.chains.insert(*chain, shapes.clone()).is_none()));
        changes.removed.iter().for_each(|element| assert!(self.elements.remove(element), "{element:?}"));
        changes.added.iter().for_each(|element| assert!(self.elements.insert(*element), "{element:?}"));
        for (chain, shapes) in &changes.deleted {
            assert_eq!(self.chains.remove(chain).as_ref(), Some(shapes));
            self.elements.retain(|element| !matches!(element, Element::Grant(owner, _) if owner == chain));
        }
        for element in &self.elements {
            match element {
                Element::Grant(chain, grant) => assert!(self.chains[chain].contains(&grant.shape)),
                Element::Dispatch(chain, _) => assert!(self.chains.contains_key(chain)),
                _ => {}
            }
        }
    }

    fn allows(&self, direction: Direction, pod: IpAddr, peer: IpAddr, (protocol, port): (Protocol, u16)) -> bool {
        let has = |element| self.elements.contains(&element);
        let is_isolated = has(Element::Isolated(direction, pod));
        if (direction, peer, port) == (Direction::Egress, DNS, 53) {
            return has(Element::Dns(pod, protocol)) || !is_isolated;
        }
        let profile = self.chains.iter().find(|(c, _)| c.direction == direction && has(Element::Dispatch(**c, pod)));
        assert_eq!(profile.is_some(), is_isolated);
        profile.is_none_or(|(chain, shapes)| {
            shapes.iter().any(|&shape| {
                let address = first_address((peer, shape.network.unwrap_or(32)));
                let (protocol, port) = shape.port.map_or((0, 0), |prefix| (protocol as u8, port & port_mask(prefix)));
                has(Element::Grant(*chain, Grant { shape, address, protocol, port }))
            })
        })
    }
}

impl Node {
    fn new() -> Self {
        let (objects, local, policies, plan, kernel) = Default::default();
        let mut node = Self { objects, local, policies, cache: Cache::new("node", DNS), plan, kernel };
        NAMESPACES.iter().for_each(|name| _ = node.apply(namespace(name, &json!({}))));
        node
    }

    /// Stores an object, or deletes it if it has the field `deleted`. Returns whether the loop would wake up.
    fn apply(&mut self, object: Value) -> bool {
        fn typed<T: serde::de::DeserializeOwned>(object: Option<&Value>) -> Option<T> {
            object.map(|object| from_value(object.clone()).unwrap())
        }
        let metadata = &object["metadata"];
        let key = [&object["kind"], &metadata["namespace"], &metadata["name"]].map(Value::to_string);
        let after = Some(&object).filter(|object| object["deleted"] != true);
        let before = self.objects.remove(&key);
        self.objects.extend(after.map(|object| (key, object.clone())));
        let before = before.as_ref();
        match object["kind"].as_str().unwrap() {
            "Pod" => self.cache.set_pod(typed(before).as_ref(), typed(after).as_ref()),
            "Namespace" => self.cache.set_namespace(typed(before).as_ref(), typed(after).as_ref()),
            _ => self.policies.set(typed(before).as_ref(), typed(after).as_ref()),
        }
    }

    fn sync(&mut self) -> Changes {
        let changes = self.plan.update(self.cache.view(IpFamily::V4, self.policies.clone(), self.local.clone()));
        self.kernel.apply(&changes);
        changes
    }

    fn allows_ingress(&mut self, to: u8, from: u8) -> bool {
        self.sync();
        self.kernel.allows(Direction::Ingress, address(to), address(from), (Protocol::Tcp, 80))
    }

    fn all(&self, kind: &'static str) -> impl Iterator<Item = &Value> {
        self.objects.values().filter(move |object| object["kind"] == kind)
    }

    fn pod_at(&self, address: IpAddr) -> Option<&Value> {
        self.all("Pod").filter(|pod| pod["spec"]["hostNetwork"] != true).find(|pod| match self.local.get(&address) {
            Some(uid) => pod["metadata"]["uid"] == *uid,
            None => pod["status"]["podIP"] == address.to_string() && pod["status"]["phase"] != "Succeeded",
        })
    }

    /// The specification, read directly.
    fn should_allow(&self, direction: Direction, at: IpAddr, other: IpAddr, port: (Protocol, u16)) -> bool {
        let Some(pod) = self.pod_at(at) else { return false };
        let server = json!({ "metadata": { "namespace": "kube-system", "labels": { "k8s-app": "kube-dns" } },
            "spec": { "containers": [{ "ports": [{ "name": "dns", "protocol": "UDP", "containerPort": 53 }] }] } });
        let is_dns = (direction, other, port.1) == (Direction::Egress, DNS, 53);
        let peer = if is_dns { Some(&server) } else { self.pod_at(other) };
        let (kind, peers, destination) =
            if direction == Direction::Ingress { ("Ingress", "from", Some(pod)) } else { ("Egress", "to", peer) };
        let home = &pod["metadata"]["namespace"];
        let applies = |policy: &&Value| {
            policy["metadata"]["namespace"] == *home
                && list(&policy["spec"]["policyTypes"]).contains(&json!(kind))
                && selects(&policy["spec"]["podSelector"], pod)
        };
        let matches_peer = |entry: &Value| {
            if let Some(block) = entry.get("ipBlock") {
                return in_cidr(&block["cidr"], other) && !list(&block["except"]).iter().any(|c| in_cidr(c, other));
            }
            let Some(peer) = peer else { return false };
            let name = &peer["metadata"]["namespace"];
            let namespace = self.all("Namespace").find(|namespace| namespace["metadata"]["name"] == *name).unwrap();
            entry.get("namespaceSelector").map_or(name == home, |selector| selects(selector, namespace))
                && selects(&entry["podSelector"], peer)
        };
        let any =
            |entries: &Value, test: &dyn Fn(&Value) -> bool| list(entries).is_empty() || list(entries).iter().any(test);
        let policies: Vec<_> = self.all("NetworkPolicy").filter(applies).collect();
        let mut rules = policies.iter().flat_map(|policy| list(&policy["spec"][direction.name()]));
        policies.is_empty()
            || rules.any(|rule| {
                any(&rule[peers], &matches_peer) && any(&rule["ports"], &|entry| matches_port(entry, destination, port))
            })
    }
}

fn list(value: &Value) -> &[Value] {
    value.as_array().map_or(&[], Vec::as_slice)
}

fn selects(selector: &Value, object: &Value) -> bool {
    let labels = &object["metadata"]["labels"];
    selector["matchLabels"].as_object().into_iter().flatten().all(|(key, value)| labels[key] == *value)
        && list(&selector["matchExpressions"]).iter().all(|expression| {
            let value = &labels[expression["key"].as_str().unwrap()];
            match expression["operator"].as_str().unwrap() {
                "In" => list(&expression["values"]).contains(value),
                "NotIn" => !list(&expression["values"]).contains(value),
                operator => value.is_null() == (operator == "DoesNotExist"),
            }
        })
}

fn in_cidr(cidr: &Value, address: IpAddr) -> bool {
    crate::in_range(parse_range(cidr.as_str().unwrap()).unwrap(), address)
}

fn matches_port(entry: &Value, destination: Option<&Value>, (protocol, port): (Protocol, u16)) -> bool {
    let has_protocol =
        |entry: &Value| entry["protocol"].as_str().unwrap_or("TCP").eq_ignore_ascii_case(protocol.name());
    has_protocol(entry)
        && match &entry["port"] {
            Value::Null => true,
            Value::Number(first) => {
                (first.as_u64()..=entry["endPort"].as_u64().or(first.as_u64())).contains(&Some(port.into()))
            }
            name => destination.is_some_and(|pod| {
                let sidecars = list(&pod["spec"]["initContainers"]).iter().filter(|c| c["restartPolicy"] == "Always");
                let mut ports = list(&pod["spec"]["containers"]).iter().chain(sidecars).flat_map(|c| list(&c["ports"]));
                ports.any(|found| found["name"] == *name && found["containerPort"] == port && has_protocol(found))
            }),
        }
}

/// Pods 0 to 2 are on this node, and all others on another.
fn address(number: u8) -> IpAddr {
    [10, 42, u8::from(number > 2), number].into()
}

fn namespace(name: &str, labels: &Value) -> Value {
    json!({ "kind": "Namespace", "metadata": { "name": name, "labels": labels } })
}

fn pod(number: u8, labels: &Value) -> Value {
    json!({ "kind": "Pod",
        "metadata": { "name": number.to_string(), "uid": format!("uid-{number}"), "namespace": "demo", "labels": labels },
        "spec": { "nodeName": if number > 2 { "other" } else { "node" }, "containers": [] },
        "status": { "podIP": address(number).to_string() } })
}

fn policy(name: &str, spec: &Value) -> Value {
    json!({ "kind": "NetworkPolicy", "metadata": { "name": name, "namespace": "demo" }, "spec": spec })
}

fn with(mut object: Value, path: &[&str], value: Value) -> Value {
    *path.iter().fold(&mut object, |parent, key| &mut parent[key]) = value;
    object
}

fn any_labels() -> impl Strategy<Value = Value> {
    select(vec![json!({}), json!({ "a": "1" }), json!({ "a": "2" }), json!({ "a": "1", "b": "1" })])
}

fn any_selector() -> impl Strategy<Value = Value> {
    let expression =
        |operator, values| json!({ "matchExpressions": [{ "key": "a", "operator": operator, "values": values }] });
    let expressions = [("In", vec!["2", "3"]), ("NotIn", vec!["1"]), ("Exists", vec![]), ("DoesNotExist", vec![])];
    prop_oneof![
        3 => any_labels().prop_map(|labels| json!({ "matchLabels": labels })),
        2 => select(expressions.map(|(operator, values)| expression(operator, values)).to_vec()),
        1 => Just(json!({ "matchLabels": { "k8s-app": "kube-dns" } })),
    ]
}

fn any_rules(peers: &'static str) -> impl Strategy<Value = Vec<Value>> {
    let blocks = vec![
        json!({ "cidr": "0.0.0.0/0", "except": ["10.0.0.0/8", "192.0.2.7/32"] }),
        json!({ "cidr": "10.42.0.0/15", "except": ["10.42.1.4/31", "10.42.1.0/29"] }),
        json!({ "cidr": "10.42.1.4/32" }),
        json!({ "cidr": "::/0" }),
    ];
    let peer = prop_oneof![
        any_selector().prop_map(|pods| json!({ "podSelector": pods })),
        any_selector().prop_map(|namespaces| json!({ "namespaceSelector": namespaces })),
        (any_selector(), any_selector()).prop_map(|(a, b)| json!({ "podSelector": a, "namespaceSelector": b })),
        select(blocks).prop_map(|block| json!({ "ipBlock": block })),
    ];
    let ports = vec![
        json!({ "port": 80 }),
        json!({ "port": 53, "protocol": "UDP" }),
        json!({ "port": 81, "endPort": 8191 }),
        json!({ "protocol": "SCTP" }),
        json!({ "port": "web" }),
        json!({ "port": "web", "protocol": "UDP" }),
        json!({ "port": "dns", "protocol": "UDP" }),
    ];
    let rule = (vec(peer, 0..3), vec(select(ports), 0..3));
    vec(rule.prop_map(move |(list, ports)| json!({ peers: list, "ports": ports })), 0..3)
}

fn any_object() -> impl Strategy<Value = Value> {
    let types = select(vec![vec!["Ingress"], vec!["Egress"], vec!["Ingress", "Egress"]]);
    let policies = (0..3_u8, any_selector(), types, any_rules("from"), any_rules("to"), prop::bool::weighted(0.1));
    let policies = policies.prop_map(|(number, pods, types, ingress, egress, deleted)| {
        let spec = json!({ "podSelector": pods, "policyTypes": types, "ingress": ingress, "egress": egress });
        with(policy(&number.to_string(), &spec), &["deleted"], deleted.into())
    });
    let pods = (0_u8..6, any_labels(), select(vec![80, 8192]), 0..8).prop_map(|(number, labels, port, variant)| {
        let pod =
            with(pod(number, &labels), &["metadata", "namespace"], NAMESPACES[usize::from(number % 3 / 2)].into());
        let container = json!({ "name": "c", "ports": [{ "name": "web", "containerPort": port }] });
        match variant {
            0 => with(pod, &["spec", "initContainers"], json!([container])),
            1 => with(pod, &["spec", "initContainers"], json!([with(container, &["restartPolicy"], "Always".into())])),
            2 if number > 2 => with(pod, &["spec", "hostNetwork"], true.into()),
            3 if number > 2 => with(pod, &["status", "phase"], "Succeeded".into()),
            4 if number > 2 => with(pod, &["deleted"], true.into()),
            _ => with(pod, &["spec", "containers"], json!([container])),
        }
    });
    let namespaces = (select(&NAMESPACES[..]), any_labels()).prop_map(|(name, labels)| namespace(name, &labels));
    prop_oneof![3 => policies, 5 => pods, 1 => namespaces]
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    #[test]
    fn table_agrees_with_the_specification_after_every_change(steps in vec(vec(any_object(), 1..5), 1..8)) {
        let mut node = Node::new();
        node.local = (0..3).map(|number| (address(number), format!("uid-{number}"))).collect();
        (0..2).for_each(|number| _ = node.apply(pod(number, &json!({}))));
        let peers: Vec<_> = (0..6).map(address).chain([DNS, [192, 0, 2, 7].into(), [192, 0, 2, 8].into()]).collect();
        let tcp = [53, 80, 81, 8191, 8192].map(|port| (Protocol::Tcp, port));
        let ports = [&tcp[..], &[(Protocol::Udp, 53), (Protocol::Udp, 80), (Protocol::Sctp, 80)]].concat();
        for step in steps {
            step.into_iter().for_each(|object| _ = node.apply(object));
            node.sync();
            prop_assert_eq!(node.sync(), Changes::default());
            let mut rebuilt = Kernel::default();
            rebuilt.apply(&node.plan.everything());
            prop_assert_eq!(&rebuilt, &node.kernel);
            for (pod, direction) in node.local.keys().flat_map(|pod| Direction::BOTH.map(|each| (*pod, each))) {
                for (peer, port) in peers.iter().flat_map(|peer| ports.iter().map(|port| (*peer, *port))) {
                    let expected = node.should_allow(direction, pod, peer, port);
                    let case = (direction, pod, peer, port);
                    prop_assert_eq!(node.kernel.allows(direction, pod, peer, port), expected, "{:?}", case);
                }
            }
        }
    }
}

fn friend() -> Value {
    json!({ "role": "friend" })
}

/// A node whose pod 0 accepts only friends.
fn guarded() -> Node {
    let mut node = Node::new();
    node.local.insert(address(0), "uid-0".to_owned());
    node.apply(pod(0, &json!({})));
    let ingress = json!([{ "from": [{ "podSelector": { "matchLabels": friend() } }] }]);
    node.apply(policy("friends", &json!({ "policyTypes": ["Ingress"], "ingress": ingress })));
    node.sync();
    node
}

#[test]
fn remote_pod_changes_only_its_own_elements() {
    let mut node = guarded();
    node.apply(pod(3, &json!({})));
    assert_eq!(node.sync(), Changes::default());
    node.apply(pod(3, &friend()));
    let Changes { created, removed, added, deleted } = node.sync();
    assert_eq!([created.len(), removed.len(), added.len(), deleted.len()], [0, 0, 1, 0]);
    assert!(!node.apply(with(pod(3, &friend()), &["status", "phase"], "Running".into())));
}

#[test]
fn contested_address_belongs_to_the_only_pod_that_is_not_terminating() {
    let terminating = |pod| with(pod, &["metadata", "deletionTimestamp"], "2026-01-01T00:00:00Z".into());
    let successor = |labels: &Value| with(pod(4, labels), &["status", "podIP"], address(3).to_string().into());
    for (old, new, expected) in [
        (terminating(pod(3, &friend())), successor(&json!({})), false),
        (terminating(pod(3, &json!({}))), successor(&friend()), true),
        (pod(3, &friend()), successor(&json!({})), false),
        (terminating(pod(3, &friend())), pod(5, &json!({})), true),
    ] {
        let mut node = guarded();
        node.apply(old);
        node.apply(new);
        assert_eq!(node.allows_ingress(0, 3), expected);
    }
}

#[test]
fn connections_end_with_a_pod_but_not_with_its_label() {
    let mut node = guarded();
    for (change, is_vacated) in
        [(pod(3, &json!({})), false), (with(pod(3, &json!({})), &["deleted"], true.into()), true)]
    {
        node.apply(pod(3, &friend()));
        assert!(node.allows_ingress(0, 3));
        node.apply(change);
        assert!(!node.allows_ingress(0, 3));
        assert_eq!(node.plan.vacated.contains(&address(3)), is_vacated);
    }
}

#[test]
fn deleted_local_pod_keeps_its_policies_until_its_address_is_released() {
    let mut node = guarded();
    node.apply(pod(3, &friend()));
    node.apply(with(pod(0, &json!({})), &["deleted"], true.into()));
    assert_eq!([node.allows_ingress(0, 3), node.allows_ingress(0, 4)], [true, false]);
    node.local.clear();
    node.sync();
    assert_eq!(node.kernel, Kernel::default());
}

#[test]
fn only_a_mirror_pod_of_this_node_stands_for_a_static_pod() {
    let mirror = |number, uid: &str| {
        with(pod(number, &friend()), &["metadata", "annotations"], json!({ "kubernetes.io/config.mirror": uid }))
    };
    for (uid, number, expected) in [(STATIC_UID, 2, true), (STATIC_UID, 3, false), ("uid-1", 2, false)] {
        let mut node = guarded();
        node.local.insert(address(1), uid.to_owned());
        node.apply(mirror(number, uid));
        assert_eq!(node.allows_ingress(0, 1), expected, "{uid} {number}");
    }
}

#[test]
fn lookups_do_not_grow_with_the_number_of_policies() {
    let mut node = guarded();
    for number in 1..=1000 {
        let block = json!({ "ipBlock": { "cidr": format!("172.16.{}.{}/32", number / 256, number % 256) } });
        let pods = json!({ "podSelector": { "matchLabels": { "app": number.to_string() } } });
        let ingress = json!([{ "from": [block, pods], "ports": [{ "port": number }] }]);
        node.apply(policy(&number.to_string(), &json!({ "policyTypes": ["Ingress"], "ingress": ingress })));
    }
    node.sync();
    assert_eq!(node.kernel.chains.values().map(BTreeSet::len).collect::<Vec<_>>(), [3]);
}

#[test]
fn oversized_profile_allows_nothing() {
    let mut node = guarded();
    node.apply(pod(3, &friend()));
    let peers =
        (0..1001_u32).map(|n| json!({ "ipBlock": { "cidr": format!("{}/32", IpFamily::V4.address(n.into())) } }));
    let ports = (1..=1000).map(|port| json!({ "port": port }));
    let ingress = json!([{ "from": peers.collect::<Vec<_>>(), "ports": ports.collect::<Vec<_>>() }]);
    let large = policy("large", &json!({ "policyTypes": ["Ingress"], "ingress": ingress }));
    node.apply(large.clone());
    assert_eq!((node.allows_ingress(0, 3), node.plan.too_large()), (false, Some((address(0), "demo"))));
    node.apply(with(large, &["deleted"], true.into()));
    assert_eq!((node.allows_ingress(0, 3), node.plan.too_large()), (true, None));
}
