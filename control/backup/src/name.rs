//! Names of scheduled snapshots: `SERVER_CLUSTER_20260131T120000Z.snapshot`. After a restore, `_EPOCH` follows the time.

use corten_base::{Random, Timestamp};
use jiff::civil::DateTime;
use jiff::tz::Offset;

const TIME_FORMAT: &str = "%Y%m%dT%H%M%SZ";
const EXTENSION: &str = ".snapshot";
pub(crate) const TEMPORARY_PREFIX: &str = ".corten-snapshot-";

/// Returns a new hidden name for a snapshot that has not been verified yet.
pub(crate) fn temporary_name() -> String {
    format!("{TEMPORARY_PREFIX}{:032x}", u128::from_le_bytes(Random::system().bytes16()))
}

/// Returns the name of the hidden file that marks the time in a snapshot's name as unreliable.
pub(crate) fn misdated_marker(name: &str) -> String {
    format!(".{name}.misdated")
}

/// The server that a schedule belongs to. Servers and clusters can share a destination.
#[derive(Clone, Debug)]
pub struct Owner {
    prefix: String,
    suffix: String,
}

impl Owner {
    /// `server` is a node name; `cluster` is a fingerprint, which keeps a new cluster on a machine of the same name
    /// from deleting the snapshots of the old one.
    #[must_use]
    pub fn new(server: &str, cluster: &str) -> Self {
        // A node name can be longer than a file name.
        Self { prefix: format!("{server:.200}_{cluster:.8}_"), suffix: EXTENSION.to_owned() }
    }

    /// Returns the owner in an epoch of the store. A restored cluster thus leaves alone the snapshots from before the
    /// restore, and those of an original that still runs.
    #[must_use]
    pub fn in_epoch(&self, epoch: u64) -> Self {
        let suffix = if epoch == 0 { EXTENSION.to_owned() } else { format!("_{epoch}{EXTENSION}") };
        Self { prefix: self.prefix.clone(), suffix }
    }

    pub(crate) fn name(&self, time: Timestamp) -> String {
        format!("{}{}{}", self.prefix, time.strftime(TIME_FORMAT), self.suffix)
    }

    /// Returns the time in a name, if it is that of one of this owner's snapshots.
    pub(crate) fn time(&self, name: &str) -> Option<Timestamp> {
        let text = name.strip_prefix(&self.prefix)?.strip_suffix(&self.suffix)?;
        let time = Offset::UTC.to_timestamp(DateTime::strptime(TIME_FORMAT, text).ok()?).ok()?;
        (self.name(time) == name).then_some(time)
    }
}
