//! Lease expiry. Only the leader's deadlines count: it handles all renewals, and commits an expiry as an ordinary
//! command. A new leader gives every lease its full TTL.

use std::collections::{BTreeSet, HashMap};
use std::convert::Infallible;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::Instant;

use crate::machine::StateMachine;
use crate::model::LeaseId;

/// Maximum number of leases that are revoked together.
const MAX_BATCH: usize = 256;
/// Pause after a revocation failed.
const RETRY_DELAY: Duration = Duration::from_millis(500);

/// Deadlines of all leases.
#[derive(Debug, Default)]
pub(crate) struct Deadlines {
    timers: Mutex<Timers>,
    changed: Notify,
}

#[derive(Debug, Default)]
struct Timers {
    /// Each lease's deadline and TTL.
    by_id: HashMap<LeaseId, (Instant, Duration)>,
    by_deadline: BTreeSet<(Instant, LeaseId)>,
    /// The term in which the TTLs were last restarted.
    term: u64,
}

impl Timers {
    fn set(&mut self, id: LeaseId, ttl: Duration) {
        self.remove(id);
        let deadline = Instant::now() + ttl;
        self.by_id.insert(id, (deadline, ttl));
        self.by_deadline.insert((deadline, id));
    }

    fn remove(&mut self, id: LeaseId) {
        if let Some((deadline, _)) = self.by_id.remove(&id) {
            self.by_deadline.remove(&(deadline, id));
        }
    }
}

impl Deadlines {
    pub(crate) fn set(&self, id: LeaseId, ttl: Duration) {
        self.timers.lock().set(id, ttl);
        self.changed.notify_one();
    }

    pub(crate) fn remove(&self, id: LeaseId) {
        self.timers.lock().remove(id);
    }

    /// Starts the TTLs of a state's leases, and forgets all others.
    pub(crate) fn replace(&self, machine: &StateMachine) {
        let mut timers = Timers::default();
        machine.leases.iter().for_each(|(id, lease)| timers.set(*id, Duration::from_millis(lease.ttl_millis)));
        *self.timers.lock() = timers;
        self.changed.notify_one();
    }

    /// Restarts all TTLs, once in each term.
    pub(crate) fn lead(&self, term: u64) {
        let mut timers = self.timers.lock();
        if std::mem::replace(&mut timers.term, term) != term {
            timers.by_id.clone().into_iter().for_each(|(id, (_, ttl))| timers.set(id, ttl));
        }
    }

    /// Returns the time that a lease has left, after restarting its TTL if `renew` is set. A lease that is past its
    /// deadline cannot be renewed, because its revocation may be under way.
    pub(crate) fn remaining(&self, id: LeaseId, renew: bool) -> Option<Duration> {
        let mut timers = self.timers.lock();
        let (deadline, ttl) = *timers.by_id.get(&id)?;
        let left = deadline.checked_duration_since(Instant::now()).filter(|left| !left.is_zero())?;
        if renew {
            timers.set(id, ttl);
        }
        Some(if renew { ttl } else { left })
    }

    /// Calls `revoke` for leases at their deadlines, and sleeps in between.
    pub(crate) async fn expire<F: Future<Output = ()>>(&self, revoke: impl Fn(Vec<LeaseId>) -> F) -> Infallible {
        loop {
            let (due, next) = self.due();
            if let Some(&first) = due.first() {
                revoke(due).await;
                if self.due().0.first() == Some(&first) {
                    tokio::time::sleep(RETRY_DELAY).await;
                }
            } else if let Some(next) = next {
                let _ = tokio::time::timeout_at(next, self.changed.notified()).await;
            } else {
                self.changed.notified().await;
            }
        }
    }

    /// Returns leases that have expired, and the earliest deadline.
    fn due(&self) -> (Vec<LeaseId>, Option<Instant>) {
        let (timers, now) = (self.timers.lock(), Instant::now());
        let due = timers.by_deadline.iter().take_while(|(deadline, _)| *deadline <= now).take(MAX_BATCH);
        (due.map(|(_, id)| *id).collect(), timers.by_deadline.first().map(|(deadline, _)| *deadline))
    }
}
