//! Connections from a server to kubelets and to other servers.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use corten_api::api::core::v1::Node;
use corten_api::node_network::kubelet_endpoint;
use corten_apiserver::{NodeDialer, NodeStream};
use rustls_pki_types::ServerName;
use tokio::net::TcpStream;
use tokio::time::timeout;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;

const TIMEOUT: Duration = Duration::from_secs(10);

/// Connects to a kubelet or to another API server. `tls` has the API server's client certificate.
pub(crate) async fn connect_tls(tls: &TlsConnector, address: SocketAddr) -> io::Result<TlsStream<TcpStream>> {
    let name = ServerName::IpAddress(address.ip().into());
    let handshake = async { tls.connect(name, connect(address).await?).await };
    timeout(TIMEOUT, handshake).await.map_err(|_| timed_out(address))?
}

async fn connect(address: SocketAddr) -> io::Result<TcpStream> {
    let stream = TcpStream::connect(address).await?;
    stream.set_nodelay(true)?;
    Ok(stream)
}

fn timed_out(address: SocketAddr) -> io::Error {
    io::Error::new(io::ErrorKind::TimedOut, format!("connection to {address} timed out"))
}

/// The API server's connections to nodes and pods.
pub struct NodeConnector {
    tls: TlsConnector,
    own_ips: Vec<IpAddr>,
}

impl NodeConnector {
    /// Creates the connector of a server with these addresses.
    #[must_use]
    pub fn new(tls: Arc<rustls::ClientConfig>, own_ips: Vec<IpAddr>) -> Self {
        Self { tls: tls.into(), own_ips }
    }
}

#[async_trait]
impl NodeDialer for NodeConnector {
    async fn dial(&self, node: &Node) -> io::Result<Box<dyn NodeStream>> {
        let missing = || io::Error::other("the node has no internal address of a family that this server has");
        Ok(Box::new(connect_tls(&self.tls, kubelet_endpoint(node, &self.own_ips).ok_or_else(missing)?).await?))
    }

    /// Dials directly: the process runs in the node's network namespace, which has routes to pods and nodes.
    async fn dial_address(&self, address: SocketAddr) -> io::Result<Box<dyn NodeStream>> {
        Ok(Box::new(timeout(TIMEOUT, connect(address)).await.map_err(|_| timed_out(address))??))
    }
}
