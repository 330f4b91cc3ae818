//! An issuer's discovery document and signing keys, fetched when they are first needed.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http::header::{ACCEPT, LOCATION};
use parking_lot::Mutex;
use serde_json::Value;
use tokio::time::Instant;
use url::Url;

use crate::token::{Key, Token, parse_keys};
use crate::{Claims, Error, Expected, HttpClient};

/// Tokens with unknown keys cannot make requests to the provider more often than this.
const MIN_FETCH_INTERVAL: Duration = Duration::from_secs(5);
/// Older keys are fetched again in the background, so that a withdrawn key stops working.
const REFRESH_AGE: Duration = Duration::from_mins(10);
/// Older keys are not used, even if the provider is down.
const MAX_AGE: Duration = Duration::from_hours(24);
const MAX_REDIRECTS: usize = 3;

/// The public settings with which a client signs in at a cluster's provider.
#[derive(Clone, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct SignInOptions {
    /// The issuer's URL.
    pub issuer: String,
    /// The client ID.
    pub client_id: String,
    /// PEM certificates to trust instead of the system's.
    pub certificate_authority: Option<String>,
}

/// An OpenID provider.
pub struct Provider {
    issuer: String,
    discovery_url: String,
    pub(crate) client: HttpClient,
    discovered: Mutex<Option<Arc<Discovered>>>,
    /// Held during a fetch, so that concurrent requests share it.
    last_fetch: Arc<tokio::sync::Mutex<Option<Fetch>>>,
}

type Fetch = (Instant, Result<Arc<Discovered>, String>);

pub(crate) struct Discovered {
    pub(crate) document: Value,
    keys: Vec<Key>,
    fetched: Instant,
}

impl Provider {
    /// Creates a provider without contacting it.
    #[must_use]
    pub fn new(issuer: String, client: HttpClient) -> Arc<Self> {
        Self::discovered_at(issuer, None, client)
    }

    /// Like [`Self::new`], optionally with another location of the discovery document.
    #[must_use]
    pub fn discovered_at(issuer: String, url: Option<String>, client: HttpClient) -> Arc<Self> {
        let discovery_url =
            url.unwrap_or_else(|| format!("{}/.well-known/openid-configuration", issuer.trim_end_matches('/')));
        Arc::new(Self { issuer, discovery_url, client, discovered: Mutex::default(), last_fetch: Arc::default() })
    }

    /// Verifies a token. Fetches the keys again if none of the known ones has signed it.
    pub async fn verify(self: &Arc<Self>, token: &str, expected: Expected<'_>) -> Result<Claims, Error> {
        let token = Token::parse(token, &self.issuer, expected)?;
        match token.verify(&self.discover().await?.keys) {
            Ok(claims) => Ok(claims),
            Err(_) => token.verify(&self.refresh(&mut *self.last_fetch.lock().await).await?.keys),
        }
    }

    /// Fetches the discovery document and the keys, to find out whether a sign-in could succeed.
    pub async fn check(&self) -> Result<(), String> {
        let has_keys = !self.fetch().await?.keys.is_empty();
        has_keys.then_some(()).ok_or("it publishes no supported signing key; give it an RSA or ECDSA key".to_owned())
    }

    pub(crate) async fn discover(self: &Arc<Self>) -> Result<Arc<Discovered>, Error> {
        let known = self.discovered.lock().clone().filter(|known| known.fetched.elapsed() < MAX_AGE);
        let Some(known) = known else { return self.refresh(&mut *self.last_fetch.lock().await).await };
        if known.fetched.elapsed() > REFRESH_AGE
            && let Ok(mut last) = Arc::clone(&self.last_fetch).try_lock_owned()
        {
            let provider = Arc::clone(self);
            tokio::spawn(async move { provider.refresh(&mut last).await });
        }
        Ok(known)
    }

    async fn refresh(&self, last: &mut Option<Fetch>) -> Result<Arc<Discovered>, Error> {
        if let Some((time, result)) = last {
            if time.elapsed() < MIN_FETCH_INTERVAL {
                return result.clone().map_err(Error::Unavailable);
            }
            // The interval also applies if this request is cancelled.
            *time = Instant::now();
        }
        let result = self.fetch().await;
        if let Ok(discovered) = &result {
            *self.discovered.lock() = Some(Arc::clone(discovered));
        }
        *last = Some((Instant::now(), result.clone()));
        result.map_err(Error::Unavailable)
    }

    async fn fetch(&self) -> Result<Arc<Discovered>, String> {
        let document = self.get(&self.discovery_url).await?;
        let named = document["issuer"].as_str().unwrap_or_default();
        if named.contains("{tenantid}") {
            return Err("that issuer stands for every tenant of Entra ID; put your tenant's ID in its place".to_owned());
        }
        if named != self.issuer {
            return Err(format!(
                "it calls itself {:?}, not {:?}; correct the issuer",
                format!("{named:.200}"),
                self.issuer
            ));
        }
        let url = document["jwks_uri"].as_str().ok_or("its discovery document has no jwks_uri")?;
        let keys = parse_keys(&self.get(url).await?);
        Ok(Arc::new(Discovered { document, keys, fetched: Instant::now() }))
    }

    /// The client applies its restrictions to each redirect.
    async fn get(&self, start: &str) -> Result<Value, String> {
        let mut url = Url::parse(start).map_err(|error| format!("cannot request {start:?}: {error}"))?;
        for _ in 0..=MAX_REDIRECTS {
            let request = http::Request::get(url.as_str()).header(ACCEPT, "application/json").body(Bytes::new());
            let response = self.client.send(request.map_err(|error| format!("cannot request {url}: {error}"))?).await?;
            let location = response.headers().get(LOCATION).and_then(|value| url.join(value.to_str().ok()?).ok());
            match location.filter(|_| response.status().is_redirection()) {
                Some(next) => url = next,
                None if !response.status().is_success() => return Err(format!("{url} returned {}", response.status())),
                None => {
                    return serde_json::from_slice(response.body()).map_err(|_| format!("{url} did not return JSON"));
                }
            }
        }
        Err(format!("{start} redirects more than {MAX_REDIRECTS} times"))
    }
}
