//! Protection of the server's origin, in whose storage the dashboard keeps a token.
//!
//! Users control the content of many responses: proxies, aggregated APIs, logs, the registry. So no response to a
//! browser may run with this origin, except the dashboard's. Other clients are unaffected.

use corten_api::status::Status;
use http::header::{
    CACHE_CONTROL, CONTENT_SECURITY_POLICY, CONTENT_TYPE, HOST, ORIGIN, UPGRADE, USER_AGENT, X_CONTENT_TYPE_OPTIONS,
};
use http::{HeaderMap, HeaderName, HeaderValue, Method, Request};

const FETCH_SITE: HeaderName = HeaderName::from_static("sec-fetch-site");
const FETCH_DEST: HeaderName = HeaderName::from_static("sec-fetch-dest");
/// The destinations of requests whose response is run as code.
const SCRIPT_DESTINATIONS: [&str; 6] =
    ["script", "worker", "sharedworker", "serviceworker", "audioworklet", "paintworklet"];
/// Response headers that affect the whole origin or host.
const ORIGIN_WIDE_HEADERS: [&str; 8] = [
    "alt-svc",
    "clear-site-data",
    "nel",
    "report-to",
    "service-worker-allowed",
    "set-cookie",
    "strict-transport-security",
    "use-as-dictionary",
];

/// How a request was authenticated.
#[derive(Clone, Copy)]
pub(crate) struct Authentication {
    /// The request has a valid credential.
    pub(crate) is_valid: bool,
    /// The connection has a client certificate, which a browser presents whichever page makes the request.
    pub(crate) has_certificate: bool,
    /// The path accepts a password, which a browser remembers and which a link can contain.
    pub(crate) accepts_password: bool,
}

/// The protection applied to a response.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Protection {
    None,
    /// It must not be cached, because a later navigation would use it without a sandbox.
    NoStore,
    Sandbox,
}

/// Whether a request comes from a browser. WebSocket handshakes and old browsers have no fetch metadata.
pub(crate) fn is_browser(headers: &HeaderMap) -> bool {
    headers.contains_key(FETCH_SITE)
        || headers.get(USER_AGENT).is_some_and(|agent| agent.as_bytes().starts_with(b"Mozilla/"))
}

/// Decides how to protect the response to a browser's request, or refuses the request.
pub(crate) fn check<B>(request: &Request<B>, authentication: Authentication) -> Result<Protection, Status> {
    let Authentication { is_valid, has_certificate, accepts_password } = authentication;
    let headers = request.headers();
    let destination = headers.get(FETCH_DEST).and_then(|value| value.to_str().ok()).unwrap_or_default();
    // A relay such as `kubectl proxy` adds its own credentials, and its pages have another origin. A page cannot add
    // this header to a navigation, a WebSocket or a cross-origin request.
    if is_valid && !accepts_password && headers.contains_key("x-forwarded-for") {
        return Ok(if destination == "empty" { Protection::NoStore } else { Protection::None });
    }
    if SCRIPT_DESTINATIONS.contains(&destination) || headers.contains_key("service-worker") {
        let message = "a browser cannot load scripts through the API server; use `kubectl proxy` to view this page";
        return Err(Status::failure(403, "Forbidden", message));
    }
    let is_safe = matches!(*request.method(), Method::GET | Method::HEAD) && !headers.contains_key(UPGRADE);
    let has_only_a_token = is_valid && !has_certificate && !accepts_password;
    if !is_safe && !has_only_a_token && is_cross_origin(request) {
        return Err(cross_origin_error());
    }
    Ok(Protection::Sandbox)
}

/// Whether a page of another origin made the request. Another port of the same host is another origin.
pub(crate) fn is_cross_origin<B>(request: &Request<B>) -> bool {
    let headers = request.headers();
    if let Some(site) = headers.get(FETCH_SITE) {
        return site != "same-origin" && site != "none";
    }
    let Some(origin) = headers.get(ORIGIN) else { return false };
    let authority = request.uri().authority().map(http::uri::Authority::as_str);
    let host = authority.or_else(|| headers.get(HOST)?.to_str().ok());
    let origin = origin.to_str().ok().and_then(|origin| origin.strip_prefix("https://"));
    !origin.zip(host).is_some_and(|(origin, host)| origin.eq_ignore_ascii_case(host))
}

pub(crate) fn cross_origin_error() -> Status {
    Status::failure(403, "Forbidden", "a page of another origin cannot make this request")
}

impl Protection {
    /// Changes the headers of a response.
    pub(crate) fn apply(self, headers: &mut HeaderMap) {
        match self {
            Self::None => {}
            Self::NoStore => drop(headers.insert(CACHE_CONTROL, HeaderValue::from_static("no-store"))),
            Self::Sandbox => {
                // A browser enforces every policy, so a backend's cannot weaken this one.
                headers.append(CONTENT_SECURITY_POLICY, HeaderValue::from_static("sandbox"));
                headers.insert(X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
                for name in ORIGIN_WIDE_HEADERS {
                    headers.remove(name);
                }
                // A script may be loaded from the cache, where `check` does not see it. The parts of a multipart
                // response have headers of their own.
                let is_active = |value: &HeaderValue| {
                    let text = String::from_utf8_lossy(value.as_bytes()).to_ascii_lowercase();
                    text.contains("script") || text.contains("multipart/")
                };
                if headers.get_all(CONTENT_TYPE).iter().any(is_active) {
                    headers.insert(CONTENT_TYPE, HeaderValue::from_static("text/plain; charset=utf-8"));
                }
            }
        }
    }
}
