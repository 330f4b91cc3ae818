//! The web dashboard's files, and the responses that serve them. The application is in `web`.
//!
//! Architecture invariant: the files are static data and need no credentials. The application calls the API as its
//! user; sign-in is in the API server.

use std::io::Read;

use bytes::Bytes;
use corten_base::Random;
use http::header::{
    ALLOW, CACHE_CONTROL, CONTENT_ENCODING, CONTENT_SECURITY_POLICY, CONTENT_TYPE, LOCATION, REFERRER_POLICY, VARY,
    X_CONTENT_TYPE_OPTIONS,
};
use http::{HeaderValue, Method, Response, StatusCode};

/// The path prefix of the dashboard.
pub const PREFIX: &str = "/ui";
/// The application that this binary was built with.
pub static EMBEDDED: Application = include!(concat!(env!("OUT_DIR"), "/application.rs"));

const NONCE_PLACEHOLDER: &str = "__CSP_NONCE__";
/// The only asset whose name has no hash of its content.
const LICENSES: &str = "licenses.md";
const TEXT: &str = "text/plain; charset=utf-8";

/// The web application.
#[derive(Clone, Copy, Debug)]
pub enum Application {
    /// Its files.
    Built {
        /// The page.
        index: &'static str,
        /// The names below `/ui/assets/`, and the contents, compressed with gzip.
        assets: &'static [(&'static str, &'static [u8])],
    },
    /// Why it could not be built, and what to do.
    Missing(&'static str),
}

impl Application {
    /// Responds to a request for [`PREFIX`] or a path below it.
    #[must_use]
    pub fn respond(&self, method: &Method, path: &str, accepts_gzip: bool, random: &Random) -> Response<Bytes> {
        let nonce = hex::encode(random.bytes16());
        let mut response = match (*self, path.strip_prefix("/ui/assets/")) {
            _ if method != Method::GET && method != Method::HEAD => {
                let refusal = failure(StatusCode::METHOD_NOT_ALLOWED, "MethodNotAllowed", "the dashboard is read-only");
                with_header(refusal, ALLOW, "GET, HEAD")
            }
            _ if path == PREFIX => with_header(new(StatusCode::FOUND, TEXT, Bytes::new()), LOCATION, "/ui/"),
            (Self::Missing(reason), _) => new(StatusCode::NOT_IMPLEMENTED, TEXT, format!("{reason}\n").into()),
            (Self::Built { assets, .. }, Some(name)) => match assets.iter().find(|(other, _)| *other == name) {
                Some((_, compressed)) => asset(name, compressed, accepts_gzip),
                None => failure(StatusCode::NOT_FOUND, "NotFound", "there is no such file; reload the page"),
            },
            (Self::Built { index, .. }, None) => {
                new(StatusCode::OK, "text/html; charset=utf-8", index.replace(NONCE_PLACEHOLDER, &nonce).into())
            }
        };
        let policy = format!(
            "default-src 'none'; script-src 'self'; style-src 'self' 'nonce-{nonce}'; style-src-attr 'unsafe-inline'; \
             img-src 'self' data:; font-src 'self'; connect-src 'self'; base-uri 'none'; form-action 'none'; \
             frame-ancestors 'none'; require-trusted-types-for 'script'"
        );
        let headers = response.headers_mut();
        headers.insert(CONTENT_SECURITY_POLICY, policy.try_into().unwrap_or(HeaderValue::from_static("sandbox")));
        headers.insert(X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
        headers.insert(REFERRER_POLICY, HeaderValue::from_static("no-referrer"));
        headers.insert("cross-origin-opener-policy", HeaderValue::from_static("same-origin"));
        headers.insert("cross-origin-resource-policy", HeaderValue::from_static("same-origin"));
        headers.entry(CACHE_CONTROL).or_insert(HeaderValue::from_static("no-store"));
        response
    }
}

fn asset(name: &str, compressed: &'static [u8], accepts_gzip: bool) -> Response<Bytes> {
    let response = if accepts_gzip {
        with_header(new(StatusCode::OK, content_type(name), Bytes::from_static(compressed)), CONTENT_ENCODING, "gzip")
    } else {
        let mut content = Vec::new();
        if flate2::read::GzDecoder::new(compressed).read_to_end(&mut content).is_err() {
            return failure(StatusCode::INTERNAL_SERVER_ERROR, "InternalError", "the embedded file is damaged");
        }
        new(StatusCode::OK, content_type(name), content.into())
    };
    let caching = if name == LICENSES { "no-cache" } else { "public, max-age=31536000, immutable" };
    with_header(with_header(response, VARY, "Accept-Encoding"), CACHE_CONTROL, caching)
}

fn content_type(name: &str) -> &'static str {
    match name.rsplit('.').next().unwrap_or_default() {
        "js" | "mjs" => "text/javascript; charset=utf-8",
        "css" => "text/css; charset=utf-8",
        "json" | "map" => "application/json",
        "svg" => "image/svg+xml",
        "png" => "image/png",
        "woff2" => "font/woff2",
        "md" | "txt" => TEXT,
        _ => "application/octet-stream",
    }
}

fn failure(code: StatusCode, reason: &str, message: &str) -> Response<Bytes> {
    let status = serde_json::json!({
        "kind": "Status", "apiVersion": "v1", "metadata": {}, "status": "Failure",
        "message": message, "reason": reason, "code": code.as_u16(),
    });
    new(code, "application/json", status.to_string().into())
}

fn new(code: StatusCode, content_type: &'static str, body: Bytes) -> Response<Bytes> {
    let mut response = Response::new(body);
    *response.status_mut() = code;
    with_header(response, CONTENT_TYPE, content_type)
}

fn with_header(mut response: Response<Bytes>, name: http::HeaderName, value: &'static str) -> Response<Bytes> {
    response.headers_mut().insert(name, HeaderValue::from_static(value));
    response
}
