//! The targets that speak HTTP.

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use corten_base::Timestamp;
use corten_http::{Authorities, Proxies, Trust};
use reqwest::Response;
use reqwest::header::CONTENT_TYPE;
use reqwest::redirect::Policy;
use ring::hmac;
use serde_json::Value;

use super::{REPEAT_INTERVAL, SendError};
use crate::Settings;
use crate::message::{ALERTMANAGER_TTL, Message};
use crate::target::Target;

const MAX_RESPONSE_BYTES: usize = 256 << 10;

impl From<reqwest::Error> for SendError {
    fn from(error: reqwest::Error) -> Self {
        Self::Http(error.without_url())
    }
}

/// Posts `body`, or gets the URL. A redirect is an error: it would lose the body, or lead to a sign-in page.
pub(super) async fn request(
    settings: &Settings,
    target: &Target,
    query: &[(&str, String)],
    body: Option<Value>,
) -> Result<Response, SendError> {
    let authorities = settings.ca.as_ref().map(|pem| Authorities::from_pem(pem.as_bytes())).transpose()?;
    let tls = authorities.map_or(Trust::System, Trust::SystemAnd).tls_config(&[]);
    let client = corten_http::client_builder(tls, Proxies::environment()).redirect(Policy::none()).build()?;
    let mut url = target.url.clone();
    if !query.is_empty() {
        url.query_pairs_mut().extend_pairs(query);
    }
    let request = match body {
        Some(body) => client.post(url).header(CONTENT_TYPE, "application/json").body(body.to_string()),
        None => client.get(url),
    };
    let request = match &target.login {
        Some((user, token)) if user.is_empty() => request.bearer_auth(token),
        Some((user, password)) => request.basic_auth(user, Some(password)),
        None => request,
    };
    let response = request.send().await?;
    if response.status().is_success() { Ok(response) } else { Err(SendError::Status(response.status())) }
}

/// DingTalk reports errors with status 200.
pub(super) async fn dingtalk(
    target: &Target,
    secret: Option<&str>,
    message: &Message<'_>,
    now: Timestamp,
) -> Result<(), SendError> {
    let time = now.as_millisecond();
    let query = secret.map(|secret| vec![("timestamp", time.to_string()), ("sign", signature(secret, time))]);
    let response = request(message.settings, target, &query.unwrap_or_default(), Some(message.dingtalk())).await?;
    let result = json(response).await?;
    match result["errcode"].as_i64() {
        None | Some(0) => Ok(()),
        Some(code) => Err(SendError::Refused(format!("{code} {}", result["errmsg"]))),
    }
}

fn signature(secret: &str, milliseconds: i64) -> String {
    let key = hmac::Key::new(hmac::HMAC_SHA256, secret.as_bytes());
    BASE64_STANDARD.encode(hmac::sign(&key, format!("{milliseconds}\n{secret}").as_bytes()))
}

/// Whether an Alertmanager has an error about a node that was sent after `since`, and is still being repeated.
pub(super) async fn has_alert(
    settings: &Settings,
    target: &Target,
    node: &str,
    since: Timestamp,
    now: Timestamp,
) -> Result<bool, SendError> {
    let labels =
        [("cluster", settings.cluster.as_str()), ("object", &format!("node/{node}")), ("severity", "critical")];
    let query = labels.map(|(name, value)| ("filter", format!("{name}={value:?}")));
    let alerts = json(request(settings, target, &query, None).await?).await?;
    let mut ends = alerts.as_array().into_iter().flatten().filter_map(|alert| alert["endsAt"].as_str()?.parse().ok());
    Ok(ends.any(|end: Timestamp| end > since.max(now - REPEAT_INTERVAL * 3 / 2) + ALERTMANAGER_TTL))
}

/// Returns null for any other body.
async fn json(mut response: Response) -> Result<Value, SendError> {
    let mut body = Vec::new();
    while body.len() < MAX_RESPONSE_BYTES
        && let Some(chunk) = response.chunk().await?
    {
        body.extend(chunk);
    }
    Ok(serde_json::from_slice(&body).unwrap_or_default())
}

#[cfg(test)]
mod tests {
    #[test]
    fn the_signature_matches_that_of_openssl() {
        assert_eq!(super::signature("SEC1", 1_800_000_000_000), "WAlK0cIfZiBYnMaV9AiypMIzMGkdXVWPHYyCj+InCk0=");
    }
}
