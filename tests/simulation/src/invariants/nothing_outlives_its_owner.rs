//! An object is garbage collected once all its owners are gone.

use std::collections::HashSet;

use super::Invariant;
use crate::world::World;

pub(super) struct NothingOutlivesItsOwner;

impl Invariant for NothingOutlivesItsOwner {
    fn promise(&self) -> &'static str {
        "nothing owned outlives its owner"
    }

    fn settled(&self, world: &World) -> Result<(), String> {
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
    use crate::invariants::testing::{History, gone, pod, set};

    #[test]
    fn an_orphan_is_told() {
        let mut history = History::of(NothingOutlivesItsOwner);
        history.keeps(crate::invariants::testing::deployment("d", 1, 1, 1));
        history.keeps(set("s", 1, "d"));
        history.keeps(pod("a", "s", "Running"));
        history.is_settled();
        history.keeps(gone(set("s", 1, "d")));
        history.is_unsettled("Pod a still exists, but its owners are gone");
    }
}
