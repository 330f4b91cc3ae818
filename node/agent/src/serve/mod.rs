//! The kubelet API: the node's HTTPS server, called by the API server, and by other nodes for images.
//!
//! Paths and parameters follow the kubelet (pkg/kubelet/server/server.go). Streaming endpoints support WebSocket
//! (`v5.channel.k8s.io`, `v4.channel.k8s.io`, `channel.k8s.io`, tunnelled SPDY) and SPDY/3.1. Logs are also available
//! over WebSocket (`binary.k8s.io`).

mod auth;
mod budget;
mod build;
mod data_directories;
mod endpoints;
mod exec;
mod images;
mod inventory;
mod log_search;
mod log_websocket;
mod logs;
mod messages;
mod metered;
mod metrics_history;
mod port_channels;
mod port_forward;
mod sockets;
pub(crate) mod spdy;
mod streams;
mod transfer;
mod upgrade;
mod websocket;

use std::collections::HashMap;
use std::convert::Infallible;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use corten_base::ConnectionLimiter;
use corten_log_search::{Catalog, Searcher};
use futures::future::BoxFuture;
use http::{Method, Request, Response, StatusCode};
use http_body_util::combinators::BoxBody;
use http_body_util::{BodyExt, Full};
use hyper::body::Incoming;
use hyper_util::rt::{TokioExecutor, TokioIo};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpListener;
use tokio_rustls::TlsAcceptor;
use tokio_util::sync::CancellationToken;

use crate::config::Config;
use crate::lookup::{ContainerView, Lookup, PodView};
use crate::stats::Stats;
use auth::{User, WebhookAuth};
use budget::{Budget, Exhausted, SESSION_BYTES};
pub use images::SHARED_IMAGES_PATH;
pub use inventory::ListDockerContainers;
pub use transfer::StartTransfer;
pub(crate) use transfer::Transfers;

pub(crate) type Body = BoxBody<Bytes, io::Error>;
type HttpResponse = Response<Body>;

/// A connection after an HTTP upgrade.
pub trait Upgraded: AsyncRead + AsyncWrite + Unpin + Send + 'static {}
impl<S: AsyncRead + AsyncWrite + Unpin + Send + 'static> Upgraded for S {}

const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);

/// Returns the metrics of another component, in the Prometheus text format.
pub type ExtraMetrics = Box<dyn Fn() -> BoxFuture<'static, String> + Send + Sync>;

/// State shared by the request handlers.
#[derive(Clone)]
pub(crate) struct Node {
    pub(crate) lookup: Lookup,
    pub(crate) config: Arc<Config>,
    pub(crate) stats: Arc<Stats>,
    /// `None` if the node has no Docker API.
    pub(crate) docker_containers: Option<ListDockerContainers>,
    pub(crate) extra_metrics: Arc<std::sync::OnceLock<ExtraMetrics>>,
    pub(crate) transfers: Arc<std::sync::OnceLock<Transfers>>,
    log_catalog: Arc<Catalog>,
    log_searcher: Arc<Searcher>,
    auth: Arc<WebhookAuth>,
    image_limits: Arc<images::Limits>,
    stream_budget: Arc<Budget>,
}

impl Node {
    pub(crate) fn new(
        config: Arc<Config>,
        lookup: Lookup,
        stats: Arc<Stats>,
        log_catalog: Arc<Catalog>,
        revocations: Arc<corten_revocation::Revocations>,
    ) -> Self {
        let clock = config.clock.clone();
        let auth =
            Arc::new(WebhookAuth::new(config.client.clone(), config.node_name.clone(), clock.clone(), revocations));
        let log_searcher = Arc::new(Searcher::new(clock.clone()));
        Self {
            lookup,
            config,
            stats,
            log_catalog,
            log_searcher,
            docker_containers: None,
            extra_metrics: Arc::default(),
            transfers: Arc::default(),
            auth,
            image_limits: Arc::default(),
            stream_budget: budget::for_this_machine(),
        }
    }
}

/// Serves the kubelet API until `cancel` fires.
pub(crate) async fn serve(
    listener: TcpListener,
    tls: Arc<rustls::ServerConfig>,
    node: Node,
    cancel: CancellationToken,
) {
    let (acceptor, limiter) = (TlsAcceptor::from(tls), ConnectionLimiter::default());
    corten_base::accept(&listener, "the node", &cancel, |stream| {
        let (acceptor, node, cancel) = (acceptor.clone(), node.clone(), cancel.clone());
        limiter.spawn(stream, |stream, slot| async move {
            let (stream, tracked) = node.auth.revocations.track(stream);
            let Ok(Ok(stream)) = tokio::time::timeout(HANDSHAKE_TIMEOUT, acceptor.accept(stream)).await else { return };
            let user = User::from_certificates(stream.get_ref().1.peer_certificates());
            let service = hyper::service::service_fn(move |request| {
                let (node, user, slot) = (node.clone(), user.clone(), Arc::clone(&slot));
                let tracked = Arc::clone(&tracked);
                async move {
                    if user.as_ref().is_some_and(|user| !node.auth.admit(&tracked, user)) {
                        return Ok(text(StatusCode::UNAUTHORIZED, "Unauthorized: the certificate was revoked"));
                    }
                    if let Some(target) = images::target(&request) {
                        return Ok(images::handle(&node, user.as_ref(), &slot, target, &request).await);
                    }
                    Ok::<_, Infallible>(match node.auth.check(&tracked, user.as_ref(), &request).await {
                        Ok(()) => {
                            slot.mark_authenticated();
                            route(node, request).await
                        }
                        Err(denial) => *denial,
                    })
                }
            });
            let server = hyper_util::server::conn::auto::Builder::new(TokioExecutor::new());
            let connection = server.serve_connection_with_upgrades(TokioIo::new(stream), service);
            let _ = cancel.run_until_cancelled(connection).await;
        });
    })
    .await;
}

/// Resolves a single-use request path of [`serve_redeemed`] to a pod lookup and the equivalent path of [`serve`].
pub type RedeemToken = Arc<dyn Fn(&str) -> Option<(Lookup, String)> + Send + Sync>;

/// Serves streaming requests without TLS or authentication. Only paths that `redeem` resolves are accepted.
pub(crate) async fn serve_redeemed(listener: TcpListener, redeem: RedeemToken, node: Node, cancel: CancellationToken) {
    corten_base::accept(&listener, "the node's streams", &cancel, |stream| {
        let (redeem, node, cancel) = (Arc::clone(&redeem), node.clone(), cancel.clone());
        tokio::spawn(async move {
            let service = hyper::service::service_fn(move |mut request: Request<Incoming>| {
                let (resolved, node) = (redeem(request.uri().path()), node.clone());
                async move {
                    let Some((lookup, Ok(path))) = resolved.map(|(lookup, path)| (lookup, path.parse())) else {
                        return Ok::<_, Infallible>(text(StatusCode::NOT_FOUND, "404 page not found"));
                    };
                    *request.uri_mut() = path;
                    Ok(route(Node { lookup, ..node }, request).await)
                }
            });
            let server = hyper::server::conn::http1::Builder::new();
            let connection = server.serve_connection(TokioIo::new(stream), service).with_upgrades();
            let _ = cancel.run_until_cancelled(connection).await;
        });
    })
    .await;
}

async fn route(node: Node, request: Request<Incoming>) -> HttpResponse {
    let path = request.uri().path().to_owned();
    let segments: Vec<&str> = path.trim_matches('/').split('/').collect();
    let streams = request.method() == Method::GET || request.method() == Method::POST;
    match segments.as_slice() {
        [kind @ ("containerLogs" | "exec" | "attach" | "portForward"), namespace, names @ ..] if streams => {
            session(&node, kind, namespace, names, request).await.unwrap_or_else(|response| *response)
        }
        _ if path == corten_log_query::NODE_PATH => {
            log_search::handle(&node, request.uri().query().unwrap_or_default()).await
        }
        _ if path == corten_api::well_known::TRANSFER_PATH => transfer::handle(&node, request),
        _ if let Some(uid) = path.strip_prefix(corten_build_api::NODE_PATH) => build::handle(&node, uid, request),
        [_, _, generation] if path.starts_with(corten_revocation::NODE_PATH) => node.auth.confirm(generation).await,
        ["dataDirectories", namespace, pod] => data_directories::handle(&node, namespace, pod).await,
        ["sockets", namespace, pod] => sockets::handle(&node, namespace, pod).await,
        ["inventory", name] => inventory::handle(&node, request.method(), name, request.uri().query()).await,
        _ => {
            let response = endpoints::handle(&node, &segments, &Query::from_request(&request)).await;
            response.unwrap_or_else(|| text(StatusCode::NOT_FOUND, "404 page not found"))
        }
    }
}

/// Starts a streaming session. `names` are those of the pod and, except for port forwarding, the container.
async fn session(
    node: &Node,
    kind: &str,
    namespace: &str,
    names: &[&str],
    request: Request<Incoming>,
) -> Result<HttpResponse, Box<HttpResponse>> {
    let share = node.stream_budget.take(namespace, SESSION_BYTES);
    let share = share.map_err(|Exhausted| budget::refusal(&node.stream_budget))?;
    Ok(match (kind, names) {
        ("containerLogs", [pod, container]) => {
            let (pod, container) = find_container(node, namespace, pod, container)?;
            let response = logs::handle(node, &pod, &container, &Query::from_request(&request)).await;
            log_websocket::upgrade_if_requested(response, request, share)
        }
        ("exec" | "attach", [pod, container]) => {
            let (pod, container) = find_container(node, namespace, pod, container)?;
            let handle = if kind == "exec" { exec::exec } else { exec::attach };
            handle(node, &pod, &container, request, share)
        }
        ("portForward", [pod]) => {
            let pod = node.lookup.pod(namespace, pod).ok_or_else(|| pod_not_found(namespace, pod))?;
            port_forward::handle(node, &pod, request, share)
        }
        _ => text(StatusCode::NOT_FOUND, "404 page not found"),
    })
}

fn find_container(
    node: &Node,
    namespace: &str,
    pod: &str,
    container: &str,
) -> Result<(Arc<PodView>, ContainerView), Box<HttpResponse>> {
    let Some(view) = node.lookup.pod(namespace, pod) else { return Err(Box::new(pod_not_found(namespace, pod))) };
    let missing = || text(StatusCode::NOT_FOUND, format!("container {container} not found in pod {pod}_{namespace}"));
    let found = view.container(container).ok_or_else(missing)?.clone();
    Ok((view, found))
}

fn pod_not_found(namespace: &str, pod: &str) -> HttpResponse {
    text(StatusCode::NOT_FOUND, format!("pod {pod}_{namespace} does not exist on this node"))
}

/// Builds a plain-text response.
pub(crate) fn text(code: StatusCode, message: impl Into<Bytes>) -> HttpResponse {
    let mut response = Response::new(Full::new(message.into()).map_err(|never: Infallible| match never {}).boxed());
    *response.status_mut() = code;
    response
}

fn with_type(mut response: HttpResponse, content_type: &'static str) -> HttpResponse {
    response.headers_mut().insert(http::header::CONTENT_TYPE, http::HeaderValue::from_static(content_type));
    response
}

fn json_response(document: &serde_json::Value) -> HttpResponse {
    with_type(text(StatusCode::OK, document.to_string()), "application/json")
}

/// Accepts an upgrade to a protocol.
fn switch_to(protocol: &'static str) -> HttpResponse {
    let mut response = text(StatusCode::SWITCHING_PROTOCOLS, "");
    response.headers_mut().insert(http::header::CONNECTION, http::HeaderValue::from_static("Upgrade"));
    response.headers_mut().insert(http::header::UPGRADE, http::HeaderValue::from_static(protocol));
    response
}

/// Decoded query parameters, each with all its values in order.
pub(crate) struct Query(HashMap<String, Vec<String>>);

impl Query {
    pub(crate) fn from_request<B>(request: &Request<B>) -> Self {
        let mut values: HashMap<String, Vec<String>> = HashMap::new();
        for pair in request.uri().query().unwrap_or_default().split('&').filter(|pair| !pair.is_empty()) {
            let (name, value) = pair.split_once('=').unwrap_or((pair, ""));
            values.entry(decode(name)).or_default().push(decode(value));
        }
        Self(values)
    }

    pub(crate) fn all(&self, name: &str) -> &[String] {
        self.0.get(name).map_or(&[], Vec::as_slice)
    }

    pub(crate) fn first(&self, name: &str) -> Option<&str> {
        self.all(name).first().map(String::as_str)
    }

    /// Parses a boolean as Go does; a parameter without a value is true.
    pub(crate) fn flag(&self, name: &str) -> bool {
        self.first(name).is_some_and(|value| matches!(value, "" | "1" | "t" | "T" | "true" | "TRUE" | "True"))
    }
}

fn decode(text: &str) -> String {
    let spaced = text.replace('+', " ");
    percent_encoding::percent_decode_str(&spaced).decode_utf8_lossy().into_owned()
}
