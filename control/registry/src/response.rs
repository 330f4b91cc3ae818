//! Constructors of responses.

use std::fs::File;
use std::os::unix::fs::FileExt;
use std::sync::Arc;

use bytes::Bytes;
use futures::stream;
use http::header::{CONTENT_LENGTH, CONTENT_TYPE, HeaderName};
use http::{HeaderValue, StatusCode};
use http_body::Frame;
use http_body_util::{BodyExt, Full, StreamBody};
use serde_json::Value;

use crate::Body;

pub(crate) type Response = http::Response<Body>;

pub(crate) const CONTENT_DIGEST: HeaderName = HeaderName::from_static("docker-content-digest");
const CHUNK_BYTES: u64 = 256 << 10;

/// Creates a response without a body.
pub(crate) fn empty(status: StatusCode, headers: Vec<(HeaderName, String)>) -> Response {
    new(status, headers, Body::default())
}

pub(crate) fn bytes(status: StatusCode, mut headers: Vec<(HeaderName, String)>, body: Bytes) -> Response {
    headers.push((CONTENT_LENGTH, body.len().to_string()));
    new(status, headers, Full::new(body).boxed_unsync())
}

pub(crate) fn json(content_type: &str, mut headers: Vec<(HeaderName, String)>, document: &Value) -> Response {
    headers.push((CONTENT_TYPE, content_type.to_owned()));
    bytes(StatusCode::OK, headers, document.to_string().into())
}

/// Streams a part of a file. After a read error the body is shorter than its `Content-Length`, which clients detect.
pub(crate) fn file(
    status: StatusCode,
    mut headers: Vec<(HeaderName, String)>,
    file: File,
    range: std::ops::Range<u64>,
) -> Response {
    headers.push((CONTENT_LENGTH, (range.end - range.start).to_string()));
    let chunks = stream::unfold((Arc::new(file), range.start), move |(file, offset)| async move {
        let length = Some((range.end - offset).min(CHUNK_BYTES)).filter(|length| *length > 0)?;
        let source = Arc::clone(&file);
        let read = corten_base::try_blocking(move || {
            let mut chunk = vec![0; length as usize];
            source.read_exact_at(&mut chunk, offset).map(|()| chunk)
        });
        let chunk = read.await.inspect_err(|error| tracing::error!(%error, "cannot read a blob")).ok()?;
        Some((Ok(Frame::data(Bytes::from(chunk))), (file, offset + length)))
    });
    new(status, headers, StreamBody::new(chunks).boxed_unsync())
}

/// Header values are made of validated names and numbers, so none is invalid.
fn new(status: StatusCode, headers: Vec<(HeaderName, String)>, body: Body) -> Response {
    let mut response = Response::new(body);
    *response.status_mut() = status;
    let valid = headers.into_iter().filter_map(|(name, value)| Some((name, HeaderValue::try_from(value).ok()?)));
    response.headers_mut().extend(valid);
    response.headers_mut().insert("docker-distribution-api-version", HeaderValue::from_static("registry/2.0"));
    // Users choose the content, and this is the API server's origin.
    response.headers_mut().insert("x-content-type-options", HeaderValue::from_static("nosniff"));
    response
}
