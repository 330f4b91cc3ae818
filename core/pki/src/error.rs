//! The error type.

use std::path::{Path, PathBuf};

use crate::{ROTATION_FILE, SHARED_FILES};

/// An error loading, issuing or using keys and certificates.
#[derive(Debug, thiserror::Error)]
pub enum PkiError {
    /// A file cannot be read.
    #[error("cannot read {}", path.display())]
    Read {
        /// The file.
        path: PathBuf,
        /// The underlying error.
        #[source]
        source: std::io::Error,
    },
    /// A file cannot be written.
    #[error("cannot write {}", path.display())]
    Write {
        /// The file.
        path: PathBuf,
        /// The underlying error.
        #[source]
        source: std::io::Error,
    },
    /// A file has invalid contents.
    #[error("{} is damaged: {why}; {}", path.display(), remedy(path))]
    Damaged {
        /// The file.
        path: PathBuf,
        /// Description of the problem.
        why: String,
    },
    /// A file has the format of a later release.
    #[error("{} has format version {found}: run the release that wrote it", path.display())]
    Version {
        /// The file.
        path: PathBuf,
        /// Its version.
        found: u64,
    },
    /// A file of a worker's credentials is missing or invalid.
    #[error("cannot use {}: {why}", path.display())]
    NodeCredentials {
        /// The file.
        path: PathBuf,
        /// Description of the problem.
        why: String,
    },
    /// A certificate cannot be issued.
    #[error("cannot issue a certificate for {subject}")]
    Issue {
        /// The certificate's subject.
        subject: String,
        /// The underlying error.
        #[source]
        source: rcgen::Error,
    },
    /// A TLS configuration cannot be built from the keys and certificates.
    #[error("cannot set up TLS")]
    Tls(#[source] rustls::Error),
    /// The client certificate verifier cannot be built.
    #[error("cannot set up the verification of client certificates")]
    Verifier(#[source] rustls::server::VerifierBuilderError),
}

fn remedy(damaged: &Path) -> &'static str {
    if damaged.ends_with(ROTATION_FILE) {
        "restore it from another server, or from a backup or a snapshot that was saved after the rotation"
    } else if SHARED_FILES.iter().any(|name| damaged.ends_with(name)) {
        "restore it from another server, a backup or a snapshot; or move the pki directory aside to generate new keys, \
         which cuts off all other nodes and clients"
    } else {
        "delete this file, and the next start replaces it"
    }
}
