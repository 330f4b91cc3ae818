//! An HTTP/1 client for the Docker socket. Each request has its own connection.

use std::fmt;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, anyhow, ensure};
use bytes::{Bytes, BytesMut};
use corten_platform::connect_socket;
use http::{Method, StatusCode, header};
use http_body_util::{BodyExt, Full};
use hyper::body::Incoming;
use hyper::upgrade::Upgraded;
use hyper_util::rt::TokioIo;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use serde::de::DeserializeOwned;
use serde_json::Value;

const API_VERSION: &str = "v1.51";
/// Limit for a JSON document or line, which is read into memory.
const MAX_JSON_BYTES: usize = 64 << 20;
const ESCAPED_IN_PATHS: &AsciiSet = &NON_ALPHANUMERIC.remove(b'/').remove(b'-').remove(b'_').remove(b'.');

/// A client of one Docker socket.
#[derive(Clone, Debug)]
pub struct Client {
    socket: PathBuf,
}

impl Client {
    /// Creates a client. It does not connect until a request is sent.
    pub fn new(socket: impl Into<PathBuf>) -> Self {
        Self { socket: socket.into() }
    }

    /// Starts a request. `path` is not escaped and has no version, as in `/containers/web/start`.
    fn request(&self, method: Method, path: &str) -> Request {
        let target = format!("/{API_VERSION}{}", utf8_percent_encode(path, ESCAPED_IN_PATHS));
        let head = http::Request::builder().method(method).header(header::HOST, "docker");
        Request { socket: self.socket.clone(), target, head, body: Full::default() }
    }

    /// Starts a GET request.
    pub fn get(&self, path: &str) -> Request {
        self.request(Method::GET, path)
    }

    /// Starts a POST request.
    pub fn post(&self, path: &str) -> Request {
        self.request(Method::POST, path)
    }

    /// Starts a DELETE request.
    pub fn delete(&self, path: &str) -> Request {
        self.request(Method::DELETE, path)
    }
}

/// A request that has not been sent.
#[must_use]
pub struct Request {
    socket: PathBuf,
    target: String,
    head: http::request::Builder,
    body: Full<Bytes>,
}

impl Request {
    /// Adds a query parameter.
    pub fn query(mut self, name: &str, value: impl fmt::Display) -> Self {
        let separator = if self.target.contains('?') { '&' } else { '?' };
        self.target.push(separator);
        self.target.push_str(name);
        self.target.push('=');
        self.target.extend(url::form_urlencoded::byte_serialize(value.to_string().as_bytes()));
        self
    }

    /// Adds a header.
    pub fn header(mut self, name: &str, value: &str) -> Self {
        self.head = self.head.header(name, value);
        self
    }

    /// Sets a JSON body.
    pub fn json(mut self, document: &Value) -> Self {
        self.body = Full::from(document.to_string());
        self.header("content-type", "application/json")
    }

    /// Sends the request, and returns when the response's headers have arrived. A status of 400 or more is an
    /// [`ApiError`].
    #[expect(clippy::disallowed_methods, reason = "this is a local socket")]
    pub async fn send(self) -> Result<Response> {
        let stream = connect_socket(&self.socket).await.map_err(|error| connect_error(&self.socket, &error))?;
        let (mut sender, connection) = hyper::client::conn::http1::handshake(TokioIo::new(stream)).await?;
        tokio::spawn(connection.with_upgrades());
        let response = sender.send_request(self.head.uri(self.target).body(self.body)?).await;
        let inner = response.with_context(|| format!("no response from {}", self.socket.display()))?;
        let (status, response) = (inner.status(), Response { inner, buffer: BytesMut::new() });
        if status.is_client_error() || status.is_server_error() {
            let document: Value = response.json().await.unwrap_or_default();
            let message = document["message"].as_str().map_or_else(|| status.to_string(), str::to_owned);
            return Err(ApiError { status, message }.into());
        }
        Ok(response)
    }

    /// Sends the request and takes over its connection, for attach and exec.
    pub async fn upgrade(self) -> Result<TokioIo<Upgraded>> {
        let response = self.header("connection", "Upgrade").header("upgrade", "tcp").send().await?;
        Ok(TokioIo::new(hyper::upgrade::on(response.inner).await.context("cannot upgrade the connection")?))
    }
}

fn connect_error(socket: &Path, error: &io::Error) -> anyhow::Error {
    let socket = socket.display();
    match error.kind() {
        ErrorKind::NotFound | ErrorKind::ConnectionRefused => {
            anyhow!("no cluster is running (nothing listens on {socket}): start one with `corten up`")
        }
        ErrorKind::PermissionDenied => {
            anyhow!("cannot connect to {socket}: permission denied; run this command as root")
        }
        _ => anyhow!("cannot connect to {socket}: {error}"),
    }
}

/// A successful response. Dropping it closes the connection.
pub struct Response {
    inner: http::Response<Incoming>,
    /// Bytes after the last line that [`Self::next_json`] returned.
    buffer: BytesMut,
}

impl Response {
    /// Returns the next bytes of the body, or `None` at its end. Cancel-safe.
    pub async fn chunk(&mut self) -> Result<Option<Bytes>> {
        if self.buffer.is_empty() { self.read().await } else { Ok(Some(self.buffer.split().freeze())) }
    }

    /// Reads the whole body as JSON.
    pub async fn json<T: DeserializeOwned>(mut self) -> Result<T> {
        while self.fill().await? {}
        serde_json::from_slice(&self.buffer).context("invalid response from the daemon")
    }

    /// Returns the next line of a JSON stream, or `None` at its end. Cancel-safe.
    pub async fn next_json<T: DeserializeOwned>(&mut self) -> Result<Option<T>> {
        loop {
            let line = match self.buffer.iter().position(|byte| *byte == b'\n') {
                Some(end) => self.buffer.split_to(end + 1),
                None if self.fill().await? => continue,
                None if self.buffer.is_empty() => return Ok(None),
                None => self.buffer.split(),
            };
            if !line.trim_ascii().is_empty() {
                return serde_json::from_slice(&line).map(Some).context("invalid response from the daemon");
            }
        }
    }

    /// Appends a chunk to the buffer. Returns false at the end of the body.
    async fn fill(&mut self) -> Result<bool> {
        let Some(chunk) = self.read().await? else { return Ok(false) };
        self.buffer.extend_from_slice(&chunk);
        ensure!(self.buffer.len() <= MAX_JSON_BYTES, "the daemon's response exceeds {} MiB", MAX_JSON_BYTES >> 20);
        Ok(true)
    }

    async fn read(&mut self) -> Result<Option<Bytes>> {
        let frame = self.inner.body_mut().frame().await.transpose().context("lost the connection to the daemon")?;
        Ok(frame.map(|frame| frame.into_data().unwrap_or_default()))
    }
}

/// An error response. Get it from an `anyhow::Error` with `downcast_ref`.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{message}")]
pub struct ApiError {
    /// The status code.
    pub status: StatusCode,
    /// The daemon's message.
    pub message: String,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_and_values_stay_text() {
        let request = Client::new("socket").get("/images/a/b:1?x#/json").query("t", "a b&c").query("all", true);
        assert_eq!(request.target, "/v1.51/images/a/b%3A1%3Fx%23/json?t=a+b%26c&all=true");
    }
}
