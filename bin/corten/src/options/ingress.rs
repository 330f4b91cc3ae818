//! Options of the ingress proxy and of automatic HTTPS.

use std::net::IpAddr;
use std::path::PathBuf;

use anyhow::{anyhow, ensure};
use corten_ingress_controller::AcmeConfig;
use corten_oidc::Remote;
use ipnet::IpNet;

/// The names of all options in [`IngressArguments`]. They are saved, and apply only to servers.
pub(crate) const INGRESS_OPTIONS: [&str; 4] =
    ["acme-email", "acme-directory", "acme-ca-file", "ingress-trusted-proxies"];
const LETS_ENCRYPT: &str = "https://acme-v02.api.letsencrypt.org/directory";

#[derive(clap::Args)]
#[command(next_help_heading = "Ingress")]
pub(crate) struct IngressArguments {
    /// Enable automatic HTTPS with this contact address, and accept the ACME server's terms of service
    #[arg(long, value_name = "ADDRESS", value_parser = email)]
    acme_email: Option<String>,
    /// Directory URL of the ACME server [default: that of Let's Encrypt]
    #[arg(long, value_name = "URL")]
    acme_directory: Option<String>,
    /// CA certificates of the ACME server [default: the system's]
    #[arg(long, value_name = "FILE")]
    acme_ca_file: Option<PathBuf>,
    /// Load balancers in front of the nodes, whose X-Forwarded-For and X-Forwarded-Proto headers are believed
    #[arg(long, value_name = "CIDRS", value_delimiter = ',', value_parser = network)]
    pub(super) ingress_trusted_proxies: Vec<IpNet>,
}

impl IngressArguments {
    /// Returns `None` if automatic HTTPS is off.
    pub(crate) fn acme(&self) -> anyhow::Result<Option<AcmeConfig>> {
        let Some(email) = self.acme_email.clone() else {
            let has_others = self.acme_directory.is_some() || self.acme_ca_file.is_some();
            ensure!(!has_others, "--acme-directory and --acme-ca-file require --acme-email");
            return Ok(None);
        };
        let url = self.acme_directory.clone().unwrap_or_else(|| LETS_ENCRYPT.to_owned());
        let directory =
            Remote { url, ca: super::read_text("acme-ca-file", self.acme_ca_file.as_deref())?, address: None };
        directory
            .validate(&["https"])
            .map_err(|why| anyhow!("cannot use --acme-directory and --acme-ca-file: {why}"))?;
        Ok(Some(AcmeConfig { directory, email }))
    }
}

fn email(text: &str) -> Result<String, &'static str> {
    let is_valid = text.split_once('@').is_some_and(|(user, domain)| !user.is_empty() && domain.contains('.'));
    if is_valid && !text.contains([' ', ',', ':']) { Ok(text.to_owned()) } else { Err("expected one email address") }
}

fn network(text: &str) -> Result<IpNet, &'static str> {
    let text = text.trim();
    text.parse().or_else(|_| text.parse::<IpAddr>().map(Into::into)).map_err(|_| "expected an address or a CIDR")
}
