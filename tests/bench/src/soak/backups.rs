//! Scheduled backups during the soak test. The server starts their processes, so they share its memory limit.

use std::collections::BTreeSet;
use std::fs;

use anyhow::{Result, ensure};
use corten_e2e::alerts::corten;
use corten_testkit::Sandbox;
use serde_json::Value;

/// The directory in the sandbox.
pub(super) const REPOSITORY: &str = "backup-repository";
const READ_RECORD: &str = "-n kube-system get configmap corten-backups --ignore-not-found -ojsonpath={.data.status}";

pub(super) struct Backups {
    /// When those that were seen have ended.
    times: BTreeSet<String>,
}

impl Backups {
    /// Starts a backup every minute.
    pub(super) fn schedule(sandbox: &Sandbox) -> Result<Self> {
        let [repository, password] = [REPOSITORY, "backup-password"].map(|name| sandbox.dir().join(name));
        fs::create_dir(&repository)?;
        fs::write(&password, "soak")?;
        let set = corten(sandbox, &["config", "set", "backup-interval", "1m"]);
        set.args(["backup-repository".into(), repository, "backup-password-file".into(), password]).run()?;
        Ok(Self { times: BTreeSet::new() })
    }

    /// Fails if the latest backup has failed or is partial.
    pub(super) fn observe(&mut self, sandbox: &Sandbox) -> Result<()> {
        let record: Value = serde_json::from_str(&sandbox.kubectl(READ_RECORD.split(' ')).run()?).unwrap_or_default();
        let latest = &record["lastBackup"];
        ensure!(latest["error"].is_null(), "a backup failed: {}", latest["error"]);
        self.times.extend(latest["time"].as_str().map(str::to_owned));
        Ok(())
    }

    /// Returns the number of backups. Fails if they are too few for this time.
    pub(super) fn count(&self, minutes: u64) -> Result<usize> {
        let count = self.times.len();
        ensure!(count as u64 >= minutes.saturating_sub(1) * 9 / 10, "only {count} backups were created");
        Ok(count)
    }
}
