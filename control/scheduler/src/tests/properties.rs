//! Property tests: after any sequence of updates, the cache yields the same decisions as one built from the final
//! state, and no pod waits that fits.

use std::collections::BTreeMap;
use std::sync::Arc;

use corten_api::api::core::v1::Pod;
use proptest::prelude::*;
use serde_json::{Value, json};

use super::{World, node_in, pod};
use crate::Profile;
use crate::cache::TallyQuery;
use crate::model::{NodeInfo, PodGroup, PodInfo, Resources, Selector, Tolerations, hashed};
use crate::plugins::CycleState;
use crate::schedule::{cycle, filter, run_pre_filter, simulate_pod};

const ZONE: &str = "topology.kubernetes.io/zone";
const HOST: &str = "kubernetes.io/hostname";

#[derive(Clone, Debug)]
enum Step {
    Node(u8, Value),
    NoNode(u8),
    Pod(u8, Value),
    NoPod(u8),
    Ask(Value),
}

fn node_name(number: u8) -> String {
    format!("node-{number}")
}

fn any_node() -> impl Strategy<Value = (u8, Value)> {
    (0..5_u8, 0..3_u8, 1..5_u8, any::<bool>(), any::<bool>()).prop_map(|(number, zone, cpu, tainted, cordoned)| {
        let mut node = node_in(&format!("zone-{zone}"), &node_name(number), &cpu.to_string());
        if tainted {
            node["spec"]["taints"] =
                json!([{"key": "k", "effect": if zone == 0 { "PreferNoSchedule" } else { "NoSchedule" }}]);
        }
        if cordoned && zone == 1 {
            node["spec"]["unschedulable"] = true.into();
        }
        if cpu == 4 {
            node["metadata"]["labels"] = json!({HOST: node_name(number)});
        }
        (number, node)
    })
}

fn any_spec() -> impl Strategy<Value = Value> {
    (0..3_u8, 0..3_u8, 0..8_u8, 0..3_i32, any::<bool>()).prop_map(|(app, cpu, kind, priority, tolerates)| {
        let topology = if cpu == 0 { "kubernetes.io/hostname" } else { "topology.kubernetes.io/zone" };
        let selector = json!({"matchLabels": {"app": format!("app-{}", (app + u8::from(kind != 6)) % 3)}});
        let term = json!({"topologyKey": topology, "labelSelector": selector});
        let mut spec = json!({
            "labels": {"app": format!("app-{app}")}, "priority": priority,
            "containers": [{"name": "c", "resources": {"requests": {"cpu": format!("{}m", u32::from(cpu) * 400)}}}],
        });
        if tolerates {
            spec["tolerations"] = json!([{"operator": "Exists"}]);
        }
        if priority == 2 {
            spec["nodeSelector"] = json!({ZONE: "zone-1"});
        }
        let taints = if tolerates { "Honor" } else { "Ignore" };
        match kind {
            0 => spec["affinity"] = json!({"podAntiAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": [term]}}),
            1 | 6 => spec["affinity"] = json!({"podAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": [term]}}),
            2 => spec["affinity"] = json!({"podAffinity": {"preferredDuringSchedulingIgnoredDuringExecution": [{"weight": 7, "podAffinityTerm": term}]}}),
            3 => spec["topologySpreadConstraints"] = json!([{"topologyKey": topology, "maxSkew": 1, "whenUnsatisfiable": "DoNotSchedule", "nodeTaintsPolicy": taints, "labelSelector": selector}]),
            4 => spec["topologySpreadConstraints"] = json!([{"topologyKey": topology, "maxSkew": 1, "whenUnsatisfiable": "ScheduleAnyway", "labelSelector": selector}]),
            5 => spec["containers"][0]["ports"] = json!([{"containerPort": 80, "hostPort": 80}]),
            _ => {}
        }
        spec
    })
}

fn any_placed() -> impl Strategy<Value = (u8, Value)> {
    (0..12_u8, 0..6_u8, any_spec(), any::<bool>()).prop_map(|(number, node, spec, terminating)| {
        let immutable = hashed(&json!([spec["affinity"], spec["containers"][0]["ports"]]).to_string());
        let mut object = pod(&format!("pod-{number}"), spec);
        object["metadata"]["uid"] = format!("{number}-{node}-{immutable}").into();
        object["spec"]["nodeName"] = node_name(node).into();
        if terminating && number < 3 {
            object["metadata"]["deletionTimestamp"] = "2026-01-01T00:00:00Z".into();
        }
        (number, object)
    })
}

/// The current cluster state, and a world that has seen every update.
struct Model {
    world: World,
    nodes: BTreeMap<u8, Value>,
    pods: BTreeMap<u8, Value>,
}

impl Model {
    fn new() -> Self {
        Self { world: World::new(), nodes: BTreeMap::new(), pods: BTreeMap::new() }
    }

    /// Applies a step. Returns the pod spec of an `Ask` step for the caller to schedule.
    fn apply(&mut self, step: Step) -> Option<Value> {
        let Self { world, nodes, pods } = self;
        match step {
            Step::Node(number, node) => {
                world.node(&node);
                nodes.insert(number, node);
            }
            Step::NoNode(number) => {
                world.core.set_node(&node_name(number), None, world.now);
                nodes.remove(&number);
            }
            Step::Pod(number, object) => {
                world.pod(&object);
                pods.insert(number, object);
            }
            Step::NoPod(number) => {
                world.delete_pod(&format!("pod-{number}"));
                pods.remove(&number);
            }
            Step::Ask(spec) => return Some(spec),
        }
        None
    }
}

/// A tally query and its naive reference implementation.
struct ReferenceQuery {
    query: TallyQuery,
    /// The topology key.
    topology: &'static str,
    counts: fn(pod: &Value) -> bool,
    counts_on: fn(node: &Value) -> bool,
}

impl ReferenceQuery {
    /// Returns the pod count of each node's domain; `None` for a node without a domain.
    fn expected_counts(&self, nodes: &BTreeMap<u8, Value>, pods: &BTreeMap<u8, Value>) -> Vec<Option<usize>> {
        let domain = |node: &Value| node["metadata"]["labels"][self.topology].as_str().map(ToOwned::to_owned);
        let node_of = |pod: &Value| nodes.values().find(|node| node["metadata"]["name"] == pod["spec"]["nodeName"]);
        let pod_domains: Vec<String> = pods
            .values()
            .filter(|pod| (self.counts)(pod))
            .filter_map(node_of)
            .filter(|node| (self.counts_on)(node))
            .filter_map(domain)
            .collect();
        let count = |domain: String| pod_domains.iter().filter(|candidate| **candidate == domain).count();
        nodes.values().map(|node| domain(node).map(count)).collect()
    }
}

fn queries() -> Vec<ReferenceQuery> {
    let (zone, host) = (hashed(ZONE), hashed(HOST));
    let app = |app: &str| {
        let labels = BTreeMap::from([("app".to_owned(), app.to_owned())]);
        vec![PodGroup::within(hashed("default"), Selector::from_map(&labels))]
    };
    let pinned = parsed(&pod("pinned", json!({"nodeSelector": {ZONE: "zone-1"}}))).spec.expect("it has no node");
    vec![
        ReferenceQuery {
            query: TallyQuery { groups: app("app-0"), topology: zone, ..TallyQuery::default() },
            topology: ZONE,
            counts: |pod| pod["metadata"]["labels"]["app"] == "app-0",
            counts_on: |_| true,
        },
        ReferenceQuery {
            query: TallyQuery {
                groups: app("app-1"),
                exclude_terminating: true,
                topology: host,
                labelled: vec![zone],
                ..TallyQuery::default()
            },
            topology: HOST,
            counts: |pod| pod["metadata"]["labels"]["app"] == "app-1" && pod["metadata"]["deletionTimestamp"].is_null(),
            counts_on: |node| !node["metadata"]["labels"][ZONE].is_null(),
        },
        ReferenceQuery {
            query: TallyQuery { topology: zone, required: pinned.required_affinity.clone(), ..TallyQuery::default() },
            topology: ZONE,
            counts: |_| true,
            counts_on: |node| node["metadata"]["labels"][ZONE] == "zone-1",
        },
        ReferenceQuery {
            query: TallyQuery { topology: zone, tolerations: Some(Tolerations::default()), ..TallyQuery::default() },
            topology: ZONE,
            counts: |_| true,
            counts_on: |node| node["spec"]["taints"][0]["effect"] != "NoSchedule",
        },
    ]
}

fn parsed(object: &Value) -> PodInfo {
    let pod: Pod = serde_json::from_value(object.clone()).expect("a pod");
    PodInfo::from_api(&pod)
}

fn any_step() -> impl Strategy<Value = Step> {
    prop_oneof![
        3 => any_node().prop_map(|(number, node)| Step::Node(number, node)),
        1 => (0..5_u8).prop_map(Step::NoNode),
        6 => any_placed().prop_map(|(number, object)| Step::Pod(number, object)),
        2 => (0..12_u8).prop_map(Step::NoPod),
        3 => any_spec().prop_map(Step::Ask),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(300))]

    #[test]
    fn history_does_not_matter(steps in prop::collection::vec(any_step(), 1..50)) {
        let mut model = Model::new();
        for step in steps {
            let Some(spec) = model.apply(step) else { continue };
            let Model { world, nodes, pods } = &mut model;
            let mut fresh = World::new();
            pods.values().for_each(|pod| fresh.pod(pod));
            nodes.values().for_each(|node| fresh.node(node));
            fresh.now = world.now;
            fresh.core.start = 0;
            world.core.start = 0;
            prop_assert_eq!(world.try_pod(spec.clone()), fresh.try_pod(spec));
        }
    }

    #[test]
    fn no_pod_waits_for_the_periodic_retry(steps in prop::collection::vec(any_step(), 1..50)) {
        let mut model = Model::new();
        for (number, step) in steps.into_iter().enumerate() {
            if let Some(mut spec) = model.apply(step) {
                spec["preemptionPolicy"] = "Never".into();
                model.world.pod(&pod(&format!("waiting-{number}"), spec));
            }
            model.world.decide_all();
            model.world.advance(600);
            let late = model.world.decide_all();
            prop_assert!(!late.contains(" -> "), "{}", late);
        }
    }

    #[test]
    fn tallies_match_naive_counts(steps in prop::collection::vec(any_step(), 1..50)) {
        let (mut model, queries) = (Model::new(), queries());
        for step in steps {
            model.apply(step);
            let cache = &model.world.core.cache;
            for reference in &queries {
                let tally = cache.tally(&reference.query);
                let at = |number: &u8| tally.at(cache.nodes.slot(&node_name(*number))?).map(|count| count as usize);
                let actual: Vec<Option<usize>> = model.nodes.keys().map(at).collect();
                prop_assert_eq!(actual, reference.expected_counts(&model.nodes, &model.pods));
            }
        }
    }

    #[test]
    fn sums_are_as_before_once_a_pod_has_left(
        others in prop::collection::vec(prop_oneof![1..1_000_i64, Just(i64::MAX / 2), Just(i64::MAX)], 0..6),
        amount in prop_oneof![1..1_000_i64, Just(i64::MAX - 1), Just(i64::MAX)],
    ) {
        let requesting = |number: usize, amount: i64| {
            let mut requests = Resources::default();
            for name in ["cpu", "memory", "example.com/thing"] {
                requests.set(name, amount);
            }
            let (counted_cpu, counted_memory) = (amount, amount);
            Arc::new(PodInfo { uid: number.to_string(), requests, non_zero_cpu: counted_cpu, non_zero_memory: counted_memory, ..PodInfo::default() })
        };
        let mut node = NodeInfo::default();
        others.iter().enumerate().for_each(|(number, amount)| node.add(requesting(number, *amount)));
        let before = node.clone();
        node.add(requesting(others.len(), amount));
        node.remove(&requesting(others.len(), amount));
        prop_assert_eq!(node, before);
    }

    #[test]
    fn simulated_pod_removal_matches_real_removal(
        nodes in prop::collection::vec(any_node(), 2..6),
        pods in prop::collection::vec(any_placed(), 1..20),
        spec in any_spec(),
    ) {
        let mut world = World::new();
        nodes.iter().for_each(|(_, node)| world.node(node));
        pods.iter().for_each(|(_, pod)| world.pod(pod));
        world.core.cache.nodes.refresh_order();
        let incoming = parsed(&pod("try", spec));
        for slot in world.core.cache.nodes.order().to_vec() {
            let (simulated, existing) = {
                let cache = &world.core.cache;
                let profile = Profile::default();
                let cycle = cycle(cache, &profile, &incoming).expect("it has no node");
                let (mut state, mut filters) = (CycleState::default(), 0);
                run_pre_filter(&cycle, &mut state, &mut filters).expect("passes PreFilter");
                let mut node = cache.node(slot).clone();
                let existing = node.pods.clone();
                // Remove all pods, then add the first back and remove it again.
                existing.iter().for_each(|pod| simulate_pod(&cycle, &mut state, filters, &mut node, pod, false));
                if let Some(first) = existing.first() {
                    simulate_pod(&cycle, &mut state, filters, &mut node, first, true);
                    simulate_pod(&cycle, &mut state, filters, &mut node, first, false);
                }
                (filter(&cycle, &state, filters, &node).is_ok(), existing)
            };
            existing.iter().for_each(|pod| world.delete_pod(&pod.key.name));
            let cache = &world.core.cache;
            let profile = Profile::default();
            let cycle = cycle(cache, &profile, &incoming).expect("it has no node");
            let (mut state, mut filters) = (CycleState::default(), 0);
            run_pre_filter(&cycle, &mut state, &mut filters).expect("passes PreFilter");
            let real = filter(&cycle, &state, filters, cache.node(slot)).is_ok();
            prop_assert_eq!(simulated, real);
            existing.into_iter().for_each(|pod| drop(world.core.cache.set_pod(pod)));
        }
    }
}
