//! TLS configurations for webhooks and extension API servers.

use std::io;
use std::sync::Arc;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use corten_http::{Authorities, CertificateError};
use rustls::client::Resumption;
use rustls::{ClientConfig, Error};
use serde_json::Value;

use super::{CallError, Destination};

/// Which certificates a server may present.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Trust {
    /// Those under a `caBundle`: PEM in base64.
    Bundle(Arc<str>),
    /// Those under the machine's roots.
    System,
    /// Any.
    Insecure,
}

impl Trust {
    /// Reads `caBundle` and `insecureSkipTLSVerify` of a WebhookClientConfig or an APIServiceSpec.
    pub(crate) fn from_json(config: &Value) -> Self {
        match config["caBundle"].as_str().filter(|bundle| !bundle.is_empty()) {
            Some(bundle) => Self::Bundle(bundle.into()),
            None if config["insecureSkipTLSVerify"] == true => Self::Insecure,
            None => Self::System,
        }
    }
}

pub(super) fn config(destination: &Destination) -> Result<Arc<ClientConfig>, CallError> {
    let trust = match &destination.trust {
        Trust::Bundle(bundle) => corten_http::Trust::Only(parse_bundle(bundle)?),
        Trust::System => corten_http::Trust::System,
        Trust::Insecure => corten_http::Trust::Insecure,
    };
    // With HTTP/2, all requests would share one connection, and upgrades would be impossible.
    let mut config = trust.tls_config(&[b"http/1.1"]);
    if let Some(certificate) = &destination.client_certificate {
        config.client_auth_cert_resolver = Arc::clone(certificate);
    }
    // A resumed session would keep the identity of a certificate that has since been replaced.
    config.resumption = Resumption::disabled();
    Ok(Arc::new(config))
}

fn parse_bundle(bundle: &str) -> Result<Authorities, CallError> {
    Authorities::from_pem(&STANDARD.decode(bundle).unwrap_or_default())
        .map_err(|_| CallError::new("unable to load root certificates: unable to parse bytes as PEM block"))
}

/// Describes a failed handshake.
pub(super) fn handshake_error(error: &io::Error) -> CallError {
    if let Some(why) = CertificateError::find(error) {
        return CallError::new(format!("tls: failed to verify certificate: x509: {why}"));
    }
    CallError::new(match error.get_ref().and_then(|inner| inner.downcast_ref::<Error>()) {
        Some(Error::InvalidMessage(_)) => "tls: first record does not look like a TLS handshake".to_owned(),
        Some(error) => format!("tls: {error}"),
        None if error.kind() == io::ErrorKind::UnexpectedEof => "EOF".to_owned(),
        None => error.to_string(),
    })
}
