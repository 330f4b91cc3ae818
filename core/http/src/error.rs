//! Certificate errors, and the causes of a failed request.

use std::error::Error;
use std::sync::Arc;
use std::{fmt, io};

use jiff::Timestamp;

/// Why a server's certificate was rejected, in Go's wording, which users search for.
#[derive(Clone, PartialEq, Eq, thiserror::Error)]
pub enum CertificateError {
    /// It cannot be parsed.
    #[error("malformed certificate")]
    Malformed,
    /// It has expired or is not yet valid.
    #[error("certificate has expired or is not yet valid: current time {now} is {}", exceeded_limit(*.now, *.from, *.until))]
    NotCurrent {
        /// The time of the handshake.
        now: Timestamp,
        /// The start of its validity.
        from: Timestamp,
        /// The end of its validity.
        until: Timestamp,
    },
    /// It is for another host.
    #[error("{detail}")]
    WrongName {
        /// The name or address that the client connected to.
        expected: String,
        /// The certificate's actual value.
        detail: String,
    },
    /// It is not for servers.
    #[error("certificate specifies an incompatible key usage")]
    WrongUsage,
    /// No trusted CA issued it.
    #[error("certificate signed by unknown authority")]
    UnknownAuthority,
    /// Nothing is trusted, because the machine has no CA bundle.
    #[error("no CA certificates found on this machine: install the ca-certificates package")]
    NoAuthorities,
    /// Its chain breaks another rule, such as a name constraint.
    #[error("invalid certificate chain: {0}")]
    InvalidChain(String),
}

impl CertificateError {
    /// Finds the certificate error among the causes of a failed handshake or request.
    #[must_use]
    pub fn find<'a>(error: &'a (dyn Error + 'static)) -> Option<&'a Self> {
        causes(error).find_map(|cause| cause.downcast_ref())
    }
}

/// rustls displays a verifier's error with `Debug`.
impl fmt::Debug for CertificateError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl From<CertificateError> for rustls::Error {
    fn from(error: CertificateError) -> Self {
        rustls::CertificateError::Other(rustls::OtherError(Arc::new(error))).into()
    }
}

fn exceeded_limit(now: Timestamp, from: Timestamp, until: Timestamp) -> String {
    if now < from { format!("before {from}") } else { format!("after {until}") }
}

/// Describes a failed request and its causes on one line.
#[must_use]
pub fn describe(error: &(dyn Error + 'static)) -> String {
    causes(error).map(ToString::to_string).collect::<Vec<_>>().join(": ")
}

/// Returns `error` and its causes. Unlike [`Error::source`], it reaches the errors that `io::Error` and rustls wrap.
pub fn causes<'a>(error: &'a (dyn Error + 'static)) -> impl Iterator<Item = &'a (dyn Error + 'static)> {
    std::iter::successors(Some(innermost(error)), |&cause| cause.source().map(innermost))
}

fn innermost<'a>(error: &'a (dyn Error + 'static)) -> &'a (dyn Error + 'static) {
    if let Some(inner) = error.downcast_ref::<io::Error>().and_then(io::Error::get_ref) {
        return innermost(inner);
    }
    match error.downcast_ref() {
        Some(rustls::Error::InvalidCertificate(rustls::CertificateError::Other(other))) => &*other.0,
        _ => error,
    }
}
