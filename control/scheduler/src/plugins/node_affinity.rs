//! NodeAffinity: filters by node selector and required node affinity, and scores by preferred node affinity.
//!
//! Spec: <https://kubernetes.io/docs/concepts/scheduling-eviction/assign-pod-node/>

use super::{CycleState, Plugin};
use crate::cache::Cache;
use crate::framework::{ClusterEvent, Cycle, PreFilterResult, Rejection, normalize_by_max};
use crate::model::{NodeInfo, PodInfo};

pub(crate) struct NodeAffinity;

impl Plugin for NodeAffinity {
    fn pre_filter(&self, cycle: &Cycle<'_>, _state: &mut CycleState) -> PreFilterResult {
        let nodes = &cycle.spec.required_affinity;
        if nodes.is_empty() && cycle.profile.added_affinity.required.is_none() {
            return PreFilterResult::Skip;
        }
        // DaemonSet pods name their node, so no other node needs to be evaluated.
        match nodes.names() {
            Some(names) if names.is_empty() => {
                PreFilterResult::Reject(Rejection::unresolvable("pod affinity terms conflict"))
            }
            Some(names) => PreFilterResult::FilterOnly(names),
            None => PreFilterResult::Filter,
        }
    }

    fn filter(&self, cycle: &Cycle<'_>, _state: &CycleState, node: &NodeInfo) -> Result<(), Rejection> {
        if cycle.profile.added_affinity.required.as_ref().is_some_and(|added| !added.matches(&node.attrs)) {
            return Err(Rejection::unresolvable("node(s) didn't match scheduler-enforced node affinity"));
        }
        if cycle.spec.required_affinity.matches(&node.attrs) {
            return Ok(());
        }
        Err(Rejection::unresolvable("node(s) didn't match Pod's node affinity/selector"))
    }

    fn pre_score(&self, cycle: &Cycle<'_>, _state: &mut CycleState, _nodes: &[u32]) -> bool {
        !(cycle.spec.preferred_nodes.is_empty() && cycle.profile.added_affinity.preferred.is_empty())
    }

    fn score(&self, cycle: &Cycle<'_>, _state: &CycleState, node: &NodeInfo) -> i64 {
        let preferred = cycle.spec.preferred_nodes.iter().chain(&cycle.profile.added_affinity.preferred);
        preferred.filter(|(_, term)| term.matches(&node.attrs)).map(|(weight, _)| weight).sum()
    }

    fn normalize(&self, _state: &CycleState, _nodes: &[u32], scores: &mut [i64]) {
        normalize_by_max(scores, false);
    }

    fn is_relevant(&self, change: &ClusterEvent<'_>) -> bool {
        change.node().is_some()
    }

    fn should_requeue(&self, pod: &PodInfo, change: &ClusterEvent<'_>, _cache: &Cache) -> bool {
        let Some(spec) = &pod.spec else { return false };
        // Requeue even if the pod's own affinity matched before: the profile's added affinity may have rejected the
        // node.
        change.node().is_some_and(|(old, new)| {
            spec.required_affinity.matches(new) && old.is_none_or(|old| old.labels != new.labels)
        })
    }
}
