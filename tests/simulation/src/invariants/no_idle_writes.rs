//! An idle cluster writes only leases, and node status every few minutes.

use super::Invariant;
use crate::world::{Change, World};

pub(super) struct NoIdleWrites;

impl Invariant for NoIdleWrites {
    fn description(&self) -> &'static str {
        "an idle cluster writes only leases and node status"
    }

    fn check_change(&mut self, world: &World, change: &Change) -> Result<(), String> {
        let object = change.object();
        let expected = match &*object.kind {
            "Lease" | "Node" => change.before.is_some() && change.after.is_some(),
            // Events expire.
            "Event" => change.after.is_none(),
            _ => false,
        };
        if world.idle && !expected { Err(format!("unexpected write: {}", object.summary())) } else { Ok(()) }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::invariants::testing::{History, named, pod};

    #[test]
    fn write_while_idle_is_reported() {
        let mut history = History::new(NoIdleWrites);
        let lease = named(json!({"kind": "Lease"}), "node-1");
        history.assert_holds(lease.clone());
        history.assert_holds(pod("a", "s", "Running"));
        history.world.idle = true;
        history.assert_holds(lease);
        history.assert_violates(pod("a", "s", "Running"), "unexpected write: Pod a on \"\" Running ready");
    }
}
