//! The record of upgrades and reboots, and the decisions that follow from it. Pure.

mod proposal;
pub(crate) mod reboots;
mod upgrade;

use corten_base::Timestamp;
use corten_server::turns;
use corten_store::{Snapshot, StoreError};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::machines::Machine;
pub(crate) use proposal::Proposal;
use reboots::Series;
pub(crate) use upgrade::Upgrade;

pub(crate) static MAINTENANCE: corten_store::Record<Record> =
    corten_store::Record::new("the upgrades and reboots", turns::MAINTENANCE, 1);

/// Servers of two releases write it during an upgrade, so a new field needs a default and may be dropped.
#[derive(Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Record {
    epoch: Option<u64>,
    /// The last number that was given to a proposal or an attempt.
    serial: u64,
    pub(crate) proposal: Option<Proposal>,
    pub(crate) upgrade: Option<Upgrade>,
    pub(crate) reboots: Option<Series>,
}

impl Record {
    /// Returns the record. That of an earlier epoch is empty: a restore must not resume anything.
    pub(crate) fn read(snapshot: &Snapshot, epoch: Option<u64>) -> Result<Self, StoreError> {
        let record = MAINTENANCE.read(snapshot)?.unwrap_or_default();
        let empty = Self { epoch, serial: record.serial, ..Self::default() };
        Ok(if record.epoch == epoch { record } else { empty })
    }

    pub(crate) fn next_serial(&mut self) -> u64 {
        self.serial += 1;
        self.serial
    }

    /// Returns the upgrade that some node has yet to complete.
    pub(crate) fn open_upgrade(&self) -> Option<&Upgrade> {
        self.upgrade.as_ref().filter(|upgrade| !upgrade.is_complete)
    }

    pub(crate) fn active_reboots(&self) -> Option<&Series> {
        self.reboots.as_ref().filter(|series| series.progress.is_active())
    }

    /// Returns the node that has the turn to restart or to reboot.
    pub(crate) fn restarting(&self, now: Timestamp) -> Option<&str> {
        let upgrading = self.open_upgrade().and_then(|upgrade| upgrade.restarting(now));
        upgrading.or(self.active_reboots().and_then(Series::rebooting))
    }

    /// Records what follows from the state of the machines.
    pub(crate) fn settle(&mut self, machines: &[Machine], now: Timestamp) {
        if let Some(upgrade) = self.upgrade.as_mut().filter(|upgrade| !upgrade.is_complete) {
            upgrade.settle(machines, now);
        }
    }
}

#[cfg(test)]
mod tests {
    use corten_store::Store;
    use serde_json::{Value, json};

    use super::*;

    #[tokio::test]
    async fn a_record_that_this_release_cannot_read_does_not_count_as_no_upgrade() {
        let store = Store::in_memory();
        assert!(Record::read(&store.snapshot(), Some(0)).unwrap().upgrade.is_none());
        let later = json!({"epoch": 0, "serial": 1, "upgrade": {"goal": "of a later release"}});
        corten_store::Record::<Value>::new("", turns::MAINTENANCE, 2).write(&store, &later, 0).await.unwrap();
        assert!(matches!(Record::read(&store.snapshot(), Some(0)), Err(StoreError::Unreadable { .. })));
    }
}
