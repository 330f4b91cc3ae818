//! The user and the generation of a client certificate. The generation is in the serial number, which the requester
//! cannot choose.

use x509_parser::pem::parse_x509_pem;
use x509_parser::prelude::{FromDer, X509Certificate, X509CertificationRequest, X509Name};

use crate::Generation;

/// The start of a serial number that has a generation. DER and the signer leave its first byte unchanged.
const MARKER: &[u8] = b"Gen1";

/// The subject of a client certificate.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Holder {
    /// The user name.
    pub name: String,
    /// The organizations.
    pub groups: Vec<String>,
    /// `None` if the name had never been revoked.
    pub generation: Option<Generation>,
}

impl Holder {
    /// Reads a certificate without verifying it.
    #[must_use]
    pub fn from_der(der: &[u8]) -> Option<Self> {
        let (_, certificate) = X509Certificate::from_der(der).ok()?;
        let groups = certificate.subject().iter_organization().filter_map(|group| group.as_str().ok());
        let generation = certificate.raw_serial().strip_prefix(MARKER).and_then(<[u8]>::first_chunk);
        Some(Self {
            name: common_name(certificate.subject())?,
            groups: groups.map(str::to_owned).collect(),
            generation: generation.copied().map(Generation),
        })
    }

    /// Like [`Self::from_der`].
    #[must_use]
    pub fn from_pem(pem: &str) -> Option<Self> {
        Self::from_der(&parse_x509_pem(pem.as_bytes()).ok()?.1.contents)
    }
}

/// Returns the user name in a PEM certificate request.
#[must_use]
pub fn requested_user(pem: &[u8]) -> Option<String> {
    let (_, block) = parse_x509_pem(pem).ok()?;
    let (_, request) = X509CertificationRequest::from_der(&block.contents).ok()?;
    common_name(&request.certification_request_info.subject)
}

/// Puts a generation into a random serial number.
#[must_use]
pub fn serial(generation: Generation, mut random: [u8; 16]) -> [u8; 16] {
    let start = [MARKER, &generation.0].concat();
    random[..start.len()].copy_from_slice(&start);
    random
}

/// Of several common names, the last counts, because the approval of a request checks that one.
fn common_name(subject: &X509Name<'_>) -> Option<String> {
    subject.iter_common_name().filter_map(|name| name.as_str().ok()).last().map(str::to_owned)
}
