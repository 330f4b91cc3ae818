//! The key of an attachment. The record has its certificate, so the peer needs neither a CA nor a correct clock.

use std::io;
use std::sync::Arc;

use base64::prelude::{BASE64_STANDARD, Engine};
use rcgen::{CertificateParams, KeyPair, PKCS_ECDSA_P256_SHA256};
use rustls::server::WebPkiClientVerifier;
use rustls::{CipherSuite, ClientConfig, RootCertStore, ServerConfig};
use rustls_pki_types::{CertificateDer, PrivateKeyDer, PrivatePkcs8KeyDer};
use serde::{Deserialize, Serialize};

/// The name in every certificate.
pub(crate) const NAME: &str = "replica";

/// Both parts are in DER and Base64.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct Identity {
    pub(crate) certificate: String,
    key: String,
}

impl Identity {
    pub(crate) fn generate() -> io::Result<Self> {
        let key = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256).map_err(io::Error::other)?;
        let params = CertificateParams::new([NAME.to_owned()]).map_err(io::Error::other)?;
        let certificate = BASE64_STANDARD.encode(params.self_signed(&key).map_err(io::Error::other)?.der());
        Ok(Self { certificate, key: BASE64_STANDARD.encode(key.serialize_der()) })
    }

    /// Returns the configurations that accept only the peer with this certificate.
    pub(crate) fn tls(&self, peer: &str) -> io::Result<(ClientConfig, ServerConfig)> {
        self.configure(peer).map_err(io::Error::other)
    }

    fn configure(&self, peer: &str) -> Result<(ClientConfig, ServerConfig), Box<dyn std::error::Error + Send + Sync>> {
        let mut roots = RootCertStore::empty();
        roots.add(BASE64_STANDARD.decode(peer)?.into())?;
        let mut provider = corten_base::crypto_provider();
        // In software, as on a Raspberry Pi 4, ChaCha20 is several times faster than AES.
        provider
            .cipher_suites
            .retain(|suite| has_aes() || suite.suite() == CipherSuite::TLS13_CHACHA20_POLY1305_SHA256);
        let (roots, provider) = (Arc::new(roots), Arc::new(provider));
        let chain = vec![CertificateDer::from(BASE64_STANDARD.decode(&self.certificate)?)];
        let key = PrivateKeyDer::from(PrivatePkcs8KeyDer::from(BASE64_STANDARD.decode(&self.key)?));
        let versions = [&rustls::version::TLS13];
        let verifier =
            WebPkiClientVerifier::builder_with_provider(Arc::clone(&roots), Arc::clone(&provider)).build()?;
        let client = ClientConfig::builder_with_provider(Arc::clone(&provider)).with_protocol_versions(&versions)?;
        let client = client.with_root_certificates(roots).with_client_auth_cert(chain.clone(), key.clone_key())?;
        let server = ServerConfig::builder_with_provider(provider).with_protocol_versions(&versions)?;
        let mut server = server.with_client_cert_verifier(verifier).with_single_cert(chain, key)?;
        server.send_tls13_tickets = 0;
        Ok((client, server))
    }
}

/// Whether the processor has instructions for AES.
fn has_aes() -> bool {
    #[cfg(target_arch = "x86_64")]
    return std::arch::is_x86_feature_detected!("aes");
    #[cfg(target_arch = "aarch64")]
    return std::arch::is_aarch64_feature_detected!("aes");
    #[cfg(not(any(target_arch = "x86_64", target_arch = "aarch64")))]
    false
}
