//! TaintToleration: rejects nodes with untolerated taints, and penalizes untolerated `PreferNoSchedule` taints.
//!
//! Spec: <https://kubernetes.io/docs/concepts/scheduling-eviction/taint-and-toleration/>

use crate::cache::Cache;
use crate::framework::{Ahead, Change, Cycle, Plugin, Rejection, State, normalize_by_greatest};
use crate::model::{NodeInfo, PREFER, PodInfo};

pub(crate) struct TaintToleration;

impl Plugin for TaintToleration {
    fn name(&self) -> &'static str {
        "TaintToleration"
    }

    fn before_filter(&self, cycle: &Cycle<'_>, _state: &mut State) -> Ahead {
        if cycle.cache.census().tainted == 0 { Ahead::Skip } else { Ahead::Look }
    }

    fn filter(&self, cycle: &Cycle<'_>, _state: &State, node: &NodeInfo) -> Result<(), Rejection> {
        let Some(taint) = cycle.wants.tolerations.repelled_by(&node.facts) else { return Ok(()) };
        // As upstream, keep taint keys and values out of the message that any reader of the pod can see.
        let value = taint.value.as_deref().unwrap_or_default();
        let detail = Some(format!("{{{}: {value}}}", taint.key));
        Err(Rejection::of(vec!["node(s) had untolerated taint(s)".into()], detail, true))
    }

    fn before_score(&self, cycle: &Cycle<'_>, _state: &mut State, nodes: &[u32]) -> bool {
        let prefers = |slot: &u32| cycle.cache.node(*slot).facts.taints.iter().any(|taint| taint.effect == PREFER);
        cycle.cache.census().tainted > 0 && nodes.iter().any(prefers)
    }

    fn score(&self, cycle: &Cycle<'_>, _state: &State, node: &NodeInfo) -> i64 {
        let soft = node.facts.taints.iter().filter(|taint| taint.effect == PREFER);
        let bothering = soft.filter(|taint| !cycle.wants.tolerations.cover(taint)).count();
        i64::try_from(bothering).unwrap_or(i64::MAX)
    }

    fn normalize(&self, _state: &State, _nodes: &[u32], scores: &mut [i64]) {
        normalize_by_greatest(scores, true);
    }

    fn heeds(&self, change: &Change<'_>) -> bool {
        change.node().is_some()
    }

    fn helps(&self, pod: &PodInfo, change: &Change<'_>, _cache: &Cache) -> bool {
        let Some(wants) = &pod.wants else { return false };
        change.makes(|node| wants.tolerations.repelled_by(node).is_none())
    }
}
