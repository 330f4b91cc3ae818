//! NodeResourcesFit: rejects nodes with insufficient resources, and scores by the profile's scoring strategy.

use std::borrow::Cow;

use crate::cache::Cache;
use crate::config::Scoring;
use crate::framework::{Ahead, Change, Cycle, MOST, Plugin, Rejection, State};
use crate::model::{Amounts, NodeInfo, PodInfo, Resource};

pub(crate) struct NodeResourcesFit;

/// The scored resources, each with its weight and the pod's request.
#[derive(Clone, Default)]
pub(crate) struct FitState(Vec<(Resource, i64, i64)>);

impl Plugin for NodeResourcesFit {
    fn name(&self) -> &'static str {
        "NodeResourcesFit"
    }

    fn before_filter(&self, _cycle: &Cycle<'_>, _state: &mut State) -> Ahead {
        Ahead::Look
    }

    fn filter(&self, cycle: &Cycle<'_>, _state: &State, node: &NodeInfo) -> Result<(), Rejection> {
        let (wanted, has, used) = (&cycle.pod.requests, &node.facts.allocatable, &node.requested);
        let free = |wanted: i64, has: i64, used: i64| wanted <= 0 || wanted <= has - used;
        let fits = (node.pods.len() as i64) < node.facts.most_pods
            && free(wanted.cpu, has.cpu, used.cpu)
            && free(wanted.memory, has.memory, used.memory)
            && free(wanted.storage, has.storage, used.storage)
            && wanted.others().iter().all(|(name, wanted)| free(*wanted, has.get_other(*name), used.get_other(*name)));
        if fits { Ok(()) } else { Err(objection(cycle, node)) }
    }

    fn before_score(&self, cycle: &Cycle<'_>, state: &mut State, _nodes: &[u32]) -> bool {
        let pod = cycle.pod;
        let scored = cycle.profile.scored_resources.iter().map(|(name, weight)| {
            let resource = Resource::of(name);
            let wanted = match resource {
                Resource::Cpu => pod.counted_cpu,
                Resource::Memory => pod.counted_memory,
                resource => pod.requests.of_resource(resource),
            };
            (resource, *weight, wanted)
        });
        // Apart from CPU and memory, score only the resources that the pod requests.
        let matters = |(resource, _, wanted): &(Resource, i64, i64)| {
            matches!(resource, Resource::Cpu | Resource::Memory) || *wanted != 0
        };
        state.fit = FitState(scored.filter(matters).collect());
        true
    }

    fn score(&self, cycle: &Cycle<'_>, state: &State, node: &NodeInfo) -> i64 {
        let (mut total, mut weights) = (0, 0);
        for (resource, weight, wanted) in &state.fit.0 {
            let has = node.facts.allocatable.of_resource(*resource);
            if has == 0 {
                continue;
            }
            let used = match resource {
                Resource::Cpu => node.counted_cpu,
                Resource::Memory => node.counted_memory,
                resource => node.requested.of_resource(*resource),
            };
            total += share(&cycle.profile.scoring, has, used.saturating_add(*wanted)) * weight;
            weights += weight;
        }
        match (&cycle.profile.scoring, weights) {
            (_, 0) => 0,
            (Scoring::RequestedToCapacityRatio(_), weights) => (total as f64 / weights as f64).round() as i64,
            (_, weights) => total / weights,
        }
    }

    fn heeds(&self, change: &Change<'_>) -> bool {
        change.node().is_some() || matches!(change, Change::PodGone(_))
    }

    fn helps(&self, pod: &PodInfo, change: &Change<'_>, cache: &Cache) -> bool {
        match change {
            Change::NodeCame(node) => pod.requests.fit_in(&node.allocatable),
            Change::NodeChanged { old, new } => {
                pod.requests.fit_in(&new.allocatable) && !new.allocatable.fit_in(&old.allocatable)
            }
            Change::PodGone(gone) => gone.requests.share_with(&pod.requests) || was_full(gone, cache),
            _ => false,
        }
    }
}

/// Whether the removed pod's node was at its pod limit.
fn was_full(gone: &PodInfo, cache: &Cache) -> bool {
    cache.slot(&gone.node).is_some_and(|slot| {
        let node = cache.node(slot);
        (node.pods.len() as i64 + 1) >= node.facts.most_pods
    })
}

/// Returns a rejection that lists every insufficient resource.
fn objection(cycle: &Cycle<'_>, node: &NodeInfo) -> Rejection {
    let (wanted, has, used) = (&cycle.pod.requests, &node.facts.allocatable, &node.requested);
    let (mut reasons, mut hopeless) = (Vec::new(), false);
    if node.pods.len() as i64 + 1 > node.facts.most_pods {
        reasons.push("Too many pods".into());
    }
    let mut check = |reason: Cow<'static, str>, wanted: i64, has: i64, used: i64| {
        if wanted > 0 && wanted > has - used {
            reasons.push(reason);
            // Preemption cannot help if the request exceeds the node's allocatable.
            hopeless |= wanted > has;
        }
    };
    check("Insufficient cpu".into(), wanted.cpu, has.cpu, used.cpu);
    check("Insufficient memory".into(), wanted.memory, has.memory, used.memory);
    check("Insufficient ephemeral-storage".into(), wanted.storage, has.storage, used.storage);
    for (hash, name) in &cycle.wants.resource_names {
        let of = |amounts: &Amounts| amounts.get_other(*hash);
        check(format!("Insufficient {name}").into(), of(wanted), of(has), of(used));
    }
    Rejection::of(reasons, None, hopeless)
}

/// The score of one resource.
fn share(scoring: &Scoring, has: i64, used: i64) -> i64 {
    match scoring {
        Scoring::LeastAllocated if used > has => 0,
        Scoring::LeastAllocated => scaled(has - used, has),
        // The pod fits, but the default requests used for scoring may exceed the allocatable.
        Scoring::MostAllocated => scaled(used.min(has), has),
        Scoring::RequestedToCapacityRatio(points) => between(points, if used > has { 100 } else { scaled(used, has) }),
    }
}

fn scaled(part: i64, whole: i64) -> i64 {
    if let Some(scaled) = part.checked_mul(MOST) {
        return scaled / whole;
    }
    i64::try_from(i128::from(part) * i128::from(MOST) / i128::from(whole)).unwrap_or(0)
}

/// Interpolates linearly between the points, scaling scores from 0..=10 to 0..=[`MAX_NODE_SCORE`].
fn between(points: &[(i64, i64)], at: i64) -> i64 {
    let scale = |score: i64| score * MOST / 10;
    let Some(next) = points.iter().position(|(place, _)| at <= *place) else {
        return points.last().map_or(0, |(_, score)| scale(*score));
    };
    let (right, to) = points[next];
    let Some((left, from)) = next.checked_sub(1).map(|before| points[before]) else { return scale(to) };
    scale(from) + (scale(to) - scale(from)) * (at - left) / (right - left).max(1)
}
