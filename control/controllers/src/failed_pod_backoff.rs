//! Backoff before a repeatedly failing pod is replaced.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

/// Delay after the second failure; doubles with each further one.
const INITIAL_BACKOFF: Duration = Duration::from_secs(1);
const MAX_BACKOFF: Duration = Duration::from_secs(15 * 60);

/// Tracks failures per key (an ordinal or a node). The first failed pod is replaced immediately. Clones share state.
#[derive(Clone, Debug, Default)]
pub(crate) struct FailedPodBackoff(Arc<Mutex<HashMap<String, Entry>>>);

#[derive(Debug)]
struct Entry {
    /// The last pod that failed under this key.
    uid: String,
    /// When it may be replaced.
    due: Instant,
    /// Backoff for the next failure.
    next: Duration,
}

impl FailedPodBackoff {
    /// Returns how long to wait before replacing this failed pod. The first call for a pod counts as a failure.
    pub(crate) fn remaining(&self, key: &str, uid: &str, now: Instant) -> Duration {
        let mut entries = self.0.lock();
        // Old entries restart their backoff anyway, so prune them when the map is large.
        if entries.len() > 1000 {
            entries.retain(|_, entry| now.saturating_duration_since(entry.due) <= 2 * MAX_BACKOFF);
        }
        let entry = entries.entry(key.to_owned()).or_insert_with(|| Entry {
            uid: uid.to_owned(),
            due: now,
            next: INITIAL_BACKOFF,
        });
        if entry.uid != uid {
            let fresh = now.saturating_duration_since(entry.due) > 2 * MAX_BACKOFF;
            let wait = if fresh { Duration::ZERO } else { entry.next };
            let next = if fresh { INITIAL_BACKOFF } else { (entry.next * 2).min(MAX_BACKOFF) };
            *entry = Entry { uid: uid.to_owned(), due: now + wait, next };
        }
        entry.due.saturating_duration_since(now)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn backoff_doubles_per_key() {
        let (backoff, start) = (FailedPodBackoff::default(), Instant::now());
        let second = Duration::from_secs(1);
        assert_eq!(backoff.remaining("node-1", "a", start), Duration::ZERO);
        assert_eq!(backoff.remaining("node-1", "a", start), Duration::ZERO, "the same pod is one failure");
        assert_eq!(backoff.remaining("node-1", "b", start), second);
        assert_eq!(backoff.remaining("node-1", "b", start + second), Duration::ZERO);
        assert_eq!(backoff.remaining("node-1", "c", start + second), 2 * second);
        assert_eq!(backoff.remaining("node-2", "d", start), Duration::ZERO, "another key");
        assert_eq!(backoff.remaining("node-1", "e", start + 3 * MAX_BACKOFF), Duration::ZERO, "the backoff has reset");
    }
}
