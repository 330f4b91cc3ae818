//! The TLS options of an external etcd.

use std::path::Path;
use std::sync::Arc;

use anyhow::{Context, ensure};
use corten_config::Options;
use corten_http::{Authorities, Trust};
use corten_store::Endpoint;
use rustls::ClientConfig;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::sign::{CertifiedKey, SingleCertAndKey};

/// Loads the TLS configuration for the external etcd, if it needs one.
pub fn datastore_tls(options: &Options) -> anyhow::Result<Option<Arc<ClientConfig>>> {
    if !options.datastore_endpoint.iter().any(Endpoint::is_tls) {
        return Ok(None);
    }
    let trust = match &options.datastore_cafile {
        Some(path) => Trust::Only(Authorities::new(certificates("--datastore-cafile", path)?)),
        None => Trust::System,
    };
    let mut config = trust.tls_config(&[b"h2"]);
    if let Some((chain, key)) = options.datastore_certfile.as_ref().zip(options.datastore_keyfile.as_ref()) {
        let unusable = || format!("--datastore-keyfile {} is not the PEM key of the certificate", key.display());
        let key = PrivateKeyDer::from_pem_file(key).with_context(unusable)?;
        let chain = certificates("--datastore-certfile", chain)?;
        let certified = CertifiedKey::from_der(chain, key, config.crypto_provider()).with_context(unusable)?;
        config.client_auth_cert_resolver = Arc::new(SingleCertAndKey::from(certified));
    }
    Ok(Some(Arc::new(config)))
}

fn certificates(option: &str, path: &Path) -> anyhow::Result<Vec<CertificateDer<'static>>> {
    let read = || {
        let all: Vec<CertificateDer> = CertificateDer::pem_file_iter(path)?.collect::<Result<_, _>>()?;
        ensure!(!all.is_empty(), "it has no PEM certificate");
        Ok(all)
    };
    read().with_context(|| format!("cannot use {option} {}", path.display()))
}
