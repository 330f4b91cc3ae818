//! OpenID discovery, which lets relying parties verify this cluster's service account tokens.
//!
//! Spec:
//! <https://kubernetes.io/docs/tasks/configure-pod-container/configure-service-account/#service-account-issuer-discovery>

use std::net::SocketAddr;

use corten_api::status::Status;
use http::header::{CACHE_CONTROL, HeaderValue};
use http::{Method, StatusCode};

use crate::authn::jwt::{self, Tokens};
use crate::http::request::Request;
use crate::http::response::{self, Response};

/// Serves the discovery document or the key set; returns `None` for any other path.
pub(crate) fn serve(tokens: &Tokens, address: SocketAddr, request: &Request) -> Option<Result<Response, Status>> {
    let (kind, document) = match request.path.trim_end_matches('/') {
        "/.well-known/openid-configuration" => ("application/json", jwt::configuration(&address.to_string())),
        "/openid/v1/jwks" => ("application/jwk-set+json", tokens.key_set()),
        _ => return None,
    };
    if request.method != Method::GET && request.method != Method::HEAD {
        return Some(Err(Status::method_not_allowed()));
    }
    let body = response::full(document.to_string());
    let mut response = response::new(StatusCode::OK, HeaderValue::from_static(kind), body);
    response.headers_mut().insert(CACHE_CONTROL, HeaderValue::from_static("public, max-age=3600"));
    Some(Ok(response))
}
