//! NodePorts: rejects nodes on which a requested host port is in use.

use super::{CycleState, Plugin};
use crate::cache::Cache;
use crate::framework::{ClusterEvent, Cycle, PreFilterResult, Rejection};
use crate::model::{HostPort, NodeInfo, PodInfo};

pub(crate) struct NodePorts;

fn collide(one: &HostPort, other: &HostPort) -> bool {
    const ANY: &str = "0.0.0.0";
    one.port == other.port
        && one.protocol == other.protocol
        && (one.address == other.address || one.address == ANY || other.address == ANY)
}

fn any_collides(requested: &[HostPort], used: &[HostPort]) -> bool {
    requested.iter().any(|requested| used.iter().any(|used| collide(requested, used)))
}

impl Plugin for NodePorts {
    fn pre_filter(&self, cycle: &Cycle<'_>, _state: &mut CycleState) -> PreFilterResult {
        if cycle.pod.ports.is_empty() { PreFilterResult::Skip } else { PreFilterResult::Filter }
    }

    fn filter(&self, cycle: &Cycle<'_>, _state: &CycleState, node: &NodeInfo) -> Result<(), Rejection> {
        if any_collides(&cycle.pod.ports, &node.ports) {
            return Err(Rejection::unschedulable("node(s) didn't have free ports for the requested pod ports"));
        }
        Ok(())
    }

    fn is_relevant(&self, change: &ClusterEvent<'_>) -> bool {
        matches!(change, ClusterEvent::NodeAdded(_) | ClusterEvent::PodRemoved(_))
    }

    fn should_requeue(&self, pod: &PodInfo, change: &ClusterEvent<'_>, _cache: &Cache) -> bool {
        match change {
            ClusterEvent::NodeAdded(_) => true,
            ClusterEvent::PodRemoved(removed) => any_collides(&pod.ports, &removed.ports),
            _ => false,
        }
    }
}
