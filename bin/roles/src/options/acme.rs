//! Options of automatic HTTPS.

use anyhow::{anyhow, bail, ensure};
use corten_config::Options;
use corten_ingress_controller::{AcmeConfig, DnsZones, ExternalAccount};
use corten_oidc::Remote;

const LETS_ENCRYPT: &str = "https://acme-v02.api.letsencrypt.org/directory";

/// Returns `None` if automatic HTTPS is off.
pub(crate) fn acme(options: &Options) -> anyhow::Result<Option<AcmeConfig>> {
    let Some(email) = options.acme_email.clone() else {
        let has_others = [&options.acme_directory, &options.acme_eab_key_id].into_iter().any(Option::is_some)
            || [&options.acme_ca_file, &options.acme_eab_key_file, &options.acme_dns_file]
                .into_iter()
                .any(Option::is_some);
        ensure!(!has_others, "the other --acme options require --acme-email");
        return Ok(None);
    };
    let url = options.acme_directory.clone().unwrap_or_else(|| LETS_ENCRYPT.to_owned());
    let directory = Remote { url, ca: options.text("acme-ca-file", options.acme_ca_file.as_deref())?, address: None };
    directory.validate(&["https"]).map_err(|why| anyhow!("cannot use --acme-directory and --acme-ca-file: {why}"))?;
    let key = options.text("acme-eab-key-file", options.acme_eab_key_file.as_deref())?;
    let external_account = match (options.acme_eab_key_id.clone(), key) {
        (Some(id), Some(key)) => {
            Some(ExternalAccount::new(id, &key).map_err(|why| anyhow!("cannot use --acme-eab-key-file: {why}"))?)
        }
        (None, None) => None,
        _ => bail!("--acme-eab-key-id and --acme-eab-key-file require each other"),
    };
    let zones = options.text("acme-dns-file", options.acme_dns_file.as_deref())?;
    let dns = zones.map(|text| DnsZones::parse(&text).map_err(|why| anyhow!("cannot use --acme-dns-file: {why}")));
    Ok(Some(AcmeConfig { directory, email, external_account, dns: dns.transpose()?.unwrap_or_default() }))
}
