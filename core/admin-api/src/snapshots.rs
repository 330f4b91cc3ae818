//! The list of files under [`crate::routes::SNAPSHOT_SCHEDULE`].

use serde::{Deserialize, Serialize};

/// A saved snapshot.
#[derive(Debug, Serialize, Deserialize)]
pub struct SnapshotFile {
    /// The argument for `corten snapshot restore`.
    pub location: String,
    /// Its size in bytes.
    pub size: u64,
    /// When it was saved, in RFC 3339 format.
    pub modified: String,
}
