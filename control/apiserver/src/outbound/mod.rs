//! HTTPS requests from the API server to webhooks and extension API servers.
//!
//! `resolve` finds the endpoint of a Service, `tls` configures TLS, `pool` keeps connections, and `webhook` posts
//! to a WebhookClientConfig. Errors have Go's wording, which users search for and tests match on.
//!
//! Invariant: a Service is resolved for every request, so a pooled connection to a removed endpoint is never used.

mod pool;
mod resolve;
mod tls;
mod webhook;

use std::error::Error;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use bytes::{Bytes, BytesMut};
use corten_store::Store;
use http::header::{CONTENT_LENGTH, HOST, TRANSFER_ENCODING};
use http::{HeaderValue, Uri};
use http_body_util::{BodyExt, Full};
use rustls::client::ResolvesClientCert;

use crate::http::request::Incoming;
use crate::kubelet::NodeDialer;

use pool::Pool;
pub(crate) use resolve::{Resolved, ServiceRef, Unresolved};
pub(crate) use tls::Trust;

/// A response whose body has not been read.
pub(crate) type BackendResponse = http::Response<hyper::body::Incoming>;

/// Why a request failed, in upstream's wording.
#[derive(Clone, Debug, thiserror::Error)]
#[error("{message}")]
pub(crate) struct CallError {
    message: String,
}

impl CallError {
    fn new(message: impl Into<String>) -> Self {
        Self { message: message.into() }
    }
}

/// The server that a request goes to.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Host {
    /// A port of a Service.
    Service(ServiceRef),
    /// A DNS name or an IP address; an IPv6 address is in brackets.
    Name { host: String, port: u16 },
}

/// A server, and how it and the API server authenticate each other.
#[derive(Clone)]
pub(crate) struct Destination {
    pub(crate) host: Host,
    pub(crate) trust: Trust,
    /// The front-proxy certificate, which only extension API servers get.
    pub(crate) client_certificate: Option<Arc<dyn ResolvesClientCert>>,
}

/// The HTTPS client. It holds no connection, task or timer while it is unused.
pub(crate) struct Outbound {
    store: Store,
    pool: Pool,
    /// Counts requests, to spread them over the endpoints of a Service.
    requests: AtomicUsize,
}

impl Outbound {
    pub(crate) fn new(store: Store, dialer: Arc<dyn NodeDialer>) -> Self {
        Self { store, pool: Pool::new(dialer), requests: AtomicUsize::new(0) }
    }

    /// Sends a request whose URI is a path and a query, and returns when the response headers arrive. The caller sets
    /// the timeout.
    pub(crate) async fn send(
        &self,
        destination: &Destination,
        mut request: http::Request<Incoming>,
    ) -> Result<BackendResponse, CallError> {
        let (server_name, port) = match &destination.host {
            Host::Service(service) => (service.dns_name(), service.port),
            Host::Name { host, port } => (host.clone(), *port),
        };
        let (authority, in_cluster) = match &destination.host {
            Host::Name { host, port } => (format!("{host}:{port}"), false),
            Host::Service(service) => match service.resolve(&self.store.snapshot()) {
                Ok(Resolved::ExternalName(name)) => (format!("{name}:{port}"), false),
                Ok(Resolved::Endpoints(all)) => {
                    (all[self.requests.fetch_add(1, Ordering::Relaxed) % all.len()].to_string(), true)
                }
                Err(unresolved) => return Err(CallError::new(unresolved.message(service))),
            },
        };
        let invalid = |error: &dyn Error| CallError::new(format!("invalid URL: {error}"));
        let host = HeaderValue::try_from(format!("{server_name}:{port}")).map_err(|error| invalid(&error))?;
        request.headers_mut().insert(HOST, host);
        // The pool groups connections by the authority of the URI.
        let path = request.uri().path_and_query().map_or("/", |path| path.as_str());
        let uri = Uri::builder().scheme("https").authority(authority).path_and_query(path).build();
        *request.uri_mut() = uri.map_err(|error| invalid(&error))?;
        let client = self.pool.client(destination, server_name, in_cluster)?;
        client.request(request).await.map_err(|error| describe(&error))
    }
}

/// Creates a buffered request body.
pub(crate) fn body(bytes: Bytes) -> Incoming {
    Full::new(bytes).map_err(|never| match never {}).boxed_unsync()
}

/// Reads the body of a response, unless it has more than `limit` bytes.
pub(crate) async fn read_body(response: BackendResponse, limit: usize) -> Result<Bytes, CallError> {
    let (head, mut body) = response.into_parts();
    let ends_with_connection =
        !head.headers.contains_key(CONTENT_LENGTH) && !head.headers.contains_key(TRANSFER_ENCODING);
    let mut bytes = BytesMut::new();
    while let Some(frame) = body.frame().await {
        let data = match frame {
            Ok(frame) => frame.into_data().unwrap_or_default(),
            // Many servers close the connection without a TLS close_notify, which Go accepts.
            Err(error) if ends_with_connection && is_eof(&error) => break,
            Err(error) => return Err(describe(&error)),
        };
        if bytes.len() + data.len() > limit {
            return Err(CallError::new(format!("the response is larger than the limit of {limit} bytes")));
        }
        bytes.extend_from_slice(&data);
    }
    Ok(bytes.freeze())
}

fn causes<'a>(error: &'a (dyn Error + 'static)) -> impl Iterator<Item = &'a (dyn Error + 'static)> {
    std::iter::successors(Some(error), |&error| error.source())
}

fn is_eof(error: &(dyn Error + 'static)) -> bool {
    causes(error).any(|cause| {
        cause.downcast_ref::<io::Error>().is_some_and(|error| error.kind() == io::ErrorKind::UnexpectedEof)
            || cause.downcast_ref::<hyper::Error>().is_some_and(hyper::Error::is_incomplete_message)
    })
}

/// Describes a transport error by its root cause.
fn describe(error: &(dyn Error + 'static)) -> CallError {
    match causes(error).last() {
        Some(cause) if !is_eof(error) => CallError::new(cause.to_string()),
        _ => CallError::new("EOF"),
    }
}
