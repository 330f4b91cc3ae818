//! PEM texts with several certificates.

use rustls_pki_types::CertificateDer;
use rustls_pki_types::pem::PemObject;
use sha2::{Digest, Sha256};
use x509_parser::parse_x509_certificate;

const END: &str = "-----END CERTIFICATE-----";

/// Returns each certificate as PEM.
pub(super) fn split(pem: &str) -> impl Iterator<Item = &str> {
    pem.split_inclusive(END).filter(|block| block.ends_with(END)).map(str::trim)
}

/// Concatenates PEM texts.
pub(super) fn join<'a>(texts: impl IntoIterator<Item = &'a str>) -> String {
    texts.into_iter().flat_map(split).flat_map(|block| [block, "\n"]).collect()
}

/// Returns the certificates up to the first invalid one.
pub(super) fn decode(pem: &str) -> Vec<CertificateDer<'static>> {
    CertificateDer::pem_slice_iter(pem.as_bytes()).map_while(Result::ok).collect()
}

/// Returns the SHA-256 of the first certificate's public key, which a backdated copy shares.
pub(super) fn key_digest(pem: &str) -> Option<String> {
    let der = CertificateDer::from_pem_slice(pem.as_bytes()).ok()?;
    let (_, parsed) = parse_x509_certificate(&der).ok()?;
    Some(hex::encode(Sha256::digest(parsed.public_key().raw)))
}
