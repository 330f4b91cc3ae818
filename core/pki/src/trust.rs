//! The CA certificate as a client sees it, and how a joining node comes to trust it.

use std::sync::Arc;

use rustls::{ClientConfig, Error};
use rustls_pki_types::CertificateDer;
use rustls_pki_types::pem::PemObject;
use sha2::{Digest, Sha256};

use super::live::ReloadableCert;
use super::{Credentials, PkiError, tls};

/// The certificate of a cluster's CA.
#[derive(Clone, Debug, Eq)]
pub struct ClusterCa {
    pub(super) der: CertificateDer<'static>,
    pub(super) pem: String,
}

/// A backdated copy that follows the certificate does not make it another CA.
impl PartialEq for ClusterCa {
    fn eq(&self, other: &Self) -> bool {
        self.der == other.der
    }
}

impl ClusterCa {
    /// Parses a PEM certificate. Only the first certificate of the text is trusted.
    pub fn parse(pem: String) -> Result<Self, PkiError> {
        let der = CertificateDer::from_pem_slice(pem.as_bytes())
            .map_err(|error| PkiError::Tls(Error::General(format!("invalid CA certificate: {error}"))))?;
        Ok(Self { der, pem })
    }

    /// Returns the certificate as PEM.
    #[must_use]
    pub fn pem(&self) -> &str {
        &self.pem
    }

    /// Returns the SHA-256 fingerprint of the certificate, in hexadecimal.
    #[must_use]
    pub fn fingerprint(&self) -> String {
        hex::encode(Sha256::digest(&self.der))
    }

    /// Returns a TLS configuration for HTTP/2 connections to the API server, with a client certificate if one is given.
    pub fn api_tls(&self, client: Option<Credentials>) -> Result<Arc<ClientConfig>, PkiError> {
        tls::client(&self.der, client.map(ReloadableCert::new).transpose()?, tls::HTTP2)
    }
}
