//! An eviction never violates a PodDisruptionBudget.

use std::collections::HashMap;

use super::Invariant;
use crate::world::{Change, Object, World};

/// Seconds for which a budget's status may miss pods lost by other means. Rollouts and deletions bypass the budget, and
/// its controller learns of them through a watch, as upstream.
const LATE: u64 = 2;

/// When pods stopped being healthy other than by eviction, by UID.
#[derive(Default)]
pub(super) struct BudgetsHold(HashMap<String, u64>);

fn is_evicted(pod: &Object) -> bool {
    let conditions = &pod.status.conditions;
    pod.is_leaving() && conditions.iter().any(|own| own.reason == "EvictionByEvictionAPI" && own.status == "True")
}

fn is_selected(budget: &Object, pod: &Object) -> bool {
    let wanted = budget.spec.selector["matchLabels"].as_object();
    wanted.is_some_and(|wanted| {
        wanted.iter().all(|(key, value)| pod.metadata.labels.get(key).map(String::as_str) == value.as_str())
    })
}

impl Invariant for BudgetsHold {
    fn promise(&self) -> &'static str {
        "a disruption budget is never broken by an eviction"
    }

    fn changed(&mut self, world: &World, change: &Change) -> Result<(), String> {
        let Some(before) = change.before.as_ref().filter(|own| own.kind == "Pod" && own.is_healthy()) else {
            return Ok(());
        };
        if world.weather.watches_are_slow || change.after.as_ref().is_some_and(Object::is_healthy) {
            return Ok(());
        }
        if !change.after.as_ref().is_some_and(is_evicted) {
            self.0.insert(before.metadata.uid.clone(), world.now);
            return Ok(());
        }
        for budget in world.of_kind("PodDisruptionBudget").filter(|budget| is_selected(budget, before)) {
            let Some(least) = budget.spec.min_available else { continue };
            let healthy = world.of_kind("Pod").filter(|pod| is_selected(budget, pod) && pod.is_healthy()).count();
            let unheard = self.0.values().filter(|at| **at + LATE >= world.now).count();
            if i64::try_from(healthy + unheard).unwrap_or(i64::MAX) < least {
                let (budget, pod) = (budget.title(), before.title());
                return Err(format!("{budget} needs {least} pods, but {pod} was evicted and left {healthy}"));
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
    fn an_eviction_too_many_is_told() {
        let mut history = History::of(BudgetsHold::default());
        let selector = json!({"matchLabels": {"app": "s"}});
        let spec = json!({"minAvailable": 2, "selector": selector});
        history.keeps(named(json!({"kind": "PodDisruptionBudget", "spec": spec}), "b"));
        let evicted = |name| {
            let mut pod = pod(name, "s", "Running");
            pod["metadata"]["deletionTimestamp"] = "2026-01-01T00:00:00Z".into();
            let condition = json!({"type": "DisruptionTarget", "status": "True", "reason": "EvictionByEvictionAPI"});
            pod["status"]["conditions"].as_array_mut().expect("a list").push(condition);
            pod
        };
        for name in ["a", "b", "c"] {
            history.keeps(pod(name, "s", "Running"));
        }
        history.keeps(evicted("a"));
        history.breaks(evicted("b"), "PodDisruptionBudget b needs 2 pods, but Pod b was evicted and left 1");
    }
}
