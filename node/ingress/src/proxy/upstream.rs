//! Forwards a request to a backend, and tries another endpoint where that is safe.

use std::future::poll_fn;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use corten_base::chain;
use http::header::{CONTENT_LENGTH, HOST, TE, TRANSFER_ENCODING};
use http::request::Parts;
use http::{HeaderValue, StatusCode, Uri, Version};
use http_body::Body;
use hyper::body::Incoming;
use hyper::upgrade::OnUpgrade;
use hyper_util::rt::TokioIo;
use tokio::io::AsyncWriteExt;

use super::body::{ClientBody, Content, Download, RequestBody};
use super::exchange::Exchange;
use super::pool::{Request, Upstream};
use super::response::{Failure, Response};
use super::router::{Backend, Rule};
use super::{Worker, headers, rewrite};

const MAX_ATTEMPTS: usize = 3;
/// HTTP/2 backends have no default limit, because a gRPC stream is one body.
const DEFAULT_BODY_BYTES: u64 = 100 << 20;
const NODE_LOST: &str = "the endpoint's node does not respond";
const CLOSE_TIMEOUT: Duration = Duration::from_secs(5);

pub(super) async fn forward(
    rule: &Rule,
    exchange: &mut Exchange,
    head: &mut Parts,
    body: ClientBody,
) -> Result<Response, Failure> {
    exchange.backend = rule.choose_backend();
    let backend = exchange.backend.map(|index| &rule.backends[index]).filter(|backend| backend.service.is_some());
    let backend = backend.ok_or(Failure::new(500, "the route has no valid backend; see its conditions"))?;
    let limits = &rule.route.limits;
    let limit = limits.body_bytes.unwrap_or(if backend.protocol.http2 { u64::MAX } else { DEFAULT_BODY_BYTES });
    let (body, mut deadline) = RequestBody::new(body, limit, limits, exchange.started)?;
    let upgrade = head.extensions.remove::<OnUpgrade>().filter(|_| headers::is_websocket(&head.headers));
    let request = build(rule, backend, head, body)?;
    let result = tokio::select! {
        biased;
        result = send(exchange, backend, limits.connect, request) => result,
        failure = poll_fn(|cx| deadline.poll_expired(cx)) => Err(failure),
    };
    let (mut response, upstream) = result.map_err(|failure| deadline.upload_failure().unwrap_or(failure))?;
    deadline.record_progress();
    let upgrade = upgrade.filter(|_| headers::is_websocket(response.headers()));
    headers::remove_hop_by_hop(response.headers_mut());
    backend.response_headers.apply(response.headers_mut());
    *response.version_mut() = Version::HTTP_11;
    if response.status() == StatusCode::SWITCHING_PROTOCOLS {
        let client = upgrade.ok_or(Failure::new(502, "the backend switched to a protocol that was not requested"))?;
        headers::add_websocket_upgrade(response.headers_mut());
        tokio::spawn(tunnel(client, hyper::upgrade::on(&mut response)));
        return Ok(response.map(|_| Content::Local(None)));
    }
    Ok(response.map(|body| Content::Backend(Box::new(Download { body, deadline, upstream, has_ended: false }))))
}

/// Builds the request for the backend. Its framing is the proxy's own.
fn build(rule: &Rule, backend: &Backend, head: &mut Parts, body: RequestBody) -> Result<Request, Failure> {
    let mut uri = match (&rule.route.rewrite_path, head.uri.path_and_query()) {
        (Some(rewrite), _) => rewrite::uri(rewrite, &rule.matcher.path, &head.uri)?,
        (None, Some(target)) if head.uri.authority().is_some() => target.clone().into(),
        (None, _) => std::mem::take(&mut head.uri),
    };
    let mut headers = std::mem::take(&mut head.headers);
    if let Some(host) = rule.route.rewrite_host.as_ref().and_then(|host| host.parse().ok()) {
        headers.insert(HOST, host);
    }
    rule.request_headers.apply(&mut headers);
    backend.request_headers.apply(&mut headers);
    let had_length = headers.remove(CONTENT_LENGTH).is_some();
    match body.size_hint().exact() {
        Some(0) if !had_length && head.method.is_safe() => None,
        Some(length) => headers.insert(CONTENT_LENGTH, length.into()),
        None if backend.protocol.http2 => None,
        None => headers.insert(TRANSFER_ENCODING, HeaderValue::from_static("chunked")),
    };
    if backend.protocol.http2 {
        headers.insert(TE, HeaderValue::from_static("trailers"));
        let host = headers.remove(HOST);
        let built = Uri::builder()
            .scheme(if backend.protocol.tls { "https" } else { "http" })
            .authority(host.as_ref().map_or(&[][..], HeaderValue::as_bytes))
            .path_and_query(uri.to_string());
        uri = built.build().map_err(|_| Failure::new(400, "the URL is invalid"))?;
    }
    let mut request = Request::new(body);
    (*request.method_mut(), *request.uri_mut(), *request.headers_mut()) = (head.method.clone(), uri, headers);
    Ok(request)
}

/// A request is repeated if it was not sent, or if it is idempotent, has no body and got no response.
async fn send(
    exchange: &mut Exchange,
    backend: &Backend,
    connect_timeout: Duration,
    mut request: Request,
) -> Result<(http::Response<Incoming>, Upstream), Failure> {
    let (worker, mut failed, mut cause) = (Arc::clone(&exchange.connection.worker), Vec::new(), String::new());
    while failed.len() < MAX_ATTEMPTS {
        let is_healthy = |address| !failed.contains(&address) && worker.pool.is_reachable(address);
        let is_alive = |address| !worker.pool.is_on_unreachable_node(address);
        let address = backend.service.as_ref().and_then(|it| worker.router().endpoint(it, [&is_healthy, &is_alive]));
        let address = address.ok_or(Failure::new(503, "the Service has no ready endpoint"))?;
        exchange.endpoint = Some(address);
        // The other idle connections may be as dead as the one that failed.
        let connected = match failed.is_empty().then(|| worker.pool.take(address, backend.protocol)).flatten() {
            Some(upstream) => Ok(upstream),
            None => tokio::select! {
                biased;
                connected = Box::pin(worker.pool.connect(address, backend.protocol, connect_timeout)) => connected,
                () = node_lost(&worker, backend, address) => Err(io::Error::other(NODE_LOST)),
            },
        };
        match connected {
            Err(error) => cause = format!("cannot connect: {error}"),
            Ok(mut upstream) => {
                let copy = repeatable(&request);
                let sent = tokio::select! {
                    biased;
                    sent = upstream.send(request) => sent.map_err(|mut it| (chain(it.error()), it.take_message())),
                    () = node_lost(&worker, backend, address) => Err((NODE_LOST.to_owned(), None)),
                };
                let unsent;
                (cause, unsent) = match sent {
                    Ok(response) => return Ok((response, upstream)),
                    Err(failure) => failure,
                };
                let Some(again) = unsent.or(copy) else { break };
                request = again;
            }
        }
        failed.push(address);
    }
    Err(Failure::new(502, "the backend is unreachable, or its response is invalid").because(cause))
}

/// Returns once an endpoint's node does not respond, and the Service has an endpoint on one that does.
async fn node_lost(worker: &Worker, backend: &Backend, address: SocketAddr) {
    let is_lost = |address: &SocketAddr| worker.pool.is_on_unreachable_node(*address);
    let has_alternative = |service: &String| !worker.router().endpoints(service).iter().all(is_lost);
    loop {
        let changed = worker.pool.changed();
        if is_lost(&address) && backend.service.as_ref().is_some_and(has_alternative) {
            return;
        }
        changed.await;
    }
}

fn repeatable(request: &Request) -> Option<Request> {
    (request.method().is_idempotent() && request.body().is_end_stream()).then(|| {
        let mut copy = Request::default();
        (*copy.method_mut(), *copy.uri_mut()) = (request.method().clone(), request.uri().clone());
        *copy.headers_mut() = request.headers().clone();
        copy
    })
}

/// Relays a WebSocket until either side closes it.
async fn tunnel(client: OnUpgrade, backend: OnUpgrade) {
    let Ok(streams) = tokio::try_join!(client, backend) else { return };
    let [(mut from_client, mut to_client), (mut from_backend, mut to_backend)] =
        <[_; 2]>::from(streams).map(|stream| tokio::io::split(TokioIo::new(stream)));
    tokio::select! {
        _ = tokio::io::copy(&mut from_client, &mut to_backend) => {}
        _ = tokio::io::copy(&mut from_backend, &mut to_client) => {}
    }
    let _ =
        tokio::time::timeout(CLOSE_TIMEOUT, futures::future::join(to_backend.shutdown(), to_client.shutdown())).await;
}
