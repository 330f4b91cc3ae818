//! Tracks where each acknowledged row of one application must be found. Pure.

use std::collections::BTreeSet;

use anyhow::{Result, bail};

pub(super) type Rows = BTreeSet<u64>;

#[derive(Default)]
pub(super) struct Ledger {
    /// The rows that the application must serve.
    served: Rows,
    /// The rows whose loss a command has named. They must be on some disk.
    replaced: Rows,
    /// The rows that a restore has replaced, unless they were written after it and before its command ended.
    doubtful: Rows,
    pub(super) acknowledged: usize,
}

impl Ledger {
    pub(super) fn acknowledge(&mut self, row: u64) {
        self.served.insert(row);
        self.acknowledged += 1;
    }

    /// Returns the rows that a backup must have if it starts now.
    pub(super) fn served(&self) -> Rows {
        self.served.clone()
    }

    /// Records that a backup with these rows has replaced the data.
    pub(super) fn restore(&mut self, backup: &Rows) {
        self.doubtful.extend(self.served.difference(backup));
        self.served.clone_from(backup);
    }

    /// Learns from the application's response which rows the last restore has replaced.
    pub(super) fn observe(&mut self, found: &Rows) {
        for row in std::mem::take(&mut self.doubtful) {
            if found.contains(&row) { &mut self.served } else { &mut self.replaced }.insert(row);
        }
    }

    /// Records that the operator has deleted the current data.
    pub(super) fn delete(&mut self) {
        self.served.clear();
    }

    pub(super) fn check_disks(&self, found: &Rows) -> Result<()> {
        require(&self.replaced, found, "replaced rows are on no disk")
    }
}

/// Fails if one of the `expected` rows is not among those `found`.
pub(super) fn require(expected: &Rows, found: &Rows, what: &str) -> Result<()> {
    let missing: Vec<&u64> = expected.difference(found).collect();
    match (missing.first(), missing.last()) {
        (Some(first), Some(last)) => bail!("{} of {} {what}, from {first} to {last}", missing.len(), expected.len()),
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_restore_owes_the_backup_to_clients_and_the_rest_to_a_disk() {
        let mut ledger = Ledger::default();
        ledger.acknowledge(1);
        let backup = ledger.served();
        ledger.acknowledge(2);
        ledger.acknowledge(3);
        ledger.restore(&backup);
        ledger.observe(&[1, 3].into());
        assert_eq!(ledger.served(), [1, 3].into());
        ledger.delete();
        assert!(ledger.served().is_empty() && ledger.check_disks(&[2].into()).is_ok());
        assert!(ledger.check_disks(&[1, 3].into()).is_err());
    }
}
