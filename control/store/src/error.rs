//! The store's errors.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use crate::model::{LeaseId, Revision};

/// A damaged or missing file.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{} {what}", path.display())]
pub struct Damage {
    /// The file.
    pub path: PathBuf,
    /// The damage, as a predicate: "is missing".
    pub what: String,
}

impl Damage {
    pub(crate) fn new(path: &Path, what: impl Into<String>) -> Self {
        Self { path: path.to_owned(), what: what.into() }
    }

    pub(crate) fn at(path: &Path, offset: usize, why: &str) -> Self {
        Self::new(path, format!("is corrupt at offset {offset} ({why})"))
    }
}

/// An error from opening a store. The data is unchanged.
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
    /// The data has an unsupported format version.
    #[error("{what} has format version {found}, and this release reads up to {known}: run the release that wrote it")]
    Version {
        /// The directory, file or etcd cluster.
        what: String,
        /// Its version.
        found: String,
        /// The newest supported version.
        known: u32,
    },
    /// There was a store, and it is gone.
    #[error(
        "{0} is empty, although this machine has a cluster's keys: bring the data back, or run `corten snapshot \
         restore`; if the cluster has other servers, run `corten join --server` instead"
    )]
    Missing(String),
    /// Acknowledged data can no longer be read.
    #[error(
        "{0}: run `corten store verify` to see what is lost, then `corten store repair` or `corten snapshot restore`"
    )]
    Corrupt(Damage),
    /// No checkpoint can be read.
    #[error(
        "{0}, and no intact checkpoint is left: run `corten snapshot restore` or, if the cluster has other servers, \
         `corten join --server`"
    )]
    Unrecoverable(Damage),
    /// The key file is missing, invalid, or not the one that encrypted the data.
    #[error(
        "cannot decrypt {what}: {} {why}. Either the data is another cluster's, or the key file was lost: put back \
         the matching pair, or run `corten snapshot restore` or, if the cluster has other servers, `corten join --server`",
        key_file.display()
    )]
    Key {
        /// The encrypted data.
        what: String,
        /// The key file.
        key_file: PathBuf,
        /// The key file's problem, as a predicate.
        why: String,
    },
    /// The operation is not possible in this state. The message has the cause and the remedy.
    #[error("{0}")]
    Refused(String),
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
    /// The task that opens the store panicked.
    #[error("cannot open the store")]
    Task(#[from] tokio::task::JoinError),
}

impl OpenError {
    pub(crate) fn io(action: &'static str, path: impl Into<PathBuf>) -> impl FnOnce(std::io::Error) -> Self {
        let path = path.into();
        move |source| Self::Io { action, path, source }
    }

    /// Describes a failed read of a data file. A missing file and an unreadable sector are damage.
    pub(crate) fn read(path: &Path, error: std::io::Error) -> Self {
        match rustix::io::Errno::from_io_error(&error) {
            Some(rustix::io::Errno::NOENT) => Self::Corrupt(Damage::new(path, "is missing")),
            Some(rustix::io::Errno::IO) => Self::Corrupt(Damage::new(path, format!("is unreadable ({error})"))),
            _ => Self::io("read", path)(error),
        }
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

/// A failed request. Only after [`StoreError::Unknown`] may a write still take effect.
#[derive(Clone, Debug, thiserror::Error)]
pub enum StoreError {
    /// Writing to the disk failed.
    #[error("cannot write to the store's directory")]
    Disk(#[source] Arc<std::io::Error>),
    /// The store runs on its reserve, and accepts only deletions and small updates.
    #[error("the disk of the data directory is full: only deletions and updates are accepted until space is freed")]
    NoSpace,
    /// No majority of the members confirmed a read.
    #[error("no quorum: a majority of the store's members is down or unreachable")]
    NoQuorum,
    /// A write was not confirmed. It may or may not take effect.
    #[error("the write was not confirmed and may still take effect: {0}")]
    Unknown(String),
    /// The lease has expired or was revoked.
    #[error("lease {0} does not exist")]
    LeaseNotFound(LeaseId),
    /// A lease with this ID exists.
    #[error("lease {0} already exists")]
    LeaseExists(LeaseId),
    /// A put keeps the value or the lease of a key that does not exist.
    #[error("the key does not exist")]
    KeyNotFound,
    /// The request is not possible in this state. The message has the cause and the remedy.
    #[error("{0}")]
    Refused(String),
    /// The transaction exceeds a limit of an external etcd. The message has the remedy.
    #[error("{0}")]
    TooLarge(String),
    /// The value of a [record](crate::Record) is not of the format that this release knows.
    #[error(
        "cannot read the record of {content} in the store, of which this release knows version {known} ({cause}): run \
         the release that wrote it"
    )]
    Unreadable {
        /// The description of the record.
        content: &'static str,
        /// The version of its declaration.
        known: u32,
        /// The error of the decoder.
        cause: String,
    },
    /// The store is shutting down.
    #[error("the store is closed")]
    Closed,
}

impl From<std::io::Error> for StoreError {
    fn from(error: std::io::Error) -> Self {
        Self::Disk(Arc::new(error))
    }
}
