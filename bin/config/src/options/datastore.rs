//! The options of the store.

use std::path::Path;
use std::sync::Arc;

use anyhow::{Context, bail, ensure};
use corten_http::{Authorities, Trust};
use corten_store::Endpoint;
use rustls::ClientConfig;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::sign::{CertifiedKey, SingleCertAndKey};

use super::Options;

impl Options {
    /// Whether the data is in an external etcd.
    #[must_use]
    pub fn uses_external_etcd(&self) -> bool {
        !self.datastore_endpoint.is_empty()
    }

    /// Returns the TLS files that are given, with their options.
    pub fn datastore_files(&self) -> impl Iterator<Item = (&'static str, &Path)> {
        let all = [&self.datastore_cafile, &self.datastore_certfile, &self.datastore_keyfile];
        let names = ["datastore-cafile", "datastore-certfile", "datastore-keyfile"];
        names.into_iter().zip(all).filter_map(|(name, path)| Some((name, path.as_deref()?)))
    }

    /// Checks that the store's options fit together.
    pub(super) fn check_datastore(&self) -> anyhow::Result<()> {
        if let Some((name, _)) =
            self.datastore_files().next().filter(|_| !self.datastore_endpoint.iter().any(Endpoint::is_tls))
        {
            bail!("--{name} needs a --datastore-endpoint with https: add one, or `--forget {name}`");
        }
        ensure!(
            self.datastore_certfile.is_some() == self.datastore_keyfile.is_some(),
            "--datastore-certfile and --datastore-keyfile must be given together"
        );
        ensure!(
            self.etcd_listen.is_none() || !self.uses_external_etcd(),
            "--etcd-listen serves the built-in store: with --datastore-endpoint, use that etcd directly"
        );
        Ok(())
    }

    /// Loads the TLS configuration for the external etcd, if it needs one.
    pub fn datastore_tls(&self) -> anyhow::Result<Option<Arc<ClientConfig>>> {
        if !self.datastore_endpoint.iter().any(Endpoint::is_tls) {
            return Ok(None);
        }
        let trust = match &self.datastore_cafile {
            Some(path) => Trust::Only(Authorities::new(certificates("--datastore-cafile", path)?)),
            None => Trust::System,
        };
        let mut config = trust.tls_config(&[b"h2"]);
        if let Some((chain, key)) = self.datastore_certfile.as_ref().zip(self.datastore_keyfile.as_ref()) {
            let unusable = || format!("--datastore-keyfile {} is not the PEM key of the certificate", key.display());
            let key = PrivateKeyDer::from_pem_file(key).with_context(unusable)?;
            let chain = certificates("--datastore-certfile", chain)?;
            let certified = CertifiedKey::from_der(chain, key, config.crypto_provider()).with_context(unusable)?;
            config.client_auth_cert_resolver = Arc::new(SingleCertAndKey::from(certified));
        }
        Ok(Some(Arc::new(config)))
    }
}

fn certificates(option: &str, path: &Path) -> anyhow::Result<Vec<CertificateDer<'static>>> {
    let read = || {
        let all: Vec<CertificateDer> = CertificateDer::pem_file_iter(path)?.collect::<Result<_, _>>()?;
        ensure!(!all.is_empty(), "it has no PEM certificate");
        Ok(all)
    };
    read().with_context(|| format!("cannot use {option} {}", path.display()))
}
