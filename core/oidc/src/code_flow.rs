//! The authorization code flow with PKCE, and refresh tokens.
//!
//! Spec: <https://openid.net/specs/openid-connect-core-1_0.html#CodeFlowAuth>

use std::sync::Arc;

use base64::Engine;
use base64::engine::general_purpose::{STANDARD, URL_SAFE_NO_PAD};
use bytes::Bytes;
use corten_base::Random;
use http::header::{AUTHORIZATION, CONTENT_TYPE};
use serde::{Deserialize, Serialize};
use serde_json::Value;
use sha2::{Digest, Sha256};
use url::{Url, form_urlencoded};

use crate::token::GOOGLE;
use crate::{Claims, Error, Expected, Provider, reject};

/// The longest extension of claims by a refresh that brings no new ID token.
const MAX_EXTENSION_SECONDS: i64 = 3600;

/// An application's registration at a provider.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Registration {
    /// The client ID.
    pub client_id: String,
    /// `None` for a public client.
    pub client_secret: Option<String>,
    /// The scopes to request, separated by spaces; `None` for the usual ones that the provider offers.
    pub scopes: Option<String>,
}

/// The state of one sign-in, which the browser keeps while it visits the provider.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Attempt {
    /// The provider sends this back. The caller must compare it.
    pub state: String,
    nonce: String,
    pub(crate) verifier: String,
    redirect_uri: String,
}

impl Attempt {
    /// Begins a sign-in that returns to `redirect_uri`.
    #[must_use]
    pub fn new(random: &Random, redirect_uri: String) -> Self {
        let secret = || URL_SAFE_NO_PAD.encode(random.bytes16());
        Self { state: secret(), nonce: secret(), verifier: secret() + &secret(), redirect_uri }
    }

    pub(crate) fn challenge(&self) -> String {
        URL_SAFE_NO_PAD.encode(Sha256::digest(&self.verifier))
    }
}

/// The result of a sign-in.
pub struct SignedIn {
    /// The claims of the verified ID token.
    pub claims: Claims,
    /// The ID token. A refresh may bring none.
    pub id_token: Option<String>,
    /// Extends the sign-in, if the provider allows that.
    pub refresh_token: Option<String>,
    access_token: Option<String>,
}

impl Provider {
    /// Returns the page at which the user signs in.
    pub async fn authorization_url(self: &Arc<Self>, client: &Registration, attempt: &Attempt) -> Result<Url, Error> {
        let document = &self.discover().await?.document;
        let mut url = endpoint(document, "authorization_endpoint")?;
        url.query_pairs_mut().extend_pairs([
            ("response_type", "code"),
            ("client_id", &client.client_id),
            ("redirect_uri", &attempt.redirect_uri),
            ("scope", &scopes(document, client)),
            ("state", &attempt.state),
            ("nonce", &attempt.nonce),
            ("code_challenge", &attempt.challenge()),
            ("code_challenge_method", "S256"),
        ]);
        Ok(url)
    }

    /// Like [`Self::authorization_url`], and asks for a refresh token.
    pub async fn lasting_authorization_url(
        self: &Arc<Self>,
        client: &Registration,
        attempt: &Attempt,
    ) -> Result<Url, Error> {
        let document = &self.discover().await?.document;
        let scopes = lasting_scopes(document, client);
        let mut url = self.authorization_url(&Registration { scopes: Some(scopes), ..client.clone() }, attempt).await?;
        if document["issuer"] == GOOGLE {
            url.query_pairs_mut().extend_pairs([("access_type", "offline"), ("prompt", "consent")]);
        }
        Ok(url)
    }

    /// Exchanges the code that the provider returned for an ID token, and verifies that.
    pub async fn redeem(
        self: &Arc<Self>,
        client: &Registration,
        attempt: &Attempt,
        code: &str,
        expected: Expected<'_>,
    ) -> Result<SignedIn, Error> {
        let form = vec![
            ("grant_type", "authorization_code"),
            ("code", code),
            ("redirect_uri", &attempt.redirect_uri),
            ("code_verifier", &attempt.verifier),
        ];
        let tokens = self.request_tokens(client, form).await?;
        let signed_in = self.accept(&tokens, expected).await?;
        if signed_in.claims.text("nonce") != Some(&attempt.nonce) {
            return reject("the ID token belongs to another sign-in");
        }
        Ok(signed_in)
    }

    /// Verifies the ID token in a response of the token endpoint.
    pub(crate) async fn accept(self: &Arc<Self>, tokens: &Value, expected: Expected<'_>) -> Result<SignedIn, Error> {
        let id_token = tokens["id_token"].as_str().ok_or(Error::Unavailable("it returned no ID token".to_owned()))?;
        Ok(SignedIn::new(self.verify(id_token, expected).await?, tokens))
    }

    /// Returns the current claims of a user who signed in earlier.
    pub async fn refresh_claims(
        self: &Arc<Self>,
        client: &Registration,
        (old, refresh_token): (&Claims, &str),
        expected: Expected<'_>,
    ) -> Result<SignedIn, Error> {
        let form = vec![("grant_type", "refresh_token"), ("refresh_token", refresh_token)];
        let tokens = self.request_tokens(client, form).await?;
        let claims = if let Some(id_token) = tokens["id_token"].as_str() {
            self.verify(id_token, expected).await?
        } else {
            let seconds = tokens["expires_in"].as_i64().unwrap_or_default().clamp(60, MAX_EXTENSION_SECONDS);
            Claims(old.0.clone().into_iter().chain([("exp".to_owned(), (expected.now + seconds).into())]).collect())
        };
        if claims.0.get("sub") != old.0.get("sub") {
            return reject("the new ID token is for another user");
        }
        Ok(SignedIn::new(claims, &tokens))
    }

    /// Returns the claims of the ID token together with those of the UserInfo endpoint, if that accepts the sign-in.
    pub async fn user_info(self: &Arc<Self>, signed_in: SignedIn) -> Result<Claims, Error> {
        let SignedIn { mut claims, access_token, .. } = signed_in;
        let url = endpoint(&self.discover().await?.document, "userinfo_endpoint");
        let (Ok(url), Some(token)) = (url, access_token) else { return Ok(claims) };
        let request = http::Request::get(url.as_str()).header(AUTHORIZATION, format!("Bearer {token}"));
        let request = request.body(Bytes::new()).map_err(|error| Error::Unavailable(error.to_string()))?;
        let response = self.client.send(request).await.map_err(Error::Unavailable)?;
        if response.status().is_server_error() || response.status() == http::StatusCode::TOO_MANY_REQUESTS {
            return Err(Error::Unavailable(format!("{url} returned {}", response.status())));
        }
        // The connection proves the origin of a signed response too.
        let signed = || Claims::unverified(str::from_utf8(response.body()).ok()?.trim());
        match serde_json::from_slice(response.body()).ok().or_else(signed).filter(|_| response.status().is_success()) {
            Some(Claims(mut all)) if all.get("sub") == claims.0.get("sub") => {
                all.append(&mut claims.0);
                Ok(Claims(all))
            }
            Some(_) => reject("the UserInfo endpoint described another user"),
            // Entra ID refuses an access token that is for an API.
            None => Ok(claims),
        }
    }

    async fn request_tokens(self: &Arc<Self>, client: &Registration, form: Vec<(&str, &str)>) -> Result<Value, Error> {
        self.post("token_endpoint", client, form).await?.granted()
    }

    /// Sends a form to an endpoint, as the client.
    pub(crate) async fn post(
        self: &Arc<Self>,
        name: &str,
        client: &Registration,
        form: Vec<(&str, &str)>,
    ) -> Result<Reply, Error> {
        let request = form_request(&self.discover().await?.document, name, client, form)?;
        let response = self.client.send(request).await.map_err(Error::Unavailable)?;
        let body: Value = serde_json::from_slice(response.body()).unwrap_or_default();
        match body["error"].as_str() {
            Some(error) if !response.status().is_server_error() => Ok(Reply::Refused {
                error: error.to_owned(),
                message: describe_refusal(error, body["error_description"].as_str()),
            }),
            None if response.status().is_success() && body.is_object() => Ok(Reply::Granted(body)),
            _ => Err(Error::Unavailable(format!("its {} returned {}", name.replace('_', " "), response.status()))),
        }
    }
}

/// A provider's response to a form.
pub(crate) enum Reply {
    Granted(Value),
    Refused { error: String, message: String },
}

impl Reply {
    pub(crate) fn granted(self) -> Result<Value, Error> {
        match self {
            Self::Granted(body) => Ok(body),
            Self::Refused { message, .. } => Err(Error::Rejected(message)),
        }
    }
}

impl SignedIn {
    fn new(claims: Claims, tokens: &Value) -> Self {
        let [id_token, refresh_token, access_token] =
            ["id_token", "refresh_token", "access_token"].map(|name| tokens[name].as_str().map(str::to_owned));
        Self { claims, id_token, refresh_token, access_token }
    }
}

/// Describes a provider's `error` and `error_description` in one line.
#[must_use]
pub fn describe_refusal(error: &str, description: Option<&str>) -> String {
    let description = description.map(|text| format!(": {text:.300}")).unwrap_or_default();
    format!("the provider refused the sign-in: {error:.100}{description}").replace(char::is_control, " ")
}

fn scopes(document: &Value, client: &Registration) -> String {
    let groups = if lists(&document["scopes_supported"], "groups") { " groups" } else { "" };
    client.scopes.clone().unwrap_or_else(|| format!("openid email profile{groups}"))
}

/// Returns the scopes with which the provider also issues a refresh token.
pub(crate) fn lasting_scopes(document: &Value, client: &Registration) -> String {
    let issuer = document["issuer"].as_str().unwrap_or_default();
    // Keycloak always sends one. With the scope, it would outlive the user's session there.
    let needs_scope = lists(&document["scopes_supported"], "offline_access") && !issuer.contains("/realms/");
    scopes(document, client) + if needs_scope { " offline_access" } else { "" }
}

fn form_request<'a>(
    document: &Value,
    name: &str,
    client: &'a Registration,
    mut form: Vec<(&'a str, &'a str)>,
) -> Result<http::Request<Bytes>, Error> {
    let mut request = http::Request::post(endpoint(document, name)?.as_str())
        .header(CONTENT_TYPE, "application/x-www-form-urlencoded");
    let methods = &document["token_endpoint_auth_methods_supported"];
    match &client.client_secret {
        Some(secret) if methods.is_null() || lists(methods, "client_secret_basic") => {
            let encode = |text: &String| form_urlencoded::byte_serialize(text.as_bytes()).collect::<String>();
            let credentials = STANDARD.encode([&client.client_id, secret].map(encode).join(":"));
            request = request.header(AUTHORIZATION, format!("Basic {credentials}"));
        }
        Some(secret) => form.extend([("client_id", &*client.client_id), ("client_secret", secret)]),
        None => form.push(("client_id", &client.client_id)),
    }
    let body = form_urlencoded::Serializer::new(String::new()).extend_pairs(form).finish();
    request.body(body.into()).map_err(|error| Error::Unavailable(error.to_string()))
}

/// Returns an endpoint that is as secure as the issuer.
fn endpoint(document: &Value, name: &str) -> Result<Url, Error> {
    let [url, issuer] = [name, "issuer"].map(|name| Url::parse(document[name].as_str()?).ok());
    url.filter(|url| url.scheme() == "https" || issuer.is_some_and(|issuer| issuer.scheme() == url.scheme()))
        .ok_or_else(|| Error::Unavailable(format!("its discovery document has no valid {name}")))
}

fn lists(list: &Value, item: &str) -> bool {
    list.as_array().is_some_and(|list| list.iter().any(|listed| listed == item))
}
