//! Options of OpenID Connect authentication. All but the client secret are kube-apiserver's.

use std::path::PathBuf;

use anyhow::{anyhow, ensure};
use corten_apiserver::OidcConfig;
use corten_oidc::{ALGORITHMS, Registration, Remote};

use super::read_text;

/// The names of all options in [`OidcArguments`]. They are saved, and apply only to servers.
pub(crate) const OIDC_OPTIONS: [&str; 10] = [
    "oidc-issuer-url",
    "oidc-client-id",
    "oidc-client-secret-file",
    "oidc-ca-file",
    "oidc-username-claim",
    "oidc-username-prefix",
    "oidc-groups-claim",
    "oidc-groups-prefix",
    "oidc-required-claim",
    "oidc-signing-algs",
];

#[derive(clap::Args, Default, PartialEq)]
#[command(next_help_heading = "OpenID Connect")]
pub(crate) struct OidcArguments {
    /// Accept the ID tokens of this provider, in the API and the dashboard
    #[arg(long, value_name = "URL")]
    oidc_issuer_url: Option<String>,
    /// The client for which the tokens must be issued
    #[arg(long, value_name = "ID")]
    oidc_client_id: Option<String>,
    /// The client's secret, if it has one; only the dashboard needs it
    #[arg(long, value_name = "FILE")]
    oidc_client_secret_file: Option<PathBuf>,
    /// CA certificates of the provider [default: the system's]
    #[arg(long, value_name = "FILE")]
    oidc_ca_file: Option<PathBuf>,
    /// The claim that names the user [default: sub]
    #[arg(long, value_name = "CLAIM")]
    oidc_username_claim: Option<String>,
    /// Prefix of user names, or - for none [default: none for the claim email, otherwise the issuer and #]
    #[arg(long, value_name = "PREFIX")]
    oidc_username_prefix: Option<String>,
    /// The claim that lists the user's groups
    #[arg(long, value_name = "CLAIM")]
    oidc_groups_claim: Option<String>,
    /// Prefix of group names, such as oidc:
    #[arg(long, value_name = "PREFIX")]
    oidc_groups_prefix: Option<String>,
    /// A claim that tokens must have; repeat the option for several
    #[arg(long, value_name = "CLAIM=VALUE", value_parser = required_claim)]
    oidc_required_claim: Vec<(String, String)>,
    /// Accepted signature algorithms [default: RS256]
    #[arg(long, value_name = "NAMES", value_delimiter = ',', value_parser = ALGORITHMS)]
    oidc_signing_algs: Vec<String>,
}

impl OidcArguments {
    /// Returns `None` if no provider is configured.
    pub(crate) fn settings(&self) -> anyhow::Result<Option<OidcConfig>> {
        let given = |value: &Option<String>| value.clone().filter(|value| !value.is_empty());
        let (Some(url), Some(client_id)) = (given(&self.oidc_issuer_url), given(&self.oidc_client_id)) else {
            ensure!(*self == Self::default(), "the --oidc options require both --oidc-issuer-url and --oidc-client-id");
            return Ok(None);
        };
        let issuer = Remote { url, ca: read_text("oidc-ca-file", self.oidc_ca_file.as_deref())?, address: None };
        issuer.validate(&["https"]).map_err(|why| anyhow!("cannot use --oidc-issuer-url and --oidc-ca-file: {why}"))?;
        let (groups_claim, groups_prefix) = (given(&self.oidc_groups_claim), given(&self.oidc_groups_prefix));
        ensure!(groups_claim.is_some() || groups_prefix.is_none(), "--oidc-groups-prefix requires --oidc-groups-claim");
        let username_claim = given(&self.oidc_username_claim).unwrap_or_else(|| "sub".to_owned());
        let username_prefix = match given(&self.oidc_username_prefix) {
            None if username_claim != "email" => format!("{}#", issuer.url),
            prefix => prefix.filter(|prefix| prefix != "-").unwrap_or_default(),
        };
        let client_secret = read_text("oidc-client-secret-file", self.oidc_client_secret_file.as_deref())?;
        Ok(Some(OidcConfig {
            issuer,
            registration: Registration { client_id, client_secret, scopes: None },
            username_claim,
            username_prefix,
            groups_claim,
            groups_prefix: groups_prefix.unwrap_or_default(),
            required_claims: self.oidc_required_claim.clone(),
            algorithms: Some(self.oidc_signing_algs.clone())
                .filter(|it| !it.is_empty())
                .unwrap_or(vec!["RS256".into()]),
        }))
    }
}

fn required_claim(text: &str) -> Result<(String, String), &'static str> {
    let (name, value) = text.split_once('=').filter(|(name, _)| !name.is_empty()).ok_or("expected CLAIM=VALUE")?;
    Ok((name.trim().to_owned(), value.trim().to_owned()))
}
