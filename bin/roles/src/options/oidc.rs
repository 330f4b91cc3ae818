//! Options of OpenID Connect authentication. All but the client secret are kube-apiserver's.

use anyhow::{anyhow, ensure};
use corten_apiserver::{ClaimMapping, OidcConfig, PrefixedClaim};
use corten_config::Options;
use corten_oidc::{Registration, Remote};

/// Returns the providers of `--authentication-config` and of the `--oidc` options.
pub(crate) fn oidc(options: &Options) -> anyhow::Result<Vec<OidcConfig>> {
    let parse = |content: &[u8]| Ok(OidcConfig::parse_file(content)?);
    let mut providers = options
        .parse_file("authentication-config", options.authentication_config.as_deref(), parse)?
        .unwrap_or_default();
    let Some(flags) = provider_of_flags(options)? else { return Ok(providers) };
    let is_same = |listed: &&mut OidcConfig| {
        listed.issuer.url == flags.issuer.url && flags.audiences.iter().all(|id| listed.audiences.contains(id))
    };
    if let Some(listed) = providers.iter_mut().find(is_same) {
        ensure!(
            !has_token_options(options),
            "--authentication-config has the rules for {} and this client: unset the --oidc options other than the \
                 issuer, the client ID and the client secret",
            flags.issuer.url
        );
        listed.registration = flags.registration;
    } else {
        providers.push(flags);
    }
    Ok(providers)
}

fn provider_of_flags(options: &Options) -> anyhow::Result<Option<OidcConfig>> {
    let given = |value: &Option<String>| value.clone().filter(|value| !value.is_empty());
    let (Some(url), Some(client_id)) = (given(&options.oidc_issuer_url), given(&options.oidc_client_id)) else {
        ensure!(!has_oidc_options(options), "the --oidc options require both --oidc-issuer-url and --oidc-client-id");
        return Ok(None);
    };
    let issuer = Remote { url, ca: options.text("oidc-ca-file", options.oidc_ca_file.as_deref())?, address: None };
    issuer.validate(&["https"]).map_err(|why| anyhow!("cannot use --oidc-issuer-url and --oidc-ca-file: {why}"))?;
    let (groups_claim, groups_prefix) = (given(&options.oidc_groups_claim), given(&options.oidc_groups_prefix));
    ensure!(groups_claim.is_some() || groups_prefix.is_none(), "--oidc-groups-prefix requires --oidc-groups-claim");
    let username_claim = given(&options.oidc_username_claim).unwrap_or_else(|| "sub".to_owned());
    let username_prefix = match given(&options.oidc_username_prefix) {
        None if username_claim != "email" => format!("{}#", issuer.url),
        prefix => prefix.filter(|prefix| prefix != "-").unwrap_or_default(),
    };
    let client_secret = options.text("oidc-client-secret-file", options.oidc_client_secret_file.as_deref())?;
    Ok(Some(OidcConfig {
        issuer,
        discovery_url: None,
        audiences: vec![client_id.clone()],
        registration: Some(Registration { client_id, client_secret, scopes: None }),
        mapping: ClaimMapping::new(
            PrefixedClaim { claim: username_claim, prefix: username_prefix },
            groups_claim.map(|claim| PrefixedClaim { claim, prefix: groups_prefix.unwrap_or_default() }),
            options.oidc_required_claim.clone(),
        ),
        algorithms: Some(options.oidc_signing_algs.clone()).filter(|it| !it.is_empty()).unwrap_or(vec!["RS256".into()]),
    }))
}

fn has_oidc_options(options: &Options) -> bool {
    options.oidc_issuer_url.is_some()
        || options.oidc_client_id.is_some()
        || options.oidc_client_secret_file.is_some()
        || has_token_options(options)
}

/// Whether an option affects how tokens are verified or mapped.
fn has_token_options(options: &Options) -> bool {
    let names = [
        &options.oidc_username_claim,
        &options.oidc_username_prefix,
        &options.oidc_groups_claim,
        &options.oidc_groups_prefix,
    ];
    names.into_iter().any(Option::is_some)
        || options.oidc_ca_file.is_some()
        || !options.oidc_required_claim.is_empty()
        || !options.oidc_signing_algs.is_empty()
}
