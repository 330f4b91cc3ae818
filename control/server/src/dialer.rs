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
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;

const TIMEOUT: Duration = Duration::from_secs(10);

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
pub struct NodeConnector {
    dialer: Dialer,
    own_ips: Vec<IpAddr>,
}

impl NodeConnector {
    /// Creates the connector of a server with these addresses.
    #[must_use]
    pub fn new(tls: Arc<rustls::ClientConfig>, own_ips: Vec<IpAddr>) -> Self {
        Self { dialer: Dialer::new(tls), own_ips }
    }
}

#[async_trait]
impl NodeDialer for NodeConnector {
    async fn dial(&self, node: &Node) -> io::Result<Box<dyn NodeStream>> {
        let missing = || io::Error::other("the node has no internal address of a family that this server has");
        Ok(Box::new(self.dialer.connect(kubelet_endpoint(node, &self.own_ips).ok_or_else(missing)?).await?))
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
