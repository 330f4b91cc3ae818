//! The ID tokens of CI jobs. They are never saved, because the next job on the runner could read them.

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use corten_oidc::{HttpClient, Remote};
use http::header::AUTHORIZATION;

use super::{Token, server};

const SHORT_LIFETIME_SECONDS: i64 = 600;
const LIFETIME_HINT: &str = "hint: it cannot be renewed; in GitLab it lasts for the job's `timeout`, or else 5 minutes";

pub(super) enum Source {
    /// The runner issues a new token on each request.
    GitHub { audience: String },
    /// The name of an environment variable.
    Variable(String),
}

impl Source {
    /// Returns the flags that select this source.
    pub(super) fn flags(&self) -> Vec<String> {
        match self {
            Self::GitHub { audience } => vec!["--github-actions".to_owned(), format!("--audience={audience}")],
            Self::Variable(name) => vec![format!("--token-env={name}")],
        }
    }

    pub(super) async fn token(&self) -> Result<Token> {
        match self {
            Self::GitHub { audience } => {
                from_github(audience).await.context("cannot get an ID token from GitHub Actions")
            }
            Self::Variable(name) => from_variable(name),
        }
    }

    pub(super) fn warn_if_short(&self, token: &Token) {
        if let (Self::Variable(name), seconds @ ..SHORT_LIFETIME_SECONDS) = (self, token.seconds_left()) {
            eprintln!(
                "warning: the token in {name} expires in {seconds} s, and a deploy may take longer\n{LIFETIME_HINT}"
            );
        }
    }
}

fn from_variable(name: &str) -> Result<Token> {
    // The message must not repeat a token that was given in place of the name.
    let is_name = !name.is_empty() && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'_');
    ensure!(is_name, "--token-env takes the name of a variable, without $");
    let text =
        variable(name).with_context(|| format!("{name} is not set\nhint: in GitLab, list it under `id_tokens`"))?;
    let token = Token::parse(&text).with_context(|| format!("cannot use {name}"))?;
    ensure!(token.seconds_left() > 0, "the token in {name} expired {} s ago\n{LIFETIME_HINT}", -token.seconds_left());
    Ok(token)
}

async fn from_github(audience: &str) -> Result<Token> {
    let (url, secret) =
        variable("ACTIONS_ID_TOKEN_REQUEST_URL").zip(variable("ACTIONS_ID_TOKEN_REQUEST_TOKEN")).context(
            "ACTIONS_ID_TOKEN_REQUEST_URL or its token is not set\nhint: give the job the permission `id-token: write`",
        )?;
    let remote = Remote { url, ..Remote::default() };
    let mut url = remote.validate(&["https"]).map_err(anyhow::Error::msg)?;
    url.query_pairs_mut().append_pair("audience", audience);
    let request =
        http::Request::get(url.as_str()).header(AUTHORIZATION, format!("Bearer {secret}")).body(Bytes::new())?;
    let (status, document) = server::send(&HttpClient::new(&remote).map_err(anyhow::Error::msg)?, request).await?;
    Token::parse(document["value"].as_str().with_context(|| format!("it responded with {status} and no token"))?)
}

fn variable(name: &str) -> Option<String> {
    std::env::var_os(name)?.into_string().ok().filter(|value| !value.is_empty())
}
