//! Which certificates a server may present.

use std::sync::Arc;

use rustls::RootCertStore;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;

/// The certificates that a client trusts.
#[derive(Clone, Debug)]
pub enum Trust {
    /// The machine's CAs.
    System,
    /// The machine's CAs, and these.
    SystemAnd(Authorities),
    /// Only these.
    Only(Authorities),
    /// Any certificate. The connection is encrypted, but the server is not authenticated.
    Insecure,
}

/// A CA bundle: certificates of CAs, or of servers themselves. Clones share them.
#[derive(Clone, Debug)]
pub struct Authorities {
    certificates: Arc<[CertificateDer<'static>]>,
    roots: Arc<RootCertStore>,
}

/// A CA bundle has nothing to trust.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the CA bundle contains no PEM certificate")]
pub struct NoCertificates;

impl Authorities {
    /// Creates a bundle. Malformed certificates have no effect.
    #[must_use]
    pub fn new(certificates: Vec<CertificateDer<'static>>) -> Self {
        let mut roots = RootCertStore::empty();
        roots.add_parsable_certificates(certificates.iter().map(|der| CertificateDer::from(der.as_ref())));
        Self { certificates: certificates.into(), roots: Arc::new(roots) }
    }

    /// Parses a bundle. Like Go, it skips whatever is not a certificate.
    pub fn from_pem(pem: &[u8]) -> Result<Self, NoCertificates> {
        let authorities = Self::new(CertificateDer::pem_slice_iter(pem).flatten().collect());
        if authorities.roots.is_empty() { Err(NoCertificates) } else { Ok(authorities) }
    }

    pub(crate) fn certificates(&self) -> &[CertificateDer<'static>] {
        &self.certificates
    }

    pub(crate) fn roots(&self) -> &RootCertStore {
        &self.roots
    }
}
