//! Constructors of responses and their bodies.

use std::convert::Infallible;

use bytes::Bytes;
use corten_api::status::Status;
use futures::Stream;
use http::{HeaderValue, StatusCode, header};
use http_body::Frame;
use http_body_util::combinators::UnsyncBoxBody;
use http_body_util::{BodyExt, Full, StreamBody};
use serde_json::Value;

/// A response body.
pub type Body = UnsyncBoxBody<Bytes, Infallible>;

/// An HTTP response.
pub type Response = http::Response<Body>;

/// Response extension that marks the body as one JSON object, which may be transcoded.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Object;

const JSON: HeaderValue = HeaderValue::from_static("application/json");

/// Creates a buffered body.
pub(crate) fn full(bytes: impl Into<Bytes>) -> Body {
    Full::new(bytes.into()).boxed_unsync()
}

/// Creates a streaming body.
pub(crate) fn stream(chunks: impl Stream<Item = Bytes> + Send + 'static) -> Body {
    use futures::StreamExt;
    StreamBody::new(chunks.map(|chunk| Ok(Frame::data(chunk)))).boxed_unsync()
}

/// Creates a response with a content type.
pub(crate) fn new(code: StatusCode, content_type: HeaderValue, body: Body) -> Response {
    let mut response = Response::new(body);
    *response.status_mut() = code;
    response.headers_mut().insert(header::CONTENT_TYPE, content_type);
    response
}

/// Creates a transcodable JSON response from bytes.
pub(crate) fn json(code: StatusCode, bytes: impl Into<Bytes>) -> Response {
    object(code, full(bytes))
}

/// Creates a transcodable JSON response from a body.
pub(crate) fn object(code: StatusCode, body: Body) -> Response {
    let mut response = new(code, JSON, body);
    response.extensions_mut().insert(Object);
    response
}

/// Creates a transcodable JSON response from a value.
pub(crate) fn value(code: StatusCode, value: &Value) -> Response {
    json(code, value.to_string())
}

/// Creates an indented JSON response that is not an API object and is never transcoded.
pub(crate) fn plain(value: &Value) -> Response {
    new(StatusCode::OK, JSON, full(format!("{value:#}")))
}

/// Plain text.
pub(crate) fn text(code: StatusCode, text: impl Into<Bytes>) -> Response {
    new(code, HeaderValue::from_static("text/plain; charset=utf-8"), full(text))
}

/// Creates a 304 response. It has no content type, because caches overwrite stored headers with those of a 304.
pub(crate) fn not_modified(etag: &str) -> Response {
    let mut response = empty(StatusCode::NOT_MODIFIED);
    if let Ok(etag) = HeaderValue::from_str(etag) {
        response.headers_mut().insert(header::ETAG, etag);
    }
    response
}

/// Creates an error response from a `Status`.
pub(crate) fn status(status: &Status) -> Response {
    let code = StatusCode::from_u16(status.code).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
    let mut response = value(code, &status.to_json());
    // If the status has details, they alone determine `Retry-After`.
    let seconds = match &status.details {
        Some(details) => details["retryAfterSeconds"].as_u64(),
        None => (status.code == 429 || status.code == 503).then_some(1),
    };
    if let Some(seconds) = seconds {
        response.headers_mut().insert(header::RETRY_AFTER, seconds.into());
    }
    response
}

/// A response without a body.
pub(crate) fn empty(code: StatusCode) -> Response {
    let mut response = Response::new(full(Bytes::new()));
    *response.status_mut() = code;
    response
}

/// A permanent redirect.
pub(crate) fn redirect(to: &str) -> Result<Response, Status> {
    let mut response = text(StatusCode::MOVED_PERMANENTLY, "");
    response.headers_mut().insert(header::LOCATION, HeaderValue::from_str(to).map_err(Status::internal)?);
    Ok(response)
}
