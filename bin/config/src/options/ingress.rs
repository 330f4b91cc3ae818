//! Options of automatic HTTPS.

use anyhow::{anyhow, ensure};
use corten_ingress_controller::AcmeConfig;
use corten_oidc::Remote;

use super::Options;

const LETS_ENCRYPT: &str = "https://acme-v02.api.letsencrypt.org/directory";

impl Options {
    /// Returns `None` if automatic HTTPS is off.
    pub fn acme(&self) -> anyhow::Result<Option<AcmeConfig>> {
        let Some(email) = self.acme_email.clone() else {
            let has_others = self.acme_directory.is_some() || self.acme_ca_file.is_some();
            ensure!(!has_others, "--acme-directory and --acme-ca-file require --acme-email");
            return Ok(None);
        };
        let url = self.acme_directory.clone().unwrap_or_else(|| LETS_ENCRYPT.to_owned());
        let directory = Remote { url, ca: self.text("acme-ca-file", self.acme_ca_file.as_deref())?, address: None };
        directory
            .validate(&["https"])
            .map_err(|why| anyhow!("cannot use --acme-directory and --acme-ca-file: {why}"))?;
        Ok(Some(AcmeConfig { directory, email }))
    }
}
