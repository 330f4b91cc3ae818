//! The CA certificate as a client sees it, and how a joining node comes to trust it.

use rustls::Error;
use rustls_pki_types::CertificateDer;
use rustls_pki_types::pem::PemObject;
use sha2::{Digest, Sha256};
use x509_parser::parse_x509_certificate;

use super::{PkiError, bundle};

/// The certificate of a cluster's CA.
#[derive(Clone, Debug, Eq)]
pub struct ClusterCa {
    pub(super) der: CertificateDer<'static>,
    /// The further certificates that are trusted during a rotation.
    pub(super) others: Vec<CertificateDer<'static>>,
    pem: String,
}

/// A backdated copy that follows the certificate does not make it another CA.
impl PartialEq for ClusterCa {
    fn eq(&self, other: &Self) -> bool {
        self.der == other.der && self.others == other.others
    }
}

impl ClusterCa {
    /// Parses a PEM certificate. Only the first certificate of the text is trusted.
    pub fn parse(pem: String) -> Result<Self, PkiError> {
        let der = CertificateDer::from_pem_slice(pem.as_bytes())
            .map_err(|error| PkiError::Tls(Error::General(format!("invalid CA certificate: {error}"))))?;
        Ok(Self { der, others: Vec::new(), pem })
    }

    /// Like [`Self::parse`], but trusts all certificates. The text must come from a verified source.
    pub fn parse_bundle(pem: String) -> Result<Self, PkiError> {
        let others = bundle::decode(&pem).into_iter().skip(1).collect();
        Ok(Self { others, ..Self::parse(pem)? })
    }

    /// Returns the CA with this fingerprint, and its backdated copy, from an unverified text.
    #[must_use]
    pub fn find(pem: &str, fingerprint: &str) -> Option<Self> {
        let mut all = bundle::split(pem).filter_map(|block| Self::parse(block.to_owned()).ok());
        let found = all.find(|ca| ca.fingerprint() == fingerprint)?;
        let copies: Vec<Self> = all
            .filter(|copy| {
                bundle::key_digest(&copy.pem) == bundle::key_digest(&found.pem) && found.has_signed(&copy.der)
            })
            .collect();
        Self::parse(bundle::join([&found].into_iter().chain(&copies).map(Self::pem))).ok()
    }

    /// Whether the first CA has signed a DER certificate.
    #[must_use]
    pub fn has_signed(&self, certificate: &[u8]) -> bool {
        let parsed = parse_x509_certificate(&self.der).ok().zip(parse_x509_certificate(certificate).ok());
        parsed.is_some_and(|((_, ca), (_, certificate))| certificate.verify_signature(Some(ca.public_key())).is_ok())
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
}
