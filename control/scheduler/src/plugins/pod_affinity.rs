//! InterPodAffinity: the affinity and anti-affinity of the incoming pod and of existing pods.
//!
//! Spec: <https://kubernetes.io/docs/concepts/scheduling-eviction/assign-pod-node/#inter-pod-affinity-and-anti-affinity>

use std::sync::Arc;

use crate::cache::{Cache, NOWHERE, Question, Tally, Topology};
use crate::framework::{Ahead, Change, Cycle, MOST, Plugin, Rejection, State};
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
    fn of(cycle: &Cycle<'_>, key: u64) -> Self {
        let topology = cycle.cache.topology(key);
        Self { key, counts: vec![0; topology.len()], topology }
    }

    fn add(&mut self, slot: u32, amount: i64) {
        let domain = self.topology.domain(slot);
        if domain != NOWHERE {
            self.counts[domain as usize] += amount;
        }
    }

    /// Returns the sum for the node's domain, or `None` if the node is in no domain.
    fn at(&self, slot: u32) -> Option<i64> {
        let domain = self.topology.domain(slot);
        (domain != NOWHERE).then(|| self.counts[domain as usize])
    }

    /// Adds `weight` for each pod in a tally of the same topology.
    fn add_all(&mut self, tally: &Tally, weight: i64) {
        tally.domains().for_each(|(domain, count)| self.counts[domain] += i64::from(count) * weight);
    }
}

/// Returns a query for the pods that are in all of these groups.
fn question(groups: Vec<PodGroup>, topology: u64) -> Question {
    Question { groups, topology, ..Question::default() }
}

/// Returns the entry for a topology key, creating it if missing.
fn entry<'a>(all: &'a mut Vec<ByDomain>, cycle: &Cycle<'_>, key: u64) -> &'a mut ByDomain {
    let at = all.iter().position(|own| own.key == key).unwrap_or_else(|| {
        all.push(ByDomain::of(cycle, key));
        all.len() - 1
    });
    &mut all[at]
}

/// The pods that match a term, counted per topology domain.
#[derive(Clone)]
struct Company {
    question: Question,
    tally: Tally,
}

impl Company {
    fn of(cycle: &Cycle<'_>, question: Question) -> Self {
        Self { tally: cycle.cache.tally(&question), question }
    }

    fn moved(&mut self, cycle: &Cycle<'_>, pod: &PodInfo, node: &NodeInfo, comes: bool) {
        let place = (node.slot, &*node.facts);
        self.question.count(&mut self.tally, pod, place, comes, cycle.cache.namespaces());
    }
}

#[derive(Clone, Default)]
pub(crate) struct PodAffinityState {
    /// For each required affinity term: the pods that match all such terms.
    near: Vec<Company>,
    /// Whether the pod matches its own affinity terms, which lets the first pod of a group be scheduled.
    is_own_company: bool,
    /// For each required anti-affinity term: the matching pods.
    apart: Vec<Company>,
    /// Existing pods whose anti-affinity matches the incoming pod.
    unwelcome: Vec<ByDomain>,
    /// The summed weights of all preferred terms.
    scores: Vec<ByDomain>,
}

fn contains(cycle: &Cycle<'_>, term: &Term, pod: &PodInfo) -> bool {
    term.group.contains(pod.namespace, &pod.labels, cycle.cache.namespaces())
}

impl Plugin for InterPodAffinity {
    fn name(&self) -> &'static str {
        "InterPodAffinity"
    }

    fn before_filter(&self, cycle: &Cycle<'_>, state: &mut State) -> Ahead {
        let own = &mut state.pod_affinity;
        for (term, places) in &cycle.cache.terms().apart {
            if contains(cycle, term, cycle.pod) {
                let unwelcome = entry(&mut own.unwelcome, cycle, term.topology);
                places.iter().for_each(|(slot, count)| unwelcome.add(*slot, i64::from(*count)));
            }
        }
        if let Some(terms) = &cycle.pod.terms {
            let groups: Vec<PodGroup> = terms.near.iter().map(|term| term.group.clone()).collect();
            let near = terms.near.iter().map(|term| question(groups.clone(), term.topology));
            own.near = near.map(|question| Company::of(cycle, question)).collect();
            own.is_own_company = terms.near.iter().all(|term| contains(cycle, term, cycle.pod));
            let apart = terms.apart.iter().map(|term| question(vec![term.group.clone()], term.topology));
            own.apart = apart.map(|question| Company::of(cycle, question)).collect();
        }
        if own.near.is_empty() && own.apart.is_empty() && own.unwelcome.is_empty() {
            return Ahead::Skip;
        }
        Ahead::Look
    }

    fn filter(&self, _cycle: &Cycle<'_>, state: &State, node: &NodeInfo) -> Result<(), Rejection> {
        let own = &state.pod_affinity;
        let met = own.near.iter().all(|near| near.tally.at(node.slot).is_some_and(|count| count > 0));
        if !met {
            let placed = own.near.iter().all(|near| near.tally.at(node.slot).is_some());
            let nobody = || own.near.iter().all(|near| near.tally.domains().all(|(_, count)| count == 0));
            if !(placed && own.is_own_company && nobody()) {
                return Err(Rejection::for_good("node(s) didn't match pod affinity rules"));
            }
        }
        if own.apart.iter().any(|apart| apart.tally.at(node.slot).is_some_and(|count| count > 0)) {
            return Err(Rejection::for_now("node(s) didn't match pod anti-affinity rules"));
        }
        if own.unwelcome.iter().any(|own| own.at(node.slot).is_some_and(|count| count > 0)) {
            return Err(Rejection::for_now("node(s) didn't satisfy existing pods anti-affinity rules"));
        }
        Ok(())
    }

    fn moved(&self, cycle: &Cycle<'_>, state: &mut State, pod: &PodInfo, node: &NodeInfo, comes: bool) {
        let step = if comes { 1 } else { -1 };
        let own = &mut state.pod_affinity;
        own.near.iter_mut().chain(&mut own.apart).for_each(|company| company.moved(cycle, pod, node, comes));
        for term in pod.terms.iter().flat_map(|terms| &terms.apart) {
            if contains(cycle, term, cycle.pod) {
                entry(&mut own.unwelcome, cycle, term.topology).add(node.slot, step);
            }
        }
    }

    fn before_score(&self, cycle: &Cycle<'_>, state: &mut State, _nodes: &[u32]) -> bool {
        let preferred = cycle.pod.terms.as_ref().map_or(&[][..], |terms| &terms.preferred);
        if preferred.is_empty() && cycle.cache.terms().weighs_nothing() {
            return false;
        }
        let mut scores = Vec::new();
        for (weight, term) in preferred {
            let tally = cycle.cache.tally(&question(vec![term.group.clone()], term.topology));
            entry(&mut scores, cycle, term.topology).add_all(&tally, *weight);
        }
        let hard = cycle.profile.hard_affinity_weight;
        let near = cycle.cache.terms().near.iter().filter(|_| hard > 0).map(|(term, places)| (hard, term, places));
        let others = cycle.cache.terms().preferred.iter().map(|((weight, term), places)| (*weight, term, places));
        for (weight, term, places) in near.chain(others) {
            if contains(cycle, term, cycle.pod) {
                let by_domain = entry(&mut scores, cycle, term.topology);
                places.iter().for_each(|(slot, count)| by_domain.add(*slot, weight * i64::from(*count)));
            }
        }
        scores.retain(|own| own.counts.iter().any(|count| *count != 0));
        state.pod_affinity.scores = scores;
        !state.pod_affinity.scores.is_empty()
    }

    fn score(&self, _cycle: &Cycle<'_>, state: &State, node: &NodeInfo) -> i64 {
        state.pod_affinity.scores.iter().filter_map(|own| own.at(node.slot)).sum()
    }

    fn normalize(&self, _state: &State, _nodes: &[u32], scores: &mut [i64]) {
        let (least, most) = (scores.iter().min().copied().unwrap_or(0), scores.iter().max().copied().unwrap_or(0));
        for score in scores {
            *score = if most == least { 0 } else { MOST * (*score - least) / (most - least) };
        }
    }

    fn heeds(&self, change: &Change<'_>) -> bool {
        !matches!(change, Change::Storage | Change::Claim(_) | Change::NodeGone(_))
    }

    fn helps(&self, pod: &PodInfo, change: &Change<'_>, cache: &Cache) -> bool {
        let terms = pod.terms.as_deref();
        let near = terms.map_or(&[][..], |terms| &terms.near);
        let apart = terms.map_or(&[][..], |terms| &terms.apart);
        let means =
            |term: &Term, other: &PodInfo| term.group.contains(other.namespace, &other.labels, cache.namespaces());
        match change {
            Change::PodCame(other) => near.iter().any(|term| means(term, other)),
            Change::PodGone(other) => {
                let theirs = other.terms.as_deref().map_or(&[][..], |terms| &terms.apart);
                apart.iter().any(|term| means(term, other)) || theirs.iter().any(|term| means(term, pod))
            }
            Change::NodeCame(node) => near.iter().all(|term| node.labels.get(term.topology).is_some()),
            Change::NodeChanged { old, new } => old.labels != new.labels,
            Change::Namespaces => true,
            Change::NodeGone(_) | Change::Storage | Change::Claim(_) => false,
        }
    }
}
