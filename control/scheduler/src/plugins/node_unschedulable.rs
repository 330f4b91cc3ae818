//! NodeUnschedulable: rejects cordoned nodes unless the pod tolerates the unschedulable taint.

use corten_api::api::core::v1::Taint;
use corten_api::well_known::UNSCHEDULABLE_TAINT;

use super::{CycleState, Plugin};
use crate::cache::Cache;
use crate::framework::{ClusterEvent, Cycle, PreFilterResult, Rejection};
use crate::model::{NodeAttributes, NodeInfo, PodInfo};

pub(crate) struct NodeUnschedulable;

fn accepts(pod: &PodInfo, node: &NodeAttributes) -> bool {
    if !node.unschedulable {
        return true;
    }
    let taint = Taint { key: UNSCHEDULABLE_TAINT.to_owned(), effect: "NoSchedule".to_owned(), ..Taint::default() };
    pod.spec.as_ref().is_some_and(|spec| spec.tolerations.tolerate(&taint))
}

impl Plugin for NodeUnschedulable {
    fn pre_filter(&self, cycle: &Cycle<'_>, _state: &mut CycleState) -> PreFilterResult {
        if cycle.cache.node_counts.cordoned == 0 { PreFilterResult::Skip } else { PreFilterResult::Filter }
    }

    fn filter(&self, cycle: &Cycle<'_>, _state: &CycleState, node: &NodeInfo) -> Result<(), Rejection> {
        if accepts(cycle.pod, &node.attrs) {
            return Ok(());
        }
        Err(Rejection::unresolvable("node(s) were unschedulable"))
    }

    fn is_relevant(&self, change: &ClusterEvent<'_>) -> bool {
        change.node().is_some()
    }

    fn should_requeue(&self, pod: &PodInfo, change: &ClusterEvent<'_>, _cache: &Cache) -> bool {
        change.node_becomes(|node| accepts(pod, node))
    }
}
