//! Complete, streamed and hijacked responses.

use std::io::{self, Write};

use bytes::Bytes;
use futures::stream;
use http::{HeaderValue, StatusCode, header};
use http_body::Frame;
use http_body_util::combinators::UnsyncBoxBody;
use http_body_util::{BodyExt, Full, StreamBody};
use serde_json::{Value, json};
use tokio::sync::mpsc;

use crate::error::Error;

pub(crate) type Response = http::Response<UnsyncBoxBody<Bytes, io::Error>>;

pub(crate) const JSON: &str = "application/json";
pub(crate) const TAR: &str = "application/x-tar";

/// Chunks of a streamed response that may wait for a slow client.
const QUEUE_LENGTH: usize = 4;
const WRITER_CHUNK_BYTES: usize = 128 << 10;

/// A response without a body.
pub(crate) fn empty(status: StatusCode) -> Response {
    let mut response = Response::default();
    *response.status_mut() = status;
    response
}

pub(crate) fn no_content() -> Response {
    empty(StatusCode::NO_CONTENT)
}

pub(crate) fn bytes(status: StatusCode, content_type: &'static str, body: impl Into<Bytes>) -> Response {
    let mut response = empty(status).map(|_| Full::new(body.into()).map_err(|never| match never {}).boxed_unsync());
    response.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static(content_type));
    response
}

/// A JSON document with status 200.
pub(crate) fn json(document: &Value) -> Response {
    bytes(StatusCode::OK, JSON, format!("{document}\n"))
}

/// A JSON document with status 201.
pub(crate) fn created(document: &Value) -> Response {
    bytes(StatusCode::CREATED, JSON, format!("{document}\n"))
}

pub(crate) fn error(error: &Error) -> Response {
    bytes(error.status, JSON, format!("{}\n", json!({"message": error.message})))
}

/// A response with status 200 whose headers are sent at once. Its body ends when the sender is dropped.
pub(crate) fn stream(content_type: &'static str) -> (Response, Sender) {
    let (sender, receiver) = channel();
    let frames = stream::unfold(receiver, |mut receiver| async move {
        receiver.recv().await.map(|chunk| (chunk.map(Frame::data), receiver))
    });
    (bytes(StatusCode::OK, content_type, "").map(|_| StreamBody::new(frames).boxed_unsync()), sender)
}

/// The queue of a streamed response, for callers that write it to a hijacked connection.
pub(crate) fn channel() -> (Sender, mpsc::Receiver<io::Result<Bytes>>) {
    let (sender, receiver) = mpsc::channel(QUEUE_LENGTH);
    (Sender(sender), receiver)
}

/// The writing end of a streamed response.
#[derive(Clone)]
pub(crate) struct Sender(mpsc::Sender<io::Result<Bytes>>);

impl Sender {
    /// Sends a chunk. Returns false if the client has disconnected.
    pub(crate) async fn send(&self, chunk: impl Into<Bytes>) -> bool {
        self.0.send(Ok(chunk.into())).await.is_ok()
    }

    /// Sends a line of JSON. Returns false if the client has disconnected.
    pub(crate) async fn send_json(&self, document: &Value) -> bool {
        self.send(format!("{document}\n")).await
    }

    /// Breaks the connection, so that the client does not take the body for complete.
    pub(crate) async fn abort(&self, error: io::Error) {
        let _ = self.0.send(Err(error)).await;
    }

    /// Returns when the client has disconnected.
    pub(crate) async fn closed(&self) {
        self.0.closed().await;
    }

    pub(crate) fn is_closed(&self) -> bool {
        self.0.is_closed()
    }

    /// Returns a buffered writer for a blocking thread. Flush it at the end.
    pub(crate) fn writer(&self) -> impl Write + Send + use<> {
        io::BufWriter::with_capacity(WRITER_CHUNK_BYTES, self.clone())
    }
}

impl Write for Sender {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let chunk = &bytes[..bytes.len().min(WRITER_CHUNK_BYTES)];
        self.0.blocking_send(Ok(Bytes::copy_from_slice(chunk))).map_err(|_| io::ErrorKind::BrokenPipe)?;
        Ok(chunk.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// A 101 response that switches to `protocol`. Take the connection with `hyper::upgrade::on`.
pub(crate) fn upgrade(protocol: &'static str) -> Response {
    let mut response = empty(StatusCode::SWITCHING_PROTOCOLS);
    response.headers_mut().insert(header::CONNECTION, HeaderValue::from_static("Upgrade"));
    response.headers_mut().insert(header::UPGRADE, HeaderValue::from_static(protocol));
    response
}
