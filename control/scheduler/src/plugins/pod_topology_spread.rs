//! PodTopologySpread: spreads pods over topology domains such as zones and nodes.
//!
//! Spec: <https://kubernetes.io/docs/concepts/scheduling-eviction/topology-spread-constraints/>

use std::borrow::Cow;

use crate::cache::{Cache, Question, Tally};
use crate::framework::{Ahead, Change, Cycle, MOST, Plugin, Rejection, State};
use crate::model::{NodeInfo, PodGroup, PodInfo, RequiredNodes, Selector, SpreadConstraint, Unsatisfiable, hashed};

pub(crate) struct PodTopologySpread;

const SKEWED: &str = "node(s) didn't match pod topology spread constraints";
const UNLABELLED: &str = "node(s) didn't match pod topology spread constraints (missing required label)";

#[derive(Clone, Default)]
pub(crate) struct SpreadState {
    strict: Vec<Strict>,
    soft: Vec<Soft>,
    /// Feasible nodes that lack a constraint's topology key; they score zero.
    ignored: Vec<u32>,
}

/// A `DoNotSchedule` constraint.
#[derive(Clone)]
struct Strict {
    max_skew: i64,
    min_domains: usize,
    question: Question,
    tally: Tally,
    /// 1 if the pod matches its own selector, otherwise 0.
    own: i64,
    least: i64,
}

/// A `ScheduleAnyway` constraint.
#[derive(Clone)]
struct Soft {
    max_skew: i64,
    weight: f64,
    tally: Tally,
}

impl Strict {
    /// Recomputes the global minimum, which is 0 if there are fewer than `min_domains` domains.
    fn settle(&mut self) {
        let (mut domains, mut least) = (0, u32::MAX);
        for (_, count) in self.tally.domains() {
            domains += 1;
            least = least.min(count);
        }
        self.least = if domains < self.min_domains || domains == 0 { 0 } else { i64::from(least) };
    }
}

fn constraints<'a>(cycle: &Cycle<'a>, kind: Unsatisfiable) -> Cow<'a, [SpreadConstraint]> {
    let own = cycle.wants.spread.as_slice();
    if own.iter().all(|constraint| constraint.otherwise == kind) {
        return Cow::Borrowed(own);
    }
    Cow::Owned(own.iter().filter(|constraint| constraint.otherwise == kind).cloned().collect())
}

/// Returns the default constraints for a pod without any, if it belongs to a service or controller.
fn defaults(cycle: &Cycle<'_>) -> Vec<SpreadConstraint> {
    let peers = if cycle.profile.spread_by_default { cycle.cache.workloads.peers(cycle.pod) } else { None };
    let Some(selector) = peers else { return Vec::new() };
    let constraint = |topology: &str, max_skew: i64, selector: Selector| SpreadConstraint {
        topology: hashed(topology),
        max_skew,
        min_domains: 1,
        otherwise: Unsatisfiable::ScheduleAnyway,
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
fn question(cycle: &Cycle<'_>, constraint: &SpreadConstraint, labelled: Vec<u64>) -> Question {
    let wants = cycle.wants;
    Question {
        groups: vec![PodGroup::within(cycle.pod.namespace, constraint.selector.clone())],
        alive: true,
        topology: constraint.topology,
        labelled,
        required: if constraint.honour_affinity { wants.nodes.clone() } else { RequiredNodes::default() },
        tolerations: constraint.honour_taints.then(|| wants.tolerations.clone()),
    }
}

fn topologies(constraints: &[SpreadConstraint]) -> Vec<u64> {
    constraints.iter().map(|constraint| constraint.topology).collect()
}

impl Plugin for PodTopologySpread {
    fn name(&self) -> &'static str {
        "PodTopologySpread"
    }

    fn before_filter(&self, cycle: &Cycle<'_>, state: &mut State) -> Ahead {
        let constraints = constraints(cycle, Unsatisfiable::DoNotSchedule);
        let strict = |own: &SpreadConstraint| {
            let question = question(cycle, own, topologies(&constraints));
            let mut strict = Strict {
                max_skew: own.max_skew,
                min_domains: own.min_domains,
                tally: cycle.cache.tally(&question),
                question,
                own: i64::from(own.selector.matches(&cycle.pod.labels)),
                least: 0,
            };
            strict.settle();
            strict
        };
        state.spread.strict = constraints.iter().map(strict).collect();
        if constraints.is_empty() { Ahead::Skip } else { Ahead::Look }
    }

    fn filter(&self, _cycle: &Cycle<'_>, state: &State, node: &NodeInfo) -> Result<(), Rejection> {
        for constraint in &state.spread.strict {
            let Some(count) = constraint.tally.at(node.slot) else { return Err(Rejection::for_good(UNLABELLED)) };
            if i64::from(count) + constraint.own - constraint.least > constraint.max_skew {
                return Err(Rejection::for_now(SKEWED));
            }
        }
        Ok(())
    }

    fn moved(&self, cycle: &Cycle<'_>, state: &mut State, pod: &PodInfo, node: &NodeInfo, comes: bool) {
        for strict in &mut state.spread.strict {
            let place = (node.slot, &*node.facts);
            if strict.question.count(&mut strict.tally, pod, place, comes, cycle.cache.namespaces()) {
                strict.settle();
            }
        }
    }

    fn before_score(&self, cycle: &Cycle<'_>, state: &mut State, nodes: &[u32]) -> bool {
        // Default constraints do not require nodes to have their topology keys.
        let (constraints, labelled) = if cycle.wants.spread.is_empty() {
            (Cow::Owned(defaults(cycle)), Vec::new())
        } else {
            let own = constraints(cycle, Unsatisfiable::ScheduleAnyway);
            let labelled = topologies(&own);
            (own, labelled)
        };
        let tallies = constraints.iter().map(|own| cycle.cache.tally(&question(cycle, own, labelled.clone())));
        let tallies: Vec<Tally> = tallies.collect();
        let lacks = |slot: &u32| !labelled.is_empty() && tallies.iter().any(|tally| tally.at(*slot).is_none());
        state.spread.ignored = nodes.iter().copied().filter(lacks).collect();
        let soft = constraints.iter().zip(&tallies).map(|(constraint, tally)| {
            let domains = tally.domains_of(nodes.iter().copied().filter(|slot| !lacks(slot)));
            Soft {
                max_skew: constraint.max_skew,
                // Upstream's normalizing weight: it grows with the number of domains, as each holds fewer pods.
                weight: ((domains + 2) as f64).ln(),
                tally: tally.clone(),
            }
        });
        state.spread.soft = soft.collect();
        !constraints.is_empty()
    }

    fn score(&self, _cycle: &Cycle<'_>, state: &State, node: &NodeInfo) -> i64 {
        let of = |soft: &Soft| {
            let count = soft.tally.at(node.slot);
            count.map_or(0.0, |count| f64::from(count) * soft.weight + (soft.max_skew - 1) as f64)
        };
        state.spread.soft.iter().map(of).sum::<f64>().round() as i64
    }

    fn normalize(&self, state: &State, nodes: &[u32], scores: &mut [i64]) {
        let is_ignored: Vec<bool> = nodes.iter().map(|slot| state.spread.ignored.contains(slot)).collect();
        let counted = || scores.iter().zip(&is_ignored).filter(|(_, ignored)| !**ignored).map(|(score, _)| *score);
        let (least, most) = (counted().min().unwrap_or(0), counted().max().unwrap_or(0));
        for (score, ignored) in scores.iter_mut().zip(&is_ignored) {
            *score = match (ignored, most) {
                (true, _) => 0,
                (false, 0) => MOST,
                (false, most) => MOST * (most + least - *score) / most,
            };
        }
    }

    fn heeds(&self, change: &Change<'_>) -> bool {
        !matches!(change, Change::Storage | Change::Claim(_) | Change::Namespaces)
    }

    fn helps(&self, pod: &PodInfo, change: &Change<'_>, _cache: &Cache) -> bool {
        let Some(wants) = &pod.wants else { return false };
        let mut strict = wants.spread.iter().filter(|own| own.otherwise == Unsatisfiable::DoNotSchedule);
        match change {
            Change::PodCame(other) | Change::PodGone(other) => {
                other.namespace == pod.namespace && strict.any(|own| own.selector.matches(&other.labels))
            }
            Change::NodeCame(node) | Change::NodeGone(node) => {
                strict.all(|own| node.labels.get(own.topology).is_some())
            }
            Change::NodeChanged { old, new } => {
                strict.any(|own| old.labels.get(own.topology) != new.labels.get(own.topology))
                    || old.taints != new.taints
            }
            Change::Storage | Change::Claim(_) | Change::Namespaces => false,
        }
    }
}
