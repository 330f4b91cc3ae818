//! HTTP/2 connections to the API server, with failover if there are several.

use std::io;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use corten_admin_api::Route;
use corten_admin_api::routes::CLUSTER_INFO;
use corten_base::{Clock, Timestamp, chain};
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use http::header::{AUTHORIZATION, DATE};
use http::{HeaderValue, Method, Request, Response, StatusCode};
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

use crate::error::SendError;
use crate::{ClusterInfo, Error, KnownEpoch, ServerUrl, compatibility};

/// The name that is verified. Only the API server has it in a certificate of the cluster's CA, so any address or
/// name that leads to the server works.
const SERVER_NAME: &str = "kubernetes";
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// A server's head start over the next one.
const FAILOVER_DELAY: Duration = Duration::from_millis(250);
/// Limit for the TLS handshake and for a small request.
pub(crate) const RESPONSE_TIMEOUT: Duration = Duration::from_secs(10);
/// A connection that has been silent this long is pinged. A partition would otherwise go unnoticed by watches.
const PING_INTERVAL: Duration = Duration::from_secs(5);
const PING_TIMEOUT: Duration = Duration::from_secs(5);
/// Requests share the result of a failed connection attempt for this long.
const FAILURE_TTL: Duration = Duration::from_millis(300);
/// Streams per connection. It is below the server's limit, at which new requests would wait for a watch to end.
pub const MAX_STREAMS: usize = 200;
const MAX_DOCUMENT_BYTES: usize = 64 << 10;

/// The state of the connection, from the latest attempt or response.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Health {
    pub(crate) unreachable: Option<Error>,
    pub(crate) unauthorized: bool,
    /// When a read first failed with 503, unless a request has succeeded since.
    unavailable_since: Option<Instant>,
    /// So did a later read, which the failover had sent to the next server that responds.
    pub(crate) lacks_quorum: bool,
    pub(crate) clock_skew: Option<Error>,
}

/// A pool of connections to a cluster.
pub(crate) struct Connection {
    /// The preferred server.
    pub(crate) url: ServerUrl,
    alternatives: watch::Sender<Vec<ServerUrl>>,
    tls: Arc<rustls::ClientConfig>,
    authorization: Option<HeaderValue>,
    clock: Clock,
    pool: Mutex<Pool>,
    /// If it is set, servers of other epochs get no requests.
    pub(crate) epoch: OnceLock<EpochRule>,
    /// The document of the last server whose epoch was accepted.
    pub(crate) server_info: watch::Sender<Option<Arc<ClusterInfo>>>,
    pub(crate) health: watch::Sender<Health>,
}

/// The epochs that a connection accepts.
pub(crate) enum EpochRule {
    /// A worker follows the cluster into a newer epoch.
    AtLeast(KnownEpoch),
    /// A server that a newer epoch has left behind must not act in it.
    Exactly(u64),
}

#[derive(Default)]
struct Pool {
    open: Vec<Sender>,
    failure: Option<(Instant, Error)>,
    /// The server that last responded with 503, which is tried last.
    unavailable: Option<ServerUrl>,
}

#[derive(Clone)]
struct Sender {
    url: ServerUrl,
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
        let (pool, epoch, server_info, health, alternatives) = Default::default();
        Arc::new(Self {
            url: url.clone(),
            alternatives,
            tls,
            authorization,
            clock: clock.clone(),
            pool,
            epoch,
            server_info,
            health,
        })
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

    /// Downloads the document of a route. The inner error is the status of a response without that document.
    pub(crate) async fn document<T: DeserializeOwned>(&self, route: Route) -> Result<Result<T, StatusCode>, Error> {
        let download = async {
            let response = self.send(route.path(), Request::new(Body::empty())).await?;
            Ok(read_document(response).await)
        };
        let limit = CONNECT_TIMEOUT + RESPONSE_TIMEOUT * 2;
        timeout(limit, download).await.map_err(|_| unreachable(&self.url, "the request timed out"))?
    }

    pub(crate) fn set_alternatives(&self, mut servers: Vec<ServerUrl>) {
        servers.retain(|url| *url != self.url);
        self.alternatives.send_replace(servers);
    }

    /// Makes later requests use new connections, and so the current client certificate.
    pub(crate) async fn reconnect(&self) {
        self.pool.lock().await.open.clear();
    }

    pub(crate) async fn send(
        &self,
        target: &str,
        mut request: Request<Body>,
    ) -> Result<Response<BoxBody<Bytes, hyper::Error>>, Error> {
        let (started, is_read) = (Instant::now(), request.method() == Method::GET);
        let Sender { url, mut requests, streams } = self.sender().await?;
        let uri = format!("{url}{target}").parse();
        *request.uri_mut() = uri.map_err(|error| unreachable(&url, &format!("invalid request path: {error}")))?;
        request.headers_mut().extend(self.authorization.clone().map(|value| (AUTHORIZATION, value)));
        let response = requests.send_request(request).await.map_err(|error| unreachable(&url, &chain(&error)))?;
        if response.status() == StatusCode::SERVICE_UNAVAILABLE && !self.alternatives.borrow().is_empty() {
            let mut pool = self.pool.lock().await;
            pool.open.retain(|sender| sender.url != url);
            pool.unavailable = Some(url);
        }
        self.observe(&response);
        // Corten's own routes work without a quorum, and a write also fails on a full disk.
        match response.status() {
            _ if !target.starts_with("/api") => {}
            StatusCode::SERVICE_UNAVAILABLE if is_read => self.update(|health| Health {
                unavailable_since: health.unavailable_since.or(Some(Instant::now())),
                lacks_quorum: health.lacks_quorum || health.unavailable_since.is_some_and(|since| since <= started),
                ..health
            }),
            StatusCode::SERVICE_UNAVAILABLE => {}
            _ => self.update(|health| Health { unavailable_since: None, lacks_quorum: false, ..health }),
        }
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
        match self.connect_any(pool.unavailable.as_ref()).await {
            Ok(sender) => {
                pool.open.push(sender.clone());
                self.update(|health| Health { unreachable: None, ..health });
                Ok(sender)
            }
            Err(error) => {
                pool.failure = Some((Instant::now(), error.clone()));
                self.update(|health| Health { unreachable: Some(error.clone()), ..health });
                Err(error)
            }
        }
    }

    /// Connects to the first server that responds. If none does, returns the preferred server's error.
    async fn connect_any(&self, unavailable: Option<&ServerUrl>) -> Result<Sender, Error> {
        let mut servers: Vec<ServerUrl> =
            [self.url.clone()].into_iter().chain(self.alternatives.borrow().clone()).collect();
        let next = servers.iter().position(|url| Some(url) == unavailable).map_or(0, |position| position + 1);
        servers.rotate_left(next);
        let attempt = |(position, url): (u32, ServerUrl)| async move {
            if position > 0 {
                tokio::time::sleep(FAILOVER_DELAY * position).await;
            }
            let connect = async { self.check_epoch(&url, self.connect(&url).await?).await };
            (connect.await, url)
        };
        let mut attempts: FuturesUnordered<_> = (0..).zip(servers).map(attempt).collect();
        let mut failure = unreachable(&self.url, "no server responds");
        while let Some((result, url)) = attempts.next().await {
            match result {
                Ok(requests) => {
                    if url != self.url {
                        tracing::info!(%url, "connected to another API server");
                    }
                    return Ok(Sender { url, requests, streams: Arc::default() });
                }
                Err(error) if url == self.url => failure = error,
                Err(error) => tracing::debug!(%error, "cannot connect to another API server"),
            }
        }
        Err(failure)
    }

    /// A server's epoch is constant while it runs, so one check for each connection is enough.
    async fn check_epoch(&self, url: &ServerUrl, mut requests: SendRequest<Body>) -> Result<SendRequest<Body>, Error> {
        let Some(rule) = self.epoch.get() else { return Ok(requests) };
        let download = async {
            let request = Request::get(format!("{url}{CLUSTER_INFO}")).body(Body::empty())?;
            Ok::<_, tower::BoxError>(read_document(requests.send_request(request).await?).await)
        };
        let response =
            timeout(RESPONSE_TIMEOUT, download).await.map_err(|_| unreachable(url, "the request timed out"))?;
        let info: Option<ClusterInfo> = match response.map_err(|error| unreachable(url, &error.to_string()))? {
            Ok(info) => Some(info),
            // Every request will fail, and report why.
            Err(StatusCode::UNAUTHORIZED) => return Ok(requests),
            Err(StatusCode::FORBIDDEN) if matches!(rule, EpochRule::AtLeast(known) if known.get() == 0) => None,
            Err(status) => return Err(unreachable(url, &format!("{CLUSTER_INFO} has HTTP status {status}"))),
        };
        let (epoch, is_passive) = info.as_ref().map_or((0, false), |info| (info.epoch, info.passive));
        match rule {
            EpochRule::AtLeast(known) => {
                compatibility::check_epoch(known.get(), epoch, url)?;
                if is_passive && known.get() != epoch {
                    return Err(compatibility::passive_copy(url));
                }
                known.observe(epoch);
            }
            EpochRule::Exactly(own) if *own == epoch => {}
            EpochRule::Exactly(own) => return Err(unreachable(url, &format!("it has epoch {epoch}, not {own}"))),
        }
        self.server_info.send_replace(info.map(Arc::new));
        Ok(requests)
    }

    async fn connect(&self, url: &ServerUrl) -> Result<SendRequest<Body>, Error> {
        let stream = timeout(CONNECT_TIMEOUT, TcpStream::connect((url.host.as_str(), url.port))).await;
        let stream = stream.map_err(|_| unreachable(url, "the connection timed out"))?;
        let stream = stream.map_err(|error| unreachable(url, &error.to_string()))?;
        let handshake = async {
            stream.set_nodelay(true)?;
            let name = ServerName::try_from(SERVER_NAME).map_err(io::Error::other)?;
            let stream = tokio_rustls::TlsConnector::from(Arc::clone(&self.tls)).connect(name, stream).await?;
            if stream.get_ref().1.alpn_protocol().is_none() {
                return Err(io::Error::other("the peer does not support HTTP/2"));
            }
            let mut builder = Builder::new(TokioExecutor::new());
            builder.timer(TokioTimer::new()).keep_alive_interval(PING_INTERVAL).keep_alive_timeout(PING_TIMEOUT);
            builder.keep_alive_while_idle(true).handshake(TokioIo::new(stream)).await.map_err(io::Error::other)
        };
        let handshake =
            timeout(RESPONSE_TIMEOUT, handshake).await.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()));
        let (requests, connection) = handshake.map_err(|error| handshake_failed(url, &error))?;
        tokio::spawn(connection);
        Ok(requests)
    }
}

/// The error is the status of a response without the document.
async fn read_document<T: DeserializeOwned>(
    response: Response<impl hyper::body::Body<Error = hyper::Error>>,
) -> Result<T, StatusCode> {
    let status = response.status();
    let body = Limited::new(response.into_body(), MAX_DOCUMENT_BYTES).collect().await.ok();
    let body = body.filter(|_| status.is_success());
    body.and_then(|body| serde_json::from_slice(&body.to_bytes()).ok()).ok_or(status)
}

fn unreachable(url: &ServerUrl, why: &str) -> Error {
    let remedy =
        format!("check the address, that corten runs on the server, and that no firewall blocks TCP port {}", url.port);
    Error::new("ServerUnreachable", format!("cannot reach the API server at {url}: {why}"), remedy)
}

fn handshake_failed(url: &ServerUrl, error: &io::Error) -> Error {
    use rustls::CertificateError::{Expired, ExpiredContext, NotValidYet, NotValidYetContext};
    let (reason, remedy) = match error.get_ref().and_then(|cause| cause.downcast_ref()) {
        Some(rustls::Error::InvalidCertificate(
            Expired | ExpiredContext { .. } | NotValidYet | NotValidYetContext { .. },
        )) => ("ClockSkew", "synchronize the clocks of both machines"),
        Some(rustls::Error::InvalidCertificate(_)) => (
            "WrongCluster",
            "this is not the API server of the node's cluster; check the address and port, or, if the cluster was \
                 recreated, run `corten reset` here, which deletes the volumes, and join again",
        ),
        _ => ("ServerUnreachable", "check that this is the address and port of the API server"),
    };
    Error::new(reason, format!("the TLS handshake with {url} failed: {error}"), remedy)
}
