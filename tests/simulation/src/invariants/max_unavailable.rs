//! A rollout never leaves fewer pods available than `maxUnavailable` allows.

use std::collections::HashMap;

use super::Invariant;
use super::generations::Generations;
use crate::world::{Change, World};

/// Not checked when machines fail or users delete pods. The check starts only once enough pods are available and the
/// Deployment's status reflects it.
#[derive(Default)]
pub(super) struct MaxUnavailable {
    generations: Generations,
    /// Minimum availability that each Deployment has reached and must keep, by UID.
    reached: HashMap<String, i64>,
    /// Whether a node was marked not ready, for example because its lease renewal was seen late. Its pods then count as
    /// unready.
    node_was_lost: bool,
}

impl Invariant for MaxUnavailable {
    fn description(&self) -> &'static str {
        "a rollout never leaves fewer pods than maxUnavailable allows"
    }

    fn check_change(&mut self, world: &World, change: &Change) -> Result<(), String> {
        let object = change.object();
        if object.kind == "Deployment" {
            self.generations.record(change);
        }
        let was_ready = change.before.as_ref().is_some_and(|before| before.has_condition("Ready"));
        self.node_was_lost |= object.kind == "Node" && was_ready && !object.has_condition("Ready");
        if world.profile.pods_are_lost || self.node_was_lost || !["Deployment", "Pod"].contains(&&*object.kind) {
            return Ok(());
        }
        for deployment in world.of_kind("Deployment") {
            if deployment.is_terminating() {
                continue;
            }
            let available = world.pods_of(deployment).into_iter().filter(|pod| pod.is_healthy()).count();
            let available = i64::try_from(available).unwrap_or(i64::MAX);
            let min_available = |bounds: super::generations::ReplicaBounds| bounds.replicas - bounds.unavailable;
            let min_available = self.generations.bounds(deployment).map(min_available).min().unwrap_or(0);
            let reached = self.reached.entry(deployment.metadata.uid.clone()).or_default();
            if available < min_available.min(*reached) {
                let title = deployment.title();
                return Err(format!("{title} may not go below {min_available} available pods, but has {available}"));
            }
            *reached = if available.min(deployment.status.available_replicas) >= min_available {
                min_available
            } else {
                (*reached).min(min_available)
            };
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::invariants::testing::{History, deleted, deployment, pod, replica_set_object};

    #[test]
    fn drop_below_the_reached_minimum_is_reported() {
        let mut history = History::new(MaxUnavailable::default());
        let mut available = deployment("d", 3, 0, 1);
        available["status"]["availableReplicas"] = 3.into();
        history.assert_holds(available);
        history.assert_holds(replica_set_object("s", 3, "d"));
        for name in ["a", "b", "c"] {
            history.assert_holds(pod(name, "s", "Running"));
        }
        history.assert_holds(deleted(pod("a", "s", "Running")));
        history.assert_violates(
            deleted(pod("b", "s", "Running")),
            "Deployment d may not go below 2 available pods, but has 1",
        );
    }
}
