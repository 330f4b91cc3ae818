//! The error type of image operations, which the image store shares.

use std::path::PathBuf;

use crate::Refusal;

/// An error from a registry or the image store.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// A name is not a valid image reference.
    #[error("invalid image name {name:?}: {why}")]
    InvalidName {
        /// The name as given.
        name: String,
        /// The parse error.
        why: String,
    },
    /// A file operation failed.
    #[error("cannot {action} {}", path.display())]
    Io {
        /// The operation, such as `write`.
        action: &'static str,
        /// The file.
        path: PathBuf,
        /// The underlying error.
        #[source]
        source: std::io::Error,
    },
    /// Content does not match its descriptor or is malformed.
    #[error("{what} is not valid: {why}")]
    Invalid {
        /// The file, blob or entry.
        what: String,
        /// The reason.
        why: String,
    },
    /// An image that the user named cannot be removed.
    #[error("cannot remove {name}: {why}")]
    Remove {
        /// The name as given.
        name: String,
        /// The reason.
        why: String,
    },
    /// A pull failed.
    #[error("failed to pull and unpack image \"{reference}\": {why}")]
    Pull {
        /// The requested image.
        reference: String,
        /// The registry or network error.
        why: String,
    },
    /// Another request to a registry failed.
    #[error("cannot {action}: {why}")]
    Registry {
        /// The operation and its object, such as `push example.com/web:1`.
        action: String,
        /// The registry or network error.
        why: String,
    },
}

impl Error {
    /// Returns the registry's refusal, if that caused the error.
    #[must_use]
    pub fn refusal(&self) -> Option<Refusal> {
        let (Self::Pull { why, .. } | Self::Registry { why, .. }) = self else { return None };
        Refusal::find(why)
    }

    /// Returns a function that wraps the failure of a file operation.
    pub fn io(action: &'static str, path: impl Into<PathBuf>) -> impl FnOnce(std::io::Error) -> Self {
        let path = path.into();
        move |source| Self::Io { action, path, source }
    }

    /// Creates an [`Error::Invalid`].
    pub fn invalid(what: impl Into<String>, why: impl std::fmt::Display) -> Self {
        Self::Invalid { what: what.into(), why: why.to_string() }
    }
}

/// Result of image operations.
pub type Result<T, E = Error> = std::result::Result<T, E>;
