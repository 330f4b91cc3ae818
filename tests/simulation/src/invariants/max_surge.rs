//! A rollout never requests more replicas than `maxSurge` allows.

use super::Invariant;
use super::generations::Generations;
use crate::world::{Change, World};

/// Behaviour: `NewRSNewReplicas` in pkg/controller/deployment/util of Kubernetes v1.36.
#[derive(Default)]
pub(super) struct MaxSurge(Generations);

impl Invariant for MaxSurge {
    fn description(&self) -> &'static str {
        "a rollout never requests more pods than maxSurge allows"
    }

    fn check_change(&mut self, world: &World, change: &Change) -> Result<(), String> {
        let object = change.object();
        match &*object.kind {
            "Deployment" => self.0.record(change),
            // Scaling down is always allowed.
            "ReplicaSet" if change.after.is_some() => {
                let before = change.before.as_ref().map_or(0, |before| before.spec.replicas);
                let owner = object.controller().and_then(|owner| world.by_uid(&owner.uid));
                let Some(deployment) = owner.filter(|_| object.spec.replicas > before) else { return Ok(()) };
                let total: i64 = world.controlled_by(deployment, "ReplicaSet").map(|set| set.spec.replicas).sum();
                let limit =
                    self.0.bounds(deployment).map(|bounds| bounds.replicas + bounds.surge).max().unwrap_or(i64::MAX);
                if total > limit {
                    let (title, set) = (deployment.title(), object.title());
                    return Err(format!(
                        "{title} may have {limit} pods, but with {set} its ReplicaSets request {total}"
                    ));
                }
            }
            _ => {}
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::invariants::testing::{History, deployment, owned};

    #[test]
    fn exceeding_max_surge_is_reported() {
        let mut history = History::new(MaxSurge::default());
        let set =
            |name: &str, replicas: i64| owned(json!({"kind": "ReplicaSet", "spec": {"replicas": replicas}}), name, "d");
        history.assert_holds(deployment("d", 3, 1, 0));
        history.assert_holds(set("old", 3));
        history.assert_holds(set("new", 1));
        history.assert_violates(
            set("new", 2),
            "Deployment d may have 4 pods, but with ReplicaSet new its ReplicaSets request 5",
        );
    }
}
