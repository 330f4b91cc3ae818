//! Index of assigned pods' affinity terms, with the nodes that those pods are on. Pods of one workload share terms, so
//! the index is small.

use crate::model::{HashMap, PodInfo, Term};

/// Number of pods with a term, by node slot.
pub(crate) type PodsBySlot = HashMap<u32, u32>;

#[derive(Default)]
pub(crate) struct TermIndex {
    /// Required affinity terms.
    pub(crate) affinity: HashMap<Term, PodsBySlot>,
    /// Required anti-affinity terms.
    pub(crate) anti_affinity: HashMap<Term, PodsBySlot>,
    /// Preferred terms by weight: positive for affinity, negative for anti-affinity.
    pub(crate) preferred: HashMap<(i64, Term), PodsBySlot>,
}

impl TermIndex {
    pub(super) fn count(&mut self, pod: &PodInfo, slot: u32, added: bool) {
        let Some(terms) = &pod.terms else { return };
        terms.affinity.iter().for_each(|term| change(&mut self.affinity, term, slot, added));
        terms.anti_affinity.iter().for_each(|term| change(&mut self.anti_affinity, term, slot, added));
        terms.preferred.iter().for_each(|term| change(&mut self.preferred, term, slot, added));
    }

    /// Whether no pod has a term that affects scoring.
    pub(crate) fn has_no_scoring_terms(&self) -> bool {
        self.affinity.is_empty() && self.preferred.is_empty()
    }
}

fn change<K: Clone + Eq + std::hash::Hash>(index: &mut HashMap<K, PodsBySlot>, key: &K, slot: u32, added: bool) {
    if added {
        let slots = match index.get_mut(key) {
            Some(slots) => slots,
            None => index.entry(key.clone()).or_default(),
        };
        *slots.entry(slot).or_default() += 1;
        return;
    }
    let Some(slots) = index.get_mut(key) else { return };
    if let Some(count) = slots.get_mut(&slot) {
        *count -= 1;
        if *count == 0 {
            slots.remove(&slot);
        }
    }
    if slots.is_empty() {
        index.remove(key);
    }
}
