//! Forwards a request to a backend and relays its response, or connects both sides after a protocol upgrade.

use std::io;
use std::sync::Arc;

use bytes::Bytes;
use corten_api::status::Status;
use futures::{Stream, StreamExt};
use http::header::{
    ACCESS_CONTROL_ALLOW_CREDENTIALS, ACCESS_CONTROL_ALLOW_HEADERS, ACCESS_CONTROL_ALLOW_METHODS,
    ACCESS_CONTROL_ALLOW_ORIGIN, AUTHORIZATION, CONNECTION, CONTENT_ENCODING, CONTENT_LENGTH, CONTENT_TYPE, HOST,
    LOCATION, PROXY_AUTHENTICATE, PROXY_AUTHORIZATION, TE, TRAILER, TRANSFER_ENCODING, UPGRADE,
};
use http::{HeaderMap, HeaderName, HeaderValue, StatusCode, Uri};
use http_body_util::BodyStream;
use hyper_util::rt::TokioIo;
use rustls_pki_types::ServerName;

use super::backend::Backend;
use super::links::{HtmlRewriter, UrlRewriter};
use crate::audit;
use crate::flow_control::budget::Share;
use crate::http::request::{Incoming, Request, remove_headers};
use crate::http::response::{self, Response};
use crate::kubelet::{self, NodeDialer, NodeStream};
use crate::outbound;

/// Hop-by-hop headers, which are not forwarded.
const HOP_BY_HOP: [HeaderName; 7] =
    [CONNECTION, PROXY_AUTHENTICATE, PROXY_AUTHORIZATION, TE, TRAILER, TRANSFER_ENCODING, UPGRADE];

/// CORS headers, which are removed from backend responses.
const CORS: [HeaderName; 4] = [
    ACCESS_CONTROL_ALLOW_CREDENTIALS,
    ACCESS_CONTROL_ALLOW_HEADERS,
    ACCESS_CONTROL_ALLOW_METHODS,
    ACCESS_CONTROL_ALLOW_ORIGIN,
];
/// Addresses that a request passed through, starting with the client's.
const FORWARDED_FOR: &str = "x-forwarded-for";

/// `prefix` is the proxy path up to the backend's root, `suffix` the path on the backend.
pub(super) async fn forward(
    dialer: &dyn NodeDialer,
    mut request: Request,
    backend: &Backend,
    prefix: &str,
    suffix: &str,
) -> Result<Response, Status> {
    let unreachable = |error: &dyn std::error::Error| {
        let message = format!("error trying to reach service: {}", corten_base::chain(error));
        Status::failure(503, "ServiceUnavailable", message)
    };
    let (connection, host) = connect(dialer, backend).await.map_err(|error| unreachable(&error))?;
    let handshake = kubelet::http_client().handshake::<_, Incoming>(TokioIo::new(connection));
    let (mut sender, driver) = handshake.await.map_err(|error| unreachable(&error))?;
    tokio::spawn(async move {
        let _ = driver.with_upgrades().await;
    });
    let query = request.uri.query().map(|query| format!("?{query}")).unwrap_or_default();
    let uri: Uri = format!("{suffix}{query}").parse().map_err(|error: http::uri::InvalidUri| {
        Status::bad_request(format!("{suffix:?} is not a valid path: {error}"))
    })?;
    let upgrade = request.upgrade.take();
    let body = request.take_incoming().unwrap_or_else(|| outbound::body(Bytes::new()));
    let mut outgoing = http::Request::new(body);
    *outgoing.method_mut() = request.method.clone();
    *outgoing.uri_mut() = uri;
    *outgoing.headers_mut() = backend_headers(&request, &host, prefix, suffix, upgrade.is_some());
    let mut response = sender.send_request(outgoing).await.map_err(|error| unreachable(&error))?;
    if response.status() == StatusCode::SWITCHING_PROTOCOLS {
        let unrequested = || Status::failure(502, "", "the backend switched protocols without an upgrade request");
        return Ok(splice_upgraded(upgrade.ok_or_else(unrequested)?, &request.extensions, &mut response));
    }
    let requested = requested_host(&request).and_then(|host| host.to_str().ok().map(str::to_owned));
    let rewriter = UrlRewriter { hosts: [host].into_iter().chain(requested).collect(), prefix: prefix.to_owned() };
    Ok(relay_response(response, rewriter))
}

/// Converts the backend's response, rewriting its links to go through the proxy.
fn relay_response(response: http::Response<hyper::body::Incoming>, rewriter: UrlRewriter) -> Response {
    let (mut parts, incoming) = response.into_parts();
    let headers = &mut parts.headers;
    strip_response_headers(headers);
    let location = headers.get(LOCATION).and_then(|location| rewriter.rewrite(location.to_str().ok()?));
    if let Some(location) = location.and_then(|location| HeaderValue::from_str(&location).ok()) {
        headers.insert(LOCATION, location);
    }
    let page = if parts.status == StatusCode::PARTIAL_CONTENT { None } else { html_rewriter(headers, rewriter) };
    if page.is_some() {
        headers.remove(CONTENT_ENCODING);
        headers.remove(CONTENT_LENGTH);
    }
    let chunks = chunks(incoming);
    let body = match page {
        None => response::stream(chunks),
        Some(mut page) => {
            let max_len = page.max_chunk_len();
            let chunks = chunks.flat_map(move |chunk| futures::stream::iter(slices(chunk, max_len)));
            let chunks = chunks.map(Some).chain(futures::stream::iter([None]));
            let rewritten = chunks.map(move |chunk| Bytes::from(page.rewrite_chunk(chunk.as_deref())));
            response::stream(rewritten.filter(|chunk| std::future::ready(!chunk.is_empty())))
        }
    };
    Response::from_parts(parts, body)
}

/// Removes the headers of a backend's response that must not reach the client.
pub(super) fn strip_response_headers(headers: &mut HeaderMap) {
    // This server frames the body again.
    strip_hop_by_hop(headers, &[]);
    // The backend's CORS policy must not apply to the API server.
    CORS.iter().for_each(|name| drop(headers.remove(name)));
}

/// Returns the data of a response. A read error ends it, because it cannot be reported once the headers are sent.
pub(super) fn chunks(incoming: hyper::body::Incoming) -> impl Stream<Item = Bytes> {
    BodyStream::new(incoming)
        .take_while(|frame| std::future::ready(frame.is_ok()))
        .filter_map(|frame| std::future::ready(frame.ok().and_then(|frame| frame.into_data().ok())))
}

/// Splits a chunk into slices of at most `max_len` bytes. Each becomes its own frame, so decompression is subject to
/// backpressure.
fn slices(mut chunk: Bytes, max_len: usize) -> impl Iterator<Item = Bytes> {
    std::iter::from_fn(move || {
        let length = chunk.len().min(max_len);
        (length > 0).then(|| chunk.split_to(length))
    })
}

/// Returns a rewriter if the response is HTML in a supported content encoding.
fn html_rewriter(headers: &HeaderMap, rewriter: UrlRewriter) -> Option<HtmlRewriter> {
    let text = |name: HeaderName| headers.get(name).and_then(|value| value.to_str().ok()).unwrap_or_default();
    let kind = text(CONTENT_TYPE).split(';').next().unwrap_or_default().trim().to_ascii_lowercase();
    (kind == "text/html").then(|| HtmlRewriter::new(text(CONTENT_ENCODING), rewriter)).flatten()
}

/// Returns the host that the client requested.
fn requested_host(request: &Request) -> Option<HeaderValue> {
    let authority = || request.uri.authority().and_then(|authority| HeaderValue::from_str(authority.as_str()).ok());
    request.headers.get(HOST).cloned().or_else(authority)
}

async fn connect(dialer: &dyn NodeDialer, backend: &Backend) -> io::Result<(Box<dyn NodeStream>, String)> {
    match backend {
        Backend::Kubelet(node) => {
            let name = node.metadata.name.clone().unwrap_or_default();
            Ok((dialer.dial(node).await?, name))
        }
        Backend::Address { address, tls } => {
            let stream = dialer.dial_address(*address).await?;
            if !tls {
                return Ok((stream, address.to_string()));
            }
            // Unverified, as upstream: pods bring their own certificates.
            let connector = tokio_rustls::TlsConnector::from(Arc::new(corten_http::Trust::Insecure.tls_config(&[])));
            let name = ServerName::IpAddress(address.ip().into());
            Ok((Box::new(connector.connect(name, stream).await?), address.to_string()))
        }
    }
}

/// Builds the headers of the backend request.
pub(super) fn backend_headers(request: &Request, host: &str, prefix: &str, suffix: &str, upgrades: bool) -> HeaderMap {
    let mut headers = request.headers.clone();
    let requested = requested_host(request);
    let hops: Vec<&str> = headers.get_all(FORWARDED_FOR).iter().filter_map(|value| value.to_str().ok()).collect();
    let peer = request.peer.map(|peer| peer.to_canonical().to_string());
    let hops = hops.into_iter().map(str::to_owned).chain(peer).collect::<Vec<_>>().join(", ");
    strip_hop_by_hop(&mut headers, if upgrades { &[CONNECTION, UPGRADE] } else { &[] });
    headers.remove(AUTHORIZATION);
    headers.remove(CONTENT_LENGTH);
    if let Some(length) = request.headers.get(CONTENT_LENGTH) {
        headers.insert(CONTENT_LENGTH, length.clone());
    }
    remove_headers(&mut headers, "impersonate-");
    let mut put = |name: &'static str, value: Option<HeaderValue>| {
        if let Some(value) = value {
            headers.insert(name, value);
        }
    };
    put("host", HeaderValue::from_str(host).ok());
    put(FORWARDED_FOR, HeaderValue::from_str(&hops).ok().filter(|_| !hops.is_empty()));
    put("x-forwarded-host", requested);
    put("x-forwarded-proto", Some(HeaderValue::from_static("https")));
    put("x-forwarded-uri", HeaderValue::from_str(&format!("{prefix}{suffix}")).ok());
    headers
}

/// Removes hop-by-hop headers, except those in `keep`.
fn strip_hop_by_hop(headers: &mut HeaderMap, keep: &[HeaderName]) {
    let named: Vec<HeaderName> = headers
        .get_all(CONNECTION)
        .iter()
        .filter_map(|value| value.to_str().ok())
        .flat_map(|value| value.split(','))
        .filter_map(|name| name.trim().parse().ok())
        .collect();
    let more = ["keep-alive", "proxy-connection"].map(HeaderName::from_static);
    for name in named.iter().chain(&HOP_BY_HOP).chain(&more).filter(|name| !keep.contains(name)) {
        headers.remove(name);
    }
}

/// Copies bytes in both directions after a protocol upgrade.
pub(crate) fn splice_upgraded(
    upgrade: hyper::upgrade::OnUpgrade,
    request: &http::Extensions,
    response: &mut http::Response<hyper::body::Incoming>,
) -> Response {
    let from_backend = hyper::upgrade::on(&mut *response);
    let trace = audit::current();
    let share = request.get::<Arc<Share>>().cloned();
    tokio::spawn(async move {
        let _held = (trace, share);
        let (client, backend) = match tokio::try_join!(upgrade, from_backend) {
            Ok(both) => both,
            Err(error) => {
                tracing::debug!(error = corten_base::chain(&error), "cannot upgrade proxied connection");
                return;
            }
        };
        let (mut client, mut backend) = (TokioIo::new(client), TokioIo::new(backend));
        // Either side may disconnect at any time, which closes the other.
        let _ = tokio::io::copy_bidirectional(&mut client, &mut backend).await;
    });
    let mut switching = response::empty(StatusCode::SWITCHING_PROTOCOLS);
    *switching.headers_mut() = response.headers().clone();
    switching
}
