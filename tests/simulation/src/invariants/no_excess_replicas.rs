//! A ReplicaSet never creates more pods than `replicas`.

use super::Invariant;
use crate::world::{Change, World};

/// A create whose response is lost may be repeated. In that case this holds only eventually, as upstream.
pub(super) struct NoExcessReplicas;

impl Invariant for NoExcessReplicas {
    fn description(&self) -> &'static str {
        "a ReplicaSet creates no more pods than its replica count"
    }

    fn check_change(&mut self, world: &World, change: &Change) -> Result<(), String> {
        let Some(pod) = change.created().filter(|object| object.kind == "Pod" && !world.profile.responses_are_lost)
        else {
            return Ok(());
        };
        let Some(set) = pod.controller().and_then(|owner| world.by_uid(&owner.uid)) else { return Ok(()) };
        // The controller may not have observed a scale-down yet.
        if set.kind != "ReplicaSet" || set.status.observed_generation < set.metadata.generation {
            return Ok(());
        }
        let active = world.controlled_by(set, "Pod").filter(|pod| pod.is_active()).count();
        if i64::try_from(active).unwrap_or(i64::MAX) > set.spec.replicas {
            return Err(format!(
                "{} has {} desired replicas, but created pod number {active}: {}",
                set.title(),
                set.spec.replicas,
                pod.title()
            ));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::invariants::testing::{History, pod, replica_set_object};

    #[test]
    fn excess_pod_is_reported() {
        let mut history = History::new(NoExcessReplicas);
        history.assert_holds(replica_set_object("s", 2, "d"));
        history.assert_holds(pod("a", "s", "Running"));
        history.assert_holds(pod("b", "s", "Failed"));
        history.assert_holds(pod("c", "s", "Pending"));
        history.assert_violates(
            pod("d", "s", "Pending"),
            "ReplicaSet s has 2 desired replicas, but created pod number 3: Pod d",
        );
    }
}
