//! Pod-bound service account tokens, renewed well before they expire.

use std::collections::BTreeMap;

use corten_api::api::authentication::v1::{BoundObjectReference, TokenRequest, TokenRequestSpec};
use corten_api::api::core::v1::{Pod, ServiceAccount, ServiceAccountTokenProjection};
use corten_base::Timestamp;
use corten_client::{Api, error_message};
use jiff::SignedDuration;
use kube::Client;

/// Maximum interval between renewals.
const MAX_RENEWAL_INTERVAL: SignedDuration = SignedDuration::from_hours(24);

/// Identifies a token of a pod: volume name and source index, or audience and expiration seconds for CSI driver tokens.
pub(super) type TokenKey = (String, usize);

/// A token with its renewal and expiry times.
#[derive(Clone, Debug)]
pub(super) struct Token {
    pub(super) text: String,
    pub(super) renew_at: Timestamp,
    pub(super) expires: Timestamp,
}

/// Token cache of one pod.
#[derive(Default)]
pub(super) struct Tokens(BTreeMap<TokenKey, Token>);

impl Tokens {
    /// Returns the time of the next renewal; `None` if there are no tokens.
    pub(super) fn next_renewal(&self) -> Option<Timestamp> {
        self.0.values().map(|token| token.renew_at).min()
    }

    /// Returns the cached token, or requests a new one if it is missing or due for renewal.
    pub(super) async fn refresh(
        &mut self,
        client: &Client,
        pod: &Pod,
        key: TokenKey,
        source: &ServiceAccountTokenProjection,
        now: Timestamp,
    ) -> Result<&Token, String> {
        if self.0.get(&key).is_none_or(|token| token.renew_at <= now) {
            let token = request(client, pod, source, now).await;
            self.0.insert(key.clone(), token.map_err(|error| format!("failed to fetch token: {error}"))?);
        }
        Ok(&self.0[&key])
    }
}

/// Requests a token bound to the pod.
async fn request(
    client: &Client,
    pod: &Pod,
    source: &ServiceAccountTokenProjection,
    now: Timestamp,
) -> Result<Token, String> {
    let account =
        pod.spec.as_ref().and_then(|spec| spec.service_account_name.as_deref()).filter(|name| !name.is_empty());
    let audience = source.audience.clone().filter(|audience| !audience.is_empty());
    let bound = BoundObjectReference {
        api_version: Some("v1".to_owned()),
        kind: Some("Pod".to_owned()),
        name: pod.metadata.name.clone(),
        uid: pod.metadata.uid.clone(),
    };
    let spec = TokenRequestSpec {
        audiences: Some(audience.into_iter().collect()),
        bound_object_ref: Some(bound),
        expiration_seconds: Some(source.expiration_seconds.unwrap_or(3600)),
    };
    let namespace = pod.metadata.namespace.as_deref().unwrap_or_default();
    let api: Api<ServiceAccount> = Api::namespaced(client.clone(), namespace);
    let body = TokenRequest { spec: Some(spec), ..TokenRequest::default() };
    let result = api.create_token(account.unwrap_or("default"), &body).await;
    match result {
        Ok(response) => {
            let status = response.status.unwrap_or_default();
            match (status.token, status.expiration_timestamp) {
                (Some(text), Some(expires)) => {
                    Ok(Token { renew_at: renew_at(now, expires.0), expires: expires.0, text })
                }
                _ => Err("the response contains no token".to_owned()),
            }
        }
        Err(error) => Err(error_message(&error)),
    }
}

/// Returns the renewal time: at 80% of the token's lifetime, but within 24 hours.
fn renew_at(now: Timestamp, expires: Timestamp) -> Timestamp {
    let life = expires.duration_since(now);
    now + (life * 4 / 5).min(MAX_RENEWAL_INTERVAL).max(SignedDuration::from_secs(1))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn renewal_comes_at_four_fifths_or_after_a_day() {
        let now: Timestamp = "2026-01-01T00:00:00Z".parse().expect("a timestamp");
        for (seconds, expected) in [(3607, 2885), (600, 480), (7 * 86_400, 86_400), (0, 1), (-5, 1)] {
            let at = renew_at(now, now + SignedDuration::from_secs(seconds));
            assert_eq!(at.duration_since(now).as_secs(), expected, "{seconds}");
        }
    }
}
