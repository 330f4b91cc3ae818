//! A certificate that can be replaced while TLS configurations use it.

use std::sync::Arc;

use parking_lot::RwLock;
use rustls::crypto::ring::sign::any_ecdsa_type;
use rustls::sign::CertifiedKey;
use rustls_pki_types::pem::PemObject;
use rustls_pki_types::{CertificateDer, PrivateKeyDer};

use super::{Credentials, PkiError, bundle};

/// The current certificate; TLS configurations that hold it see its renewal.
pub(super) struct ReloadableCert(RwLock<(Credentials, Arc<CertifiedKey>)>);

impl ReloadableCert {
    pub(super) fn new(credentials: Credentials) -> Result<Arc<Self>, PkiError> {
        let key = certified_key(&credentials)?;
        Ok(Arc::new(Self(RwLock::new((credentials, key)))))
    }

    /// Replaces the credentials used for new connections.
    pub(super) fn replace(&self, credentials: Credentials) -> Result<(), PkiError> {
        let key = certified_key(&credentials)?;
        *self.0.write() = (credentials, key);
        Ok(())
    }

    pub(super) fn credentials(&self) -> Credentials {
        self.0.read().0.clone()
    }

    /// The key to present.
    pub(super) fn key(&self) -> Arc<CertifiedKey> {
        Arc::clone(&self.0.read().1)
    }
}

impl std::fmt::Debug for ReloadableCert {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("ReloadableCert")
    }
}

fn certified_key(credentials: &Credentials) -> Result<Arc<CertifiedKey>, PkiError> {
    let general = |error: rustls_pki_types::pem::Error| PkiError::Tls(rustls::Error::General(error.to_string()));
    let certificate = CertificateDer::from_pem_slice(credentials.certificate.as_bytes()).map_err(general)?;
    let key = PrivateKeyDer::from_pem_slice(credentials.key.as_bytes()).map_err(general)?;
    let key = any_ecdsa_type(&key).map_err(PkiError::Tls)?;
    let intermediates = bundle::decode(&credentials.certificate).into_iter().skip(1);
    Ok(Arc::new(CertifiedKey::new([certificate].into_iter().chain(intermediates).collect(), key)))
}
