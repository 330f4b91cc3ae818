//! NodeUnschedulable: rejects cordoned nodes unless the pod tolerates the unschedulable taint.

use corten_api::api::core::v1::Taint;

use crate::cache::Cache;
use crate::framework::{Ahead, Change, Cycle, Plugin, Rejection, State};
use crate::model::{NodeFacts, NodeInfo, PodInfo, UNSCHEDULABLE};

pub(crate) struct NodeUnschedulable;

fn accepts(pod: &PodInfo, node: &NodeFacts) -> bool {
    if !node.unschedulable {
        return true;
    }
    let taint = Taint { key: UNSCHEDULABLE.to_owned(), effect: "NoSchedule".to_owned(), ..Taint::default() };
    pod.wants.as_ref().is_some_and(|wants| wants.tolerations.cover(&taint))
}

impl Plugin for NodeUnschedulable {
    fn name(&self) -> &'static str {
        "NodeUnschedulable"
    }

    fn before_filter(&self, cycle: &Cycle<'_>, _state: &mut State) -> Ahead {
        if cycle.cache.census().cordoned == 0 { Ahead::Skip } else { Ahead::Look }
    }

    fn filter(&self, cycle: &Cycle<'_>, _state: &State, node: &NodeInfo) -> Result<(), Rejection> {
        if accepts(cycle.pod, &node.facts) {
            return Ok(());
        }
        Err(Rejection::for_good("node(s) were unschedulable"))
    }

    fn heeds(&self, change: &Change<'_>) -> bool {
        change.node().is_some()
    }

    fn helps(&self, pod: &PodInfo, change: &Change<'_>, _cache: &Cache) -> bool {
        change.makes(|node| accepts(pod, node))
    }
}
