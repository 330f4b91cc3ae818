//! The configuration of the CRI client.

use std::path::PathBuf;

use corten_base::Clock;

/// Configuration of the CRI client.
#[derive(Clone, Debug)]
pub struct Config {
    /// Socket of the runtime service.
    pub runtime: PathBuf,
    /// Socket of the image service, usually the same.
    pub images: PathBuf,
    /// Value of the owner label. Pods with another owner are ignored.
    pub owner: String,
    /// Root directory of container logs.
    pub log_root: PathBuf,
    /// Socket on which [`crate::cni::serve`] listens.
    pub cni_socket: PathBuf,
    /// Path of this executable, which is also the CNI plugin.
    pub program: PathBuf,
    /// Log rotation: maximum file size in bytes, and maximum number of files per container.
    pub log_limits: (u64, u64),
    /// Clock.
    pub clock: Clock,
}
