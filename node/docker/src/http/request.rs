//! A request with its API version, decoded path and query.

use std::fmt;
use std::io::{self, Read};

use bytes::Bytes;
use corten_base::LingeringBody;
use http::{Method, StatusCode};
use http_body_util::{BodyExt, LengthLimitError, Limited};
use hyper::body::Incoming;
use serde::de::DeserializeOwned;
use serde_json::Value;
use tokio::runtime::Handle;

use super::go_json;
use crate::error::{Error, Result};
use crate::filters::Filters;

/// Limit for JSON bodies, which are read into memory.
const MAX_JSON_BYTES: usize = 8 << 20;

/// An API version, such as 1.51.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Version(pub(crate) u32, pub(crate) u32);

impl Version {
    pub(crate) const MIN: Self = Self(1, 24);
    pub(crate) const MAX: Self = Self(1, 51);

    /// Splits a path into its version and the rest. A path without a version has the newest.
    fn split(path: &str) -> Result<(Self, &str)> {
        let prefix = path.strip_prefix("/v").and_then(|rest| Some(rest.split_at(rest.find('/')?)));
        let parse = |text: &str| {
            let mut numbers = text.split('.').map(str::parse);
            Some(Self(numbers.next()?.ok()?, numbers.next().unwrap_or(Ok(0)).ok()?))
        };
        match prefix.and_then(|(text, rest)| Some((parse(text)?, rest))) {
            None => Ok((Self::MAX, path)),
            Some((version, _)) if version > Self::MAX => Err(Error::bad_request(format!(
                "client version {version} is too new. Maximum supported API version is {}",
                Self::MAX
            ))),
            Some((version, _)) if version < Self::MIN => Err(Error::bad_request(format!(
                "client version {version} is too old. Minimum supported API version is {}, please upgrade your client \
                 to a newer version",
                Self::MIN
            ))),
            Some(found) => Ok(found),
        }
    }
}

impl fmt::Display for Version {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}", self.0, self.1)
    }
}

/// A request to the Engine API.
pub(crate) struct Request {
    pub(crate) method: Method,
    pub(crate) version: Version,
    /// The decoded path without the version and the leading slash, such as `containers/web/start`.
    pub(crate) path: String,
    query: Vec<(String, String)>,
    pub(crate) inner: http::Request<LingeringBody<Incoming>>,
}

impl Request {
    pub(crate) fn new(inner: http::Request<Incoming>) -> Result<Self> {
        let mut inner = LingeringBody::wrap(inner);
        inner.body_mut().mark_authenticated();
        let (version, path) = Version::split(inner.uri().path())?;
        let path = percent_encoding::percent_decode_str(path.trim_start_matches('/')).decode_utf8_lossy().into_owned();
        let query = url::form_urlencoded::parse(inner.uri().query().unwrap_or("").as_bytes()).into_owned().collect();
        Ok(Self { method: inner.method().clone(), version, path, query, inner })
    }

    /// Returns all values of a query parameter.
    pub(crate) fn params<'a>(&'a self, name: &'a str) -> impl Iterator<Item = &'a str> {
        self.query.iter().filter(move |(key, _)| key == name).map(|(_, value)| value.as_str())
    }

    /// Returns a query parameter, unless it is missing or empty.
    pub(crate) fn param<'a>(&'a self, name: &'a str) -> Option<&'a str> {
        self.params(name).next().filter(|value| !value.is_empty())
    }

    /// Returns a boolean parameter. Anything but the usual words for false is true.
    pub(crate) fn flag(&self, name: &str) -> bool {
        self.flag_or(name, false)
    }

    pub(crate) fn flag_or(&self, name: &str, default: bool) -> bool {
        let is_true = |value: &str| !["", "0", "no", "false", "none"].contains(&value.trim().to_lowercase().as_str());
        self.params(name).next().map_or(default, is_true)
    }

    /// Returns a numeric parameter.
    pub(crate) fn number<T: std::str::FromStr>(&self, name: &str) -> Result<Option<T>> {
        let invalid = |text| Error::bad_request(format!("invalid value for {name}: {text:?} is not a valid number"));
        self.param(name).map(|text| text.parse().map_err(|_| invalid(text))).transpose()
    }

    /// Parses the `filters` parameter, which may use only the `accepted` names.
    pub(crate) fn filters(&self, accepted: &[&str]) -> Result<Filters> {
        Filters::parse(self.param("filters").unwrap_or("{}"), accepted)
    }

    pub(crate) fn header(&self, name: &str) -> Option<&str> {
        self.inner.headers().get(name)?.to_str().ok()
    }

    /// Reads the body as JSON; see [`go_json`]. An empty body is an empty object.
    pub(crate) async fn json<T: DeserializeOwned>(&mut self) -> Result<T> {
        let body = Limited::new(self.inner.body_mut(), MAX_JSON_BYTES).collect().await.map_err(|error| {
            if error.is::<LengthLimitError>() {
                let message = format!("the request body exceeds {} MiB", MAX_JSON_BYTES >> 20);
                return Error::new(StatusCode::PAYLOAD_TOO_LARGE, message);
            }
            Error::bad_request(format!("cannot read the request body: {error}"))
        })?;
        let bytes = body.to_bytes();
        let content_type = self.header("content-type").unwrap_or_default();
        let media_type = content_type.split(';').next().unwrap_or_default().trim();
        if !bytes.is_empty() && !media_type.eq_ignore_ascii_case(super::response::JSON) {
            let problem = if content_type.is_empty() { "malformed" } else { "unsupported" };
            return Err(Error::bad_request(format!(
                "{problem} Content-Type header ({content_type}): must be 'application/json'"
            )));
        }
        let value = if bytes.trim_ascii().is_empty() { Ok(Value::Null) } else { serde_json::from_slice(&bytes) };
        value.and_then(go_json::from_value).map_err(|error| Error::bad_request(format!("invalid JSON: {error}")))
    }

    /// Returns the body as a stream for a blocking thread. A client that disconnects early causes a read error.
    pub(crate) fn into_reader(self) -> impl Read + Send + 'static {
        corten_image::ChunkReader::new(BodyChunks { body: Some(self.inner.into_body()), runtime: Handle::current() })
    }
}

struct BodyChunks {
    /// `None` only while it is dropped.
    body: Option<LingeringBody<Incoming>>,
    runtime: Handle,
}

impl Drop for BodyChunks {
    /// The body needs the runtime to discard its rest, and a thread that works in a container's root is outside it.
    fn drop(&mut self) {
        let _context = self.runtime.enter();
        self.body = None;
    }
}

impl Iterator for BodyChunks {
    type Item = io::Result<Bytes>;

    fn next(&mut self) -> Option<Self::Item> {
        let frame = self.runtime.block_on(self.body.as_mut()?.frame())?;
        Some(frame.map(|frame| frame.into_data().unwrap_or_default()).map_err(io::Error::other))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn versions_are_split_off_and_checked() {
        assert_eq!(Version::split("/v1.24/info"), Ok((Version(1, 24), "/info")));
        assert_eq!(Version::split("/volumes/a"), Ok((Version::MAX, "/volumes/a")));
        assert_eq!(Version::split("/version"), Ok((Version::MAX, "/version")));
        assert!(Version::split("/v1.52/info").unwrap_err().message.contains("too new"));
        assert!(Version::split("/v1.9/info").unwrap_err().message.contains("too old"));
    }
}
