//! The errors of this crate.

use std::io;
use std::path::{Path, PathBuf};

/// Why an operation on an image failed.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The image does not exist.
    #[error(
        "the volume's data is missing: path {0:?} does not exist; restore it with `corten backup restore`, or delete the claim \
         to start with an empty volume"
    )]
    Missing(PathBuf),
    /// The node's disk has no room for an image of this many bytes.
    #[error("the node's disk has no room for an image of {} MiB: free space, or claim less", .0 >> 20)]
    NoSpace(u64),
    /// The machine lacks something. The text has the remedy.
    #[error("{0}")]
    Unsupported(&'static str),
    /// The volume is replicated, and its copy on this node is not the primary.
    #[error("waiting for the copy on this node to become the primary")]
    NotPrimary,
    /// The volume is replicated, and only one of its copies has grown.
    #[error("both copies must be current, and both nodes must have room")]
    PeerTooSmall,
    /// The name could not be that of a file.
    #[error("{0:?} is not the name of a volume or snapshot")]
    InvalidName(String),
    /// The image is full.
    #[error("the volume is full: delete data or snapshots, or expand its claim")]
    Full,
    /// A snapshot would lack data.
    #[error("the volume contains Btrfs subvolumes, which a snapshot would leave out")]
    NestedSubvolumes,
    /// A program failed.
    #[error("{program} failed: {message}")]
    Program {
        /// Its name.
        program: &'static str,
        /// The end of its error output.
        message: String,
    },
    /// A system call failed.
    #[error("cannot {operation} {}", path.display())]
    Io {
        /// A verb phrase.
        operation: &'static str,
        /// Its object.
        path: PathBuf,
        /// The cause.
        source: io::Error,
    },
}

/// Adds the operation to the error of a system call.
pub(crate) trait Context<T> {
    fn context(self, operation: &'static str, path: &Path) -> Result<T, Error>;
}

impl<T, E: Into<io::Error>> Context<T> for Result<T, E> {
    fn context(self, operation: &'static str, path: &Path) -> Result<T, Error> {
        self.map_err(|source| Error::Io { operation, path: path.to_owned(), source: source.into() })
    }
}

/// Returns `name` if it is one visible file name.
pub(crate) fn check_name(name: &str) -> Result<&str, Error> {
    let is_valid = !name.is_empty() && !name.starts_with('.') && !name.contains(['/', '\0']);
    if is_valid { Ok(name) } else { Err(Error::InvalidName(name.to_owned())) }
}
