//! An object is garbage collected once all its owners are gone.

use std::collections::HashSet;

use super::Invariant;
use crate::world::World;

pub(super) struct NothingOutlivesItsOwner;

impl Invariant for NothingOutlivesItsOwner {
    fn description(&self) -> &'static str {
        "nothing owned outlives its owner"
    }

    fn check_converged(&self, world: &World) -> Result<(), String> {
        let all: HashSet<&str> = world.objects.values().map(|object| &*object.metadata.uid).collect();
        let orphan = world.objects.values().find(|object| {
            let owners = &object.metadata.owner_references;
            !owners.is_empty() && owners.iter().all(|owner| !all.contains(&*owner.uid))
        });
        orphan.map_or(Ok(()), |orphan| Err(format!("{} still exists, but its owners are gone", orphan.title())))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::invariants::testing::{History, deleted, pod, replica_set_object};

    #[test]
    fn orphan_is_reported() {
        let mut history = History::new(NothingOutlivesItsOwner);
        history.assert_holds(crate::invariants::testing::deployment("d", 1, 1, 1));
        history.assert_holds(replica_set_object("s", 1, "d"));
        history.assert_holds(pod("a", "s", "Running"));
        history.assert_converged();
        history.assert_holds(deleted(replica_set_object("s", 1, "d")));
        history.assert_unconverged("Pod a still exists, but its owners are gone");
    }
}
