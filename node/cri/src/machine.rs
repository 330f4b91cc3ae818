//! Host operations that the CRI client needs besides the runtime.

use std::path::{Path, PathBuf};

use async_trait::async_trait;
use corten_agent::ports::{MachineUsage, PodSpec, PodUsage, PortError, Resources};
use tokio::net::TcpStream;

/// Manages pod cgroups, under which the runtime creates container cgroups, and reads kernel counters. The runtime does
/// not do the former and is slower at the latter.
#[async_trait]
pub trait Machine: Send + Sync + 'static {
    /// Creates a pod's cgroup with its limits. Returns its path relative to each hierarchy's mount. Idempotent.
    async fn create_cgroup(&self, pod: &PodSpec) -> Result<PathBuf, PortError>;
    /// Updates a pod's limits; a `None` field leaves that limit unchanged.
    async fn update_cgroup(&self, pod_uid: &str, limits: Resources) -> Result<(), PortError>;
    /// Kills a pod's remaining processes and removes its cgroup. Idempotent.
    async fn remove_cgroup(&self, pod_uid: &str) -> Result<(), PortError>;
    /// Returns a pod's resource usage. `sandbox_cgroup` is the child cgroup of its pause container.
    async fn usage(&self, pod_uid: &str, sandbox_cgroup: &str, has_netns: bool) -> Result<PodUsage, PortError>;
    /// Returns the machine's capacity and usage. `dir` is on the volume file system and `images` on the image file
    /// system.
    async fn machine_usage(&self, dir: &Path, images: &Path) -> Result<MachineUsage, PortError>;
    /// Connects to a TCP port on the loopback interface of a network namespace; `None` is the node's.
    async fn connect(&self, netns: Option<PathBuf>, port: u16) -> Result<TcpStream, PortError>;
}
