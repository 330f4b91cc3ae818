//! An idle cluster writes only leases, and node status every few minutes.

use super::Invariant;
use crate::world::{Change, World};

pub(super) struct IdleIsIdle;

impl Invariant for IdleIsIdle {
    fn promise(&self) -> &'static str {
        "an idle cluster writes only leases and node status"
    }

    fn changed(&mut self, world: &World, change: &Change) -> Result<(), String> {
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
    fn a_write_is_told() {
        let mut history = History::of(IdleIsIdle);
        let lease = named(json!({"kind": "Lease"}), "node-1");
        history.keeps(lease.clone());
        history.keeps(pod("a", "s", "Running"));
        history.world.idle = true;
        history.keeps(lease);
        history.breaks(pod("a", "s", "Running"), "unexpected write: Pod a on \"\" Running ready");
    }
}
