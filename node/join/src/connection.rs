//! HTTP/2 connections to the API server.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use corten_base::{Clock, Timestamp, chain};
use http::header::{AUTHORIZATION, DATE};
use http::{HeaderValue, Request, Response, StatusCode};
use http_body_util::combinators::BoxBody;
use http_body_util::{BodyExt, Limited};
use hyper::client::conn::http2::{Builder, SendRequest};
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use kube::client::Body;
use rustls_pki_types::ServerName;
use serde::de::DeserializeOwned;
use tokio::net::TcpStream;
use tokio::sync::{Mutex, watch};
use tokio::time::{Instant, timeout};

use crate::{Error, ServerUrl, compatibility};

/// The name that is verified. Only the API server has it in a certificate of the cluster's CA, so any address or
/// name that leads to the server works.
const SERVER_NAME: &str = "kubernetes";
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// Limit for the TLS handshake, for a small request, and for the response to a ping.
pub(crate) const RESPONSE_TIMEOUT: Duration = Duration::from_secs(10);
/// A connection that has been silent this long is pinged. A partition would otherwise go unnoticed by watches.
const PING_INTERVAL: Duration = Duration::from_secs(15);
/// Requests share the result of a failed connection attempt for this long.
const FAILURE_TTL: Duration = Duration::from_millis(300);
/// Below the server's limit, at which new requests would wait for a watch to end.
const MAX_STREAMS: usize = 200;
const MAX_DOCUMENT_BYTES: usize = 64 << 10;

/// The state of the connection, from the latest attempt or response.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Health {
    /// Number of connections opened so far.
    pub(crate) connections: u64,
    pub(crate) unreachable: Option<Error>,
    pub(crate) unauthorized: bool,
    pub(crate) clock_skew: Option<Error>,
}

/// The failure of an API client's request. Omits the remedy, which every retry would repeat in the log.
#[derive(Debug, thiserror::Error)]
#[error("{}", .0.message)]
pub(crate) struct SendError(pub(crate) Error);

/// A pool of connections to one server.
pub(crate) struct Connection {
    pub(crate) url: ServerUrl,
    tls: Arc<rustls::ClientConfig>,
    authorization: Option<HeaderValue>,
    clock: Clock,
    pool: Mutex<Pool>,
    pub(crate) health: watch::Sender<Health>,
}

#[derive(Default)]
struct Pool {
    open: Vec<Sender>,
    failure: Option<(Instant, Error)>,
}

#[derive(Clone)]
struct Sender {
    requests: SendRequest<Body>,
    /// Each open stream holds a reference.
    streams: Arc<()>,
}

impl Connection {
    pub(crate) fn new(
        url: &ServerUrl,
        tls: Arc<rustls::ClientConfig>,
        bearer: Option<&str>,
        clock: &Clock,
    ) -> Arc<Self> {
        let authorization = bearer.and_then(|token| HeaderValue::try_from(format!("Bearer {token}")).ok());
        let (pool, health) = Default::default();
        Arc::new(Self { url: url.clone(), tls, authorization, clock: clock.clone(), pool, health })
    }

    /// Returns an API client. `rewrite` maps each request's path and query.
    pub(crate) fn client(self: &Arc<Self>, rewrite: fn(&str) -> String) -> kube::Client {
        let connection = Arc::clone(self);
        let service = tower::service_fn(move |request: Request<Body>| {
            let connection = Arc::clone(&connection);
            let target = rewrite(request.uri().path_and_query().map_or("/", |target| target.as_str()));
            async move { connection.send(&target, request).await.map_err(SendError) }
        });
        kube::Client::new(service, "default")
    }

    /// Downloads `/corten/v1/NAME`. The inner error is the status of a response without that document.
    pub(crate) async fn document<T: DeserializeOwned>(&self, name: &str) -> Result<Result<T, StatusCode>, Error> {
        let download = async {
            let response = self.send(&format!("/corten/v1/{name}"), Request::new(Body::empty())).await?;
            let status = response.status();
            let body = Limited::new(response.into_body(), MAX_DOCUMENT_BYTES).collect().await.ok();
            let body = body.filter(|_| status.is_success());
            Ok(body.and_then(|body| serde_json::from_slice(&body.to_bytes()).ok()).ok_or(status))
        };
        let limit = CONNECT_TIMEOUT + RESPONSE_TIMEOUT * 2;
        timeout(limit, download).await.map_err(|_| self.unreachable("the request timed out"))?
    }

    /// Makes later requests use new connections, and so the current client certificate.
    pub(crate) async fn reconnect(&self) {
        self.pool.lock().await.open.clear();
    }

    async fn send(
        &self,
        target: &str,
        mut request: Request<Body>,
    ) -> Result<Response<BoxBody<Bytes, hyper::Error>>, Error> {
        let uri = format!("{}{target}", self.url).parse();
        *request.uri_mut() = uri.map_err(|error| self.unreachable(&format!("invalid request path: {error}")))?;
        request.headers_mut().extend(self.authorization.clone().map(|value| (AUTHORIZATION, value)));
        let Sender { mut requests, streams } = self.sender().await?;
        let response = requests.send_request(request).await.map_err(|error| self.unreachable(&chain(&error)))?;
        self.observe(&response);
        Ok(response.map(|body| {
            body.map_frame(move |frame| {
                let _open = &streams;
                frame
            })
            .boxed()
        }))
    }

    fn observe<B>(&self, response: &Response<B>) {
        let date = response.headers().get(DATE).and_then(|date| httpdate::parse_http_date(date.to_str().ok()?).ok());
        let date = date.and_then(|date| Timestamp::try_from(date).ok());
        let clock_skew = date.and_then(|date| compatibility::check_clock(self.clock.now(), date).err());
        let unauthorized = response.status() == StatusCode::UNAUTHORIZED;
        self.update(|health| Health { unreachable: None, unauthorized, clock_skew, ..health });
    }

    fn update(&self, change: impl FnOnce(Health) -> Health) {
        self.health.send_if_modified(|health| {
            let new = change(health.clone());
            std::mem::replace(health, new) != *health
        });
    }

    async fn sender(&self) -> Result<Sender, Error> {
        let mut pool = self.pool.lock().await;
        pool.open.retain(|sender| !sender.requests.is_closed());
        if let Some(sender) = pool.open.iter().find(|sender| Arc::strong_count(&sender.streams) <= MAX_STREAMS) {
            return Ok(sender.clone());
        }
        if let Some((_, error)) = pool.failure.as_ref().filter(|(time, _)| time.elapsed() < FAILURE_TTL) {
            return Err(error.clone());
        }
        match self.connect().await {
            Ok(requests) => {
                let sender = Sender { requests, streams: Arc::default() };
                pool.open.push(sender.clone());
                self.update(|health| Health { connections: health.connections + 1, unreachable: None, ..health });
                Ok(sender)
            }
            Err(error) => {
                pool.failure = Some((Instant::now(), error.clone()));
                self.update(|health| Health { unreachable: Some(error.clone()), ..health });
                Err(error)
            }
        }
    }

    async fn connect(&self) -> Result<SendRequest<Body>, Error> {
        let stream = timeout(CONNECT_TIMEOUT, TcpStream::connect((self.url.host.as_str(), self.url.port))).await;
        let stream = stream.map_err(|_| self.unreachable("the connection timed out"))?;
        let stream = stream.map_err(|error| self.unreachable(&error.to_string()))?;
        let handshake = async {
            stream.set_nodelay(true)?;
            let name = ServerName::try_from(SERVER_NAME).map_err(io::Error::other)?;
            let stream = tokio_rustls::TlsConnector::from(Arc::clone(&self.tls)).connect(name, stream).await?;
            if stream.get_ref().1.alpn_protocol().is_none() {
                return Err(io::Error::other("the peer does not support HTTP/2"));
            }
            let mut builder = Builder::new(TokioExecutor::new());
            builder.timer(TokioTimer::new()).keep_alive_interval(PING_INTERVAL).keep_alive_timeout(RESPONSE_TIMEOUT);
            builder.keep_alive_while_idle(true).handshake(TokioIo::new(stream)).await.map_err(io::Error::other)
        };
        let handshake =
            timeout(RESPONSE_TIMEOUT, handshake).await.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()));
        let (requests, connection) = handshake.map_err(|error| self.handshake_failed(&error))?;
        tokio::spawn(connection);
        Ok(requests)
    }

    fn unreachable(&self, why: &str) -> Error {
        let remedy = format!(
            "check the address, that corten runs on the server, and that no firewall blocks TCP port {}",
            self.url.port
        );
        Error::new("ServerUnreachable", format!("cannot reach the API server at {}: {why}", self.url), remedy)
    }

    fn handshake_failed(&self, error: &io::Error) -> Error {
        use rustls::CertificateError::{Expired, ExpiredContext, NotValidYet, NotValidYetContext};
        let (reason, remedy) = match error.get_ref().and_then(|cause| cause.downcast_ref()) {
            Some(rustls::Error::InvalidCertificate(
                Expired | ExpiredContext { .. } | NotValidYet | NotValidYetContext { .. },
            )) => ("ClockSkew", "synchronize the clocks of both machines"),
            Some(rustls::Error::InvalidCertificate(_)) => (
                "WrongCluster",
                "this is not the API server of the node's cluster; check the address and port, or, if the cluster was \
                 recreated, run `corten reset` here and join again",
            ),
            _ => ("ServerUnreachable", "check that this is the address and port of the API server"),
        };
        Error::new(reason, format!("the TLS handshake with {} failed: {error}", self.url), remedy)
    }
}
