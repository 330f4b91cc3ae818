//! Expiry of Events: after their TTL, or earlier if they take too much memory. Those of a short time share a lease.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::time::Duration;

use corten_api::status::Status;
use corten_store::{LeaseId, Revision, Snapshot};

use super::{Storage, prefix, unavailable};

/// A lease is shared for this long, and by this many bytes.
const SHARED_SECONDS: i64 = 60;
const SHARED_BYTES: usize = 2 << 20;
/// The size of all Events: a fixed part, and a part for each node.
const BASE_BYTES: usize = 16 << 20;
const BYTES_PER_NODE: usize = 16 << 10;

/// The lease for new Events.
pub(super) struct SharedLease {
    pub(super) id: LeaseId,
    period: i64,
    bytes: usize,
}

impl Storage {
    /// Returns the lease for an object with a TTL and this size.
    pub(super) async fn lease(&self, time_to_live: Duration, bytes: usize) -> Result<LeaseId, Status> {
        let period = self.clock.now().as_second() / SHARED_SECONDS;
        let mut shared = self.shared_lease.lock().await;
        if let Some(lease) = shared.as_mut().filter(|lease| lease.period == period && lease.bytes < SHARED_BYTES) {
            lease.bytes += bytes;
            return Ok(lease.id);
        }
        let excess = excess_leases(&self.snapshot());
        for lease in excess {
            // Another server may have revoked it. After any other failure, it is found again next time.
            let _ = self.store.revoke(lease).await;
        }
        let time_to_live = time_to_live + Duration::from_secs(SHARED_SECONDS.unsigned_abs());
        let id = self.store.grant(time_to_live).await.map_err(unavailable)?;
        Ok(shared.insert(SharedLease { id, period, bytes }).id)
    }
}

/// Returns the leases of the oldest Events, without which the rest are within the limit.
fn excess_leases(snapshot: &Snapshot) -> Vec<LeaseId> {
    let limit = BASE_BYTES + BYTES_PER_NODE * snapshot.prefix(&prefix("minions", None)).count();
    let mut leases: BTreeMap<LeaseId, (Revision, usize)> = BTreeMap::new();
    for (_, entry) in snapshot.prefix(&prefix("events", None)).filter(|(_, entry)| entry.lease != 0) {
        let (newest, bytes) = leases.entry(entry.lease).or_default();
        (*newest, *bytes) = (entry.mod_revision.max(*newest), *bytes + entry.value.len());
    }
    let (mut leases, mut total) = (Vec::from_iter(leases), 0);
    leases.sort_by_key(|(_, (newest, _))| Reverse(*newest));
    leases.retain(|(_, (_, bytes))| {
        total += bytes;
        total > limit
    });
    leases.into_iter().map(|(id, _)| id).collect()
}
