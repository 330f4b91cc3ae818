//! Decides where a replicated volume is used, and which node gets a new copy. Pure. No decision here affects safety.

use std::cmp::Reverse;
use std::sync::Arc;

use corten_api::api::core::v1::{Node, Pod};
use corten_api::local_volume::Support;
use corten_api::placement::{matches_node, tolerates};
use corten_api::replication::{self, Replica, Replication, State};
use kube::ResourceExt;

use crate::nodes::is_ready;

const ZONE_LABEL: &str = "topology.kubernetes.io/zone";
/// Bounds the record. Each is on a node that has not returned.
const MAX_RETIRED: usize = 8;

/// Where the pods of a volume run.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Placement<'a> {
    /// The node that mounts it.
    pub(super) active: &'a str,
    /// The nodes to which a new pod may be scheduled.
    pub(super) allowed: Vec<&'a str>,
}

/// `used` are the nodes of its pods. Returns `None` while no copy is current.
pub(super) fn placement<'a>(record: &'a Replication, active: &str, used: &[&str]) -> Option<Placement<'a>> {
    let current = Vec::from_iter(record.copies().filter(|replica| replica.current).map(|replica| &*replica.node));
    let active = *current.iter().max_by_key(|node| (used.contains(node), **node == active))?;
    Some(Placement { active, allowed: if used.contains(&active) { vec![active] } else { current } })
}

/// Returns the index of the copy that only a new one could replace: the other one is the holder, and this one is absent.
pub(super) fn absent(record: &Replication) -> Option<usize> {
    let index = 1 - record.holder?;
    record.replicas[index].as_ref().is_none_or(|replica| replica.endpoint.is_none()).then_some(index)
}

/// Gives the copy at `index` to another node. Returns false if the record has no room for that.
pub(super) fn replace(record: &mut Replication, index: usize, new: Replica) -> bool {
    if record.replicas[index].is_some() && record.retired.len() >= MAX_RETIRED {
        return false;
    }
    record.retired.extend(record.replicas[index].replace(new));
    true
}

/// The requirements for the node of a new copy.
pub(crate) struct Wanted<'a> {
    /// The nodes of the other copies, the current one first.
    pub(crate) taken: &'a [&'a str],
    pub(crate) image_bytes: u64,
    /// They must be able to run there.
    pub(crate) pods: &'a [Arc<Pod>],
    /// Nodes with copies of the pods' other volumes.
    pub(crate) preferred: &'a [String],
}

/// Returns the best node for a new copy, or why there is none.
pub(crate) fn choose<'a>(nodes: &'a [Arc<Node>], wanted: &Wanted<'_>) -> Result<&'a Node, String> {
    let zone = |node: &'a Node| node.labels().get(ZONE_LABEL);
    let first = nodes.iter().find(|node| wanted.taken.first() == Some(&&*node.name_any())).and_then(|node| zone(node));
    let others = nodes.iter().filter(|node| !wanted.taken.contains(&&*node.name_any()));
    let checked = Vec::from_iter(others.map(|node| (&**node, room(node, wanted))));
    let suitable = checked.iter().filter_map(|(node, room)| Some((*node, *room.as_ref().ok()?)));
    let rank = |(node, room): &(&'a Node, u64)| {
        (wanted.preferred.contains(&node.name_any()), zone(node) != first, *room, Reverse(&node.metadata.name))
    };
    suitable.max_by_key(rank).map(|(node, _)| node).ok_or_else(|| {
        let mut reasons =
            Vec::from_iter(checked.iter().filter_map(|(node, room)| Some((room.clone().err()?, node.name_any()))));
        reasons.sort();
        reasons.dedup_by(|a, b| a.0 == b.0);
        let reasons = Vec::from_iter(reasons.iter().take(4).map(|(why, node)| format!("on {node}, {why}"))).join("; ");
        format!("no node can take the second copy: {}", if reasons.is_empty() { "add a node" } else { &reasons })
    })
}

fn room(node: &Node, wanted: &Wanted<'_>) -> Result<u64, String> {
    replication::check_support(node)?;
    let spec = node.spec.clone().unwrap_or_default();
    if !is_ready(node) || spec.unschedulable == Some(true) {
        return Err("the node is not Ready, or is cordoned".to_owned());
    }
    for pod in wanted.pods.iter().filter_map(|pod| pod.spec.as_ref()) {
        let mut taints = spec.taints.iter().flatten().filter(|taint| taint.effect != "PreferNoSchedule");
        let is_tolerated = taints.all(|taint| tolerates(pod.tolerations.as_deref().unwrap_or_default(), taint));
        if !is_tolerated || !matches_node(pod, &node.name_any(), node.metadata.labels.as_ref()) {
            return Err("the pod cannot run, because of a taint or its node selector".to_owned());
        }
    }
    match Support::of(node) {
        Some(Support::Available(bytes)) if bytes >= wanted.image_bytes => Ok(bytes),
        Some(Support::Unsupported(why)) => Err(why),
        _ => Err(format!("the disk has no room for {} MiB", wanted.image_bytes >> 20)),
    }
}

/// Returns the reason and the message of the claim's condition.
pub(super) fn describe(record: &Replication, is_up: impl Fn(&str) -> bool, obstacle: Option<&str>) -> (State, String) {
    let names = |wanted: &dyn Fn(&Replica) -> bool| {
        Vec::from_iter(record.copies().filter(|replica| wanted(replica)).map(|replica| &*replica.node)).join(" and ")
    };
    let is_usable = |replica: &Replica| replica.current && is_up(&replica.node);
    let (usable, other) = (names(&is_usable), names(&|replica| !is_usable(replica)));
    let state = record.state(&is_up);
    let message = match state {
        State::Replicated => format!("the copies on {usable} are current"),
        State::Synchronizing => format!("only the copy on {usable} is current; that on {other} is catching up"),
        State::Degraded if other.is_empty() => format!("the only copy is on {usable}"),
        State::Degraded => format!("only the copy on {usable} is current; that on {other} is absent"),
        State::Unavailable => match (names(&|replica| replica.current), names(&|replica| !is_up(&replica.node))) {
            (current, _) if !current.is_empty() => {
                format!("waiting for {current}, whose copy may have the latest data")
            }
            (_, down) if !down.is_empty() => format!("waiting for {down}, whose copy may have the latest data"),
            _ if record.copies().count() == 2 => format!("waiting for {other} to compare their copies"),
            _ => format!("the copy on {other} may be outdated, and no other one is known"),
        },
    };
    (state, obstacle.map_or_else(|| message.clone(), |why| format!("{message}; {why}")))
}

#[cfg(test)]
mod tests {
    use corten_api::local_volume::SUPPORT_ANNOTATION;
    use serde_json::{Value, json};

    use super::*;

    /// Has copies on `a` and `b`.
    fn record(current: &str) -> Replication {
        let replica = |node| Some(Replica { current: current.contains(node), ..Replica::new(node, 1) });
        Replication { replicas: ["a", "b"].map(replica), ..Replication::default() }
    }

    #[test]
    fn the_volume_follows_its_pods_among_the_current_copies() {
        let place = |current, used: &[&str]| {
            placement(&record(current), "a", used).map(|it| format!("{} of {}", it.active, it.allowed.concat()))
        };
        assert_eq!(place("ab", &[]).unwrap(), "a of ab");
        assert_eq!(place("ab", &["a", "b"]).unwrap(), "a of a");
        assert_eq!(place("ab", &["b"]).unwrap(), "b of b");
        assert_eq!(place("a", &["b"]).unwrap(), "a of a");
        assert_eq!(place("b", &["a"]).unwrap(), "b of b");
        assert_eq!(place("", &["a"]), None);
    }

    #[test]
    fn only_a_copy_that_cannot_be_current_is_replaced() {
        let mut record = record("a");
        assert_eq!(absent(&record), None);
        record.holder = Some(0);
        assert_eq!(absent(&record), Some(1));
        assert!((0..MAX_RETIRED).all(|_| replace(&mut record, 1, Replica::new("c", 2))));
        assert!(!replace(&mut record, 1, Replica::new("d", 3)));
        assert_eq!(record.retired[0].node, "b");
    }

    #[test]
    fn a_copy_goes_where_its_pod_can_run() {
        let node = |name: &str, zone: &str, mebibytes: u64, spec: Value| {
            let support = json!({"available": mebibytes << 20}).to_string();
            let annotations =
                json!({SUPPORT_ANNOTATION: support, replication::SUPPORT_ANNOTATION: replication::SUPPORTED});
            let node = json!({"metadata": {"name": name, "labels": {ZONE_LABEL: zone}, "annotations": annotations},
                "spec": spec, "status": {"conditions": [{"type": "Ready", "status": "True"}]}});
            Arc::new(serde_json::from_value(node).unwrap())
        };
        let nodes = [
            node("own", "1", 9, json!({})),
            node("tainted", "2", 9, json!({"taints": [{"key": "k", "effect": "NoSchedule"}]})),
            node("cordoned", "2", 9, json!({"unschedulable": true})),
            node("small", "2", 1, json!({})),
            node("near", "1", 9, json!({})),
            node("far", "2", 3, json!({})),
        ];
        let pods = [Arc::new(serde_json::from_value(json!({"spec": {"containers": []}})).unwrap())];
        let choose = |nodes: &[Arc<Node>], preferred: &[String]| {
            let wanted = Wanted { taken: &["own"], image_bytes: 2 << 20, pods: &pods, preferred };
            choose(nodes, &wanted).map_or_else(|why| why, ResourceExt::name_any)
        };
        assert_eq!([choose(&nodes, &[]), choose(&nodes, &["near".into()])], ["far", "near"]);
        assert_eq!(choose(&nodes[..1], &[]), "no node can take the second copy: add a node");
        expect_test::expect![["no node can take the second copy: on small, the disk has no room for 2 MiB; on cordoned, the node is not Ready, or is cordoned; on tainted, the pod cannot run, because of a taint or its node selector"]]
        .assert_eq(&choose(&nodes[..4], &[]));
    }

    #[test]
    fn a_volume_that_waits_says_for_what() {
        let message = |current, down: &str| describe(&record(current), |node| !down.contains(node), None).1;
        assert_eq!(message("a", "a"), "waiting for a, whose copy may have the latest data");
        assert_eq!(message("", "b"), "waiting for b, whose copy may have the latest data");
        assert_eq!(message("", ""), "waiting for a and b to compare their copies");
        assert_eq!(message("ab", "b"), "only the copy on a is current; that on b is absent");
    }
}
