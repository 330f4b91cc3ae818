//! Calls to admission and conversion webhooks.

use std::time::Duration;

use bytes::Bytes;
use http::header::{ACCEPT, CONTENT_TYPE, USER_AGENT};
use http::{StatusCode, Uri};
use serde_json::Value;

use super::{CallError, Destination, Host, Outbound, ServiceRef, Trust, read_body};

/// A response may be this much larger than twice its request, which a conversion returns in another form.
const MAX_RESPONSE_GROWTH: usize = 8 << 20;
/// Maximum length of a response body that an error message quotes, as upstream.
const MAX_QUOTED_BYTES: usize = 2048;

impl Outbound {
    /// Posts JSON to a WebhookClientConfig, and returns the body of a successful response. The error is what follows
    /// `failed to call webhook: ` in upstream's messages.
    pub(crate) async fn post_json(
        &self,
        client_config: &Value,
        body: Bytes,
        timeout: Duration,
    ) -> Result<Bytes, CallError> {
        let (host, authority, path) = parse(client_config)?;
        let destination = Destination { host, trust: Trust::from_json(client_config), client_certificate: None };
        // As upstream, a trailing slash is not sent.
        let path = format!("/{}?timeout={}s", path.trim_matches('/'), timeout.as_millis().div_ceil(1000));
        let failed = |why: &dyn std::fmt::Display| CallError::new(format!("Post \"https://{authority}{path}\": {why}"));
        let limit = 2 * body.len() + MAX_RESPONSE_GROWTH;
        let request = http::Request::post(&path)
            .header(CONTENT_TYPE, "application/json")
            .header(ACCEPT, "application/json, */*")
            .header(USER_AGENT, "kube-apiserver-admission")
            .body(super::body(body))
            .map_err(|error| failed(&error))?;
        let call = async {
            let response = self.send(&destination, request).await?;
            Ok::<_, CallError>((response.status(), read_body(response, limit).await?))
        };
        match tokio::time::timeout(timeout, Box::pin(call)).await {
            Ok(Ok((code, body))) if (200..=206).contains(&code.as_u16()) => Ok(body),
            Ok(Ok((code, body))) => Err(CallError::new(rejection(code, &body))),
            Ok(Err(error)) => Err(failed(&error)),
            Err(_) => Err(failed(&"context deadline exceeded")),
        }
    }
}

/// Returns the host of a WebhookClientConfig, and the authority and path of its URL.
fn parse(client_config: &Value) -> Result<(Host, String, String), CallError> {
    if let Some(service) = ServiceRef::from_json(&client_config["service"]) {
        let authority = format!("{}:{}", service.dns_name(), service.port);
        let path = client_config["service"]["path"].as_str().unwrap_or_default();
        return Ok((Host::Service(service), authority, path.to_owned()));
    }
    let url = client_config["url"].as_str().unwrap_or_default();
    let invalid = || CallError::new(format!("invalid webhook URL {url:?}"));
    let uri: Uri = url.parse().map_err(|_| invalid())?;
    let authority = uri.authority().filter(|_| uri.scheme_str() == Some("https")).ok_or_else(invalid)?;
    let host = Host::Name { host: authority.host().to_owned(), port: authority.port_u16().unwrap_or(443) };
    Ok((host, authority.to_string(), uri.path().to_owned()))
}

/// Describes an unsuccessful response as client-go does.
fn rejection(code: StatusCode, body: &[u8]) -> String {
    if let Ok(status) = serde_json::from_slice::<Value>(body)
        && status["kind"] == "Status"
        && let Some(message) = status["message"].as_str()
    {
        return message[..message.floor_char_boundary(MAX_QUOTED_BYTES)].to_owned();
    }
    let text = String::from_utf8_lossy(&body[..body.len().min(MAX_QUOTED_BYTES)]);
    match code.as_u16() {
        400 => "the server rejected our request for an unknown reason".to_owned(),
        401 => "the server has asked for the client to provide credentials".to_owned(),
        403 => text.trim().to_owned(),
        404 => "the server could not find the requested resource".to_owned(),
        405 => "the server does not allow this method on the requested resource".to_owned(),
        429 => "the server has received too many requests and has asked us to try again later".to_owned(),
        503 => "the server is currently unable to handle the request".to_owned(),
        500.. => format!("an error on the server ({:?}) has prevented the request from succeeding", text.trim()),
        code => format!("the server responded with the status code {code} but did not return more information"),
    }
}
