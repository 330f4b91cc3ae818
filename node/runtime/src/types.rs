//! Configuration, errors and other types of the runtime that are not in `corten-spec`.

use std::collections::HashMap;
use std::os::fd::OwnedFd;
use std::path::PathBuf;

use corten_shim::LogLimits;
use tokio::sync::{mpsc, oneshot};

/// Name of the parent cgroup of all pods, under the root.
pub(crate) const PODS: &str = "pods";

/// Engine configuration.
#[derive(Clone, Debug)]
pub struct EngineConfig {
    /// Holds `containers/`.
    pub data_dir: PathBuf,
    /// Holds `pods/`.
    pub run_dir: PathBuf,
    /// Parent of all cgroups, relative to each hierarchy's mount point.
    pub cgroup_root: PathBuf,
    /// Log rotation limits for each container.
    pub logs: LogLimits,
    /// The engine's cgroups are nested under another engine's pods cgroup.
    pub is_inner: bool,
    /// The directories of CDI files, usually [`crate::CDI_DIRS`].
    pub cdi_dirs: Vec<PathBuf>,
}

impl EngineConfig {
    /// Returns the configuration of a nested engine. Neither engine lists the other's pods, but the combined pod limits
    /// apply to both.
    #[must_use]
    pub fn nested(&self, name: &str) -> Self {
        Self {
            data_dir: self.data_dir.join(name),
            run_dir: self.run_dir.join(name),
            cgroup_root: self.cgroup_root.join(PODS).join(name),
            logs: self.logs,
            is_inner: true,
            cdi_dirs: self.cdi_dirs.clone(),
        }
    }
}

/// A runtime error: a CamelCase reason for statuses, and a message.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{message}")]
pub struct Error {
    /// Such as `CreateContainerError`.
    pub reason: String,
    /// Human-readable description.
    pub message: String,
}

impl Error {
    pub(crate) fn new(reason: &str, message: impl Into<String>) -> Self {
        Self { reason: reason.to_owned(), message: message.into() }
    }

    pub(crate) fn io(reason: &'static str, what: impl std::fmt::Display) -> impl FnOnce(std::io::Error) -> Self {
        move |error| Self::new(reason, format!("{what}: {error}"))
    }
}

/// Result of the runtime's operations.
pub type Result<T, E = Error> = std::result::Result<T, E>;

/// Layer directories, topmost first, by image ID.
pub type ImageLayers = HashMap<String, Vec<PathBuf>>;

/// The streams of a command or of an attached container.
pub struct Session {
    /// Host PID of the process; 0 if the pod's shim is too old to report it.
    pub pid: i32,
    /// Write end of stdin.
    pub stdin: Option<OwnedFd>,
    /// Read end of stdout.
    pub stdout: Option<OwnedFd>,
    /// Read end of stderr.
    pub stderr: Option<OwnedFd>,
    /// Resizes the terminal to (columns, rows).
    pub resize: mpsc::Sender<(u16, u16)>,
    /// Receives the exit code.
    pub exit: oneshot::Receiver<i32>,
}

impl From<tokio::task::JoinError> for Error {
    fn from(error: tokio::task::JoinError) -> Self {
        Self::new("RuntimeError", error.to_string())
    }
}
