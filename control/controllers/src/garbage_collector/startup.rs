//! Tracks the groups and kinds whose objects are not in the graph yet.
//!
//! An owner's finalizers wait for them, because a dependent that is missed by orphan deletion would be deleted later.
//! The wait is bounded, as upstream, so that a broken API delays other kinds only once.

use std::collections::{HashMap, HashSet};
use std::time::Duration;

use tokio::time::Instant;

const SYNC_TIMEOUT: Duration = Duration::from_secs(30);

/// Something that has not completed yet.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) enum Step {
    /// Discovery of a group.
    Discovery(String),
    /// The first list of a resource, by group and plural name.
    List(String, String),
}

#[derive(Debug, Default)]
pub(super) struct Startup {
    deadlines: HashMap<Step, Instant>,
    /// UIDs of the waiting owners.
    waiting: HashSet<String>,
}

impl Startup {
    /// Starts a step. Repeating an incomplete one does not extend its deadline.
    pub(super) fn begin(&mut self, step: Step, now: Instant) {
        self.deadlines.entry(step).or_insert(now + SYNC_TIMEOUT);
    }

    /// Completes a step, and returns the owners that no longer need to wait.
    pub(super) fn complete(&mut self, step: &Step, now: Instant) -> Vec<String> {
        self.deadlines.remove(step);
        if self.remaining(now).is_some() { Vec::new() } else { std::mem::take(&mut self.waiting).into_iter().collect() }
    }

    /// Returns how long an owner has to wait before it checks again, if at all.
    pub(super) fn delay(&mut self, owner: &str, now: Instant) -> Option<Duration> {
        let remaining = self.remaining(now);
        if remaining.is_some() {
            self.waiting.insert(owner.to_owned());
        } else {
            self.waiting.remove(owner);
        }
        remaining
    }

    fn remaining(&self, now: Instant) -> Option<Duration> {
        self.deadlines.values().filter(|deadline| **deadline > now).min().map(|deadline| *deadline - now)
    }
}
