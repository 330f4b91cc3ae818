//! Load-generating client: one TLS connection, sequential requests, response bodies not parsed.

use std::net::SocketAddr;
use std::sync::Arc;

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use corten_grpc::tonic::transport::{Channel, Endpoint};
use corten_testkit::Sandbox;
use http::header::{ACCEPT, CONTENT_TYPE, HOST};
use http::{Method, Request};
use http_body_util::{BodyExt, Full};
use hyper::body::Incoming;
use hyper::client::conn::{http1, http2};
use hyper_util::rt::{TokioExecutor, TokioIo};
use kube::Config;
use kube::client::ConfigExt;
use kube::config::{KubeConfigOptions, Kubeconfig};
use serde_json::Value;
use tokio::io::BufReader;
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;

pub(super) const JSON: &str = "application/json";
pub(super) const PROTOBUF: &str = corten_api::protobuf::MEDIA_TYPE;
/// Read buffer size in bytes.
const READ_BUFFER_SIZE: usize = 64 << 10;

/// HTTP version of the load clients.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub(super) enum Protocol {
    /// HTTP/1.1, one request at a time per connection.
    Http1,
    /// HTTP/2, as used by client-go.
    Http2,
}

/// Address and client credentials of a sandbox's API server.
#[derive(Clone)]
pub(super) struct Target {
    address: SocketAddr,
    host: String,
    tls: TlsConnector,
    protocol: Protocol,
}

impl Target {
    /// Reads the sandbox's admin kubeconfig.
    pub(super) async fn from_sandbox(sandbox: &Sandbox, protocol: Protocol) -> Result<Self> {
        let file = Kubeconfig::read_from(sandbox.kubeconfig())?;
        let config = Config::from_custom_kubeconfig(file, &KubeConfigOptions::default()).await?;
        let host = config.cluster_url.host().context("the kubeconfig has no server host")?.to_owned();
        let port = config.cluster_url.port_u16().unwrap_or(443);
        let mut tls = config.rustls_client_config()?;
        tls.alpn_protocols = vec![match protocol {
            Protocol::Http1 => b"http/1.1".to_vec(),
            Protocol::Http2 => b"h2".to_vec(),
        }];
        let address = SocketAddr::new(host.parse().context("the kubeconfig's server is not an IP address")?, port);
        Ok(Self { address, host, tls: TlsConnector::from(Arc::new(tls)), protocol })
    }

    async fn handshake(&self, port: u16) -> std::io::Result<TokioIo<TlsStream<BufReader<TcpStream>>>> {
        let stream = TcpStream::connect((self.address.ip(), port)).await?;
        stream.set_nodelay(true)?;
        // rustls reads 4 KiB at a time, which is five system calls for a record.
        let stream = BufReader::with_capacity(READ_BUFFER_SIZE, stream);
        Ok(TokioIo::new(self.tls.connect(self.address.ip().into(), stream).await?))
    }

    /// Opens a gRPC connection to another port of the server. Needs [`Protocol::Http2`].
    pub(super) async fn grpc(&self, port: u16) -> Result<Channel> {
        let target = self.clone();
        let connector = tower::service_fn(move |_| {
            let target = target.clone();
            async move { target.handshake(port).await }
        });
        Ok(Endpoint::from_shared(format!("http://{}:{port}", self.host))?.connect_with_connector(connector).await?)
    }

    /// Opens a new connection.
    #[expect(clippy::disallowed_methods, reason = "the benchmark is a client")]
    pub(super) async fn connect(&self) -> Result<Connection> {
        let stream = self.handshake(self.address.port()).await?;
        let sender = match self.protocol {
            Protocol::Http1 => {
                let (sender, connection) = http1::handshake(stream).await?;
                tokio::spawn(connection);
                Sender::Http1(sender)
            }
            Protocol::Http2 => {
                let (sender, connection) = http2::handshake(TokioExecutor::new(), stream).await?;
                tokio::spawn(connection);
                Sender::Http2(sender)
            }
        };
        let authority = format!("{}:{}", self.host, self.address.port());
        Ok(Connection { sender, authority, protocol: self.protocol })
    }
}

enum Sender {
    Http1(http1::SendRequest<Full<Bytes>>),
    Http2(http2::SendRequest<Full<Bytes>>),
}

/// A connection to the API server.
pub(super) struct Connection {
    sender: Sender,
    authority: String,
    protocol: Protocol,
}

impl Connection {
    /// Sends a request and returns the response body. Fails unless the status is 2xx. A patch is an apply if it
    /// names a field manager, and otherwise a merge patch.
    pub(super) async fn send(&mut self, method: Method, path: &str, accept: &str, body: Bytes) -> Result<Incoming> {
        let uri = match self.protocol {
            Protocol::Http1 => path.to_owned(),
            Protocol::Http2 => format!("https://{}{path}", self.authority),
        };
        let content_type = match (&method, accept) {
            (&Method::PATCH, _) if path.contains("fieldManager=") => "application/apply-patch+yaml",
            (&Method::PATCH, _) => "application/merge-patch+json",
            (_, PROTOBUF) => PROTOBUF,
            _ => JSON,
        };
        let mut request = Request::builder().method(method).uri(uri).header(ACCEPT, accept);
        if self.protocol == Protocol::Http1 {
            request = request.header(HOST, &self.authority);
        }
        let request = request.header(CONTENT_TYPE, content_type).body(Full::new(body))?;
        let response = match &mut self.sender {
            Sender::Http1(sender) => {
                sender.ready().await?;
                sender.send_request(request).await?
            }
            Sender::Http2(sender) => sender.send_request(request).await?,
        };
        let status = response.status();
        if !status.is_success() {
            let text = response.into_body().collect().await?.to_bytes();
            anyhow::bail!("{path}: {status}: {}", String::from_utf8_lossy(&text));
        }
        Ok(response.into_body())
    }

    /// Sends a request, without a body if that is null, and decodes the response.
    pub(super) async fn json(&mut self, method: Method, path: &str, body: &Value) -> Result<Value> {
        let body = if body.is_null() { Bytes::new() } else { body.to_string().into() };
        Ok(serde_json::from_slice(&self.send(method, path, JSON, body).await?.collect().await?.to_bytes())?)
    }

    /// Sends a request, reads the whole response body and returns its size.
    pub(super) async fn fetch(&mut self, method: Method, path: &str, accept: &str, body: Bytes) -> Result<usize> {
        let mut incoming = self.send(method, path, accept, body).await?;
        let mut size = 0;
        while let Some(frame) = incoming.frame().await {
            size += frame?.data_ref().map_or(0, Bytes::len);
        }
        ensure!(size > 0, "{path}: empty response");
        Ok(size)
    }
}
