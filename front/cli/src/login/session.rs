//! A person's sign-in at the provider, and its renewal.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, anyhow, bail};
use corten_base::Random;
use corten_join::ServerUrl;
use corten_oidc::{Attempt, Error, Expected, HttpClient, Provider, Registration, Remote, SignInOptions, SignedIn};
use serde::{Deserialize, Serialize};

use super::browser::{self, Redirect};
use super::{Cache, Token, now};
use crate::printable;

const SIGN_IN_TIMEOUT: Duration = Duration::from_mins(10);
/// In the last minute of a token, kube-rs runs the plugin for every request.
const REFRESH_MARGIN_SECONDS: i64 = 90;

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Settings {
    pub(super) provider: SignInOptions,
    pub(super) client_secret: Option<String>,
    pub(super) flow: Flow,
}

#[derive(Clone, Copy, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) enum Flow {
    Browser { port: u16 },
    Device,
}

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Session {
    settings: Settings,
    id_token: String,
    refresh_token: Option<String>,
    /// The Unix time at which the ID token was received.
    received: i64,
}

/// Returns the saved token, refreshed if necessary. It never waits for the user, because scripts run it too.
pub(super) async fn current_token(server: &ServerUrl) -> Result<Token> {
    let cache = Cache::lock(server)?;
    let mut session = cache.read().map_err(|error| anyhow!("{error:#}\nhint: run `corten login {server}`"))?;
    let token = session.token()?;
    if token.seconds_left() > ((token.claims.expires() - session.received) / 2).clamp(0, REFRESH_MARGIN_SECONDS) {
        return Ok(token);
    }
    // On a full disk, fail before the refresh token is spent.
    cache.write(&session)?;
    let refreshed = session.refresh(&token).await;
    cache.write(&session)?;
    match refreshed {
        Ok(()) => session.token(),
        Err(_) if token.seconds_left() > 0 => Ok(token),
        Err(Error::Rejected(why)) => {
            let flag = if matches!(session.settings.flow, Flow::Device) { " --device" } else { "" };
            bail!("your session has ended: {why}\nhint: run `corten login {server}{flag}`")
        }
        Err(outage) => bail!("cannot refresh the token: {}", printable(&outage.to_string())),
    }
}

impl Session {
    pub(super) fn token(&self) -> Result<Token> {
        Token::parse(&self.id_token)
    }

    async fn refresh(&mut self, old: &Token) -> Result<(), Error> {
        let missing = |what| Error::Rejected(format!("the provider sent no {what}"));
        let refresh_token = self.refresh_token.as_deref().ok_or_else(|| missing("refresh token"))?;
        let (provider, client) = self.settings.connect()?;
        let new = provider.refresh_claims(&client, (&old.claims, refresh_token), expected(&client)).await?;
        self.refresh_token = new.refresh_token.or(self.refresh_token.take());
        self.id_token = new.id_token.ok_or_else(|| missing("new ID token"))?;
        self.received = now();
        Ok(())
    }
}

impl Settings {
    pub(super) async fn sign_in(self) -> Result<Session> {
        let result = tokio::time::timeout(SIGN_IN_TIMEOUT, self.run_flow()).await;
        let SignedIn { id_token, refresh_token, .. } = result
            .map_err(|_| anyhow!("the sign-in was not completed in {} minutes", SIGN_IN_TIMEOUT.as_secs() / 60))??;
        let id_token = id_token.context("the provider sent no ID token")?;
        let session = Session { settings: self, id_token, refresh_token, received: now() };
        if session.refresh_token.is_none() {
            eprintln!(
                "warning: the provider sent no refresh token, so you must sign in again in {} min\nhint: allow \
                 the client the grant refresh_token and the scope offline_access",
                session.token()?.seconds_left() / 60
            );
        }
        Ok(session)
    }

    async fn run_flow(&self) -> Result<SignedIn> {
        let (provider, client) = self.connect()?;
        let Flow::Browser { port } = self.flow else {
            let show = |url: &str, code: &str| {
                eprintln!(
                    "Open this page on any device, and enter or confirm the code {}:\n{}",
                    printable(code),
                    printable(url)
                );
            };
            let attempt = Attempt::new(&Random::system(), String::new());
            return Ok(provider.sign_in_on_another_device(&client, &attempt, now, show).await?);
        };
        let redirect = Redirect::listen(port).await?;
        let attempt = Attempt::new(&Random::system(), redirect.uri()?);
        let url = provider.lasting_authorization_url(&client, &attempt).await?;
        eprintln!("Sign in on this page. If this machine has no browser, use --device instead.\n{url}");
        browser::open(&url);
        let code = redirect.receive_code(&attempt.state).await?;
        Ok(provider.redeem(&client, &attempt, &code, expected(&client)).await?)
    }

    fn connect(&self) -> Result<(Arc<Provider>, Registration), Error> {
        let SignInOptions { issuer, client_id, certificate_authority } = self.provider.clone();
        let remote = Remote { url: issuer, ca: certificate_authority, address: None };
        let http = remote.validate(&["https"]).and_then(|_| HttpClient::new(&remote)).map_err(Error::Unavailable)?;
        Ok((
            Provider::new(remote.url, http),
            Registration { client_id, client_secret: self.client_secret.clone(), scopes: None },
        ))
    }
}

fn expected(client: &Registration) -> Expected<'_> {
    Expected { audience: &client.client_id, algorithms: &[], now: now() }
}
