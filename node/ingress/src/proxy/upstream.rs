//! Forwards a request to a backend, and tries another endpoint where that is safe.

use std::future::poll_fn;
use std::io;
use std::net::SocketAddr;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use bytes::Bytes;
use corten_base::chain;
use corten_routes::Retry;
use http::header::{CONTENT_LENGTH, HOST, SET_COOKIE, TE, TRANSFER_ENCODING, UPGRADE};
use http::request::Parts;
use http::{HeaderValue, StatusCode, Uri, Version};
use http_body::Body;
use http_body_util::{BodyExt, Limited};
use hyper::body::Incoming;
use hyper::upgrade::OnUpgrade;
use hyper_util::rt::TokioIo;
use tokio::io::AsyncWriteExt;

use super::affinity::{self, Preference};
use super::assets::Asset;
use super::body::{ClientBody, Content, Deadline, Download, RequestBody};
use super::exchange::Exchange;
use super::pool::{Request, Transport, Upstream};
use super::response::{Failure, Response};
use super::rule::{Backend, Rule};
use super::throttle::Admission;
use super::variables::Scope;
use super::{Worker, compression, headers, hold, mirror, rewrite};

const MAX_ATTEMPTS: usize = 3;
/// A deleted pod can exit before the table without it arrives. Requests wait for that table until this long after the
/// first failed connection, so that a backend that stays down does not delay them all.
const REMOVAL_TIMEOUT: Duration = Duration::from_secs(2);
/// HTTP/2 backends have no default limit, because a gRPC stream is one body.
const DEFAULT_BODY_BYTES: u64 = 100 << 20;
/// The limit of a response of a mirror or an authentication service.
pub(super) const MAX_FETCHED_BYTES: usize = 256 << 10;
const NODE_LOST: &str = "the endpoint's node does not respond";
const HALF_CLOSED_TIMEOUT: Duration = Duration::from_secs(10);
const CLOSE_TIMEOUT: Duration = Duration::from_secs(5);

pub(super) type Sent = Result<(http::Response<Incoming>, Upstream), Failure>;

/// Where a request goes.
#[derive(Clone, Copy)]
pub(super) struct Destination<'a> {
    pub(super) worker: &'a Worker,
    pub(super) rule: &'a Rule,
    pub(super) backend: &'a Backend,
    pub(super) preference: Preference,
}

pub(super) async fn forward(
    rule: &Arc<Rule>,
    exchange: &mut Exchange,
    head: &mut Parts,
    body: ClientBody,
) -> Result<Response, Failure> {
    let preference;
    (exchange.backend, preference) = affinity::choose(rule, Scope { exchange, headers: &head.headers });
    let backend = exchange.backend.map(|index| &rule.backends[index]).filter(|backend| backend.service.is_some());
    let backend = backend.ok_or(Failure::new(500, "the route has no valid backend; see its conditions"))?;
    let route = &rule.route;
    let limit = route.limits.body_bytes.unwrap_or(if backend.protocol.http2 { u64::MAX } else { DEFAULT_BODY_BYTES });
    let (body, mut deadline) = RequestBody::new(body, limit, route, exchange)?;
    let upgrade = head.extensions.remove::<OnUpgrade>().and_then(|it| Some((it, head.headers.get(UPGRADE)?.clone())));
    let accepts_gzip = route.compresses && compression::is_accepted(&head.method, &head.headers);
    let request = build(rule, backend, exchange, head, body)?;
    let worker = Arc::clone(&exchange.connection.worker);
    let destination = Destination { worker: &worker, rule, backend, preference };
    let asset = Asset::of(&worker, backend, &request);
    let mut result = match &route.retry {
        Some(retry) => Box::pin(destination.retry(retry, request, &mut deadline, &mut exchange.endpoint)).await,
        None => until(&mut deadline, pin!(destination.send(request, &mut exchange.endpoint))).await,
    };
    if !route.mirrors.is_empty() && upgrade.is_none() {
        mirror::send_copies(rule, exchange, head, &deadline);
    }
    if let Some(asset) = asset
        && let Some(mut copy) = Box::pin(asset.complete(destination, exchange, &mut result)).await
    {
        backend.response_headers.apply(copy.headers_mut());
        return Ok(copy);
    }
    let (mut response, upstream) = result.map_err(|failure| deadline.upload_failure().unwrap_or(failure))?;
    deadline.record_progress();
    let upgrade = upgrade.and_then(|(it, offers)| Some((it, headers::accepted_upgrade(&offers, response.headers())?)));
    headers::remove_hop_by_hop(response.headers_mut());
    backend.response_headers.apply(response.headers_mut());
    if let Some(cookie) = affinity::cookie(rule, preference, exchange) {
        response.headers_mut().append(SET_COOKIE, cookie);
    }
    *response.version_mut() = Version::HTTP_11;
    if response.status() == StatusCode::SWITCHING_PROTOCOLS {
        let (client, protocol) =
            upgrade.ok_or(Failure::new(502, "the backend switched to a protocol that was not requested"))?;
        headers::add_upgrade(response.headers_mut(), protocol);
        tokio::spawn(tunnel(client, hyper::upgrade::on(&mut response), exchange.admission.take()));
        return Ok(response.map(|_| Content::Local(None)));
    }
    let encoder =
        route.compresses.then(|| compression::begin(&mut response, accepts_gzip, &worker.shared.compressing)).flatten();
    Ok(response
        .map(|body| Content::Backend(Box::new(Download { body, deadline, upstream, encoder, has_ended: false }))))
}

/// Borrows `send`, because an async function would hold two copies of it.
fn until(deadline: &mut Deadline, mut send: Pin<&mut impl Future<Output = Sent>>) -> impl Future<Output = Sent> {
    poll_fn(move |cx| match send.as_mut().poll(cx) {
        Poll::Pending => deadline.poll_expired(cx).map(Err),
        ready => ready,
    })
}

/// Builds the request for the backend. Its framing is the proxy's own.
pub(super) fn build(
    rule: &Rule,
    backend: &Backend,
    exchange: &Exchange,
    head: &mut Parts,
    body: RequestBody,
) -> Result<Request, Failure> {
    let mut uri = match (&rule.route.rewrite_path, head.uri.path_and_query()) {
        (Some(rewrite), _) => rewrite::uri(rewrite, &rule.matcher.path, &head.uri)?,
        (None, Some(target)) if head.uri.authority().is_some() => target.clone().into(),
        (None, _) => head.uri.clone(),
    };
    let mut headers = if rule.rereads_headers() { head.headers.clone() } else { std::mem::take(&mut head.headers) };
    if let Some(host) = rule.route.rewrite_host.as_ref().and_then(|host| host.parse().ok()) {
        headers.insert(HOST, host);
    }
    rule.request_headers.apply(&mut headers);
    rule.request_templates.apply(Scope { exchange, headers: &head.headers }, &mut headers);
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

impl Destination<'_> {
    /// A request is repeated if it was not sent, or if it is idempotent, has no body and got no response.
    pub(super) async fn send(self, mut request: Request, endpoint: &mut Option<SocketAddr>) -> Sent {
        let Self { worker, rule, backend, preference } = self;
        let connector = backend.tls.as_ref().map(|key| worker.router().connector(key)).transpose()?;
        let transport = Transport { protocol: backend.protocol, connector };
        // After a retry, the previous endpoint is among the failed ones.
        let mut failed = Vec::from_iter(*endpoint);
        let mut cause;
        let mut attempts = 0;
        loop {
            if !matches!(preference, Preference::Only(_)) && hold::is_active(worker, backend) {
                Box::pin(hold::wait(worker, backend)).await?;
                attempts = 0;
            }
            let address = *endpoint.insert(next_endpoint(worker, backend, preference, &failed)?);
            // The other idle connections may be as dead as the one that failed.
            let connected = match failed.is_empty().then(|| worker.pool.take(address, &transport)).flatten() {
                Some(upstream) => Ok(upstream),
                None => tokio::select! {
                    biased;
                    opened = Box::pin(worker.pool.connect(address, &transport, rule.route.limits.connect)) => {
                        opened.inspect(|_| hold::record_connection(worker, backend))
                    }
                    () = node_lost(worker, backend, address) => Err(io::Error::other(NODE_LOST)),
                },
            };
            match connected {
                Err(error) => {
                    cause = format!("cannot connect: {}", corten_http::describe(&error));
                    if Box::pin(hold::pause_for_port(worker, backend)).await {
                        continue;
                    }
                }
                Ok(mut upstream) => {
                    let is_safe = request.method().is_idempotent() && request.body().is_end_stream();
                    let copy = is_safe.then(|| with_body(&request, RequestBody::Empty));
                    let sent = tokio::select! {
                        biased;
                        sent = upstream.send(request) => sent.map_err(|mut it| (chain(it.error()), it.take_message())),
                        () = node_lost(worker, backend, address) => Err((NODE_LOST.to_owned(), None)),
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
            attempts += 1;
            if !may_retry(worker, backend, attempts, address).await {
                break;
            }
        }
        Err(Failure::new(502, "the backend is unreachable, or its response is invalid").because(cause))
    }

    /// Sends a request as often as its route asks for, if its body is small enough.
    async fn retry(
        self,
        policy: &Retry,
        mut request: Request,
        deadline: &mut Deadline,
        endpoint: &mut Option<SocketAddr>,
    ) -> Sent {
        let head = with_body(&request, RequestBody::Empty);
        for _ in 0..policy.attempts {
            let result = until(deadline, pin!(self.send(request, endpoint))).await;
            let has_failed = result.as_ref().map_or(true, |(it, _)| policy.statuses.contains(&it.status().as_u16()));
            let body = (has_failed && deadline.has_time_for(policy.backoff)).then(|| deadline.body_copy()).flatten();
            let Some(body) = body else { return result };
            drop(result);
            tokio::time::sleep(policy.backoff).await;
            deadline.record_progress();
            request = with_body(&head, body);
        }
        until(deadline, pin!(self.send(request, endpoint))).await
    }

    /// Sends a request of the proxy's own, and reads the whole response.
    pub(super) async fn fetch(
        self,
        request: Request,
        limit: Duration,
        max_bytes: usize,
    ) -> Result<http::Response<Bytes>, String> {
        let fetch = async {
            let sent = self.send(request, &mut None).await;
            let (response, upstream) = sent.map_err(|it| it.cause.unwrap_or(it.message.into_owned()))?;
            let (head, body) = response.into_parts();
            let body = Limited::new(body, max_bytes).collect().await.map_err(|error| error.to_string())?;
            self.worker.pool.release(upstream);
            Ok(http::Response::from_parts(head, body.to_bytes()))
        };
        tokio::time::timeout(limit, fetch).await.map_err(|_| "the backend did not respond in time")?
    }
}

/// Prefers an endpoint that has not failed, and then one whose node responds.
pub(super) fn next_endpoint(
    worker: &Worker,
    backend: &Backend,
    preference: Preference,
    failed: &[SocketAddr],
) -> Result<SocketAddr, Failure> {
    let preference =
        if failed.iter().any(|it| preference == Preference::Endpoint(*it)) { Preference::Any } else { preference };
    let is_healthy = |address| !failed.contains(&address) && worker.pool.is_reachable(address);
    let is_alive = |address| !worker.pool.is_on_unreachable_node(address);
    let found =
        backend.service.as_ref().and_then(|it| worker.router().endpoint(it, preference, [&is_healthy, &is_alive]));
    found.ok_or(Failure::new(503, "the Service has no ready endpoint"))
}

/// Returns whether another attempt follows one that failed. There is an extra one if the endpoint leaves the table, or
/// if a hold begins.
pub(super) async fn may_retry(worker: &Worker, backend: &Backend, attempt: usize, address: SocketAddr) -> bool {
    attempt < MAX_ATTEMPTS || (attempt == MAX_ATTEMPTS && Box::pin(await_removal(worker, backend, address)).await)
}

async fn await_removal(worker: &Worker, backend: &Backend, address: SocketAddr) -> bool {
    let (Some(service), Some(since)) = (&backend.service, worker.pool.unreachable_since(address)) else { return false };
    loop {
        let changed = worker.pool.changed();
        if !worker.router().endpoints(service).contains(&address) || hold::is_active(worker, backend) {
            return true;
        }
        if tokio::time::timeout_at(since + REMOVAL_TIMEOUT, changed).await.is_err() {
            return false;
        }
    }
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

pub(super) fn with_body(request: &Request, body: RequestBody) -> Request {
    let mut copy = Request::new(body);
    (*copy.method_mut(), *copy.uri_mut()) = (request.method().clone(), request.uri().clone());
    *copy.headers_mut() = request.headers().clone();
    copy
}

/// Relays a WebSocket or another protocol until either side closes it.
async fn tunnel(client: OnUpgrade, backend: OnUpgrade, _admission: Option<Admission>) {
    let Ok(streams) = tokio::try_join!(client, backend) else { return };
    let [(mut from_client, mut to_client), (mut from_backend, mut to_backend)] =
        <[_; 2]>::from(streams).map(|stream| tokio::io::split(TokioIo::new(stream)));
    let upload = async {
        // The backend may go on sending after the end of its input, as `docker attach` expects.
        if tokio::io::copy(&mut from_client, &mut to_backend).await.is_ok() && to_backend.shutdown().await.is_ok() {
            tokio::time::sleep(HALF_CLOSED_TIMEOUT).await;
        }
    };
    tokio::select! {
        () = upload => {}
        _ = tokio::io::copy(&mut from_backend, &mut to_client) => {}
    }
    let _ =
        tokio::time::timeout(CLOSE_TIMEOUT, futures::future::join(to_backend.shutdown(), to_client.shutdown())).await;
}
