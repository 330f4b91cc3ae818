//! Failed requests: the message for the user, and whether a retry can help.

use std::io;
use std::time::Duration;

use corten_http::{CertificateError, causes};
use reqwest::header::{DATE, HeaderMap, RETRY_AFTER};
use reqwest::{Response, StatusCode};
use rustls::{AlertDescription, InvalidMessage};
use url::Url;

const MAX_ERROR_BYTES: u64 = 64 << 10;
const MAX_DETAIL_CHARS: usize = 500;

/// A request that failed at one endpoint.
#[derive(Debug)]
pub struct Failure {
    /// The cause, for the user.
    pub message: String,
    /// Whether to try again.
    pub retry: Retry,
}

/// Whether to send a request to the same endpoint again.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Retry {
    /// The failure is final.
    Never,
    /// Only if the endpoint worked earlier in this pull: it may be restarting, or have revoked a token.
    IfItWorked,
    /// With backoff, and no sooner than this.
    After(Duration),
    /// At once: the transfer made progress before it broke off.
    Resume,
}

/// A registry's definite response to a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Refusal {
    /// Status 401.
    Unauthorized,
    /// Status 403.
    Forbidden,
    /// Status 404.
    NotFound,
}

impl Refusal {
    /// Finds the status of the last endpoint in the joined messages of a failover.
    pub(crate) fn find(messages: &str) -> Option<Self> {
        let last = messages.rsplit("; http").next()?;
        let statuses = [
            ("401 unauthorized", Self::Unauthorized),
            ("403 forbidden", Self::Forbidden),
            ("404 not found", Self::NotFound),
        ];
        statuses.into_iter().find(|(text, _)| last.contains(&format!(": {text}"))).map(|(_, refusal)| refusal)
    }
}

impl Failure {
    /// A failure that is not retried.
    pub fn permanent(message: impl Into<String>) -> Self {
        Self { message: message.into(), retry: Retry::Never }
    }

    /// A failure that is retried with backoff.
    pub fn transient(message: impl Into<String>) -> Self {
        Self { message: message.into(), retry: Retry::After(Duration::ZERO) }
    }

    /// Classifies a network or TLS error. The message omits the URL, whose query may be a signature.
    pub fn transport(error: reqwest::Error, url: &Url) -> Self {
        let (error, host) = (error.without_url(), url.authority());
        if let Some(why) = CertificateError::find(&error) {
            return Self::permanent(format!("cannot verify {host}: {}", with_remedy(why)));
        }
        let cause = causes(&error).last().unwrap_or(&error);
        // The type of this error is private.
        let is_tunneled = causes(&error).any(|cause| cause.to_string().starts_with("tunnel error"));
        let route = if is_tunneled { " through HTTPS_PROXY" } else { "" };
        let kind = cause.downcast_ref::<io::Error>().map(io::Error::kind);
        let is_dropped = matches!(kind, Some(io::ErrorKind::ConnectionReset | io::ErrorKind::UnexpectedEof));
        match cause.downcast_ref::<rustls::Error>() {
            Some(rustls::Error::InvalidMessage(InvalidMessage::InvalidContentType)) if error.is_connect() => {
                Self::permanent(format!(
                    "{host} speaks plain HTTP, not HTTPS: to allow that, list \"http://{host}\" under \
                 mirrors.REGISTRY.endpoint in registries.yaml (--private-registry)"
                ))
            }
            Some(rustls::Error::AlertReceived(
                AlertDescription::CertificateRequired | AlertDescription::BadCertificate | AlertDescription::UnknownCA,
            )) => Self::permanent(format!(
                "{host} requires a valid client certificate: set configs.HOST.tls.cert_file and key_file in \
                 registries.yaml (--private-registry)"
            )),
            _ if error.is_connect() && !is_dropped => {
                Self { message: format!("cannot connect to {host}{route}: {cause}"), retry: Retry::IfItWorked }
            }
            _ if error.is_builder() => Self::permanent(format!("cannot send a request to {host}: {cause}")),
            _ if error.is_timeout() => Self::transient(format!("timed out waiting for data from {host}")),
            _ => Self::transient(format!("connection to {host} failed: {cause}")),
        }
    }

    /// Classifies an error response.
    pub(crate) async fn status(response: Response, has_credential: bool) -> Self {
        let status = response.status();
        let retry = match status.as_u16() {
            408 | 429 | 500 | 502.. => Retry::After(retry_after(response.headers()).unwrap_or_default()),
            401 => Retry::IfItWorked,
            _ => Retry::Never,
        };
        let remedy = match status {
            StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN if has_credential => {
                ": the credentials were rejected, or the repository does not exist"
            }
            StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN => {
                ": the repository does not exist, or needs credentials (imagePullSecrets, or configs.HOST.auth in \
                 registries.yaml)"
            }
            StatusCode::TOO_MANY_REQUESTS => ": rate limit reached; use credentials or a mirror",
            _ => "",
        };
        let body = read_body(response, MAX_ERROR_BYTES).await.unwrap_or_default();
        let body: serde_json::Value = serde_json::from_slice(&body).unwrap_or_default();
        let error = &body["errors"][0];
        let code = error["code"].as_str().or(error["Code"].as_str()).map(|code| format!("{}: ", code.to_lowercase()));
        let detail = error["message"].as_str().or(body["details"].as_str()).map(|text| {
            let text = code.unwrap_or_default() + text;
            let text: String = text.chars().filter(|letter| !letter.is_control()).take(MAX_DETAIL_CHARS).collect();
            format!(" ({text})")
        });
        let status = status.to_string().to_ascii_lowercase();
        Self { message: format!("{status}{}{remedy}", detail.unwrap_or_default()), retry }
    }
}

fn with_remedy(error: &CertificateError) -> String {
    const TRUST: &str = "set configs.HOST.tls.ca_file in registries.yaml (--private-registry)";
    match error {
        CertificateError::NoAuthorities => format!("{error}, or {TRUST}"),
        CertificateError::NotCurrent { from, until, .. } => {
            format!("the certificate is only valid from {from} to {until}: renew it, or correct this machine's clock")
        }
        CertificateError::WrongName { expected, .. } => {
            format!("{error}: reissue the certificate with {expected} in subjectAltName")
        }
        CertificateError::UnknownAuthority | CertificateError::InvalidChain(_) => {
            format!("the certificate is not trusted ({error}): add its CA to the system bundle, or {TRUST}")
        }
        CertificateError::Malformed | CertificateError::WrongUsage => format!("{error}: reissue the certificate"),
    }
}

/// Reads a response body of at most `limit` bytes.
pub(crate) async fn read_body(mut response: Response, limit: u64) -> Result<Vec<u8>, Failure> {
    let mut body = Vec::new();
    while let Some(chunk) = response.chunk().await.map_err(|error| Failure::transport(error, response.url()))? {
        if (body.len() + chunk.len()) as u64 > limit {
            return Err(Failure::permanent(format!("the response is larger than {limit} bytes")));
        }
        body.extend_from_slice(&chunk);
    }
    Ok(body)
}

/// `Retry-After` in seconds or as a date. A date is compared with the server's clock, if the response has it.
fn retry_after(headers: &HeaderMap) -> Option<Duration> {
    let text = |name| headers.get(name)?.to_str().ok();
    let date = |name| httpdate::parse_http_date(text(name)?).ok();
    if let Ok(seconds) = text(RETRY_AFTER)?.trim().parse() {
        return Some(Duration::from_secs(seconds));
    }
    let until = date(RETRY_AFTER)?;
    match date(DATE) {
        Some(now) => until.duration_since(now).ok(),
        None => until.elapsed().err().map(|ahead| ahead.duration()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn retry_after_is_seconds_or_a_date() {
        for (value, seconds) in [("7", Some(7)), ("Sun, 06 Nov 1994 08:49:40 GMT", Some(3)), ("-1", None), ("x", None)]
        {
            let headers = [(RETRY_AFTER, value), (DATE, "Sun, 06 Nov 1994 08:49:37 GMT")];
            let headers = headers.into_iter().map(|(name, value)| (name, value.parse().unwrap())).collect();
            assert_eq!(retry_after(&headers), seconds.map(Duration::from_secs), "{value}");
        }
    }
}
