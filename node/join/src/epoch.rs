//! The newest epoch of the cluster that a machine has seen.
//!
//! A restore or a recovery starts a new epoch with the same CA, so certificates do not tell the abandoned servers from
//! the current ones.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};

use corten_base::if_found;

/// The epoch, kept in decimal in a file beside the certificates.
#[derive(Debug)]
pub struct KnownEpoch {
    path: PathBuf,
    value: AtomicU64,
}

impl KnownEpoch {
    /// Reads the epoch, which is 0 if none was saved.
    #[must_use]
    pub fn load(pki_dir: &Path) -> Self {
        let path = pki_dir.join("epoch");
        let saved = std::fs::read_to_string(&path).ok().and_then(|text| text.trim().parse().ok());
        Self { path, value: AtomicU64::new(saved.unwrap_or(0)) }
    }

    /// Returns the epoch.
    pub fn get(&self) -> u64 {
        self.value.load(Ordering::Relaxed)
    }

    /// Remembers an epoch if it is newer. A full disk must not cut the node off, so a failed write is only logged.
    pub fn observe(&self, epoch: u64) {
        if self.value.fetch_max(epoch, Ordering::Relaxed) < epoch
            && let Err(error) = corten_base::write_atomic(&self.path, format!("{epoch}\n").as_bytes(), 0o600)
        {
            tracing::warn!(%error, "cannot write {}", self.path.display());
        }
    }

    /// Makes the machine accept any epoch again.
    pub fn forget(self) -> io::Result<()> {
        if_found(std::fs::remove_file(&self.path)).map(drop)
    }
}
