//! Connections from the API server to kubelets.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use corten_api::api::core::v1::Node;
use corten_api::node_network::internal_ips;
use corten_apiserver::{NodeDialer, NodeStream};
use rustls_pki_types::ServerName;
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;

const TIMEOUT: Duration = Duration::from_secs(10);
const KUBELET_PORT: u16 = 10250;

/// Dials a node's internal address over TLS with the API server's client certificate.
pub(crate) struct Dialer {
    connector: TlsConnector,
}

impl Dialer {
    pub(crate) fn new(tls: Arc<rustls::ClientConfig>) -> Self {
        Self { connector: TlsConnector::from(tls) }
    }

    /// Connects to a kubelet or to another API server.
    pub(crate) async fn connect(&self, address: SocketAddr) -> io::Result<TlsStream<TcpStream>> {
        let connect = async {
            let stream = TcpStream::connect(address).await?;
            stream.set_nodelay(true)?;
            self.connector.connect(ServerName::IpAddress(address.ip().into()), stream).await
        };
        let timed_out = |_| Err(io::Error::new(io::ErrorKind::TimedOut, format!("connection to {address} timed out")));
        tokio::time::timeout(TIMEOUT, connect).await.unwrap_or_else(timed_out)
    }
}

/// The API server's connections to nodes and pods.
pub(crate) struct NodeConnector {
    pub(crate) dialer: Dialer,
    /// This server's addresses.
    pub(crate) own_ips: Vec<IpAddr>,
}

#[async_trait]
impl NodeDialer for NodeConnector {
    async fn dial(&self, node: &Node) -> io::Result<Box<dyn NodeStream>> {
        let missing = || io::Error::other("the node has no internal address of a family that this server has");
        Ok(Box::new(self.dialer.connect(endpoint(node, &self.own_ips).ok_or_else(missing)?).await?))
    }

    /// Dials directly: the process runs in the node's network namespace, which has routes to pods and nodes.
    async fn dial_address(&self, address: SocketAddr) -> io::Result<Box<dyn NodeStream>> {
        match tokio::time::timeout(TIMEOUT, TcpStream::connect(address)).await {
            Ok(stream) => {
                let stream = stream?;
                stream.set_nodelay(true)?;
                Ok(Box::new(stream))
            }
            Err(_) => Err(io::Error::new(io::ErrorKind::TimedOut, format!("connection to {address} timed out"))),
        }
    }
}

/// Returns the kubelet endpoint in a family that is among `own_ips`.
pub(crate) fn endpoint(node: &Node, own_ips: &[IpAddr]) -> Option<SocketAddr> {
    endpoints(node).into_iter().find(|endpoint| own_ips.iter().any(|own| own.is_ipv4() == endpoint.is_ipv4()))
}

/// Returns the kubelet endpoints from the node's status, that of its node IP first.
pub(crate) fn endpoints(node: &Node) -> Vec<SocketAddr> {
    let port = node.status.as_ref().and_then(|status| status.daemon_endpoints.as_ref()?.kubelet_endpoint.as_ref());
    let port = port.and_then(|endpoint| u16::try_from(endpoint.port).ok()).filter(|port| *port != 0);
    internal_ips(node).map(|address| SocketAddr::new(address, port.unwrap_or(KUBELET_PORT))).collect()
}
