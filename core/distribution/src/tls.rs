//! The TLS settings of a registry: trusted certificates and the client certificate.

use std::path::Path;
use std::sync::Arc;

use corten_http::{Authorities, Trust};
use rustls::crypto::ring;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{ClientConfig, InconsistentKeys};
use x509_parser::parse_x509_certificate;

use super::file::read_file;

/// TLS settings of one host.
#[derive(Clone, Debug, Default)]
pub(crate) struct Tls {
    /// Trusted in addition to the system's certificates.
    authorities: Vec<CertificateDer<'static>>,
    identity: Option<Arc<CertifiedKey>>,
    skip_verify: bool,
}

impl Tls {
    pub(crate) fn load(
        ca: Option<&Path>,
        cert: Option<&Path>,
        key: Option<&Path>,
        skip_verify: bool,
    ) -> Result<Self, String> {
        if cert.is_none() && key.is_some() {
            return Err("tls.key_file needs tls.cert_file".to_owned());
        }
        let authorities = ca.map(|path| certificates("ca_file", path)).transpose()?.unwrap_or_default();
        let identity = cert.map(|cert| identity(cert, key.unwrap_or(cert))).transpose()?.map(Arc::new);
        Ok(Self { authorities, identity, skip_verify })
    }

    /// Trusts another CA.
    pub(crate) fn trust(&mut self, authority: CertificateDer<'static>) {
        self.authorities.push(authority);
    }

    pub(crate) fn client_config(&self) -> ClientConfig {
        let trust = if self.skip_verify {
            Trust::Insecure
        } else if self.authorities.is_empty() {
            Trust::System
        } else {
            Trust::SystemAnd(Authorities::new(self.authorities.clone()))
        };
        let mut config = trust.tls_config(&[]);
        if let Some(identity) = self.identity.clone() {
            config.client_auth_cert_resolver = Arc::new(SingleCertAndKey::from(identity));
        }
        config
    }
}

fn read(key: &str, path: &Path) -> Result<Vec<u8>, String> {
    read_file(path).map_err(|error| format!("cannot read tls.{key} {}: {error}", path.display()))
}

fn certificates(key: &str, path: &Path) -> Result<Vec<CertificateDer<'static>>, String> {
    let pem = read(key, path)?;
    let found: Vec<_> = CertificateDer::pem_slice_iter(&pem).collect::<Result<_, _>>().unwrap_or_default();
    if !found.iter().any(|der| parse_x509_certificate(der).is_ok()) {
        return Err(format!("tls.{key} {} contains no PEM certificate, or a damaged one", path.display()));
    }
    Ok(found)
}

fn identity(cert: &Path, key: &Path) -> Result<CertifiedKey, String> {
    let chain = certificates("cert_file", cert)?;
    let der = PrivateKeyDer::from_pem_slice(&read("key_file", key)?).ok();
    let signer = der.and_then(|der| ring::sign::any_supported_type(&der).ok()).ok_or_else(|| {
        format!("{} contains no unencrypted RSA, ECDSA or Ed25519 key in PEM format: check tls.key_file", key.display())
    })?;
    let identity = CertifiedKey::new(chain, signer);
    // Leave other errors to the server: rustls cannot parse the X.509 v1 certificates that many servers accept.
    if identity.keys_match() == Err(InconsistentKeys::KeyMismatch.into()) {
        return Err(format!("tls.key_file {} does not match tls.cert_file {}", key.display(), cert.display()));
    }
    Ok(identity)
}
