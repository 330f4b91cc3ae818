//! HTTP probes.
//!
//! Source: pkg/probe/http of Kubernetes v1.36. Error messages match Go's HTTP client, because users search for them.

use std::error::Error;
use std::io;
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use bytes::Bytes;
use http::header::{ACCEPT, CONNECTION, HOST, LOCATION, USER_AGENT};
use http::{HeaderName, HeaderValue, Request, Response, StatusCode, Uri};
use http_body_util::{BodyExt, Empty};
use hyper::body::Incoming;
use hyper_util::rt::TokioIo;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio_rustls::TlsConnector;
use tokio_util::task::AbortOnDropHandle;

use super::result::ProbeResult;
use super::tcp;

/// User-Agent of probes.
pub(super) const AGENT: &str = "kube-probe/1.36";
const BODY_MAX: usize = 10 * 1024;
const REDIRECTS_MAX: usize = 10;

/// Request target and headers.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Target {
    pub(super) https: bool,
    pub(super) host: String,
    pub(super) port: u16,
    /// Starts with a slash and includes the query, if any.
    pub(super) path: String,
    pub(super) headers: Vec<(String, String)>,
}

impl Target {
    fn url(&self) -> String {
        let scheme = if self.https { "https" } else { "http" };
        format!("{scheme}://{}{}", tcp::address(&self.host, self.port), self.path)
    }

    /// Resolves a redirect; `None` if `location` is not a valid URI.
    fn redirected(&self, location: &str) -> Option<Self> {
        let uri: Uri = location.parse().ok()?;
        let mut target = self.clone();
        if let Some(scheme) = uri.scheme_str() {
            target.https = scheme == "https";
            target.port = if target.https { 443 } else { 80 };
        }
        if let Some(host) = uri.host() {
            target.host = host.trim_matches(['[', ']']).to_owned();
            target.port = uri.port_u16().unwrap_or(target.port);
        }
        let path = uri.path_and_query().map_or("/", |path| path.as_str());
        target.path = if path.starts_with('/') {
            path.to_owned()
        } else {
            let dir = self.path.split('?').next().and_then(|path| path.rsplit_once('/')).map_or("", |(dir, _)| dir);
            format!("{dir}/{path}")
        };
        Some(target)
    }
}

pub(super) async fn run(target: &Target, timeout: Duration) -> ProbeResult {
    let mut stage = Stage::Dial;
    let result = tokio::time::timeout(timeout, follow_redirects(target, &mut stage)).await;
    match result {
        Ok(Ok(response)) => response.into_result(),
        Ok(Err(error)) => ProbeResult::Unhealthy(error),
        Err(_) => {
            let why = match stage {
                Stage::Dial => format!("dial tcp {}: i/o timeout", tcp::address(&target.host, target.port)),
                Stage::Headers => "context deadline exceeded".to_owned(),
                Stage::Body => {
                    let why = "context deadline exceeded (Client.Timeout or context cancellation while reading body)";
                    return ProbeResult::Unhealthy(why.to_owned());
                }
            };
            ProbeResult::Unhealthy(request_error(
                target,
                format!("{why} (Client.Timeout exceeded while awaiting headers)"),
            ))
        }
    }
}

/// Progress of a request, which determines the timeout message.
#[derive(Clone, Copy)]
enum Stage {
    Dial,
    Headers,
    Body,
}

fn request_error(target: &Target, why: impl std::fmt::Display) -> String {
    format!("Get {:?}: {why}", target.url())
}

/// Last response in a chain of redirects.
struct FinalResponse {
    status: StatusCode,
    /// Whether it redirects to another host.
    non_local_redirect: bool,
    body: String,
}

impl FinalResponse {
    fn into_result(self) -> ProbeResult {
        if self.non_local_redirect {
            // Redirects to other hosts are not followed, but the container did respond.
            return ProbeResult::Warning(format!("Probe terminated redirects, Response body: {}", self.body));
        }
        if (200..400).contains(&self.status.as_u16()) {
            return ProbeResult::Healthy;
        }
        ProbeResult::Unhealthy(format!("HTTP probe failed with statuscode: {}", self.status.as_u16()))
    }
}

/// Sends one request for a hook; any response counts as success. Falls back to plain HTTP if the server does not
/// support TLS, as upstream does.
pub(super) async fn notify(target: &Target) -> Result<(), String> {
    match follow_redirects(target, &mut Stage::Dial).await {
        Err(error) if target.https && error.contains("invalidcontenttype") => {
            let mut plain = Target { https: false, ..target.clone() };
            plain.headers.retain(|(name, _)| !name.eq_ignore_ascii_case("authorization"));
            follow_redirects(&plain, &mut Stage::Dial).await.map(drop)
        }
        result => result.map(drop),
    }
}

async fn follow_redirects(first: &Target, stage: &mut Stage) -> Result<FinalResponse, String> {
    let mut target = first.clone();
    for _ in 0..=REDIRECTS_MAX {
        *stage = Stage::Dial;
        let (response, connection) = send(&target, stage).await.map_err(|why| request_error(&target, why))?;
        *stage = Stage::Body;
        let status = response.status();
        let next = is_redirect(status).then(|| response.headers().get(LOCATION)).flatten();
        let next = next.and_then(|location| location.to_str().ok()).and_then(|location| target.redirected(location));
        let non_local_redirect = next.as_ref().is_some_and(|next| next.host != first.host);
        match next {
            Some(next) if !non_local_redirect => {
                target = next;
                continue;
            }
            _ => {}
        }
        let body = read_body(response).await?;
        drop(connection);
        return Ok(FinalResponse { status, non_local_redirect, body });
    }
    Err(request_error(&target, "stopped after 10 redirects"))
}

fn is_redirect(status: StatusCode) -> bool {
    matches!(status.as_u16(), 301 | 302 | 303 | 307 | 308)
}

/// Reads up to 10 KiB of the body.
async fn read_body(response: Response<Incoming>) -> Result<String, String> {
    let mut body = response.into_body();
    let mut read = Vec::new();
    while let Some(frame) = body.frame().await {
        let Ok(data) = frame.map_err(|error| error_text(&error))?.into_data() else { continue };
        read.extend_from_slice(&data);
        if read.len() >= BODY_MAX {
            read.truncate(BODY_MAX);
            break;
        }
    }
    Ok(String::from_utf8_lossy(&read).into_owned())
}

type ResponseWithConnection = (Response<Incoming>, AbortOnDropHandle<()>);

async fn send(target: &Target, stage: &mut Stage) -> Result<ResponseWithConnection, String> {
    let request = request(target)?;
    let stream = tcp::connect(&target.host, target.port).await?;
    *stage = Stage::Headers;
    if !target.https {
        return exchange(stream, request).await;
    }
    let name = rustls_pki_types::ServerName::try_from(target.host.clone()).map_err(|error| error.to_string())?;
    let tls = connector().connect(name, stream).await;
    let tls = tls.map_err(|error| format!("tls: {}", tcp::error_text(&error)))?;
    exchange(tls, request).await
}

/// Accepts any certificate: probes check a pod's health, not its identity.
fn connector() -> &'static TlsConnector {
    static CONNECTOR: LazyLock<TlsConnector> =
        LazyLock::new(|| Arc::new(corten_http::Trust::Insecure.tls_config(&[])).into());
    &CONNECTOR
}

async fn exchange<S>(stream: S, request: Request<Empty<Bytes>>) -> Result<ResponseWithConnection, String>
where
    S: AsyncRead + AsyncWrite + Unpin + Send + 'static,
{
    let (mut sender, connection) = hyper::client::conn::http1::Builder::new()
        .title_case_headers(true)
        .handshake(TokioIo::new(stream))
        .await
        .map_err(|error| error_text(&error))?;
    let connection = AbortOnDropHandle::new(tokio::spawn(async move {
        let _ = connection.await;
    }));
    let response = sender.send_request(request).await.map_err(|error| error_text(&error))?;
    Ok((response, connection))
}

fn request(target: &Target) -> Result<Request<Empty<Bytes>>, String> {
    let mut request = Request::get(&target.path).body(Empty::new()).map_err(|error| error.to_string())?;
    let host = tcp::address(&target.host, target.port);
    let headers = request.headers_mut();
    headers.insert(HOST, HeaderValue::from_str(&host).map_err(|error| error.to_string())?);
    headers.insert(USER_AGENT, HeaderValue::from_static(AGENT));
    headers.insert(ACCEPT, HeaderValue::from_static("*/*"));
    headers.insert(CONNECTION, HeaderValue::from_static("close"));
    // A header's first value replaces the default, and further values are appended. An empty User-Agent or Accept
    // removes the default.
    let mut seen = Vec::new();
    for (name, value) in &target.headers {
        let invalid = |_| format!("invalid header {name:?}");
        let name = HeaderName::from_bytes(name.as_bytes()).map_err(|error| invalid(http::Error::from(error)))?;
        let value = HeaderValue::from_str(value).map_err(|error| invalid(http::Error::from(error)))?;
        if value.is_empty() && (name == USER_AGENT || name == ACCEPT) {
            headers.remove(name);
        } else if seen.contains(&name) && name != HOST {
            headers.append(name, value);
        } else {
            headers.insert(name.clone(), value);
            seen.push(name);
        }
    }
    Ok(request)
}

/// Formats a connection error as Go's client does.
fn error_text(error: &hyper::Error) -> String {
    let mut cause = error.source();
    while let Some(inner) = cause {
        if let Some(error) = inner.downcast_ref::<io::Error>() {
            return format!("read tcp: {}", tcp::error_text(error));
        }
        cause = inner.source();
    }
    if error.is_incomplete_message() || error.is_canceled() || error.is_closed() {
        "EOF".to_owned()
    } else if error.is_parse() {
        format!("malformed HTTP response: {error}")
    } else {
        error.to_string()
    }
}
