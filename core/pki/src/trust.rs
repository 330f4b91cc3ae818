//! The CA certificate as a client sees it, and how a joining node comes to trust it.

use std::sync::Arc;

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::{WebPkiSupportedAlgorithms, verify_tls12_signature, verify_tls13_signature};
use rustls::{ClientConfig, DigitallySignedStruct, Error, SignatureScheme};
use rustls_pki_types::pem::PemObject;
use rustls_pki_types::{CertificateDer, ServerName, UnixTime};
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

/// Returns a TLS configuration that offers these ALPN protocols and accepts any certificate. The connection is
/// encrypted, but the server is not authenticated.
pub fn unverified_tls(protocols: &[&[u8]]) -> Result<Arc<ClientConfig>, PkiError> {
    let provider = tls::provider();
    let verifier = Arc::new(AnyServer(provider.signature_verification_algorithms));
    let mut config = ClientConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .map_err(PkiError::Tls)?
        .dangerous()
        .with_custom_certificate_verifier(verifier)
        .with_no_client_auth();
    config.alpn_protocols = protocols.iter().map(|protocol| protocol.to_vec()).collect();
    Ok(Arc::new(config))
}

#[derive(Debug)]
struct AnyServer(WebPkiSupportedAlgorithms);

impl ServerCertVerifier for AnyServer {
    fn verify_server_cert(
        &self,
        _end_entity: &CertificateDer<'_>,
        _intermediates: &[CertificateDer<'_>],
        _server_name: &ServerName<'_>,
        _ocsp_response: &[u8],
        _now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls12_signature(message, certificate, signature, &self.0)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls13_signature(message, certificate, signature, &self.0)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.0.supported_schemes()
    }
}
