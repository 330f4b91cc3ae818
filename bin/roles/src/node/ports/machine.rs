//! Pod cgroups and host statistics for an external container runtime, provided by `corten-runtime`.

use std::path::{Path, PathBuf};

use async_trait::async_trait;
use corten_agent::ports::{MachineUsage, PodSpec, PodUsage, PortError, Resources};
use corten_runtime::{PodCgroups, connect};
use tokio::net::TcpStream;

use super::runtime::port_error;

/// Implements `corten_cri::Machine`.
pub(super) struct Machine(pub(super) PodCgroups);

#[async_trait]
impl corten_cri::Machine for Machine {
    async fn create_cgroup(&self, pod: &PodSpec) -> Result<PathBuf, PortError> {
        self.0.create(&pod.qos, &pod.uid, pod.resources.clone()).await.map_err(port_error)
    }

    async fn update_cgroup(&self, pod_uid: &str, limits: Resources) -> Result<(), PortError> {
        self.0.update(pod_uid, limits).await.map_err(port_error)
    }

    async fn remove_cgroup(&self, pod_uid: &str) -> Result<(), PortError> {
        self.0.remove(pod_uid).await.map_err(port_error)
    }

    async fn usage(&self, pod_uid: &str, sandbox: &str, has_netns: bool) -> Result<PodUsage, PortError> {
        self.0.usage(pod_uid, sandbox, has_netns).await.map_err(port_error)
    }

    async fn machine_usage(&self, dir: &Path, images: &Path) -> Result<MachineUsage, PortError> {
        self.0.machine(dir.to_owned(), images.to_owned()).await.map_err(port_error)
    }

    async fn connect(&self, netns: Option<PathBuf>, port: u16) -> Result<TcpStream, PortError> {
        connect(netns, port).await.map_err(port_error)
    }
}
