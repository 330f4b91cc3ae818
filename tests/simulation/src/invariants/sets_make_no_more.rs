//! A ReplicaSet never creates more pods than `replicas`.

use super::Invariant;
use crate::world::{Change, World};

/// A create whose response is lost may be repeated. In that case this holds only eventually, as upstream.
pub(super) struct SetsMakeNoMore;

impl Invariant for SetsMakeNoMore {
    fn promise(&self) -> &'static str {
        "a ReplicaSet creates no more pods than its replica count"
    }

    fn changed(&mut self, world: &World, change: &Change) -> Result<(), String> {
        let Some(pod) = change.created().filter(|own| own.kind == "Pod" && !world.weather.answers_are_lost) else {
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
    use crate::invariants::testing::{History, pod, set};

    #[test]
    fn one_too_many_is_told() {
        let mut history = History::of(SetsMakeNoMore);
        history.keeps(set("s", 2, "d"));
        history.keeps(pod("a", "s", "Running"));
        history.keeps(pod("b", "s", "Failed"));
        history.keeps(pod("c", "s", "Pending"));
        history.breaks(pod("d", "s", "Pending"), "ReplicaSet s has 2 desired replicas, but created pod number 3: Pod d");
    }
}
