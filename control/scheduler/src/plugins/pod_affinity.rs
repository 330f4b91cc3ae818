//! InterPodAffinity: the affinity and anti-affinity of the incoming pod and of existing pods.
//!
//! Spec:
//! <https://kubernetes.io/docs/concepts/scheduling-eviction/assign-pod-node/#inter-pod-affinity-and-anti-affinity>

use std::sync::Arc;

use super::{CycleState, Plugin};
use crate::cache::{Cache, PodChange, Tally, TallyQuery, Topology};
use crate::framework::{ClusterEvent, Cycle, MAX_NODE_SCORE, PreFilterResult, Rejection};
use crate::model::{NodeInfo, PodGroup, PodInfo, Term};

pub(crate) struct InterPodAffinity;

/// A sum of weights or counts for each domain of a topology.
#[derive(Clone)]
struct ByDomain {
    key: u64,
    topology: Arc<Topology>,
    counts: Vec<i64>,
}

impl ByDomain {
    fn new(cycle: &Cycle<'_>, key: u64) -> Self {
        let topology = cycle.cache.topology(key);
        Self { key, counts: vec![0; topology.len()], topology }
    }

    fn add(&mut self, slot: u32, amount: i64) {
        if let Some(domain) = self.topology.domain(slot) {
            self.counts[domain] += amount;
        }
    }

    /// Returns the sum for the node's domain, or `None` if the node is in no domain.
    fn at(&self, slot: u32) -> Option<i64> {
        self.topology.domain(slot).map(|domain| self.counts[domain])
    }

    /// Adds `weight` for each pod in a tally of the same topology.
    fn add_all(&mut self, tally: &Tally, weight: i64) {
        tally.domains().for_each(|(domain, count)| self.counts[domain] += i64::from(count) * weight);
    }
}

/// Returns a query for the pods that are in all of these groups.
fn query(groups: Vec<PodGroup>, topology: u64) -> TallyQuery {
    TallyQuery { groups, topology, ..TallyQuery::default() }
}

/// Returns the entry for a topology key, creating it if missing.
fn entry<'a>(all: &'a mut Vec<ByDomain>, cycle: &Cycle<'_>, key: u64) -> &'a mut ByDomain {
    let at = all.iter().position(|sums| sums.key == key).unwrap_or_else(|| {
        all.push(ByDomain::new(cycle, key));
        all.len() - 1
    });
    &mut all[at]
}

/// The pods that match a term, counted per topology domain.
#[derive(Clone)]
struct AffinityMatches {
    query: TallyQuery,
    tally: Tally,
}

impl AffinityMatches {
    fn new(cycle: &Cycle<'_>, query: TallyQuery) -> Self {
        Self { tally: cycle.cache.tally(&query), query }
    }
}

#[derive(Clone, Default)]
pub(crate) struct PodAffinityState {
    /// For each required affinity term: the pods that match all such terms.
    affinity: Vec<AffinityMatches>,
    /// Whether the pod matches its own affinity terms, which lets the first pod of a group be scheduled.
    matches_self: bool,
    /// For each required anti-affinity term: the matching pods.
    anti_affinity: Vec<AffinityMatches>,
    /// Existing pods whose anti-affinity matches the incoming pod.
    existing_anti_affinity: Vec<ByDomain>,
    /// The summed weights of all preferred terms.
    scores: Vec<ByDomain>,
}

fn contains(cycle: &Cycle<'_>, term: &Term, pod: &PodInfo) -> bool {
    term.group.contains(pod.namespace, &pod.labels, cycle.cache.namespaces())
}

impl Plugin for InterPodAffinity {
    fn pre_filter(&self, cycle: &Cycle<'_>, state: &mut CycleState) -> PreFilterResult {
        let plugin_state = &mut state.pod_affinity;
        for (term, slots) in &cycle.cache.terms.anti_affinity {
            if contains(cycle, term, cycle.pod) {
                let counts = entry(&mut plugin_state.existing_anti_affinity, cycle, term.topology);
                slots.iter().for_each(|(slot, count)| counts.add(*slot, i64::from(*count)));
            }
        }
        if let Some(terms) = &cycle.pod.terms {
            let groups: Vec<PodGroup> = terms.affinity.iter().map(|term| term.group.clone()).collect();
            let near = terms.affinity.iter().map(|term| query(groups.clone(), term.topology));
            plugin_state.affinity = near.map(|query| AffinityMatches::new(cycle, query)).collect();
            plugin_state.matches_self = terms.affinity.iter().all(|term| contains(cycle, term, cycle.pod));
            let apart = terms.anti_affinity.iter().map(|term| query(vec![term.group.clone()], term.topology));
            plugin_state.anti_affinity = apart.map(|query| AffinityMatches::new(cycle, query)).collect();
        }
        if plugin_state.affinity.is_empty()
            && plugin_state.anti_affinity.is_empty()
            && plugin_state.existing_anti_affinity.is_empty()
        {
            return PreFilterResult::Skip;
        }
        PreFilterResult::Filter
    }

    fn filter(&self, _cycle: &Cycle<'_>, state: &CycleState, node: &NodeInfo) -> Result<(), Rejection> {
        let plugin_state = &state.pod_affinity;
        let met = plugin_state.affinity.iter().all(|near| near.tally.at(node.slot).is_some_and(|count| count > 0));
        if !met {
            let has_topology_keys = plugin_state.affinity.iter().all(|near| near.tally.at(node.slot).is_some());
            let no_matches =
                || plugin_state.affinity.iter().all(|near| near.tally.domains().all(|(_, count)| count == 0));
            if !(has_topology_keys && plugin_state.matches_self && no_matches()) {
                return Err(Rejection::unresolvable("node(s) didn't match pod affinity rules"));
            }
        }
        if plugin_state.anti_affinity.iter().any(|apart| apart.tally.at(node.slot).is_some_and(|count| count > 0)) {
            return Err(Rejection::unschedulable("node(s) didn't match pod anti-affinity rules"));
        }
        if plugin_state.existing_anti_affinity.iter().any(|counts| counts.at(node.slot).is_some_and(|count| count > 0))
        {
            return Err(Rejection::unschedulable("node(s) didn't satisfy existing pods anti-affinity rules"));
        }
        Ok(())
    }

    fn add_or_remove_pod(&self, cycle: &Cycle<'_>, state: &mut CycleState, change: PodChange<'_>) {
        let PodChange { pod, node, added } = change;
        let step = if added { 1 } else { -1 };
        let plugin_state = &mut state.pod_affinity;
        for matches in plugin_state.affinity.iter_mut().chain(&mut plugin_state.anti_affinity) {
            matches.query.count(&mut matches.tally, change, cycle.cache.namespaces());
        }
        for term in pod.terms.iter().flat_map(|terms| &terms.anti_affinity) {
            if contains(cycle, term, cycle.pod) {
                entry(&mut plugin_state.existing_anti_affinity, cycle, term.topology).add(node.slot, step);
            }
        }
    }

    fn pre_score(&self, cycle: &Cycle<'_>, state: &mut CycleState, _nodes: &[u32]) -> bool {
        let preferred = cycle.pod.terms.as_ref().map_or(&[][..], |terms| &terms.preferred);
        if preferred.is_empty() && cycle.cache.terms.has_no_scoring_terms() {
            return false;
        }
        let mut scores = Vec::new();
        for (weight, term) in preferred {
            let tally = cycle.cache.tally(&query(vec![term.group.clone()], term.topology));
            entry(&mut scores, cycle, term.topology).add_all(&tally, *weight);
        }
        let hard = cycle.profile.hard_affinity_weight;
        let near = cycle.cache.terms.affinity.iter().filter(|_| hard > 0).map(|(term, slots)| (hard, term, slots));
        let others = cycle.cache.terms.preferred.iter().map(|((weight, term), slots)| (*weight, term, slots));
        for (weight, term, slots) in near.chain(others) {
            if contains(cycle, term, cycle.pod) {
                let by_domain = entry(&mut scores, cycle, term.topology);
                slots.iter().for_each(|(slot, count)| by_domain.add(*slot, weight * i64::from(*count)));
            }
        }
        scores.retain(|sums| sums.counts.iter().any(|count| *count != 0));
        state.pod_affinity.scores = scores;
        !state.pod_affinity.scores.is_empty()
    }

    fn score(&self, _cycle: &Cycle<'_>, state: &CycleState, node: &NodeInfo) -> i64 {
        state.pod_affinity.scores.iter().filter_map(|sums| sums.at(node.slot)).sum()
    }

    fn normalize(&self, _state: &CycleState, _nodes: &[u32], scores: &mut [i64]) {
        let (min, max) = (scores.iter().min().copied().unwrap_or(0), scores.iter().max().copied().unwrap_or(0));
        for score in scores {
            *score = if max == min { 0 } else { MAX_NODE_SCORE * (*score - min) / (max - min) };
        }
    }

    fn is_relevant(&self, change: &ClusterEvent<'_>) -> bool {
        !matches!(change, ClusterEvent::Storage | ClusterEvent::Claim(_))
    }

    fn should_requeue(&self, pod: &PodInfo, change: &ClusterEvent<'_>, cache: &Cache) -> bool {
        let terms = pod.terms.as_deref();
        let near = terms.map_or(&[][..], |terms| &terms.affinity);
        let apart = terms.map_or(&[][..], |terms| &terms.anti_affinity);
        let selects =
            |term: &Term, other: &PodInfo| term.group.contains(other.namespace, &other.labels, cache.namespaces());
        match change {
            ClusterEvent::PodAdded(other) => near.iter().any(|term| selects(term, other)),
            ClusterEvent::PodRemoved(other) => {
                let theirs = other.terms.as_deref().map_or(&[][..], |terms| &terms.anti_affinity);
                // Once the last pod of a group has left, a pod that belongs to it may go anywhere.
                near.iter().chain(apart).any(|term| selects(term, other))
                    || theirs.iter().any(|term| selects(term, pod))
            }
            ClusterEvent::NodeAdded(node) => near.iter().all(|term| node.labels.get(term.topology).is_some()),
            ClusterEvent::NodeUpdated { old, new } => old.labels != new.labels,
            ClusterEvent::Namespaces | ClusterEvent::NodeDeleted(_) => true,
            ClusterEvent::Storage | ClusterEvent::Claim(_) => false,
        }
    }
}
