//! A node's certificates, without the CA key.

use std::sync::Arc;

use rustls_pki_types::CertificateDer;
use rustls_pki_types::pem::PemObject;

use super::live::ReloadableCert;
use super::{Credentials, PkiError, tls};

/// The CA certificate and the serving certificate of a node.
#[derive(Clone)]
pub struct NodePki {
    pub(super) ca: CertificateDer<'static>,
    pub(super) ca_pem: String,
    pub(super) serving: Arc<ReloadableCert>,
}

impl NodePki {
    /// Uses a CA certificate and a serving certificate that were issued elsewhere.
    pub fn new(ca_pem: String, serving: Credentials) -> Result<Self, PkiError> {
        let ca = CertificateDer::from_pem_slice(ca_pem.as_bytes())
            .map_err(|error| PkiError::Tls(rustls::Error::General(format!("invalid CA certificate: {error}"))))?;
        Ok(Self { ca, ca_pem, serving: ReloadableCert::new(serving)? })
    }

    /// Returns the CA certificate as PEM.
    #[must_use]
    pub fn ca_pem(&self) -> &str {
        &self.ca_pem
    }

    /// Returns the kubelet's TLS configuration. A client certificate is optional, but must be issued by the CA.
    pub fn kubelet_tls(&self) -> Result<Arc<rustls::ServerConfig>, PkiError> {
        tls::kubelet(&self.ca, Arc::clone(&self.serving))
    }
}
