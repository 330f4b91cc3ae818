//! TaintToleration: rejects nodes with untolerated taints, and penalizes untolerated `PreferNoSchedule` taints.
//!
//! Spec: <https://kubernetes.io/docs/concepts/scheduling-eviction/taint-and-toleration/>

use super::{CycleState, Plugin};
use crate::cache::Cache;
use crate::framework::{ClusterEvent, Cycle, PreFilterResult, Rejection, normalize_by_max};
use crate::model::{NodeInfo, PREFER_NO_SCHEDULE, PodInfo};

pub(crate) struct TaintToleration;

impl Plugin for TaintToleration {
    fn pre_filter(&self, cycle: &Cycle<'_>, _state: &mut CycleState) -> PreFilterResult {
        if cycle.cache.node_counts.tainted == 0 { PreFilterResult::Skip } else { PreFilterResult::Filter }
    }

    fn filter(&self, cycle: &Cycle<'_>, _state: &CycleState, node: &NodeInfo) -> Result<(), Rejection> {
        let Some(taint) = cycle.spec.tolerations.untolerated_taint(&node.attrs) else { return Ok(()) };
        // As upstream, keep taint keys and values out of the message that any reader of the pod can see.
        let value = taint.value.as_deref().unwrap_or_default();
        let detail = Some(format!("{{{}: {value}}}", taint.key));
        Err(Rejection::new(vec!["node(s) had untolerated taint(s)".into()], detail, true))
    }

    fn pre_score(&self, cycle: &Cycle<'_>, _state: &mut CycleState, nodes: &[u32]) -> bool {
        let prefers =
            |slot: &u32| cycle.cache.node(*slot).attrs.taints.iter().any(|taint| taint.effect == PREFER_NO_SCHEDULE);
        cycle.cache.node_counts.tainted > 0 && nodes.iter().any(prefers)
    }

    fn score(&self, cycle: &Cycle<'_>, _state: &CycleState, node: &NodeInfo) -> i64 {
        let soft = node.attrs.taints.iter().filter(|taint| taint.effect == PREFER_NO_SCHEDULE);
        let untolerated = soft.filter(|taint| !cycle.spec.tolerations.tolerate(taint)).count();
        i64::try_from(untolerated).unwrap_or(i64::MAX)
    }

    fn normalize(&self, _state: &CycleState, _nodes: &[u32], scores: &mut [i64]) {
        normalize_by_max(scores, true);
    }

    fn is_relevant(&self, change: &ClusterEvent<'_>) -> bool {
        change.node().is_some()
    }

    fn should_requeue(&self, pod: &PodInfo, change: &ClusterEvent<'_>, _cache: &Cache) -> bool {
        let Some(spec) = &pod.spec else { return false };
        change.node_becomes(|node| spec.tolerations.untolerated_taint(node).is_none())
    }
}
