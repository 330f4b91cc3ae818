//! Options of OpenID Connect authentication. All but the client secret are kube-apiserver's.

use anyhow::{anyhow, ensure};
use corten_apiserver::OidcConfig;
use corten_oidc::{Registration, Remote};

use super::Options;

impl Options {
    /// Returns `None` if no provider is configured.
    pub fn oidc(&self) -> anyhow::Result<Option<OidcConfig>> {
        let given = |value: &Option<String>| value.clone().filter(|value| !value.is_empty());
        let (Some(url), Some(client_id)) = (given(&self.oidc_issuer_url), given(&self.oidc_client_id)) else {
            ensure!(!self.has_oidc_options(), "the --oidc options require both --oidc-issuer-url and --oidc-client-id");
            return Ok(None);
        };
        let issuer = Remote { url, ca: self.text("oidc-ca-file", self.oidc_ca_file.as_deref())?, address: None };
        issuer.validate(&["https"]).map_err(|why| anyhow!("cannot use --oidc-issuer-url and --oidc-ca-file: {why}"))?;
        let (groups_claim, groups_prefix) = (given(&self.oidc_groups_claim), given(&self.oidc_groups_prefix));
        ensure!(groups_claim.is_some() || groups_prefix.is_none(), "--oidc-groups-prefix requires --oidc-groups-claim");
        let username_claim = given(&self.oidc_username_claim).unwrap_or_else(|| "sub".to_owned());
        let username_prefix = match given(&self.oidc_username_prefix) {
            None if username_claim != "email" => format!("{}#", issuer.url),
            prefix => prefix.filter(|prefix| prefix != "-").unwrap_or_default(),
        };
        let client_secret = self.text("oidc-client-secret-file", self.oidc_client_secret_file.as_deref())?;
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

    fn has_oidc_options(&self) -> bool {
        let names =
            [&self.oidc_issuer_url, &self.oidc_client_id, &self.oidc_username_claim, &self.oidc_username_prefix];
        names.into_iter().chain([&self.oidc_groups_claim, &self.oidc_groups_prefix]).any(Option::is_some)
            || self.oidc_client_secret_file.is_some()
            || self.oidc_ca_file.is_some()
            || !self.oidc_required_claim.is_empty()
            || !self.oidc_signing_algs.is_empty()
    }
}
