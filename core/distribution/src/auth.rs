//! Responses to `WWW-Authenticate` challenges: basic authentication and bearer tokens.
//!
//! Spec: <https://distribution.github.io/distribution/spec/auth/token/>

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use corten_http::is_loopback;
use reqwest::header::{AUTHORIZATION, CONTENT_TYPE, HeaderMap, HeaderValue, WWW_AUTHENTICATE};
use reqwest::{Method, Response};
use url::{Url, form_urlencoded};

use super::failure::{Failure, read_body};
use super::transport::{MAX_REDIRECTS, Transport, is_same_server, redirect};

const MAX_TOKEN_RESPONSE_BYTES: u64 = 256 << 10;

#[derive(Clone)]
pub(crate) enum Credential {
    Password {
        user: String,
        password: String,
    },
    /// Sent to the registry as it is.
    Bearer(String),
    /// Exchanged for an access token with OAuth 2.
    RefreshToken(String),
}

#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Challenge {
    Basic,
    Bearer { realm: String, service: Option<String>, scope: Option<String> },
}

impl Challenge {
    /// The best supported challenge of a 401 response.
    pub(crate) fn parse(headers: &HeaderMap) -> Option<Self> {
        let mut found = None;
        for header in headers.get_all(WWW_AUTHENTICATE).iter().filter_map(|value| value.to_str().ok()) {
            for challenge in http_auth::ChallengeParser::new(header).map_while(Result::ok) {
                let parameter = |name: &str| {
                    let pair = challenge.params.iter().find(|(key, _)| key.eq_ignore_ascii_case(name));
                    pair.map(|(_, value)| value.to_unescaped())
                };
                if challenge.scheme.eq_ignore_ascii_case("bearer") {
                    let realm = parameter("realm").unwrap_or_default();
                    return Some(Self::Bearer { realm, service: parameter("service"), scope: parameter("scope") });
                }
            }
            // Its parameters are not needed, and hand-written ones are often malformed.
            if header.split([' ', ',']).any(|word| word.eq_ignore_ascii_case("basic")) {
                found = Some(Self::Basic);
            }
        }
        found
    }

    /// The `Authorization` header for the server at `url`; `None` if it needs credentials that are missing.
    pub(crate) async fn respond(
        self,
        transport: &Transport,
        url: &Url,
        needed_scope: Option<&str>,
        credential: Option<&Credential>,
    ) -> Result<Option<HeaderValue>, Failure> {
        let token = match (self, credential) {
            (_, Some(Credential::Bearer(token))) => token.clone(),
            (Self::Basic, Some(Credential::Password { user, password })) => return basic(user, password).map(Some),
            (Self::Basic, _) => return Ok(None),
            (Self::Bearer { realm, service, scope }, _) => {
                let realm =
                    url.join(&realm).map_err(|error| Failure::permanent(format!("invalid token realm: {error}")))?;
                let server = realm.origin().ascii_serialization();
                if credential.is_some() && url.scheme() == "https" && realm.scheme() != "https" && !is_loopback(&realm)
                {
                    return Err(Failure::permanent(format!(
                        "refusing to send credentials unencrypted to {server}: give the registry an HTTPS token realm"
                    )));
                }
                let mut scopes: Vec<&str> = scope.iter().flat_map(|scope| scope.split_whitespace()).collect();
                scopes.extend(needed_scope.filter(|needed| !scopes.contains(needed)));
                let request = TokenRequest { transport, realm, service: service.as_deref(), scopes };
                request.fetch(credential).await.map_err(|failure| Failure {
                    message: format!("cannot get a token from {server}: {}", failure.message),
                    ..failure
                })?
            }
        };
        header("Bearer", &token).map(Some)
    }
}

struct TokenRequest<'a> {
    transport: &'a Transport,
    realm: Url,
    service: Option<&'a str>,
    scopes: Vec<&'a str>,
}

impl TokenRequest<'_> {
    async fn fetch(&self, credential: Option<&Credential>) -> Result<String, Failure> {
        let response = match credential {
            Some(Credential::RefreshToken(token)) => {
                self.post(&[("grant_type", "refresh_token"), ("refresh_token", token)]).await?
            }
            Some(Credential::Password { user, password }) => match self.get(Some(basic(user, password)?)).await? {
                response if matches!(response.status().as_u16(), 400 | 404 | 405) => {
                    self.post(&[("grant_type", "password"), ("username", user), ("password", password)]).await?
                }
                response => response,
            },
            _ => self.get(None).await?,
        };
        if !response.status().is_success() {
            return Err(Failure::status(response, credential.is_some()).await);
        }
        let body = read_body(response, MAX_TOKEN_RESPONSE_BYTES).await?;
        let body: serde_json::Value = serde_json::from_slice(&body).unwrap_or_default();
        let token = ["access_token", "token"].iter().find_map(|key| body[key].as_str().filter(|text| !text.is_empty()));
        token
            .map(str::to_owned)
            .ok_or_else(|| Failure::permanent("authorization server did not include a token in the response"))
    }

    async fn get(&self, authorization: Option<HeaderValue>) -> Result<Response, Failure> {
        let mut url = self.realm.clone();
        let scopes = self.scopes.iter().map(|scope| ("scope", scope));
        url.query_pairs_mut().extend_pairs(self.service.map(|service| ("service", service))).extend_pairs(scopes);
        for _ in 0..=MAX_REDIRECTS {
            let authorization = authorization.clone().filter(|_| is_same_server(&self.realm, &url));
            let headers = authorization.into_iter().map(|value| (AUTHORIZATION, value)).collect();
            let response = self.transport.send(Method::GET, &url, headers, None).await?;
            match redirect(&response) {
                Some(target) => url = target,
                None => return Ok(response),
            }
        }
        Err(Failure::permanent("too many redirects"))
    }

    async fn post(&self, grant: &[(&str, &str)]) -> Result<Response, Failure> {
        let form = form_urlencoded::Serializer::new(String::new())
            .extend_pairs(grant)
            .extend_pairs(self.service.map(|service| ("service", service)))
            .append_pair("scope", &self.scopes.join(" "))
            .append_pair("client_id", "corten")
            .finish();
        let headers = [(CONTENT_TYPE, HeaderValue::from_static("application/x-www-form-urlencoded"))];
        self.transport.send(Method::POST, &self.realm, HeaderMap::from_iter(headers), Some(form.into())).await
    }
}

fn basic(user: &str, password: &str) -> Result<HeaderValue, Failure> {
    header("Basic", &STANDARD.encode(format!("{user}:{password}")))
}

fn header(scheme: &str, secret: &str) -> Result<HeaderValue, Failure> {
    let mut value = HeaderValue::try_from(format!("{scheme} {secret}"))
        .map_err(|_| Failure::permanent("the token contains control characters"))?;
    value.set_sensitive(true);
    Ok(value)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bearer_challenges_are_preferred() {
        let parse = |values: &[&str]| {
            Challenge::parse(&values.iter().map(|value| (WWW_AUTHENTICATE, value.parse().unwrap())).collect())
        };
        let bearer = r#"bearer Realm="https://a.test/t", service=a.test,scope="repository:a:pull,push""#;
        let expected = Some(Challenge::Bearer {
            realm: "https://a.test/t".to_owned(),
            service: Some("a.test".to_owned()),
            scope: Some("repository:a:pull,push".to_owned()),
        });
        assert_eq!(parse(&["Basic realm=\"x\"", bearer]), expected);
        assert_eq!(parse(&[&format!("Basic realm=\"x\", {bearer}")]), expected);
        assert_eq!(parse(&["Negotiate", "BASIC"]), Some(Challenge::Basic));
        assert_eq!(parse(&["Basic realm=Registry Realm"]), Some(Challenge::Basic));
        assert_eq!(parse(&["Negotiate"]), None);
    }
}
