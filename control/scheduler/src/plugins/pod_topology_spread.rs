//! PodTopologySpread: spreads pods over topology domains such as zones and nodes.
//!
//! Spec: <https://kubernetes.io/docs/concepts/scheduling-eviction/topology-spread-constraints/>

use std::borrow::Cow;

use super::{CycleState, Plugin};
use crate::cache::{Cache, PodChange, Tally, TallyQuery};
use crate::framework::{ClusterEvent, Cycle, MAX_NODE_SCORE, PreFilterResult, Rejection};
use crate::model::{
    NodeInfo, PodGroup, PodInfo, RequiredNodeAffinity, Selector, SpreadConstraint, Unsatisfiable, hashed,
};

pub(crate) struct PodTopologySpread;

const SKEWED: &str = "node(s) didn't match pod topology spread constraints";
const UNLABELLED: &str = "node(s) didn't match pod topology spread constraints (missing required label)";

#[derive(Clone, Default)]
pub(crate) struct SpreadState {
    strict: Vec<HardConstraint>,
    soft: Vec<SoftConstraint>,
    /// Feasible nodes that lack a constraint's topology key; they score zero.
    ignored: Vec<u32>,
}

/// A `DoNotSchedule` constraint.
#[derive(Clone)]
struct HardConstraint {
    max_skew: i64,
    min_domains: usize,
    query: TallyQuery,
    tally: Tally,
    /// 1 if the pod matches its own selector, otherwise 0.
    self_match: i64,
    min_count: i64,
}

/// A `ScheduleAnyway` constraint.
#[derive(Clone)]
struct SoftConstraint {
    max_skew: i64,
    weight: f64,
    tally: Tally,
}

impl HardConstraint {
    /// Recomputes the global minimum, which is 0 if there are fewer than `min_domains` domains.
    fn update_min_count(&mut self) {
        let (mut domains, mut min_count) = (0, u32::MAX);
        for (_, count) in self.tally.domains() {
            domains += 1;
            min_count = min_count.min(count);
        }
        self.min_count = if domains < self.min_domains || domains == 0 { 0 } else { i64::from(min_count) };
    }
}

fn constraints<'a>(cycle: &Cycle<'a>, kind: Unsatisfiable) -> Cow<'a, [SpreadConstraint]> {
    let all = cycle.spec.spread.as_slice();
    if all.iter().all(|constraint| constraint.when_unsatisfiable == kind) {
        return Cow::Borrowed(all);
    }
    Cow::Owned(all.iter().filter(|constraint| constraint.when_unsatisfiable == kind).cloned().collect())
}

/// Returns the default constraints for a pod without any, if it belongs to a service or controller.
fn defaults(cycle: &Cycle<'_>) -> Vec<SpreadConstraint> {
    let peers = if cycle.profile.spread_by_default { cycle.cache.workloads.peers(cycle.pod) } else { None };
    let Some(selector) = peers else { return Vec::new() };
    let constraint = |topology: &str, max_skew: i64, selector: Selector| SpreadConstraint {
        topology: hashed(topology),
        max_skew,
        min_domains: 1,
        when_unsatisfiable: Unsatisfiable::ScheduleAnyway,
        selector,
        honour_affinity: true,
        honour_taints: false,
    };
    vec![
        constraint("kubernetes.io/hostname", 3, selector.clone()),
        constraint("topology.kubernetes.io/zone", 5, selector),
    ]
}

/// Returns the tally query of a constraint. `labelled` lists the label keys that nodes must have.
fn query(cycle: &Cycle<'_>, constraint: &SpreadConstraint, labelled: Vec<u64>) -> TallyQuery {
    let spec = cycle.spec;
    TallyQuery {
        groups: vec![PodGroup::within(cycle.pod.namespace, constraint.selector.clone())],
        exclude_terminating: true,
        topology: constraint.topology,
        labelled,
        required: if constraint.honour_affinity {
            spec.required_affinity.clone()
        } else {
            RequiredNodeAffinity::default()
        },
        tolerations: constraint.honour_taints.then(|| spec.tolerations.clone()),
    }
}

fn topologies(constraints: &[SpreadConstraint]) -> Vec<u64> {
    constraints.iter().map(|constraint| constraint.topology).collect()
}

impl Plugin for PodTopologySpread {
    fn pre_filter(&self, cycle: &Cycle<'_>, state: &mut CycleState) -> PreFilterResult {
        let constraints = constraints(cycle, Unsatisfiable::DoNotSchedule);
        let strict = |constraint: &SpreadConstraint| {
            let query = query(cycle, constraint, topologies(&constraints));
            let mut strict = HardConstraint {
                max_skew: constraint.max_skew,
                min_domains: constraint.min_domains,
                tally: cycle.cache.tally(&query),
                query,
                self_match: i64::from(constraint.selector.matches(&cycle.pod.labels)),
                min_count: 0,
            };
            strict.update_min_count();
            strict
        };
        state.spread.strict = constraints.iter().map(strict).collect();
        if constraints.is_empty() { PreFilterResult::Skip } else { PreFilterResult::Filter }
    }

    fn filter(&self, _cycle: &Cycle<'_>, state: &CycleState, node: &NodeInfo) -> Result<(), Rejection> {
        for constraint in &state.spread.strict {
            let Some(count) = constraint.tally.at(node.slot) else { return Err(Rejection::unresolvable(UNLABELLED)) };
            if i64::from(count) + constraint.self_match - constraint.min_count > constraint.max_skew {
                return Err(Rejection::unschedulable(SKEWED));
            }
        }
        Ok(())
    }

    fn add_or_remove_pod(&self, cycle: &Cycle<'_>, state: &mut CycleState, change: PodChange<'_>) {
        for strict in &mut state.spread.strict {
            if strict.query.count(&mut strict.tally, change, cycle.cache.namespaces()) {
                strict.update_min_count();
            }
        }
    }

    fn pre_score(&self, cycle: &Cycle<'_>, state: &mut CycleState, nodes: &[u32]) -> bool {
        // Default constraints do not require nodes to have their topology keys.
        let (constraints, labelled) = if cycle.spec.spread.is_empty() {
            (Cow::Owned(defaults(cycle)), Vec::new())
        } else {
            let soft = constraints(cycle, Unsatisfiable::ScheduleAnyway);
            let labelled = topologies(&soft);
            (soft, labelled)
        };
        let tallies =
            constraints.iter().map(|constraint| cycle.cache.tally(&query(cycle, constraint, labelled.clone())));
        let tallies: Vec<Tally> = tallies.collect();
        let lacks = |slot: &u32| !labelled.is_empty() && tallies.iter().any(|tally| tally.at(*slot).is_none());
        state.spread.ignored = nodes.iter().copied().filter(lacks).collect();
        let soft = constraints.iter().zip(&tallies).map(|(constraint, tally)| {
            let domains = tally.domains_of(nodes.iter().copied().filter(|slot| !lacks(slot)));
            SoftConstraint {
                max_skew: constraint.max_skew,
                // Upstream's normalizing weight: it grows with the number of domains, as each holds fewer pods.
                weight: ((domains + 2) as f64).ln(),
                tally: tally.clone(),
            }
        });
        state.spread.soft = soft.collect();
        !constraints.is_empty()
    }

    fn score(&self, _cycle: &Cycle<'_>, state: &CycleState, node: &NodeInfo) -> i64 {
        let score_of = |soft: &SoftConstraint| {
            let count = soft.tally.at(node.slot);
            count.map_or(0.0, |count| f64::from(count) * soft.weight + (soft.max_skew - 1) as f64)
        };
        state.spread.soft.iter().map(score_of).sum::<f64>().round() as i64
    }

    fn normalize(&self, state: &CycleState, nodes: &[u32], scores: &mut [i64]) {
        let is_ignored: Vec<bool> = nodes.iter().map(|slot| state.spread.ignored.contains(slot)).collect();
        let counted = || scores.iter().zip(&is_ignored).filter(|(_, ignored)| !**ignored).map(|(score, _)| *score);
        let (min, max) = (counted().min().unwrap_or(0), counted().max().unwrap_or(0));
        for (score, ignored) in scores.iter_mut().zip(&is_ignored) {
            *score = match (ignored, max) {
                (true, _) => 0,
                (false, 0) => MAX_NODE_SCORE,
                (false, max) => MAX_NODE_SCORE * (max + min - *score) / max,
            };
        }
    }

    fn is_relevant(&self, change: &ClusterEvent<'_>) -> bool {
        !matches!(change, ClusterEvent::Storage | ClusterEvent::Claim(_) | ClusterEvent::Namespaces)
    }

    fn should_requeue(&self, pod: &PodInfo, change: &ClusterEvent<'_>, _cache: &Cache) -> bool {
        let Some(spec) = &pod.spec else { return false };
        let mut strict =
            spec.spread.iter().filter(|constraint| constraint.when_unsatisfiable == Unsatisfiable::DoNotSchedule);
        match change {
            ClusterEvent::PodAdded(other) | ClusterEvent::PodRemoved(other) => {
                other.namespace == pod.namespace && strict.any(|constraint| constraint.selector.matches(&other.labels))
            }
            ClusterEvent::NodeAdded(node) | ClusterEvent::NodeDeleted(node) => {
                strict.all(|constraint| node.labels.get(constraint.topology).is_some())
            }
            // Any label may decide whether the node counts, through the pod's node affinity.
            ClusterEvent::NodeUpdated { old, new } => old.labels != new.labels || old.taints != new.taints,
            ClusterEvent::Storage | ClusterEvent::Claim(_) | ClusterEvent::Namespaces => false,
        }
    }
}
