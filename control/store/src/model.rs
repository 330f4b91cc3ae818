//! Request, response and error types of the store.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;

/// A store revision. The empty store is at revision 1, as in etcd.
pub type Revision = u64;

/// A lease ID; 0 means none.
pub type LeaseId = i64;

/// How to open a store.
#[derive(Clone, Debug)]
pub struct Options {
    /// Directory for the write-ahead log and checkpoints; `None` keeps everything in memory (for tests).
    pub dir: Option<PathBuf>,
    /// How long history stays readable.
    pub history: Duration,
    /// Maximum bytes of superseded values in history before it is compacted early.
    pub history_bytes: usize,
    /// The clock for history expiry. Leases follow tokio's time.
    pub clock: corten_base::Clock,
}

/// A stored value and its revision metadata.
#[derive(Clone, Debug, PartialEq, Eq)]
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

/// One condition of a transaction, on one key. A key that is absent has create and mod revision 0.
#[derive(Clone, Debug, PartialEq, Eq)]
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
#[derive(Clone, Debug, PartialEq, Eq)]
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

/// A transaction: writes applied atomically, at one revision, if all conditions hold.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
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

/// An error from opening a store.
#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    /// Another process has it open.
    #[error("the store in {} is in use by {holder}: stop that process, or choose another data directory", dir.display())]
    InUse {
        /// The store's directory.
        dir: PathBuf,
        /// `pid N`, or `another process`.
        holder: String,
    },
    /// The directory has an unsupported format version.
    #[error("the store in {} has format version {found:?}, but only {known:?} is supported", dir.display())]
    Version {
        /// The store's directory.
        dir: PathBuf,
        /// The content of its VERSION file.
        found: String,
        /// The supported version.
        known: &'static str,
    },
    /// Acknowledged data can no longer be read.
    #[error(
        "{} is corrupt at offset {offset} ({what}): restore the directory from a backup, or move the file away to continue with the data written before it",
        path.display()
    )]
    Corrupt {
        /// The damaged file.
        path: PathBuf,
        /// Byte offset of the damage.
        offset: u64,
        /// Description of the damage.
        what: String,
    },
    /// A file operation failed.
    #[error("cannot {action} {}", path.display())]
    Io {
        /// The attempted operation, such as `read`.
        action: &'static str,
        /// The affected file.
        path: PathBuf,
        /// The underlying error.
        #[source]
        source: std::io::Error,
    },
}

impl OpenError {
    pub(crate) fn io(action: &'static str, path: impl Into<PathBuf>) -> impl FnOnce(std::io::Error) -> Self {
        let path = path.into();
        move |source| Self::Io { action, path, source }
    }
}

/// A revision that cannot be served.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum RevisionError {
    /// History before `oldest` has been compacted.
    #[error("revision {requested} has been compacted; the oldest available is {oldest}")]
    Compacted {
        /// The requested revision.
        requested: Revision,
        /// The oldest available revision.
        oldest: Revision,
    },
    /// Not reached yet.
    #[error("revision {requested} is in the future; the store is at {current}")]
    Future {
        /// The requested revision.
        requested: Revision,
        /// The current revision.
        current: Revision,
    },
    /// The watcher fell behind compaction and was terminated.
    #[error("the watcher fell behind")]
    Slow,
}

/// A write that failed or whose outcome is unknown.
#[derive(Clone, Debug, thiserror::Error)]
pub enum WriteError {
    /// Appending to the write-ahead log failed; the write was not applied.
    #[error("cannot append to the write-ahead log")]
    Log(#[source] Arc<std::io::Error>),
    /// The store is shutting down.
    #[error("the store is closed")]
    Closed,
}
