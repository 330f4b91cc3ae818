//! An issuer's discovery document and signing keys, fetched when they are first needed.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use serde_json::Value;
use tokio::time::Instant;

use crate::token::{Key, Token, parse_keys};
use crate::{Claims, Error, Expected, HttpClient};

/// Tokens with unknown keys cannot make requests to the provider more often than this.
const MIN_FETCH_INTERVAL: Duration = Duration::from_secs(5);
/// Older keys are fetched again in the background, so that a withdrawn key stops working.
const REFRESH_AGE: Duration = Duration::from_mins(10);
/// Older keys are not used, even if the provider is down.
const MAX_AGE: Duration = Duration::from_hours(24);

/// An OpenID provider.
pub struct Provider {
    issuer: String,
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
        Arc::new(Self { issuer, client, discovered: Mutex::default(), last_fetch: Arc::default() })
    }

    /// Verifies a token. Fetches the keys again if none of the known ones has signed it.
    pub async fn verify(self: &Arc<Self>, token: &str, expected: Expected<'_>) -> Result<Claims, Error> {
        let token = Token::parse(token, &self.issuer, expected)?;
        match token.verify(&self.discover().await?.keys) {
            Ok(claims) => Ok(claims),
            Err(_) => token.verify(&self.refresh(&mut *self.last_fetch.lock().await).await?.keys),
        }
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
        let url = format!("{}/.well-known/openid-configuration", self.issuer.trim_end_matches('/'));
        let document = self.get(&url, None).await?;
        if document["issuer"] != *self.issuer {
            return Err(format!("it calls itself {}, not {:?}; correct the issuer", document["issuer"], self.issuer));
        }
        let url = document["jwks_uri"].as_str().ok_or("its discovery document has no jwks_uri")?;
        let keys = parse_keys(&self.get(url, None).await?);
        Ok(Arc::new(Discovered { document, keys, fetched: Instant::now() }))
    }

    pub(crate) async fn get(&self, url: &str, token: Option<&str>) -> Result<Value, String> {
        let mut request = http::Request::get(url).header(http::header::ACCEPT, "application/json");
        if let Some(token) = token {
            request = request.header(http::header::AUTHORIZATION, format!("Bearer {token}"));
        }
        let request = request.body(Bytes::new()).map_err(|error| format!("cannot request {url:?}: {error}"))?;
        let response = self.client.send(request).await?;
        if !response.status().is_success() {
            return Err(format!("{url} returned {}", response.status()));
        }
        serde_json::from_slice(response.body()).map_err(|_| format!("{url} did not return JSON"))
    }
}
