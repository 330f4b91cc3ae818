//! Two pods of a StatefulSet never run under one name.

use super::Invariant;
use crate::world::{Change, World};

/// The store cannot hold two pods with one name, but the previous pod's container may still run on an unreachable
/// machine.
pub(super) struct IdentityIsUnique;

impl Invariant for IdentityIsUnique {
    fn description(&self) -> &'static str {
        "the identity of a StatefulSet's pod is unique"
    }

    fn check_change(&mut self, world: &World, change: &Change) -> Result<(), String> {
        let pod = change.created().filter(|object| object.kind == "Pod");
        let Some(pod) = pod.filter(|pod| pod.controller().is_some_and(|owner| owner.kind == "StatefulSet")) else {
            return Ok(());
        };
        let key = (pod.metadata.namespace.clone(), pod.metadata.name.clone());
        let others = world.running.get(&key).into_iter().flatten().filter(|uid| **uid != pod.metadata.uid);
        match others.count() {
            0 => Ok(()),
            _ => Err(format!("{} was created while its predecessor is still running", pod.title())),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::invariants::testing::{History, deleted, pod};

    #[test]
    fn replacement_of_a_running_pod_is_reported() {
        let mut history = History::new(IdentityIsUnique);
        let mut first = pod("db-0", "db", "Running");
        first["metadata"]["ownerReferences"][0]["kind"] = "StatefulSet".into();
        let mut second = first.clone();
        second["metadata"]["uid"] = "second".into();
        history.assert_holds(first.clone());
        history.assert_holds(deleted(first));
        history.world.running.insert(("default".to_owned(), "db-0".to_owned()), ["uid-db-0".to_owned()].into());
        history.assert_violates(second, "Pod db-0 was created while its predecessor is still running");
    }
}
