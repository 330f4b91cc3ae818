//! Authentication: client certificates, ID tokens, the tokens of users, service accounts and joining nodes, and anonymous
//! requests.

mod bootstrap_token;
mod credential;
pub(crate) mod jwt;
pub(crate) mod legacy_token_usage;
mod oidc;
pub(crate) mod origin;
mod peer;
pub(crate) mod revocation;
mod token;
pub(crate) mod user_token;

use std::sync::Arc;

use corten_api::status::Status;
use http::header::{AUTHORIZATION, HeaderName, SEC_WEBSOCKET_PROTOCOL};
use http::{HeaderMap, HeaderValue};
use rustls::server::danger::ClientCertVerifier;
use tokio::sync::mpsc;

use crate::authn::jwt::Tokens;
use crate::identity::Identity;
use crate::storage::Storage;

pub(crate) use credential::Credential;
pub use oidc::{ClaimMapping, OidcConfig, OidcConfigError, PrefixedClaim};
pub use peer::CertificateUse;
pub(crate) use peer::Peer;
pub(crate) use token::{Bearer, SECRET_TYPE};

/// Key in the user's `extra` that identifies the request's credential.
pub(crate) const CREDENTIAL_ID_KEY: &str = "authentication.kubernetes.io/credential-id";
/// Browsers cannot set headers on WebSockets, so they send the base64url token as a subprotocol with this prefix.
const TOKEN_PROTOCOL: &str = "base64url.bearer.authorization.k8s.io.";

/// Authenticates requests by client certificate or bearer token.
#[derive(Clone)]
pub(crate) struct Authenticator {
    pub(crate) storage: Arc<Storage>,
    pub(crate) tokens: Arc<Tokens>,
    pub(crate) oidc: Arc<oidc::Issuers>,
    pub(crate) revocations: Arc<corten_revocation::Revocations>,
    pub(crate) expirations: Arc<peer::Expirations>,
    pub(crate) verifier: Arc<dyn ClientCertVerifier>,
    /// Receives the Secrets whose legacy token was used and whose last-used label is out of date.
    pub(crate) used_legacy_tokens: mpsc::Sender<legacy_token_usage::SecretRef>,
}

impl Authenticator {
    /// Returns the user of a request: anonymous without credentials, 401 if none of its credentials is valid.
    pub(crate) fn authenticate(&self, peer: &Peer, headers: &HeaderMap) -> Result<Identity, Status> {
        let mut rejected = false;
        if !peer.has_no_certificate() {
            let now = self.storage.clock().now();
            match peer.user(&*self.verifier, now.as_second()) {
                Some(user) => {
                    self.check_revocation(&user)?;
                    self.expirations.observe(peer, now);
                    return Ok(user);
                }
                None => rejected = true,
            }
        }
        for token in tokens(headers)? {
            if let Some((name, sha256)) = user_token::parse(&token) {
                return self.token_user(name, &sha256).map(|(user, _)| user);
            }
            match self.bearer(&token, &[]) {
                Ok(Bearer { user, .. }) => return Ok(user),
                Err(_) => rejected = true,
            }
        }
        if rejected { Err(Status::unauthorized()) } else { Ok(Identity::anonymous()) }
    }

    /// Verifies a bearer token for one of `audiences`, or for this server if there are none.
    pub(crate) fn bearer(&self, token: &str, audiences: &[String]) -> Result<Bearer, String> {
        let is_for_this_server = audiences.is_empty() || audiences.iter().any(|audience| audience == jwt::ISSUER);
        if let Some((name, sha256)) = user_token::parse(token).filter(|_| is_for_this_server) {
            let (user, _) = self.token_user(name, &sha256).map_err(|status| status.message)?;
            return Ok(Bearer { user, audiences: vec![jwt::ISSUER.to_owned()] });
        }
        token::bearer(self, token, audiences)
    }
}

/// Removes the credentials from an authenticated request, so that they do not reach proxied backends.
pub(crate) fn strip_credentials(headers: &mut HeaderMap) {
    headers.remove(AUTHORIZATION);
    let is_token = |protocol: &&str| protocol.starts_with(TOKEN_PROTOCOL);
    if !protocols(headers).iter().any(|protocol| is_token(&protocol.as_str())) {
        return;
    }
    let remaining: Vec<String> =
        protocols(headers).into_iter().filter(|protocol| !is_token(&protocol.as_str())).collect();
    headers.remove(SEC_WEBSOCKET_PROTOCOL);
    if let Ok(value) = HeaderValue::from_str(&remaining.join(", ")) {
        headers.insert(SEC_WEBSOCKET_PROTOCOL, value);
    }
}

/// Returns the bearer tokens of a request. Other authorization schemes are ignored.
pub(crate) fn tokens(headers: &HeaderMap) -> Result<Vec<String>, Status> {
    use base64::Engine;
    let mut tokens = Vec::new();
    if let Some(header) = headers.get(AUTHORIZATION) {
        let text = header.to_str().map_err(|_| Status::unauthorized())?;
        let token = text.split_once(' ').filter(|(scheme, _)| scheme.eq_ignore_ascii_case("bearer"));
        tokens.extend(token.map(|(_, token)| token.trim().to_owned()).filter(|token| !token.is_empty()));
    }
    let websocket =
        headers.get(http::header::UPGRADE).is_some_and(|value| value.as_bytes().eq_ignore_ascii_case(b"websocket"));
    if !websocket {
        return Ok(tokens);
    }
    let protocols = protocols(headers);
    let mut encoded = protocols.iter().filter_map(|protocol| protocol.strip_prefix(TOKEN_PROTOCOL));
    if let Some(token) = encoded.next() {
        // The server must select a subprotocol, so the client must offer one besides the token.
        if encoded.next().is_some() || protocols.len() < 2 {
            return Err(Status::unauthorized());
        }
        let bytes =
            base64::engine::general_purpose::URL_SAFE_NO_PAD.decode(token).map_err(|_| Status::unauthorized())?;
        tokens.push(String::from_utf8(bytes).map_err(|_| Status::unauthorized())?);
    }
    Ok(tokens)
}

fn protocols(headers: &HeaderMap) -> Vec<String> {
    values(headers, &SEC_WEBSOCKET_PROTOCOL)
        .flat_map(|value| value.split(','))
        .map(|protocol| protocol.trim().to_owned())
        .collect()
}

fn values<'a>(headers: &'a HeaderMap, name: &HeaderName) -> impl Iterator<Item = &'a str> {
    headers.get_all(name).iter().filter_map(|value| value.to_str().ok())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn headers(pairs: &[(&'static str, &'static str)]) -> HeaderMap {
        pairs.iter().map(|(name, value)| (HeaderName::from_static(name), HeaderValue::from_static(value))).collect()
    }

    #[test]
    fn tokens_are_read_from_headers_and_subprotocols() {
        let found = |pairs: &[(&'static str, &'static str)]| tokens(&headers(pairs)).map_err(|status| status.code);
        assert_eq!(found(&[("authorization", "Bearer abc")]), Ok(vec!["abc".to_owned()]));
        assert_eq!(found(&[("authorization", "bearer   abc ")]), Ok(vec!["abc".to_owned()]));
        assert_eq!(found(&[("authorization", "Basic abc")]), Ok(vec![]));
        assert_eq!(found(&[("authorization", "Bearer ")]), Ok(vec![]));
        let upgrade = ("upgrade", "WebSocket");
        let protocol = "sec-websocket-protocol";
        let token = "v5.channel.k8s.io, base64url.bearer.authorization.k8s.io.YWJj";
        assert_eq!(found(&[upgrade, (protocol, token)]), Ok(vec!["abc".to_owned()]));
        assert_eq!(found(&[(protocol, token)]), Ok(vec![]), "no upgrade");
        assert_eq!(found(&[upgrade, (protocol, "base64url.bearer.authorization.k8s.io.YWJj")]), Err(401), "alone");
        let two = "x, base64url.bearer.authorization.k8s.io.YWJj, base64url.bearer.authorization.k8s.io.YWJj";
        assert_eq!(found(&[upgrade, (protocol, two)]), Err(401));
        assert_eq!(found(&[upgrade, (protocol, "x, base64url.bearer.authorization.k8s.io.!")]), Err(401));
    }

    #[test]
    fn credentials_are_stripped() {
        let protocols = "a, base64url.bearer.authorization.k8s.io.YWJj, b";
        let mut request_headers =
            headers(&[("authorization", "Bearer x"), ("sec-websocket-protocol", protocols), ("accept", "*/*")]);
        strip_credentials(&mut request_headers);
        assert_eq!(request_headers, headers(&[("sec-websocket-protocol", "a, b"), ("accept", "*/*")]));
    }
}
