//! The authorization code flow with PKCE.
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

use crate::{Claims, Error, Expected, Provider, reject};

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
    verifier: String,
    redirect_uri: String,
}

impl Attempt {
    /// Begins a sign-in that returns to `redirect_uri`.
    #[must_use]
    pub fn new(random: &Random, redirect_uri: String) -> Self {
        let secret = || URL_SAFE_NO_PAD.encode(random.bytes16());
        Self { state: secret(), nonce: secret(), verifier: secret() + &secret(), redirect_uri }
    }
}

/// The result of a sign-in.
pub struct SignedIn {
    /// The claims of the verified ID token.
    pub claims: Claims,
    access_token: Option<String>,
}

impl Provider {
    /// Returns the page at which the user signs in.
    pub async fn authorization_url(self: &Arc<Self>, client: &Registration, attempt: &Attempt) -> Result<Url, Error> {
        let document = &self.discover().await?.document;
        let mut url = endpoint(document, "authorization_endpoint")?;
        let groups = if lists(&document["scopes_supported"], "groups") { " groups" } else { "" };
        url.query_pairs_mut().extend_pairs([
            ("response_type", "code"),
            ("client_id", &client.client_id),
            ("redirect_uri", &attempt.redirect_uri),
            ("scope", &client.scopes.clone().unwrap_or_else(|| format!("openid email profile{groups}"))),
            ("state", &attempt.state),
            ("nonce", &attempt.nonce),
            ("code_challenge", &URL_SAFE_NO_PAD.encode(Sha256::digest(&attempt.verifier))),
            ("code_challenge_method", "S256"),
        ]);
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
        let request = token_request(&self.discover().await?.document, client, attempt, code)?;
        let response = self.client.send(request).await.map_err(Error::Unavailable)?;
        let body: Value = serde_json::from_slice(response.body()).unwrap_or_default();
        let Some(id_token) = body["id_token"].as_str().filter(|_| response.status().is_success()) else {
            return match body["error"].as_str() {
                Some(error) => reject(&format!("the provider refused the sign-in: {error:.100}")),
                None => Err(Error::Unavailable(format!("it returned {} without an ID token", response.status()))),
            };
        };
        let claims = self.verify(id_token, expected).await?;
        if claims.text("nonce") != Some(&attempt.nonce) {
            return reject("the ID token belongs to another sign-in");
        }
        Ok(SignedIn { claims, access_token: body["access_token"].as_str().map(str::to_owned) })
    }

    /// Returns the claims of the ID token together with those of the UserInfo endpoint, if there is one.
    pub async fn user_info(self: &Arc<Self>, signed_in: SignedIn) -> Result<Claims, Error> {
        let SignedIn { mut claims, access_token } = signed_in;
        let url = endpoint(&self.discover().await?.document, "userinfo_endpoint");
        let (Ok(url), Some(token)) = (url, access_token) else { return Ok(claims) };
        match self.get(url.as_str(), Some(&token)).await.map_err(Error::Unavailable)? {
            Value::Object(mut all) if all.get("sub") == claims.0.get("sub") => {
                all.append(&mut claims.0);
                Ok(Claims(all))
            }
            _ => reject("the UserInfo endpoint described another user"),
        }
    }
}

fn token_request(
    document: &Value,
    client: &Registration,
    attempt: &Attempt,
    code: &str,
) -> Result<http::Request<Bytes>, Error> {
    let mut request = http::Request::post(endpoint(document, "token_endpoint")?.as_str())
        .header(CONTENT_TYPE, "application/x-www-form-urlencoded");
    let mut form = vec![
        ("grant_type", "authorization_code"),
        ("code", code),
        ("redirect_uri", &attempt.redirect_uri),
        ("code_verifier", &attempt.verifier),
    ];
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
