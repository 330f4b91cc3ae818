//! Connections from the API server to kubelets.

use std::io;
use std::net::SocketAddr;

use async_trait::async_trait;
use bytes::Bytes;
use corten_api::api::core::v1::Node;
use corten_api::status::Status;
use http::header::{CONNECTION, HOST, UPGRADE};
use http::{HeaderMap, HeaderName, Method};
use http_body_util::Empty;
use hyper_util::rt::TokioIo;
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use tokio::io::{AsyncRead, AsyncWrite};

/// Limits the head of a backend's response, and each chunk of its body that waits for a slow client.
const MAX_BUFFER_BYTES: usize = 128 << 10;

/// A connection to a kubelet.
pub trait NodeStream: AsyncRead + AsyncWrite + Send + Unpin + 'static {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin + 'static> NodeStream for T {}

/// Opens connections to kubelets.
#[async_trait]
pub trait NodeDialer: Send + Sync + 'static {
    /// A TLS connection to the kubelet of that node, ready for HTTP/1.1.
    async fn dial(&self, node: &Node) -> io::Result<Box<dyn NodeStream>>;

    /// Opens a TCP connection to a cluster address: a pod, or another port of a node.
    async fn dial_address(&self, address: SocketAddr) -> io::Result<Box<dyn NodeStream>> {
        Err(io::Error::new(io::ErrorKind::Unsupported, format!("{address} cannot be reached from here")))
    }
}

/// Returns the HTTP settings for a connection to a kubelet or a pod.
pub(crate) fn http_client() -> hyper::client::conn::http1::Builder {
    let mut builder = hyper::client::conn::http1::Builder::new();
    builder.max_buf_size(MAX_BUFFER_BYTES);
    builder
}

/// Sends a request without a body to a node's kubelet.
pub(crate) async fn send(
    dialer: &dyn NodeDialer,
    node: &Node,
    method: Method,
    path: &str,
    headers: &HeaderMap,
) -> Result<http::Response<hyper::body::Incoming>, Status> {
    let name = node.metadata.name.as_deref().unwrap_or_default();
    let failed = |error: &dyn std::error::Error| {
        Status::internal(format!("error dialing backend of node {name}: {}", corten_base::chain(error)))
    };
    let connection = dialer.dial(node).await.map_err(|error| failed(&error))?;
    let (mut sender, driver) =
        http_client().handshake(TokioIo::new(connection)).await.map_err(|error| failed(&error))?;
    tokio::spawn(async move {
        let _ = driver.with_upgrades().await;
    });
    let mut request = http::Request::builder().method(method).uri(path).header(HOST, percent_encode(name));
    let is_forwarded = |name: &HeaderName| {
        *name == UPGRADE
            || *name == CONNECTION
            || name.as_str().starts_with("sec-websocket-")
            || name == "x-stream-protocol-version"
    };
    for (name, value) in headers.iter().filter(|(name, _)| is_forwarded(name)) {
        request = request.header(name, value);
    }
    let request = request.body(Empty::<Bytes>::new()).map_err(|error| failed(&error))?;
    sender.send_request(request).await.map_err(|error| failed(&error))
}

fn percent_encode(text: &str) -> String {
    utf8_percent_encode(text, NON_ALPHANUMERIC).to_string()
}
