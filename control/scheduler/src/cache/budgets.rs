//! PodDisruptionBudgets, which preemption avoids violating.

use std::collections::BTreeMap;

use corten_client::Key;

use crate::model::{PodInfo, Selector};

/// A PodDisruptionBudget.
pub(crate) struct Budget {
    pub(crate) namespace: u64,
    pub(crate) selector: Selector,
    pub(crate) allowed: i32,
    /// Pods whose disruption is in progress and already counted.
    pub(crate) disrupted: Vec<String>,
}

#[derive(Default)]
pub(crate) struct Budgets(BTreeMap<Key, Budget>);

impl Budgets {
    pub(crate) fn set(&mut self, key: Key, budget: Option<Budget>) {
        match budget {
            Some(budget) => drop(self.0.insert(key, budget)),
            None => drop(self.0.remove(&key)),
        }
    }

    /// Returns, for each pod, whether evicting it after the preceding ones would violate a budget.
    pub(crate) fn violations(&self, pods: &[&PodInfo]) -> Vec<bool> {
        if self.0.is_empty() {
            return vec![false; pods.len()];
        }
        let mut remaining: Vec<(&Budget, i32)> = self.0.values().map(|budget| (budget, budget.allowed)).collect();
        let violates = |pod: &&PodInfo| {
            let mut violates = false;
            for (budget, allowed) in &mut remaining {
                let covers = budget.namespace == pod.namespace
                    && budget.selector.matches(&pod.labels)
                    && !budget.disrupted.contains(&pod.key.name);
                if covers {
                    *allowed -= 1;
                    violates |= *allowed < 0;
                }
            }
            violates
        };
        pods.iter().map(violates).collect()
    }
}
