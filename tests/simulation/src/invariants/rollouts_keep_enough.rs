//! A rollout never leaves fewer pods available than `maxUnavailable` allows.

use std::collections::HashMap;

use super::Invariant;
use super::generations::Generations;
use crate::world::{Change, World};

/// Not checked when machines fail or users delete pods. The check starts only once enough pods are available and the
/// Deployment's status reflects it.
#[derive(Default)]
pub(super) struct RolloutsKeepEnough {
    generations: Generations,
    /// Minimum availability that each Deployment has reached and must keep, by UID.
    reached: HashMap<String, i64>,
    /// Whether a node was marked not ready, for example because its lease renewal was seen late. Its pods then count as
    /// unready.
    node_was_lost: bool,
}

impl Invariant for RolloutsKeepEnough {
    fn promise(&self) -> &'static str {
        "a rollout never leaves fewer pods than maxUnavailable allows"
    }

    fn changed(&mut self, world: &World, change: &Change) -> Result<(), String> {
        let object = change.object();
        if object.kind == "Deployment" {
            self.generations.note(change);
        }
        let was_ready = change.before.as_ref().is_some_and(|before| before.is("Ready"));
        self.node_was_lost |= object.kind == "Node" && was_ready && !object.is("Ready");
        if world.weather.pods_are_lost || self.node_was_lost || !["Deployment", "Pod"].contains(&&*object.kind) {
            return Ok(());
        }
        for deployment in world.of_kind("Deployment") {
            if deployment.is_leaving() {
                continue;
            }
            let available = world.pods_of(deployment).into_iter().filter(|pod| pod.is_healthy()).count();
            let available = i64::try_from(available).unwrap_or(i64::MAX);
            let least = |wanted: super::generations::Wanted| wanted.replicas - wanted.unavailable;
            let least = self.generations.of(deployment).map(least).min().unwrap_or(0);
            let reached = self.reached.entry(deployment.metadata.uid.clone()).or_default();
            if available < least.min(*reached) {
                let title = deployment.title();
                return Err(format!("{title} may not go below {least} available pods, but has {available}"));
            }
            *reached = if available.min(deployment.status.available_replicas) >= least {
                least
            } else {
                (*reached).min(least)
            };
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::invariants::testing::{History, deployment, gone, pod, set};

    #[test]
    fn one_too_few_is_told_once_there_were_enough() {
        let mut history = History::of(RolloutsKeepEnough::default());
        let mut knowing = deployment("d", 3, 0, 1);
        knowing["status"]["availableReplicas"] = 3.into();
        history.keeps(knowing);
        history.keeps(set("s", 3, "d"));
        for name in ["a", "b", "c"] {
            history.keeps(pod(name, "s", "Running"));
        }
        history.keeps(gone(pod("a", "s", "Running")));
        history.breaks(gone(pod("b", "s", "Running")), "Deployment d may not go below 2 available pods, but has 1");
    }
}
