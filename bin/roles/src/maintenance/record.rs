//! The record of upgrades and reboots in the store.

use corten_base::Timestamp;
use corten_store::Snapshot;
use serde::{Deserialize, Serialize};

use super::machines::Machine;
use super::reboot::Series;
use super::upgrade::{Proposal, Upgrade};
use crate::turns;

/// Servers of two releases write it during an upgrade, so a new field needs a default and may be dropped.
#[derive(Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Record {
    epoch: Option<u64>,
    /// The last number that was given to a proposal or an attempt.
    serial: u64,
    pub(super) proposal: Option<Proposal>,
    pub(super) upgrade: Option<Upgrade>,
    pub(super) reboots: Option<Series>,
}

impl Record {
    /// Returns the record. That of an earlier epoch is empty: a restore must not resume anything.
    pub(super) fn read(snapshot: &Snapshot, epoch: Option<u64>) -> Self {
        let (record, _) = crate::records::read::<Self>(snapshot, turns::MAINTENANCE);
        let empty = Self { epoch, serial: record.serial, ..Self::default() };
        if record.epoch == epoch { record } else { empty }
    }

    pub(super) fn next_serial(&mut self) -> u64 {
        self.serial += 1;
        self.serial
    }

    /// Returns the upgrade that some node has yet to complete.
    pub(super) fn open_upgrade(&self) -> Option<&Upgrade> {
        self.upgrade.as_ref().filter(|upgrade| !upgrade.is_complete)
    }

    pub(super) fn active_reboots(&self) -> Option<&Series> {
        self.reboots.as_ref().filter(|series| series.progress.is_active())
    }

    /// Returns the node that has the turn to restart or to reboot.
    pub(super) fn restarting(&self, now: Timestamp) -> Option<&str> {
        let upgrading = self.open_upgrade().and_then(|upgrade| upgrade.restarting(now));
        upgrading.or(self.active_reboots().and_then(Series::rebooting))
    }

    /// Records what follows from the state of the machines.
    pub(super) fn settle(&mut self, machines: &[Machine], now: Timestamp) {
        if let Some(upgrade) = self.upgrade.as_mut().filter(|upgrade| !upgrade.is_complete) {
            upgrade.settle(machines, now);
        }
    }
}
