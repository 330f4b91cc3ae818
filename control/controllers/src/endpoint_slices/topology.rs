//! Topology aware routing: divides the endpoints of a Service among the zones, in proportion to their CPUs. Pure.
//!
//! Behaviour: topologycache of k8s.io/endpointslice v1.36, except that a server that accepts pods counts as a node.

use std::collections::BTreeMap;
use std::sync::Arc;

use corten_api::api::core::v1::{Node, Service};
use corten_api::quantity::Quantity;
use corten_api::well_known::SERVER_LABEL;
use kube::ResourceExt;

use crate::nodes::is_ready;

/// The deprecated annotation comes first, because it takes precedence.
const ANNOTATIONS: [&str; 2] = ["service.kubernetes.io/topology-aware-hints", "service.kubernetes.io/topology-mode"];
/// Node label with its zone.
const ZONE: &str = "topology.kubernetes.io/zone";
/// The most traffic that an endpoint may get, relative to an even share.
const MAX_LOAD: f64 = 1.2;

/// The allocatable millicores of each zone. Empty if those of a node are unknown.
pub(super) type Capacities = BTreeMap<String, i64>;

/// Whether a Service asks for topology aware routing.
pub(super) fn is_enabled(service: &Service) -> bool {
    let mode = ANNOTATIONS.iter().find_map(|key| service.annotations().get(*key));
    mode.is_some_and(|mode| mode == "Auto" || mode == "auto")
}

pub(super) fn zone(node: &Node) -> Option<&String> {
    node.labels().get(ZONE).filter(|zone| !zone.is_empty())
}

/// Returns the zone and the allocatable millicores of a node; `None` if it is not expected to have clients.
pub(super) fn capacity(node: &Node) -> Option<(Option<&String>, i64)> {
    let mut taints = node.spec.iter().flat_map(|spec| spec.taints.iter().flatten());
    let is_dedicated_server =
        node.labels().contains_key(SERVER_LABEL) && taints.any(|taint| taint.effect != "PreferNoSchedule");
    let cpu = node.status.as_ref().and_then(|status| status.allocatable.as_ref()?.get("cpu"));
    let millis = cpu.and_then(|cpu| Quantity::from_api(cpu).ok()).map_or(0, Quantity::millis);
    (is_ready(node) && !is_dedicated_server).then(|| (zone(node), millis))
}

pub(super) fn capacities(nodes: &[Arc<Node>]) -> Capacities {
    let mut zones = Capacities::new();
    for (zone, millis) in nodes.iter().filter_map(|node| capacity(node)) {
        let Some(zone) = zone.filter(|_| millis > 0) else { return Capacities::new() };
        let total = zones.entry(zone.clone()).or_default();
        *total = total.saturating_add(millis);
    }
    zones
}

/// Takes the zone of each ready endpoint, and returns the zone that each should serve, or why none gets a hint.
pub(super) fn allocate(endpoints: Vec<Option<String>>, capacities: &Capacities) -> Result<Vec<String>, String> {
    let count = endpoints.len();
    let sizes = format!("({count} endpoints, {} zones)", capacities.len());
    if capacities.len() < 2 {
        return Err("Insufficient Node information: allocatable CPU or zone not specified on one or more nodes".into());
    }
    if count < capacities.len() {
        return Err(format!("Insufficient number of endpoints {sizes}"));
    }
    let total: f64 = capacities.values().map(|millis| *millis as f64).sum();
    let share = |millis: i64| millis as f64 / total * count as f64;
    let minimum = |millis: i64| (share(millis) * MAX_LOAD.recip()).ceil();
    if capacities.values().map(|millis| minimum(*millis)).sum::<f64>() > count as f64 {
        return Err(format!(
            "Unable to allocate minimum required endpoints to each zone without exceeding overload threshold {sizes}"
        ));
    }
    let hints: Option<Vec<String>> = endpoints.into_iter().collect();
    let mut hints = hints.ok_or("One or more endpoints do not have a zone specified")?;
    let surplus = capacities.iter().map(|(zone, millis)| {
        let present = hints.iter().filter(|hint| *hint == zone).count();
        (zone, present as f64 - share(*millis).max(minimum(*millis)))
    });
    let mut surplus = Vec::from_iter(surplus);
    loop {
        surplus.sort_by(|left, right| left.1.total_cmp(&right.1));
        let [(receiver, lowest), .., (giver, highest)] = &mut surplus[..] else { break };
        // A move must remove more imbalance than it creates.
        if highest.min(-*lowest) < 0.5 || highest.max(-*lowest) < 1.0 {
            break;
        }
        let Some(hint) = hints.iter_mut().find(|hint| **hint == **giver) else { break };
        hint.clone_from(receiver);
        (*highest, *lowest) = (*highest - 1.0, *lowest + 1.0);
    }
    Ok(hints)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn endpoints_are_divided_in_proportion_to_the_cpus() {
        for (cores, endpoints, expected) in [
            (&[4, 4, 4][..], "abc", "abc"),
            (&[4, 4, 4], "aaaaaa", "bcbcaa"),
            (&[4, 4], "aaab", "baab"),
            (&[4, 4], "aaaabbb", "aaaabbb"),
            (&[12, 4], "abbb", "aaab"),
            (&[4, 4, 4], "ab", "Insufficient number of endpoints (2 endpoints, 3 zones)"),
            (&[4, 4, 4], "abca", "Unable to allocate"),
            (&[4, 4], "a-", "One or more endpoints"),
            (&[4], "aa", "Insufficient Node information"),
        ] {
            let capacities = ["a", "b", "c"].map(str::to_owned).into_iter().zip(cores.iter().map(|it| it * 1000));
            let zones = endpoints.chars().map(|zone| (zone != '-').then(|| zone.to_string())).collect();
            let count = |text: &str| {
                text.chars().fold([0; 3], |mut counts, zone| {
                    counts[zone as usize - 'a' as usize] += 1;
                    counts
                })
            };
            match allocate(zones, &capacities.collect()) {
                Ok(hints) => assert_eq!(count(&hints.concat()), count(expected), "{endpoints}: {hints:?}"),
                Err(why) => assert!(why.starts_with(expected), "{endpoints}: {why}"),
            }
        }
    }

    #[test]
    fn ready_nodes_count_unless_they_are_dedicated_servers() {
        let node = |labels, taints, ready: &str| -> Arc<Node> {
            let status = json!({"allocatable": {"cpu": "2"}, "conditions": [{"type": "Ready", "status": ready}]});
            let node = json!({"metadata": {"labels": labels}, "spec": {"taints": taints}, "status": status});
            serde_json::from_value(node).expect("a node")
        };
        let mut nodes = vec![
            node(json!({ZONE: "a"}), json!([]), "True"),
            node(json!({ZONE: "a", SERVER_LABEL: ""}), json!([]), "True"),
            node(json!({SERVER_LABEL: ""}), json!([{"key": SERVER_LABEL, "effect": "NoSchedule"}]), "True"),
            node(json!({ZONE: "b"}), json!([]), "Unknown"),
        ];
        assert_eq!(capacities(&nodes), [("a".to_owned(), 4000)].into());
        nodes.push(node(json!({}), json!([]), "True"));
        assert_eq!(capacities(&nodes), Capacities::new(), "a node has no zone");
    }
}
