//! The log file and its rotation. Rotated files have upstream's names, such as `audit-2026-01-31T12-00-00.000.log`.

use std::fs::{self, File, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::{DirBuilderExt, MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::time::Duration;

use corten_base::{Clock, Timestamp};

const PRUNE_INTERVAL: Duration = Duration::from_secs(3600);

/// Location and retention of the audit log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AuditFile {
    /// The current file.
    pub path: PathBuf,
    /// The file is rotated before it exceeds this size.
    pub max_bytes: u64,
    /// Number of rotated files to keep; `None` for all.
    pub max_backups: Option<usize>,
    /// Age at which a rotated file is deleted.
    pub max_age: Option<Duration>,
}

pub(super) struct RotatingFile {
    options: AuditFile,
    clock: Clock,
    file: File,
    last_pruned: Timestamp,
}

impl RotatingFile {
    pub(super) fn open(options: AuditFile, clock: Clock) -> io::Result<Self> {
        let file = Self { file: open(&options.path)?, last_pruned: clock.now(), options, clock };
        file.prune();
        Ok(file)
    }

    pub(super) fn append(&mut self, line: &[u8]) -> io::Result<()> {
        let mut current = self.file.metadata()?;
        // A pipe or a device is not rotated.
        if !current.is_file() {
            return self.file.write_all(line);
        }
        let now = self.clock.now();
        let is_in_place = fs::metadata(&self.options.path).is_ok_and(|named| named.ino() == current.ino());
        let is_full = current.len() > 0 && current.len() + line.len() as u64 > self.options.max_bytes;
        if is_in_place && is_full {
            fs::rename(&self.options.path, self.unused_backup_path(now))?;
        }
        if is_full || !is_in_place {
            self.file = open(&self.options.path)?;
            current = self.file.metadata()?;
        }
        if is_full || now.duration_since(self.last_pruned).unsigned_abs() > PRUNE_INTERVAL {
            self.last_pruned = now;
            self.prune();
        }
        // A partial line, as on a full disk, would corrupt the next event too.
        self.file.write_all(line).inspect_err(|_| drop(self.file.set_len(current.len())))
    }

    /// Returns what precedes and follows the time in the name of a rotated file.
    fn affixes(&self) -> (String, String) {
        let path = &self.options.path;
        let extension = path.extension().map(|extension| format!(".{}", extension.display()));
        (format!("{}-", path.file_stem().unwrap_or_default().display()), extension.unwrap_or_default())
    }

    fn unused_backup_path(&self, mut time: Timestamp) -> PathBuf {
        let (prefix, suffix) = self.affixes();
        loop {
            let stamp = time.strftime("%Y-%m-%dT%H-%M-%S%.3f");
            let path = self.options.path.with_file_name(format!("{prefix}{stamp}{suffix}"));
            if !path.exists() {
                return path;
            }
            time += Duration::from_millis(1);
        }
    }

    /// Deletes the rotated files that are too many or too old.
    fn prune(&self) {
        let (prefix, suffix) = self.affixes();
        let rotated_at = |name: &str| {
            let (date, time) = name.strip_prefix(&prefix)?.strip_suffix(&suffix)?.split_once('T')?;
            format!("{date}T{}Z", time.replace('-', ":")).parse::<Timestamp>().ok()
        };
        let entries = fs::read_dir(self.options.path.with_file_name(".")).into_iter().flatten().flatten();
        let mut backups: Vec<(Timestamp, PathBuf)> =
            entries.filter_map(|entry| Some((rotated_at(entry.file_name().to_str()?)?, entry.path()))).collect();
        backups.sort_unstable();
        let now = self.clock.now();
        for (index, (time, path)) in backups.iter().rev().enumerate() {
            let age = Duration::try_from(now.duration_since(*time)).unwrap_or_default();
            let is_expired = self.options.max_backups.is_some_and(|max| index >= max)
                || self.options.max_age.is_some_and(|max| age > max);
            if is_expired && let Err(error) = fs::remove_file(path) {
                tracing::warn!(path = %path.display(), %error, "cannot delete a rotated audit log");
            }
        }
    }
}

fn open(path: &Path) -> io::Result<File> {
    if let Some(directory) = path.parent() {
        fs::DirBuilder::new().recursive(true).mode(0o700).create(directory)?;
    }
    OpenOptions::new().append(true).create(true).mode(0o600).open(path)
}
