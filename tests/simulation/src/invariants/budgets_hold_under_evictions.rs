//! An eviction never violates a PodDisruptionBudget.

use std::collections::HashMap;

use super::Invariant;
use crate::world::{Change, Object, World};

/// Seconds for which a budget's status may miss pods lost by other means. Rollouts and deletions bypass the budget, and
/// its controller learns of them through a watch, as upstream.
const STATUS_LAG_SECONDS: u64 = 2;

/// When pods stopped being healthy other than by eviction, by UID.
#[derive(Default)]
pub(super) struct BudgetsHold(HashMap<String, u64>);

fn is_evicted(pod: &Object) -> bool {
    let conditions = &pod.status.conditions;
    pod.is_terminating()
        && conditions.iter().any(|condition| condition.reason == "EvictionByEvictionAPI" && condition.status == "True")
}

fn is_selected(budget: &Object, pod: &Object) -> bool {
    let labels = budget.spec.selector["matchLabels"].as_object();
    labels.is_some_and(|labels| {
        labels.iter().all(|(key, value)| pod.metadata.labels.get(key).map(String::as_str) == value.as_str())
    })
}

impl Invariant for BudgetsHold {
    fn description(&self) -> &'static str {
        "a disruption budget is never broken by an eviction"
    }

    fn check_change(&mut self, world: &World, change: &Change) -> Result<(), String> {
        let Some(before) = change.before.as_ref().filter(|object| object.kind == "Pod" && object.is_healthy()) else {
            return Ok(());
        };
        if world.profile.watches_are_slow || change.after.as_ref().is_some_and(Object::is_healthy) {
            return Ok(());
        }
        if !change.after.as_ref().is_some_and(is_evicted) {
            self.0.insert(before.metadata.uid.clone(), world.now);
            return Ok(());
        }
        for budget in world.of_kind("PodDisruptionBudget").filter(|budget| is_selected(budget, before)) {
            let Some(min_available) = budget.spec.min_available else { continue };
            let healthy = world.of_kind("Pod").filter(|pod| is_selected(budget, pod) && pod.is_healthy()).count();
            let unobserved = self.0.values().filter(|at| **at + STATUS_LAG_SECONDS >= world.now).count();
            if i64::try_from(healthy + unobserved).unwrap_or(i64::MAX) < min_available {
                let (budget, pod) = (budget.title(), before.title());
                return Err(format!("{budget} needs {min_available} pods, but {pod} was evicted and left {healthy}"));
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::invariants::testing::{History, named, pod};

    #[test]
    fn eviction_below_min_available_is_reported() {
        let mut history = History::new(BudgetsHold::default());
        let selector = json!({"matchLabels": {"app": "s"}});
        let spec = json!({"minAvailable": 2, "selector": selector});
        history.assert_holds(named(json!({"kind": "PodDisruptionBudget", "spec": spec}), "b"));
        let evicted = |name| {
            let mut pod = pod(name, "s", "Running");
            pod["metadata"]["deletionTimestamp"] = "2026-01-01T00:00:00Z".into();
            let condition = json!({"type": "DisruptionTarget", "status": "True", "reason": "EvictionByEvictionAPI"});
            pod["status"]["conditions"].as_array_mut().expect("a list").push(condition);
            pod
        };
        for name in ["a", "b", "c"] {
            history.assert_holds(pod(name, "s", "Running"));
        }
        history.assert_holds(evicted("a"));
        history.assert_violates(evicted("b"), "PodDisruptionBudget b needs 2 pods, but Pod b was evicted and left 1");
    }
}
