//! Adapts `corten-network` to the `Network` port.

use std::collections::HashSet;
use std::net::IpAddr;
use std::path::Path;
use std::sync::Arc;

use async_trait::async_trait;
use corten_agent::ports::{self, HostPort, PodRange, PortError};
use corten_api::pod_options::Resolver;
use corten_network::Protocol;
use tokio::sync::watch;

/// Prefix for the IDs of pods created through the CRI socket, so that `retain` for one group of pods leaves the other
/// group's links alone.
const CRI_PREFIX: &str = "cri-";

/// Implements the `Network` port.
pub(crate) struct Network {
    network: Arc<corten_network::Network>,
    prefix: &'static str,
}

impl Network {
    /// Creates the adapter for the node agent's pods.
    pub(crate) fn for_agent(network: Arc<corten_network::Network>) -> Self {
        Self { network, prefix: "" }
    }

    /// Creates the adapter for pods created through the CRI socket.
    pub(crate) fn for_cri(network: Arc<corten_network::Network>) -> Self {
        Self { network, prefix: CRI_PREFIX }
    }

    /// Returns the pod's key in the network.
    fn name(&self, pod_uid: &str) -> String {
        format!("{}{pod_uid}", self.prefix)
    }
}

fn port_error(error: corten_network::Error) -> PortError {
    PortError { reason: "NetworkError", message: error.message }
}

fn host_port(port: &HostPort) -> Result<corten_network::HostPort, PortError> {
    let refused = |why: &str| PortError { reason: "NetworkError", message: format!("host port {}: {why}", port.port) };
    let protocol = Protocol::parse(Some(&port.protocol)).ok_or_else(|| refused("unknown protocol"))?;
    if protocol == Protocol::Sctp && !Path::new("/proc/sys/net/sctp").exists() {
        return Err(refused("this machine's kernel does not support SCTP"));
    }
    Ok(corten_network::HostPort { address: port.address, protocol, port: port.port, target: port.target })
}

#[async_trait]
impl ports::Network for Network {
    async fn attach(&self, pod_uid: &str, netns: &Path) -> Result<Vec<IpAddr>, PortError> {
        self.network.attach(&self.name(pod_uid), netns).await.map_err(port_error)
    }

    async fn expose(&self, pod_uid: &str, ports: &[HostPort]) -> Result<(), PortError> {
        let ports = ports.iter().map(host_port).collect::<Result<Vec<_>, _>>()?;
        self.network.expose(&self.name(pod_uid), &ports).map_err(port_error)
    }

    async fn add_resolver(&self, pod_uid: &str, namespace: &str, resolver: &Resolver) -> Result<(), PortError> {
        self.network.add_resolver(&self.name(pod_uid), namespace, resolver).await.map_err(port_error)
    }

    async fn is_listening(&self, pod_uid: &str, ports: &[u16]) -> Option<bool> {
        self.network.is_listening(&self.name(pod_uid), ports).await
    }

    async fn sockets(&self, pod_uid: Option<&str>) -> Option<ports::Sockets> {
        let [tcp, udp] = self.network.sockets(pod_uid.map(|uid| self.name(uid))).await?;
        Some(ports::Sockets { tcp, udp })
    }

    async fn detach(&self, pod_uid: &str) -> Result<(), PortError> {
        self.network.detach(&self.name(pod_uid)).await.map_err(port_error)
    }

    async fn retain(&self, pod_uids: &[String]) -> Result<(), PortError> {
        let retained: HashSet<String> = pod_uids.iter().map(|uid| self.name(uid)).collect();
        let is_cri = !self.prefix.is_empty();
        self.network
            .retain(move |pod| retained.contains(pod) || pod.starts_with(CRI_PREFIX) != is_cri)
            .await
            .map_err(port_error)
    }

    async fn set_pod_ranges(&self, ranges: Vec<PodRange>) -> Result<(), PortError> {
        self.network.set_pod_ranges(ranges).await.map_err(port_error)
    }

    fn pod_ranges(&self) -> watch::Receiver<Vec<PodRange>> {
        self.network.pod_ranges()
    }
}
