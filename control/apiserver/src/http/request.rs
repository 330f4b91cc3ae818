//! The parsed request, its query and its body.

use std::collections::HashMap;
use std::net::IpAddr;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use corten_api::status::Status;
use http::{HeaderMap, Method, Uri};
use http_body_util::BodyExt;
use percent_encoding::percent_decode_str;

use crate::identity::Identity;

/// Maximum request body size, as upstream.
const MAX_BODY_BYTES: usize = 3 << 20;

/// The body of a request on a TLS connection.
pub(crate) type NetworkBody = corten_base::LingeringBody<hyper::body::Incoming>;

/// An unbuffered request body.
pub type Incoming = http_body_util::combinators::UnsyncBoxBody<Bytes, Box<dyn std::error::Error + Send + Sync>>;

/// Timeout for reading a request body.
const READ_TIMEOUT: Duration = Duration::from_secs(60);

/// Reads a body within the read timeout. `admit` receives its length so far, and can refuse it.
pub(crate) async fn read_with_timeout(
    body: Incoming,
    admit: impl FnMut(usize) -> Result<(), Status>,
) -> Result<Bytes, Status> {
    tokio::time::timeout(READ_TIMEOUT, read_body(body, admit))
        .await
        .unwrap_or_else(|_| Err(super::timeout::exceeded("the request body is incomplete")))
}

/// Reads a body, up to the size limit.
async fn read_body(mut body: Incoming, mut admit: impl FnMut(usize) -> Result<(), Status>) -> Result<Bytes, Status> {
    let mut read = BytesMut::new();
    while let Some(frame) = body.frame().await {
        let frame = frame.map_err(|error| Status::bad_request(format!("cannot read the request: {error}")))?;
        // Trailers are ignored.
        let Ok(data) = frame.into_data() else { continue };
        let length = read.len() + data.len();
        if length > MAX_BODY_BYTES {
            let message = format!("Request entity too large: limit is {MAX_BODY_BYTES}");
            return Err(Status::failure(413, "RequestEntityTooLarge", message));
        }
        admit(length)?;
        read.extend_from_slice(&data);
    }
    Ok(read.freeze())
}

/// Request extension with the client's IP address.
#[derive(Clone, Copy)]
pub(crate) struct PeerAddress(pub(crate) IpAddr);

/// A parsed request. Its body is read after authorization.
pub(crate) struct Request {
    /// Warnings for the response, whether it is a success or an error.
    pub(crate) warnings: std::sync::Arc<corten_kinds::Warnings>,
    pub(crate) method: Method,
    /// Decoded path.
    pub(crate) path: String,
    pub(crate) uri: Uri,
    pub(crate) query: Query,
    pub(crate) headers: HeaderMap,
    pub(crate) body: Bytes,
    /// The unread body; that of a proxied request is streamed to the backend. The mutex makes it `Sync`.
    pub(crate) incoming: parking_lot::Mutex<Option<Incoming>>,
    pub(crate) user: Identity,
    /// The client's IP address; `None` for in-process clients.
    pub(crate) peer: Option<IpAddr>,
    /// Request extensions that the transport has added.
    pub(crate) extensions: http::Extensions,
    /// Set if the request asks for a protocol upgrade.
    pub(crate) upgrade: Option<hyper::upgrade::OnUpgrade>,
}

impl Request {
    /// Takes the body, if it has not been read.
    pub(crate) fn take_incoming(&mut self) -> Option<Incoming> {
        self.incoming.get_mut().take()
    }

    /// Whether the request has `dryRun=All`.
    pub(crate) fn is_dry_run(&self) -> bool {
        self.query.all("dryRun").iter().any(|directive| directive == "All")
    }

    /// Whether the body is a server-side apply configuration.
    pub(crate) fn is_apply(&self) -> bool {
        let content_type = self.header(http::header::CONTENT_TYPE).unwrap_or_default();
        content_type.split(';').next().unwrap_or_default().trim() == "application/apply-patch+yaml"
    }

    /// Value of a header, if it is text.
    pub(crate) fn header(&self, name: http::header::HeaderName) -> Option<&str> {
        self.headers.get(name).and_then(|value| value.to_str().ok())
    }
}

/// Query parameters. For a repeated one, `get` returns the first value and `all` every value.
#[derive(Clone, Debug, Default)]
pub(crate) struct Query(HashMap<String, Vec<String>>);

impl Query {
    pub(crate) fn parse(query: Option<&str>) -> Self {
        let mut map: HashMap<String, Vec<String>> = HashMap::new();
        for pair in query.unwrap_or_default().split('&').filter(|pair| !pair.is_empty()) {
            let (name, value) = pair.split_once('=').unwrap_or((pair, ""));
            map.entry(decode(name)).or_default().push(decode(value));
        }
        Self(map)
    }

    /// Returns a parameter's value, unless it is missing or empty.
    pub(crate) fn get(&self, name: &str) -> Option<&str> {
        self.0.get(name).and_then(|values| values.first()).map(String::as_str).filter(|value| !value.is_empty())
    }

    /// Returns the names of all parameters, in no order.
    pub(crate) fn keys(&self) -> impl Iterator<Item = &str> {
        self.0.keys().map(String::as_str)
    }

    /// Whether a parameter is present, with or without a value.
    pub(crate) fn has(&self, name: &str) -> bool {
        self.0.contains_key(name)
    }

    pub(crate) fn all(&self, name: &str) -> &[String] {
        self.0.get(name).map_or(&[], Vec::as_slice)
    }

    /// Whether a boolean parameter is set. As upstream, any value but `0` and `false` is true.
    pub(crate) fn flag(&self, name: &str) -> bool {
        let value = self.0.get(name).and_then(|values| values.first());
        value.is_some_and(|value| value != "0" && !value.eq_ignore_ascii_case("false"))
    }

    /// Parses an integer parameter.
    pub(crate) fn number(&self, name: &str) -> Result<Option<i64>, Status> {
        self.get(name)
            .map(|text| {
                text.parse().map_err(|_| {
                    Status::bad_request(format!(
                        "invalid parameter {name}: strconv.ParseInt: parsing {text:?}: invalid syntax"
                    ))
                })
            })
            .transpose()
    }
}

/// Percent-decoding, with `+` as a space.
fn decode(text: &str) -> String {
    percent_decode_str(&text.replace('+', " ")).decode_utf8_lossy().into_owned()
}

/// Percent-decoding of a path.
pub(crate) fn decode_path(path: &str) -> String {
    percent_decode_str(path).decode_utf8_lossy().into_owned()
}

/// Removes the headers whose names start with a prefix, which is in lower case.
pub(crate) fn remove_headers(headers: &mut HeaderMap, prefix: &str) {
    let names: Vec<_> = headers.keys().filter(|name| name.as_str().starts_with(prefix)).cloned().collect();
    for name in names {
        headers.remove(name);
    }
}
