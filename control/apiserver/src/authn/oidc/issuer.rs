//! One issuer: token verification, and the sign-in of the dashboard.

use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};

use corten_api::status::Status;
use corten_base::Clock;
use corten_oidc::{Attempt, Claims, Error, Expected, HttpClient, Provider, Registration, SignInOptions, SignedIn};

use super::{OidcConfig, OidcConfigError};
use crate::authn::Credential;
use crate::identity::Identity;

const PEM_BEGIN: &str = "-----BEGIN CERTIFICATE-----";
const PEM_END: &str = "-----END CERTIFICATE-----";
const WARNING_INTERVAL_SECONDS: i64 = 60;
/// After an outage, no session is refreshed for this time, so that requests do not queue behind its timeouts.
const OUTAGE_SECONDS: i64 = 5;

pub(crate) struct Issuer {
    pub(super) config: OidcConfig,
    provider: Arc<Provider>,
    clock: Clock,
    /// The intervals in which an outage and a refusal were last logged.
    last_warnings: [AtomicI64; 2],
    last_outage: AtomicI64,
}

impl Issuer {
    /// Takes over the keys from one of the `previous` issuers, because the provider may be down.
    pub(super) fn new(config: OidcConfig, clock: Clock, previous: &[Arc<Self>]) -> Result<Self, OidcConfigError> {
        let OidcConfig { issuer, discovery_url, .. } = &config;
        let same =
            previous.iter().find(|old| old.config.issuer == *issuer && old.config.discovery_url == *discovery_url);
        let provider = if let Some(old) = same {
            Arc::clone(&old.provider)
        } else {
            let client = HttpClient::new(issuer).map_err(OidcConfigError)?;
            Provider::discovered_at(issuer.url.clone(), discovery_url.clone(), client)
        };
        Ok(Self { config, provider, clock, last_warnings: Default::default(), last_outage: AtomicI64::new(0) })
    }

    /// Returns the settings that anyone may read. A CA file can also contain a key, which is left out.
    pub(crate) fn sign_in_options(&self) -> Option<SignInOptions> {
        let certificates = |pem: &String| {
            let blocks = pem.split_inclusive(PEM_END).filter(|block| block.ends_with(PEM_END));
            blocks.filter_map(|block| Some(block[block.rfind(PEM_BEGIN)?..].to_owned() + "\n")).collect()
        };
        Some(SignInOptions {
            issuer: self.config.issuer.url.clone(),
            client_id: self.client().ok()?.client_id.clone(),
            certificate_authority: self.config.issuer.ca.as_ref().map(certificates),
        })
    }

    /// Verifies an ID token.
    pub(crate) async fn authenticate(&self, token: &str) -> Result<(Identity, Credential), Status> {
        self.verify(token).await.and_then(|claims| self.accept(claims))
    }

    /// Returns the claims of a token that the provider has issued for the cluster.
    pub(crate) async fn verify(&self, token: &str) -> Result<Claims, Status> {
        let audience = Claims::unverified(token).and_then(|claims| self.audience_in(&claims));
        let audience = audience.or(self.config.audiences.first()).ok_or_else(Status::unauthorized)?;
        self.provider.verify(token, self.expected(audience)).await.map_err(|error| self.status(&error))
    }

    /// Returns the provider's page for a dashboard sign-in.
    pub(crate) async fn authorization_url(&self, attempt: &Attempt) -> Result<String, Status> {
        let url = self.provider.lasting_authorization_url(self.client()?, attempt).await;
        url.map(Into::into).map_err(|error| self.status(&error))
    }

    /// Completes a dashboard sign-in. Also returns the refresh token, if there is one.
    pub(crate) async fn redeem(&self, attempt: &Attempt, code: &str) -> Result<(Credential, Option<String>), Status> {
        let client = self.client()?;
        self.accept_session(self.provider.redeem(client, attempt, code, self.expected(&client.client_id)).await)
    }

    /// Replaces the expired claims of a session, and its refresh token if the provider rotates that.
    pub(crate) async fn refresh(&self, claims: &Claims, token: &str) -> Result<(Credential, Option<String>), Status> {
        let client = self.client()?;
        let expected = self.expected(&client.client_id);
        // Another provider must not get the token.
        self.user(claims).ok_or_else(Status::unauthorized)?;
        if expected.now < self.last_outage.load(Ordering::Relaxed) + OUTAGE_SECONDS {
            return Err(unavailable());
        }
        let refreshed = self.provider.refresh_claims(client, (claims, token), expected).await;
        if matches!(refreshed, Err(Error::Unavailable(_))) {
            self.last_outage.store(self.clock.now().as_second(), Ordering::Relaxed);
        }
        self.accept_session(refreshed)
    }

    /// Returns the user of claims that were verified earlier, under the current configuration.
    pub(super) fn user(&self, claims: &Claims) -> Option<Identity> {
        self.audience_in(claims).filter(|_| self.is_named_in(claims))?;
        self.config.mapping.identity(claims).ok()
    }

    pub(super) fn is_named_in(&self, claims: &Claims) -> bool {
        claims.text("iss") == Some(&self.config.issuer.url)
    }

    /// Returns an accepted audience of the claims.
    pub(super) fn audience_in(&self, claims: &Claims) -> Option<&String> {
        self.config.audiences.iter().find(|accepted| claims.values("aud").iter().any(|audience| audience == *accepted))
    }

    fn client(&self) -> Result<&Registration, Status> {
        self.config.registration.as_ref().ok_or_else(Status::unauthorized)
    }

    fn expected<'a>(&'a self, audience: &'a str) -> Expected<'a> {
        Expected { audience, algorithms: &self.config.algorithms, now: self.clock.now().as_second() }
    }

    fn accept_session(&self, signed_in: Result<SignedIn, Error>) -> Result<(Credential, Option<String>), Status> {
        let SignedIn { claims, refresh_token, .. } = signed_in.map_err(|error| self.status(&error))?;
        Ok((self.accept(claims)?.1, refresh_token))
    }

    /// Takes claims that the provider has signed. kubectl does not show why they are refused, so the log does.
    pub(crate) fn accept(&self, mut claims: Claims) -> Result<(Identity, Credential), Status> {
        let user = self.config.mapping.identity(&claims).map_err(|why| {
            if self.may_warn(1) {
                let subject = format!("{:.100}", claims.text("sub").unwrap_or_default());
                tracing::warn!(issuer = self.config.issuer.url, subject, "refused an ID token: {why}");
            }
            Status::failure(401, "Unauthorized", why)
        })?;
        claims.0.retain(|name, _| {
            ["aud", "email_verified", "exp", "iss", "jti", "sub"].contains(&&**name) || self.config.mapping.uses(name)
        });
        Ok((user, Credential::IdToken { claims }))
    }

    /// The cause of an outage goes only to the log, because the caller is not authenticated.
    fn status(&self, error: &Error) -> Status {
        if let Error::Rejected(why) = error {
            return Status::failure(401, "Unauthorized", why);
        }
        if self.may_warn(0) {
            tracing::warn!(issuer = self.config.issuer.url, %error, "cannot verify ID tokens");
        }
        unavailable()
    }

    fn may_warn(&self, kind: usize) -> bool {
        let period = self.clock.now().as_second() / WARNING_INTERVAL_SECONDS;
        self.last_warnings[kind].swap(period, Ordering::Relaxed) != period
    }
}

fn unavailable() -> Status {
    Status::failure(503, "ServiceUnavailable", "the identity provider is unavailable; see the server's log")
}
