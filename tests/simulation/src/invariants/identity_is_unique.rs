//! Two pods of a StatefulSet never run under one name.

use super::Invariant;
use crate::world::{Change, World};

/// The store cannot hold two pods with one name, but the previous pod's container may still run on an unreachable
/// machine.
pub(super) struct IdentityIsUnique;

impl Invariant for IdentityIsUnique {
    fn promise(&self) -> &'static str {
        "the identity of a StatefulSet's pod is unique"
    }

    fn changed(&mut self, world: &World, change: &Change) -> Result<(), String> {
        let pod = change.created().filter(|own| own.kind == "Pod");
        let Some(pod) = pod.filter(|pod| pod.controller().is_some_and(|owner| owner.kind == "StatefulSet")) else {
            return Ok(());
        };
        let place = (pod.metadata.namespace.clone(), pod.metadata.name.clone());
        let others = world.running.get(&place).into_iter().flatten().filter(|uid| **uid != pod.metadata.uid);
        match others.count() {
            0 => Ok(()),
            _ => Err(format!("{} was created while its predecessor is still running", pod.title())),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::invariants::testing::{History, gone, pod};

    #[test]
    fn a_pod_that_still_runs_somewhere_is_told() {
        let mut history = History::of(IdentityIsUnique);
        let mut first = pod("db-0", "db", "Running");
        first["metadata"]["ownerReferences"][0]["kind"] = "StatefulSet".into();
        let mut second = first.clone();
        second["metadata"]["uid"] = "second".into();
        history.keeps(first.clone());
        history.keeps(gone(first));
        history.world.running.insert(("default".to_owned(), "db-0".to_owned()), ["uid-db-0".to_owned()].into());
        history.breaks(second, "Pod db-0 was created while its predecessor is still running");
    }
}
