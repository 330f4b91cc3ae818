//! Preemption: evicts lower-priority pods so that an unschedulable pod fits.
//!
//! Spec: <https://kubernetes.io/docs/concepts/scheduling-eviction/pod-priority-preemption/>

use std::cmp::Reverse;
use std::sync::Arc;

use crate::framework::{Cycle, Rejection};
use crate::model::PodInfo;
use crate::schedule::{FitError, count_reasons, filter_with_nominated, simulate_pod};

/// Number of candidates to find: this percentage of the potential nodes, but at least the absolute minimum.
const MIN_CANDIDATE_PERCENT: usize = 10;
const MIN_CANDIDATES: usize = 100;

/// A preemption candidate: a node and the victims to evict from it.
pub(crate) struct Candidate {
    pub(crate) slot: u32,
    /// The victims, most important first.
    pub(crate) victims: Vec<Arc<PodInfo>>,
    /// Number of victims whose eviction violates a PodDisruptionBudget.
    pdb_violations: usize,
}

/// Why preemption selected no candidate.
pub(crate) enum PreemptionError {
    /// The pod is not eligible to preempt now; its nomination is kept.
    NotEligible(&'static str),
    /// Preemption cannot help on any node; the nomination is cleared.
    NoCandidate(String),
}

impl std::fmt::Display for PreemptionError {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::NotEligible(why) => f.write_str(why),
            Self::NoCandidate(why) => f.write_str(why),
        }
    }
}

/// Selects the preemption candidate with the lowest cost. `start` is the offset at which the search begins.
pub(crate) fn select_candidate(
    cycle: &Cycle<'_>,
    fit_error: &FitError,
    start: usize,
) -> Result<Candidate, PreemptionError> {
    check_eligible(cycle, fit_error)?;
    let potential_nodes: Vec<u32> = fit_error
        .rejections
        .iter()
        .filter(|rejection| !rejection.why.unresolvable)
        .map(|rejection| rejection.slot)
        .collect();
    let max_candidates = (potential_nodes.len() * MIN_CANDIDATE_PERCENT / 100).max(MIN_CANDIDATES);
    let mut candidates: Vec<Candidate> = Vec::new();
    let mut rejections: Vec<Rejection> = Vec::new();
    let start = start % potential_nodes.len().max(1);
    for slot in potential_nodes.iter().skip(start).chain(potential_nodes.iter().take(start)) {
        if candidates.len() >= max_candidates && candidates.iter().any(|candidate| candidate.pdb_violations == 0) {
            break;
        }
        match select_victims(cycle, fit_error, *slot) {
            Ok(candidate) => candidates.push(candidate),
            Err(why) => rejections.push(why),
        }
    }
    // Ties go to the first candidate; the start offset is already random.
    candidates.into_iter().min_by_key(cost).ok_or_else(|| {
        let unresolvable = fit_error.nodes - potential_nodes.len();
        PreemptionError::NoCandidate(explain(fit_error.nodes, unresolvable, &rejections))
    })
}

/// Checks whether the pod is eligible to preempt others.
fn check_eligible(cycle: &Cycle<'_>, fit_error: &FitError) -> Result<(), PreemptionError> {
    if cycle.spec.never_preempts {
        return Err(PreemptionError::NotEligible("not eligible due to preemptionPolicy=Never."));
    }
    let nominated = cycle.cache.nominated.node_of(&cycle.pod.key).and_then(|node| cycle.cache.nodes.slot_of(node));
    let Some(slot) = nominated else { return Ok(()) };
    // If the nominated node has become unresolvable, the pod may preempt on another node.
    if fit_error.rejections.iter().any(|rejection| rejection.slot == slot && rejection.why.unresolvable) {
        return Ok(());
    }
    let is_terminating_victim = |pod: &Arc<PodInfo>| pod.deleting && pod.preempted && pod.priority < cycle.pod.priority;
    if cycle.cache.node(slot).pods.iter().any(is_terminating_victim) {
        return Err(PreemptionError::NotEligible("not eligible due to a terminating pod on the nominated node."));
    }
    Ok(())
}

fn explain(nodes: usize, unresolvable: usize, rejections: &[Rejection]) -> String {
    let unhelpful = (unresolvable > 0).then(|| format!("{unresolvable} Preemption is not helpful for scheduling"));
    let texts = count_reasons(rejections.iter(), unhelpful);
    format!("0/{nodes} nodes are available: {}.", texts.join(", "))
}

/// Sort key that puts more important pods first.
fn importance(pod: &PodInfo) -> impl Ord + use<> {
    (Reverse(pod.priority), pod.start, pod.key.clone())
}

/// Selects the fewest and least important victims on a node, or returns why preemption does not help there.
fn select_victims(cycle: &Cycle<'_>, fit_error: &FitError, slot: u32) -> Result<Candidate, Rejection> {
    let filters = fit_error.filters;
    let node = cycle.cache.node(slot);
    let mut lower_priority: Vec<Arc<PodInfo>> =
        node.pods.iter().filter(|pod| pod.priority < cycle.pod.priority).cloned().collect();
    if lower_priority.is_empty() {
        return Err(Rejection::unschedulable("No preemption victims found for incoming pod"));
    }
    let (mut state, mut node) = (fit_error.state.clone(), node.clone());
    for pod in &lower_priority {
        simulate_pod(cycle, &mut state, filters, &mut node, pod, false);
    }
    filter_with_nominated(cycle, &state, filters, &node).map_err(|(_, why)| why)?;
    lower_priority.sort_by_cached_key(|pod| importance(pod));
    let pods: Vec<&PodInfo> = lower_priority.iter().map(AsRef::as_ref).collect();
    let violating = cycle.cache.budgets.violations(&pods);
    let (mut victims, mut pdb_violations) = (Vec::new(), 0);
    // Reprieve pods whose eviction would violate a PDB first, then the others, each in order of importance.
    for protected in [true, false] {
        for (pod, _) in lower_priority.iter().zip(&violating).filter(|(_, violates)| **violates == protected) {
            simulate_pod(cycle, &mut state, filters, &mut node, pod, true);
            if filter_with_nominated(cycle, &state, filters, &node).is_err() {
                simulate_pod(cycle, &mut state, filters, &mut node, pod, false);
                victims.push(Arc::clone(pod));
                pdb_violations += usize::from(protected);
            }
        }
    }
    victims.sort_by_cached_key(|pod| importance(pod));
    Ok(Candidate { slot, victims, pdb_violations })
}

/// Ranks a candidate by PDB violations, highest victim priority, sum of priorities, number of victims, and how long the
/// highest-priority victims have been running.
fn cost(candidate: &Candidate) -> impl Ord + use<> {
    let highest = candidate.victims.first().map_or(i32::MIN, |pod| pod.priority);
    let sum: i64 = candidate.victims.iter().map(|pod| i64::from(pod.priority) + i64::from(i32::MAX) + 1).sum();
    let longest = candidate.victims.iter().filter(|pod| pod.priority == highest).map(|pod| pod.start).min();
    (candidate.pdb_violations, highest, sum, candidate.victims.len(), Reverse(longest))
}
