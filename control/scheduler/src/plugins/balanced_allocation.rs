//! NodeResourcesBalancedAllocation: favours nodes whose CPU and memory utilization would be similar.

use super::{CycleState, Plugin};
use crate::framework::{Cycle, MAX_NODE_SCORE};
use crate::model::NodeInfo;

pub(crate) struct NodeResourcesBalancedAllocation;

impl Plugin for NodeResourcesBalancedAllocation {
    fn pre_score(&self, cycle: &Cycle<'_>, _state: &mut CycleState, _nodes: &[u32]) -> bool {
        // A pod without requests does not change the balance.
        cycle.pod.requests.cpu > 0 || cycle.pod.requests.memory > 0
    }

    fn score(&self, cycle: &Cycle<'_>, _state: &CycleState, node: &NodeInfo) -> i64 {
        let utilization = |allocatable: i64, used: i64, requested: i64| {
            if allocatable == 0 {
                None
            } else {
                Some((used.saturating_add(requested) as f64 / allocatable as f64).min(1.0))
            }
        };
        let (allocatable, used, requested) = (&node.attrs.allocatable, &node.requested, &cycle.pod.requests);
        let (cpu, memory) = (
            utilization(allocatable.cpu, used.cpu, requested.cpu),
            utilization(allocatable.memory, used.memory, requested.memory),
        );
        // The standard deviation of two values is half their distance.
        let deviation = cpu.zip(memory).map_or(0.0, |(cpu, memory)| ((cpu - memory) / 2.0).abs());
        ((1.0 - deviation) * MAX_NODE_SCORE as f64) as i64
    }
}
