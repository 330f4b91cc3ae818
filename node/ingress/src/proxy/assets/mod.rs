//! Serves the assets of a compose service's other releases, so that an update does not break the pages that are open.
//!
//! When a pod lacks an asset, the proxy asks the other releases that still serve, and then uses a copy that it has kept.
//!
//! Invariant: no client's response is kept. A copy is the response to a request of the proxy's own, without cookies,
//! credentials or a query. It is served only through the same route and host, after that route's access control.

mod copies;

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use corten_routes::Table;
use http::header::{CACHE_CONTROL, CONTENT_LENGTH, CONTENT_TYPE, DATE, HOST, SET_COOKIE};
use http::{HeaderValue, Method, StatusCode, Uri};
use http_body::Body;
use parking_lot::Mutex;
use tokio::sync::Semaphore;
use tokio::time::{Instant, timeout};

use super::affinity::Preference;
use super::body::{Content, RequestBody};
use super::exchange::Exchange;
use super::pool::Request;
use super::response::Response;
use super::rule::Backend;
use super::upstream::{Destination, Sent, with_body};
use super::{Worker, headers};
use copies::Copies;

const CODE_EXTENSIONS: [&str; 8] = ["js", "mjs", "css", "wasm", "woff", "woff2", "ttf", "otf"];
const IMAGE_EXTENSIONS: [&str; 8] = ["svg", "png", "jpg", "jpeg", "gif", "webp", "avif", "ico"];
/// The copies take at most this much, and a 32nd of the machine's memory.
const MAX_BYTES: usize = 64 << 20;
const MEMORY_DIVISOR: usize = 32;
const MAX_FILE_BYTES: usize = 8 << 20;
/// The copies that are fetched at a time, and those that may wait for that. Others are made at a later request.
const MAX_FETCHES: usize = 4;
const MAX_PENDING_FETCHES: usize = 256;
const FETCH_TIMEOUT: Duration = Duration::from_secs(10);
/// How many other releases are asked for an asset, and the time that each has to respond.
const MAX_OTHER_RELEASES: usize = 3;
const OTHER_RELEASE_TIMEOUT: Duration = Duration::from_secs(2);
/// The client of the proxy's own requests. An application may trust the proxy's address, but not this reserved one.
const ANONYMOUS_CLIENT: &str = "192.0.2.0";

/// The state that all workers share.
pub(super) struct Assets {
    copies: Mutex<Copies>,
    fetching: Semaphore,
    pending: Arc<Semaphore>,
}

/// A request for an asset of a compose service.
pub(super) struct Asset {
    kind: Kind,
    /// As the backend receives it.
    request: Request,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kind {
    /// A script, a style sheet or a font.
    Code,
    /// It gets no copy, because it may be an upload, which must not return after its owner has deleted it.
    Image,
}

impl Assets {
    pub(super) fn for_this_machine() -> Self {
        Self {
            copies: Mutex::new(Copies::new(MAX_BYTES.min(corten_base::memory_limit() / MEMORY_DIVISOR))),
            fetching: Semaphore::new(MAX_FETCHES),
            pending: Arc::new(Semaphore::new(MAX_PENDING_FETCHES)),
        }
    }

    pub(super) fn record_changes(&self, old: &Table, new: &Table) {
        self.copies.lock().record_changes(old, new, Instant::now());
    }
}

impl Asset {
    pub(super) fn of(worker: &Worker, backend: &Backend, request: &Request) -> Option<Box<Self>> {
        let is_plain_get = request.method() == Method::GET && request.body().is_end_stream();
        let kind = kind(request.uri().path()).filter(|_| is_plain_get)?;
        worker.router().compose_service(backend)?;
        Some(Box::new(Self { kind, request: with_body(request, RequestBody::Empty) }))
    }

    /// Follows the backend's response. If that lacks the asset, replaces it with the response of another release, or
    /// else returns the copy.
    pub(super) async fn complete(
        self: Box<Self>,
        destination: Destination<'_>,
        exchange: &mut Exchange,
        sent: &mut Sent,
    ) -> Option<Response> {
        let (Destination { worker, rule, backend, .. }, endpoint) = (destination, exchange.endpoint?);
        let key = format!("{} {} {}", rule.route.name, exchange.host(), exchange.uri.path());
        let (response, _) = sent.as_ref().ok()?;
        if !is_missing(response) {
            if response.status() == StatusCode::OK {
                self.keep(exchange, key, endpoint);
            }
            return None;
        }
        let (release, others) = releases(worker, backend, endpoint)?;
        for other in others {
            let destination = Destination { preference: Preference::Only(other), ..destination };
            let request = with_body(&self.request, RequestBody::Empty);
            if let Ok(Ok((response, upstream))) =
                timeout(OTHER_RELEASE_TIMEOUT, destination.send(request, &mut None)).await
                && (response.status().is_success() || response.status() == StatusCode::NOT_MODIFIED)
                && !is_missing(&response)
            {
                if response.status() == StatusCode::OK {
                    self.keep(exchange, key, other);
                }
                *sent = Ok((response, upstream));
                return None;
            }
        }
        let mut copies = worker.shared.assets.copies.lock();
        let copy = copies.find(backend.service.as_deref()?, &key, release.as_deref(), Instant::now())?;
        Some(copy.map(|body| Content::Local(Some(body))))
    }

    /// Fetches a copy in the background from an endpoint that has just served the asset, unless there is one.
    fn keep(&self, exchange: &Exchange, key: String, endpoint: SocketAddr) -> Option<()> {
        let (worker, backend) = (&exchange.connection.worker, exchange.chosen_backend()?);
        let (assets, router) = (&worker.shared.assets, worker.router());
        let release = router.compose_service(backend).filter(|_| self.kind == Kind::Code)?.release_of(endpoint)?;
        let place = Arc::clone(&assets.pending).try_acquire_owned().ok()?;
        if !assets.copies.lock().reserve(backend.service.as_deref()?, &key, release, Instant::now()) {
            return None;
        }
        let (request, release) = (anonymous(&self.request)?, release.to_owned());
        let (worker, rule, index) = (Arc::clone(worker), exchange.rule.clone()?, exchange.backend?);
        tokio::spawn(async move {
            let (assets, backend) = (&worker.shared.assets, &rule.backends[index]);
            let _permits = (place, assets.fetching.acquire().await);
            let destination =
                Destination { worker: &worker, rule: &rule, backend, preference: Preference::Only(endpoint) };
            let response = destination.fetch(request, FETCH_TIMEOUT, MAX_FILE_BYTES).await.ok().filter(is_public)?;
            assets.copies.lock().fill(backend.service.as_deref()?, &key, &release, detached(response));
            Some(())
        });
        Some(())
    }
}

/// Recognizes an asset by its extension, and by a digit or a capital letter in its name. Bundlers write hashes in too
/// many ways for a stricter rule. This one still lets a release remove a file such as `sw.js` or `config.js`.
fn kind(path: &str) -> Option<Kind> {
    let (stem, extension) = path.rsplit('/').next()?.rsplit_once('.')?;
    let kind = match () {
        () if CODE_EXTENSIONS.contains(&extension) => Kind::Code,
        () if IMAGE_EXTENSIONS.contains(&extension) => Kind::Image,
        () => return None,
    };
    stem.bytes().any(|byte| byte.is_ascii_digit() || byte.is_ascii_uppercase()).then_some(kind)
}

/// A single-page application responds to every unknown path with its page.
fn is_missing<B>(response: &http::Response<B>) -> bool {
    let is_page =
        |value: &HeaderValue| value.as_bytes().get(..9).is_some_and(|it| it.eq_ignore_ascii_case(b"text/html"));
    response.status() == StatusCode::NOT_FOUND
        || (response.status().is_success() && response.headers().get(CONTENT_TYPE).is_some_and(is_page))
}

fn is_public(response: &http::Response<Bytes>) -> bool {
    let forbids_copies = |directive: &str| {
        let name = directive.split('=').next().unwrap_or_default();
        name.eq_ignore_ascii_case("private") || name.eq_ignore_ascii_case("no-store")
    };
    response.status() == StatusCode::OK
        && !is_missing(response)
        && !headers::list(response.headers(), &CACHE_CONTROL).any(forbids_copies)
}

/// Returns the release of an endpoint, unless that has just left, and an endpoint of each other release.
fn releases(worker: &Worker, backend: &Backend, endpoint: SocketAddr) -> Option<(Option<String>, Vec<SocketAddr>)> {
    let router = worker.router();
    let service = router.compose_service(backend)?;
    let others = service.releases.values().filter(|all| !all.contains(&endpoint));
    let others = others.filter_map(|all| all.iter().copied().find(|other| worker.pool.is_reachable(*other)));
    Some((service.release_of(endpoint).map(str::to_owned), others.take(MAX_OTHER_RELEASES).collect()))
}

/// Returns a request for the same path that says nothing about the client. Its response has no content encoding, so
/// it suits every client.
fn anonymous(original: &Request) -> Option<Request> {
    let mut uri = original.uri().clone().into_parts();
    uri.path_and_query = Some(original.uri().path().parse().ok()?);
    let mut request = Request::new(RequestBody::Empty);
    *request.uri_mut() = Uri::from_parts(uri).ok()?;
    for name in [HOST, http::HeaderName::from_static("x-forwarded-proto")] {
        request.headers_mut().extend(original.headers().get(&name).cloned().map(|value| (name, value)));
    }
    for name in ["x-forwarded-for", "x-real-ip"] {
        request.headers_mut().insert(name, HeaderValue::from_static(ANONYMOUS_CLIENT));
    }
    Some(request)
}

/// Returns a response without the headers of its exchange. It shares no memory with the connection's larger buffers.
fn detached(mut response: http::Response<Bytes>) -> http::Response<Bytes> {
    headers::remove_hop_by_hop(response.headers_mut());
    let mut copy = http::Response::new(Bytes::copy_from_slice(response.body()));
    for (name, value) in
        response.headers().iter().filter(|(name, _)| ![SET_COOKIE, DATE, CONTENT_LENGTH].contains(name))
    {
        if let Ok(value) = HeaderValue::from_bytes(value.as_bytes()) {
            copy.headers_mut().append(name, value);
        }
    }
    copy
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_names_of_common_bundlers_are_assets() {
        for (path, expected) in [
            ("/assets/index-DiwrgTda.js", Some(Kind::Code)),
            ("/_next/static/css/0f3a9c1b7d2e4a68.css", Some(Kind::Code)),
            ("/_next/static/x1/_buildManifest.js", Some(Kind::Code)),
            ("/static/font.5af66c1b1797.woff2", Some(Kind::Code)),
            ("/static/logo.5af66c1b1797.svg", Some(Kind::Image)),
            ("/v2/sw.js", None),
            ("/font.woff2", None),
            ("/invoices/2041.pdf", None),
            ("/app-1.js/", None),
        ] {
            assert_eq!(kind(path), expected, "{path}");
        }
    }
}
