//! NodeAffinity: filters by node selector and required node affinity, and scores by preferred node affinity.
//!
//! Spec: <https://kubernetes.io/docs/concepts/scheduling-eviction/assign-pod-node/>

use crate::cache::Cache;
use crate::framework::{Ahead, Change, Cycle, Plugin, Rejection, State, normalize_by_greatest};
use crate::model::{NodeInfo, PodInfo};

pub(crate) struct NodeAffinity;

impl Plugin for NodeAffinity {
    fn name(&self) -> &'static str {
        "NodeAffinity"
    }

    fn before_filter(&self, cycle: &Cycle<'_>, _state: &mut State) -> Ahead {
        let nodes = &cycle.wants.nodes;
        if nodes.is_nothing() && cycle.profile.added_affinity.required.is_none() {
            return Ahead::Skip;
        }
        // DaemonSet pods name their node, so no other node needs to be evaluated.
        match nodes.names() {
            Some(names) if names.is_empty() => Ahead::Refuse(Rejection::for_good("pod affinity terms conflict")),
            Some(names) => Ahead::LookAt(names),
            None => Ahead::Look,
        }
    }

    fn filter(&self, cycle: &Cycle<'_>, _state: &State, node: &NodeInfo) -> Result<(), Rejection> {
        if cycle.profile.added_affinity.required.as_ref().is_some_and(|added| !added.matches(&node.facts)) {
            return Err(Rejection::for_good("node(s) didn't match scheduler-enforced node affinity"));
        }
        if cycle.wants.nodes.accept(&node.facts) {
            return Ok(());
        }
        Err(Rejection::for_good("node(s) didn't match Pod's node affinity/selector"))
    }

    fn before_score(&self, cycle: &Cycle<'_>, _state: &mut State, _nodes: &[u32]) -> bool {
        !(cycle.wants.preferred_nodes.is_empty() && cycle.profile.added_affinity.preferred.is_empty())
    }

    fn score(&self, cycle: &Cycle<'_>, _state: &State, node: &NodeInfo) -> i64 {
        let preferred = cycle.wants.preferred_nodes.iter().chain(&cycle.profile.added_affinity.preferred);
        preferred.filter(|(_, term)| term.matches(&node.facts)).map(|(weight, _)| weight).sum()
    }

    fn normalize(&self, _state: &State, _nodes: &[u32], scores: &mut [i64]) {
        normalize_by_greatest(scores, false);
    }

    fn heeds(&self, change: &Change<'_>) -> bool {
        change.node().is_some()
    }

    fn helps(&self, pod: &PodInfo, change: &Change<'_>, _cache: &Cache) -> bool {
        let Some(wants) = &pod.wants else { return false };
        // Requeue even if the pod's own affinity matched before: the profile's added affinity may have rejected the
        // node.
        change
            .node()
            .is_some_and(|(old, new)| wants.nodes.accept(new) && old.is_none_or(|old| old.labels != new.labels))
    }
}
