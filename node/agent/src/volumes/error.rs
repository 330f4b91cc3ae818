//! Volume errors.

use std::io;
use std::path::PathBuf;

use corten_client::EventCode;

/// Failure to set up or tear down a pod's volumes. The event reason is `FailedMount`.
#[derive(Debug, thiserror::Error)]
pub(crate) enum VolumeError {
    /// Setup of a supported volume failed.
    #[error("MountVolume.SetUp failed for volume {volume:?} : {message}")]
    SetUp {
        /// Volume name.
        volume: String,
        /// Cause.
        message: String,
    },
    /// Setup failed because the volume's directory or image is gone.
    #[error("MountVolume.SetUp failed for volume {volume:?} : {message}")]
    DataMissing {
        /// Volume name.
        volume: String,
        /// Where the data should be.
        path: PathBuf,
        /// Cause.
        message: String,
    },
    /// The claim cannot be used, possibly only for now.
    #[error("Unable to attach or mount volumes: unmounted volumes=[{volume}]: error processing PVC {claim}: {message}")]
    Claim {
        /// Volume name in the pod spec.
        volume: String,
        /// Namespace and name of the claim.
        claim: String,
        /// Cause.
        message: String,
    },
    /// The volume type is not supported.
    #[error("volume {volume:?}: {kind} volumes are not supported yet")]
    Unsupported {
        /// Volume name in the pod spec.
        volume: String,
        /// Volume type, such as `persistentVolumeClaim`.
        kind: String,
    },
    /// An error that is not specific to one volume.
    #[error("{0}")]
    Pod(String),
    /// A file system operation failed.
    #[error("cannot {operation} {}", path.display())]
    Io {
        /// Operation, as a verb phrase.
        operation: &'static str,
        /// Path operated on.
        path: PathBuf,
        /// Cause.
        source: io::Error,
    },
}

impl From<tokio::task::JoinError> for VolumeError {
    fn from(error: tokio::task::JoinError) -> Self {
        Self::Pod(format!("volume task failed: {error}"))
    }
}

impl VolumeError {
    /// Event reason for these errors.
    pub(crate) const REASON: &'static str = "FailedMount";

    /// Returns the code of the event.
    pub(crate) fn code(&self) -> Option<EventCode> {
        let Self::DataMissing { path, .. } = self else { return None };
        Some(EventCode::VolumeDataMissing { path: path.clone() })
    }

    pub(super) fn io(operation: &'static str, path: impl Into<PathBuf>) -> impl FnOnce(io::Error) -> Self {
        let path = path.into();
        move |source| Self::Io { operation, path, source }
    }
}
