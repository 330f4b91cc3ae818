//! The data, requests and responses of the store.

use std::path::PathBuf;

use bytes::Bytes;
use imbl::OrdMap;
use serde::{Deserialize, Serialize};

/// Estimated memory of a command or an operation, without its keys and values.
pub(crate) const OVERHEAD_BYTES: usize = 128;

/// A store revision. The empty store is at revision 1, as in etcd.
pub type Revision = u64;

/// A lease ID; 0 means none.
pub type LeaseId = i64;

/// The files of a member.
#[derive(Clone, Debug)]
pub struct Directory {
    /// Directory of the write-ahead log and the checkpoints.
    pub path: PathBuf,
    /// File with the keys that encrypt them; created with the store.
    pub key_file: PathBuf,
    /// Whether a store was created earlier, so that an empty location means lost data.
    pub must_exist: bool,
}

/// A stored value and its revision metadata.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Entry {
    /// The value, including the stamped revision if one was requested.
    pub value: Bytes,
    /// Revision that created the key.
    pub create_revision: Revision,
    /// Revision that wrote this value.
    pub mod_revision: Revision,
    /// Number of writes since creation, from 1.
    pub version: u64,
    /// The attached lease; 0 for none.
    pub lease: LeaseId,
    /// Offset of the stamped revision's digits in `value`, if it was stamped.
    pub stamp: Option<u32>,
}

/// Keys and their entries at one revision.
pub(crate) type Keys = OrdMap<Bytes, Entry>;

/// One condition of a transaction, on one key. A key that is absent has create and mod revision 0.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Compare {
    /// The key was last written by exactly this revision (0: the key does not exist).
    ModRevision(Bytes, Revision),
    /// The key was created by exactly this revision (0: the key does not exist).
    CreateRevision(Bytes, Revision),
}

impl Compare {
    /// Returns the compared key.
    #[must_use]
    pub fn key(&self) -> &Bytes {
        match self {
            Self::ModRevision(key, _) | Self::CreateRevision(key, _) => key,
        }
    }

    /// Whether the condition holds for the key's current entry.
    pub(crate) fn holds(&self, entry: Option<&Entry>) -> bool {
        match self {
            Self::ModRevision(_, revision) => entry.map_or(0, |entry| entry.mod_revision) == *revision,
            Self::CreateRevision(_, revision) => entry.map_or(0, |entry| entry.create_revision) == *revision,
        }
    }
}

/// One write of a transaction.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Op {
    /// Writes a value.
    Put {
        /// Key.
        key: Bytes,
        /// Value.
        value: Bytes,
        /// Where to insert the decimal digits of the new revision into `value`.
        stamp: Option<u32>,
        /// The lease to attach the key to; 0 for none.
        lease: LeaseId,
    },
    /// Removes a key; nothing happens if it is absent.
    Delete {
        /// Key.
        key: Bytes,
    },
}

impl Op {
    /// Returns the written key.
    #[must_use]
    pub fn key(&self) -> &Bytes {
        match self {
            Self::Put { key, .. } | Self::Delete { key } => key,
        }
    }
}

/// A transaction: writes applied atomically, at one revision, if all conditions hold.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Txn {
    /// Conditions.
    pub compare: Vec<Compare>,
    /// Writes.
    pub then: Vec<Op>,
}

/// The result of a transaction.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// Applied and durable, at this revision; the entries written, in the order of the puts.
    Committed {
        /// The new revision, or the current one if nothing changed.
        revision: Revision,
        /// One for each put.
        puts: Vec<Entry>,
    },
    /// A condition failed; nothing was written.
    Conflict {
        /// The revision at which it failed.
        revision: Revision,
        /// The current entries of the compared keys.
        current: Vec<Option<Entry>>,
    },
}

/// One change of one key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Event {
    /// Key.
    pub key: Bytes,
    /// The new entry; `None` for a deletion.
    pub entry: Option<Entry>,
    /// The entry before.
    pub previous: Option<Entry>,
    /// Revision of the change.
    pub revision: Revision,
}
