//! Lease expiry. Deadlines are local to the proposer; an expiry is committed as an ordinary log entry.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::Instant;

use crate::command::Command;
use crate::engine::Consensus;
use crate::model::LeaseId;

/// Deadlines of all leases.
#[derive(Debug, Default)]
pub(crate) struct Deadlines {
    ends: Mutex<HashMap<LeaseId, (Instant, Duration)>>,
    changed: Notify,
}

impl Deadlines {
    /// Starts or restarts a lease's TTL.
    pub(crate) fn set(&self, id: LeaseId, ttl: Duration) {
        self.ends.lock().insert(id, (Instant::now() + ttl, ttl));
        self.changed.notify_one();
    }

    /// Restarts a lease's TTL. Returns false if the lease is unknown. The deadline only moves later, so the expiry task
    /// need not be woken.
    pub(crate) fn renew(&self, id: LeaseId) -> bool {
        let mut ends = self.ends.lock();
        let Some((end, ttl)) = ends.get_mut(&id) else { return false };
        *end = Instant::now() + *ttl;
        true
    }

    pub(crate) fn remove(&self, id: LeaseId) {
        self.ends.lock().remove(&id);
    }

    fn earliest(&self) -> Option<(Instant, LeaseId)> {
        let ends = self.ends.lock();
        ends.iter().map(|(id, (end, _))| (*end, *id)).min()
    }
}

/// Proposes the revocation of each lease at its deadline, and sleeps in between.
pub(crate) async fn expire(deadlines: Arc<Deadlines>, consensus: Arc<dyn Consensus>) {
    loop {
        let Some((end, id)) = deadlines.earliest() else {
            deadlines.changed.notified().await;
            continue;
        };
        tokio::select! {
            () = tokio::time::sleep_until(end) => {}
            () = deadlines.changed.notified() => continue,
        }
        // It may have been renewed while this task slept.
        if deadlines.earliest() != Some((end, id)) {
            continue;
        }
        if let Err(error) = consensus.propose(Command::Revoke { id }).await {
            tracing::warn!(
                lease = id,
                error = corten_base::chain(&error),
                "cannot revoke expired lease; retrying in 1s"
            );
            tokio::time::sleep(Duration::from_secs(1)).await;
            continue;
        }
        deadlines.remove(id);
    }
}
