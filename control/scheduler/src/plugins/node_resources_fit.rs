//! NodeResourcesFit: rejects nodes with insufficient resources, and scores by the profile's scoring strategy.

use std::borrow::Cow;

use super::{CycleState, Plugin};
use crate::cache::Cache;
use crate::framework::{ClusterEvent, Cycle, MAX_NODE_SCORE, PreFilterResult, Rejection};
use crate::model::{NodeInfo, PodInfo, Resource, Resources};
use crate::profile::Scoring;

pub(crate) struct NodeResourcesFit;

/// The scored resources, each with its weight and the pod's request.
#[derive(Clone, Default)]
pub(crate) struct FitState(Vec<(Resource, i64, i64)>);

impl Plugin for NodeResourcesFit {
    fn pre_filter(&self, _cycle: &Cycle<'_>, _state: &mut CycleState) -> PreFilterResult {
        PreFilterResult::Filter
    }

    fn filter(&self, cycle: &Cycle<'_>, _state: &CycleState, node: &NodeInfo) -> Result<(), Rejection> {
        let (requested, allocatable, used) = (&cycle.pod.requests, &node.attrs.allocatable, &node.requested);
        let free = |requested: i64, allocatable: i64, used: i64| requested <= 0 || requested <= allocatable - used;
        let fits = (node.pods.len() as i64) < node.attrs.max_pods
            && free(requested.cpu, allocatable.cpu, used.cpu)
            && free(requested.memory, allocatable.memory, used.memory)
            && free(requested.storage, allocatable.storage, used.storage)
            && requested
                .others()
                .iter()
                .all(|(name, requested)| free(*requested, allocatable.get_other(*name), used.get_other(*name)));
        if fits { Ok(()) } else { Err(insufficient_resources(cycle, node)) }
    }

    fn pre_score(&self, cycle: &Cycle<'_>, state: &mut CycleState, _nodes: &[u32]) -> bool {
        let pod = cycle.pod;
        let scored = cycle.profile.scored_resources.iter().map(|(name, weight)| {
            let resource = Resource::from_name(name);
            let requested = match resource {
                Resource::Cpu => pod.non_zero_cpu,
                Resource::Memory => pod.non_zero_memory,
                resource => pod.requests.amount_of(resource),
            };
            (resource, *weight, requested)
        });
        // Apart from CPU and memory, score only the resources that the pod requests.
        let matters = |(resource, _, requested): &(Resource, i64, i64)| {
            matches!(resource, Resource::Cpu | Resource::Memory) || *requested != 0
        };
        state.fit = FitState(scored.filter(matters).collect());
        true
    }

    fn score(&self, cycle: &Cycle<'_>, state: &CycleState, node: &NodeInfo) -> i64 {
        let (mut total, mut weights) = (0, 0);
        for (resource, weight, requested) in &state.fit.0 {
            let allocatable = node.attrs.allocatable.amount_of(*resource);
            if allocatable == 0 {
                continue;
            }
            let used = match resource {
                Resource::Cpu => node.non_zero_cpu,
                Resource::Memory => node.non_zero_memory,
                resource => node.requested.amount_of(*resource),
            };
            total += resource_score(&cycle.profile.scoring, allocatable, used.saturating_add(*requested)) * weight;
            weights += weight;
        }
        match (&cycle.profile.scoring, weights) {
            (_, 0) => 0,
            (Scoring::RequestedToCapacityRatio(_), weights) => (total as f64 / weights as f64).round() as i64,
            (_, weights) => total / weights,
        }
    }

    fn is_relevant(&self, change: &ClusterEvent<'_>) -> bool {
        change.node().is_some() || matches!(change, ClusterEvent::PodRemoved(_))
    }

    fn should_requeue(&self, pod: &PodInfo, change: &ClusterEvent<'_>, cache: &Cache) -> bool {
        match change {
            ClusterEvent::NodeAdded(node) => pod.requests.fit_in(&node.allocatable),
            ClusterEvent::NodeUpdated { old, new } => {
                pod.requests.fit_in(&new.allocatable) && !new.allocatable.fit_in(&old.allocatable)
            }
            ClusterEvent::PodRemoved(removed) => removed.requests.overlaps(&pod.requests) || was_full(removed, cache),
            _ => false,
        }
    }
}

/// Whether the removed pod's node was at its pod limit.
fn was_full(removed: &PodInfo, cache: &Cache) -> bool {
    cache.nodes.slot(&removed.node).is_some_and(|slot| {
        let node = cache.node(slot);
        (node.pods.len() as i64 + 1) >= node.attrs.max_pods
    })
}

/// Returns a rejection that lists every insufficient resource.
fn insufficient_resources(cycle: &Cycle<'_>, node: &NodeInfo) -> Rejection {
    let (requested, allocatable, used) = (&cycle.pod.requests, &node.attrs.allocatable, &node.requested);
    let (mut reasons, mut unresolvable) = (Vec::new(), false);
    if node.pods.len() as i64 + 1 > node.attrs.max_pods {
        reasons.push("Too many pods".into());
    }
    let mut check = |reason: Cow<'static, str>, requested: i64, allocatable: i64, used: i64| {
        if requested > 0 && requested > allocatable - used {
            reasons.push(reason);
            // Preemption cannot help if the request exceeds the node's allocatable.
            unresolvable |= requested > allocatable;
        }
    };
    check("Insufficient cpu".into(), requested.cpu, allocatable.cpu, used.cpu);
    check("Insufficient memory".into(), requested.memory, allocatable.memory, used.memory);
    check("Insufficient ephemeral-storage".into(), requested.storage, allocatable.storage, used.storage);
    for (hash, name) in &cycle.spec.resource_names {
        let amount = |amounts: &Resources| amounts.get_other(*hash);
        check(format!("Insufficient {name}").into(), amount(requested), amount(allocatable), amount(used));
    }
    Rejection::new(reasons, None, unresolvable)
}

/// The score of one resource.
fn resource_score(scoring: &Scoring, allocatable: i64, used: i64) -> i64 {
    match scoring {
        Scoring::LeastAllocated if used > allocatable => 0,
        Scoring::LeastAllocated => scaled(allocatable - used, allocatable),
        // The pod fits, but the default requests used for scoring may exceed the allocatable.
        Scoring::MostAllocated => scaled(used.min(allocatable), allocatable),
        Scoring::RequestedToCapacityRatio(points) => {
            interpolate(points, if used > allocatable { 100 } else { scaled(used, allocatable) })
        }
    }
}

fn scaled(part: i64, whole: i64) -> i64 {
    if let Some(scaled) = part.checked_mul(MAX_NODE_SCORE) {
        return scaled / whole;
    }
    i64::try_from(i128::from(part) * i128::from(MAX_NODE_SCORE) / i128::from(whole)).unwrap_or(0)
}

/// Interpolates linearly between the points, scaling scores from 0..=10 to 0..=[`MAX_NODE_SCORE`].
fn interpolate(points: &[(i64, i64)], at: i64) -> i64 {
    let scale = |score: i64| score * MAX_NODE_SCORE / 10;
    let Some(next) = points.iter().position(|(utilization, _)| at <= *utilization) else {
        return points.last().map_or(0, |(_, score)| scale(*score));
    };
    let (right, to) = points[next];
    let Some((left, from)) = next.checked_sub(1).map(|before| points[before]) else { return scale(to) };
    scale(from) + (scale(to) - scale(from)) * (at - left) / (right - left).max(1)
}
