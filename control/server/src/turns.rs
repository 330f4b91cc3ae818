//! The two keys in which a node claims its turn to restart.

use corten_store::{Compare, LeaseId, Op, Outcome, Snapshot, Store, StoreError, Txn};

/// Holds the name of the server that is restarting for new options.
pub const OPTIONS: &str = "/registry/corten/restarting";
/// Holds the record of upgrades and reboots.
pub const MAINTENANCE: &str = "/registry/corten/maintenance/v1";

/// Whether a server has the turn to restart for new options or keys.
#[must_use]
pub fn is_restarting_for_options(snapshot: &Snapshot) -> bool {
    snapshot.get(OPTIONS.as_bytes()).is_some()
}

/// The revisions of both keys. A claim depends on both, so that only one of two simultaneous claims succeeds.
#[derive(Clone)]
pub struct Turns([Compare; 2]);

impl Turns {
    /// Reads them.
    #[must_use]
    pub fn read(snapshot: &Snapshot) -> Self {
        let revision = |key: &str| snapshot.get(key.as_bytes()).map_or(0, |entry| entry.mod_revision);
        Self([OPTIONS, MAINTENANCE].map(|key| Compare::ModRevision(key.into(), revision(key))))
    }

    /// Writes one of the keys. Returns false if either has changed since it was read.
    pub async fn write(
        &self,
        store: &Store,
        key: &'static str,
        value: String,
        lease: LeaseId,
    ) -> Result<bool, StoreError> {
        let then = vec![Op::Put { key: key.into(), value: value.into(), stamp: None, lease }];
        Ok(matches!(store.transact(Txn { compare: self.0.to_vec(), then }).await?, Outcome::Committed { .. }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn only_the_first_of_two_simultaneous_claims_succeeds() {
        let store = Store::in_memory();
        for (first, second) in [(OPTIONS, MAINTENANCE), (MAINTENANCE, OPTIONS), (OPTIONS, OPTIONS)] {
            let seen = Turns::read(&store.snapshot());
            assert!(seen.write(&store, first, format!("before {second}"), 0).await.unwrap());
            assert!(!seen.write(&store, second, format!("after {first}"), 0).await.unwrap());
        }
    }
}
