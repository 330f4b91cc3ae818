//! Snapshot options.

use std::fs::File;
use std::io::Read;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, ensure};
use corten_admin_api::snapshots::SnapshotFile;
use corten_backup::{Destination, Listed, Location, S3Options, Schedule};

use super::Options;

const DEFAULT_DIR: &str = "snapshots";
const MAX_PASSPHRASE_BYTES: u64 = 4 << 10;

/// Configuration of scheduled snapshots. The default has none.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct BackupConfig {
    /// When and where they are saved.
    pub schedule: Schedule,
    /// File with the passphrase that encrypts them.
    pub passphrase_file: Option<PathBuf>,
}

impl BackupConfig {
    /// Fails if snapshots are due in S3, and neither a file nor the environment has credentials.
    pub fn check_environment(&self) -> anyhow::Result<()> {
        let Schedule { location, s3, interval, .. } = &self.schedule;
        if matches!(location, Location::S3 { .. }) && s3.credentials_file.is_none() && !interval.is_zero() {
            s3.check()?;
        }
        Ok(())
    }

    /// Lists the files at its location, oldest first. Blocks.
    pub fn list(&self) -> anyhow::Result<Vec<SnapshotFile>> {
        let Schedule { location, s3, .. } = &self.schedule;
        let describe = |file: Listed| SnapshotFile {
            location: location.join(&file.name).to_string(),
            size: file.size,
            modified: format!("{:.0}", file.modified),
        };
        Ok(Destination::open(location, s3)?.list()?.into_iter().map(describe).collect())
    }

    /// Reads the passphrase, without its final line break. Blocks.
    pub fn passphrase(&self) -> anyhow::Result<Option<Vec<u8>>> {
        let Some(path) = &self.passphrase_file else { return Ok(None) };
        read_secret(path).map(Some).with_context(|| format!("cannot use --snapshot-passphrase-file {}", path.display()))
    }
}

/// Reads a short file, without its final line break.
pub(super) fn read_secret(path: &Path) -> anyhow::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    File::open(path)?.take(MAX_PASSPHRASE_BYTES + 1).read_to_end(&mut bytes)?;
    ensure!(bytes.len() as u64 <= MAX_PASSPHRASE_BYTES, "it is larger than {} KiB", MAX_PASSPHRASE_BYTES >> 10);
    while bytes.pop_if(|byte| matches!(byte, b'\n' | b'\r')).is_some() {}
    ensure!(!bytes.is_empty(), "it is empty");
    Ok(bytes)
}

impl Options {
    /// Returns how snapshots and backups reach S3.
    #[must_use]
    pub fn s3(&self) -> S3Options {
        S3Options {
            endpoint: self.snapshot_s3_endpoint.clone(),
            region: self.snapshot_s3_region.clone(),
            credentials_file: self.snapshot_s3_credentials_file.clone(),
            is_virtual_hosted: self.snapshot_s3_virtual_hosted,
            has_checksums: self.snapshot_s3_checksums,
        }
    }

    /// Returns the configuration of the schedule. Its files are read at each snapshot, so a missing one does not keep
    /// the cluster from starting.
    #[must_use]
    pub fn backup(&self) -> BackupConfig {
        let schedule = Schedule {
            interval: if self.passive { Duration::ZERO } else { self.snapshot_interval },
            retention: self.snapshot_retention.into(),
            location: self.snapshot_dir.clone().unwrap_or_else(|| Location::Local(self.data_dir.join(DEFAULT_DIR))),
            s3: self.s3(),
        };
        BackupConfig { schedule, passphrase_file: self.snapshot_passphrase_file.clone() }
    }
}
