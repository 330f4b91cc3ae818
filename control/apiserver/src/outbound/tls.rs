//! Verification of a server's certificate.
//!
//! Operators test their certificates against Go, which accepts two things that webpki rejects: a serving certificate
//! that is itself in the CA bundle, and one that has `CA:TRUE`.

use std::io;
use std::sync::Arc;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{Resumption, verify_server_cert_signed_by_trust_anchor, verify_server_name};
use rustls::crypto::{WebPkiSupportedAlgorithms, verify_tls12_signature, verify_tls13_signature};
use rustls::server::ParsedCertificate;
use rustls::{CertificateError, ClientConfig, DigitallySignedStruct, Error, RootCertStore, SignatureScheme};
use rustls_pki_types::pem::PemObject;
use rustls_pki_types::{CertificateDer, ServerName, UnixTime};
use serde_json::Value;
use x509_parser::prelude::{ASN1Time, GeneralName, X509Certificate};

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

pub(super) async fn config(destination: &Destination) -> Result<Arc<ClientConfig>, CallError> {
    let mut config = match &destination.trust {
        Trust::Bundle(bundle) => verifying(parse_bundle(bundle)?)?,
        Trust::System => verifying(
            corten_base::blocking(|| rustls_native_certs::load_native_certs().certs).await.unwrap_or_default(),
        )?,
        Trust::Insecure => {
            let config = corten_pki::unverified_tls(&[]).map_err(|error| CallError::new(corten_base::chain(&error)))?;
            Arc::unwrap_or_clone(config)
        }
    };
    if let Some(certificate) = &destination.client_certificate {
        config.client_auth_cert_resolver = Arc::clone(certificate);
    }
    // With HTTP/2, all requests would share one connection, and upgrades would be impossible.
    config.alpn_protocols = vec![b"http/1.1".to_vec()];
    // A resumed session would keep the identity of a certificate that has since been replaced.
    config.resumption = Resumption::disabled();
    Ok(Arc::new(config))
}

fn parse_bundle(bundle: &str) -> Result<Vec<CertificateDer<'static>>, CallError> {
    let pem = STANDARD.decode(bundle).unwrap_or_default();
    let certificates: Vec<_> = CertificateDer::pem_slice_iter(&pem).flatten().collect();
    if certificates.is_empty() {
        return Err(CallError::new("unable to load root certificates: unable to parse bytes as PEM block"));
    }
    Ok(certificates)
}

fn verifying(trusted: Vec<CertificateDer<'static>>) -> Result<ClientConfig, CallError> {
    let provider = Arc::new(rustls::crypto::ring::default_provider());
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(trusted.iter().cloned());
    let verifier = Verifier { trusted, roots, algorithms: provider.signature_verification_algorithms };
    Ok(ClientConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .map_err(|error| CallError::new(error.to_string()))?
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(verifier))
        .with_no_client_auth())
}

/// Describes a failed handshake.
pub(super) fn handshake_error(error: &io::Error) -> CallError {
    CallError::new(match error.get_ref().and_then(|inner| inner.downcast_ref::<Error>()) {
        Some(Error::InvalidCertificate(CertificateError::Other(why))) => {
            format!("tls: failed to verify certificate: x509: {why}")
        }
        Some(Error::InvalidMessage(_)) => "tls: first record does not look like a TLS handshake".to_owned(),
        Some(error) => format!("tls: {error}"),
        None if error.kind() == io::ErrorKind::UnexpectedEof => "EOF".to_owned(),
        None => error.to_string(),
    })
}

#[derive(Debug)]
struct Verifier {
    trusted: Vec<CertificateDer<'static>>,
    roots: RootCertStore,
    algorithms: WebPkiSupportedAlgorithms,
}

impl Verifier {
    fn verify(
        &self,
        der: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        now: UnixTime,
    ) -> Result<(), String> {
        let leaf = parse(der).ok_or("malformed certificate")?;
        let time = ASN1Time::from_timestamp(now.as_secs().cast_signed()).map_err(|error| error.to_string())?;
        check_validity(&leaf, time)?;
        let parsed = ParsedCertificate::try_from(der).map_err(|error| match leaf.subject_alternative_name() {
            Ok(None) => wrong_name(&leaf, name),
            _ => error.to_string(),
        })?;
        verify_server_name(&parsed, name).map_err(|_| wrong_name(&leaf, name))?;
        let usage = leaf.extended_key_usage().map_err(|error| error.to_string())?;
        if usage.is_some_and(|usage| !usage.value.server_auth && !usage.value.any) {
            return Err("certificate specifies an incompatible key usage".to_owned());
        }
        if self.trusted.iter().any(|trusted| trusted == der) || (leaf.is_ca() && self.has_trusted_issuer(&leaf, time)) {
            return Ok(());
        }
        let chain =
            verify_server_cert_signed_by_trust_anchor(&parsed, &self.roots, intermediates, now, self.algorithms.all);
        match chain {
            Ok(()) => Ok(()),
            Err(Error::InvalidCertificate(why))
                if !leaf.is_ca()
                    && !matches!(why, CertificateError::UnknownIssuer | CertificateError::BadSignature) =>
            {
                Err(format!("invalid certificate chain: {why}"))
            }
            Err(_) => Err("certificate signed by unknown authority".to_owned()),
        }
    }

    /// Whether a trusted CA signed `leaf` directly. A CA with name constraints is left to webpki.
    fn has_trusted_issuer(&self, leaf: &X509Certificate<'_>, time: ASN1Time) -> bool {
        let is_sha1 = leaf.signature_algorithm.algorithm == x509_parser::oid_registry::OID_PKCS1_SHA1WITHRSA;
        let is_issuer = |issuer: X509Certificate<'_>| {
            issuer.subject().as_raw() == leaf.issuer().as_raw()
                && issuer.is_ca()
                && issuer.validity().is_valid_at(time)
                && matches!(issuer.name_constraints(), Ok(None))
                && leaf.verify_signature(Some(issuer.public_key())).is_ok()
        };
        !is_sha1 && self.trusted.iter().filter_map(parse).any(is_issuer)
    }
}

fn parse<'a>(der: &'a CertificateDer<'_>) -> Option<X509Certificate<'a>> {
    x509_parser::parse_x509_certificate(der).ok().map(|(_, certificate)| certificate)
}

fn check_validity(leaf: &X509Certificate<'_>, now: ASN1Time) -> Result<(), String> {
    let show = |time: ASN1Time| corten_base::Timestamp::from_second(time.timestamp()).unwrap_or_default();
    let (relation, limit) = match leaf.validity() {
        validity if now < validity.not_before => ("before", validity.not_before),
        validity if now > validity.not_after => ("after", validity.not_after),
        _ => return Ok(()),
    };
    Err(format!(
        "certificate has expired or is not yet valid: current time {} is {relation} {}",
        show(now),
        show(limit)
    ))
}

fn wrong_name(leaf: &X509Certificate<'_>, name: &ServerName<'_>) -> String {
    let extension = leaf.subject_alternative_name().ok().flatten();
    let names = extension.iter().flat_map(|extension| &extension.value.general_names);
    let dns_names: Vec<&str> =
        names.filter_map(|name| if let GeneralName::DNSName(name) = name { Some(*name) } else { None }).collect();
    let expected = name.to_str();
    if matches!(name, ServerName::IpAddress(_)) {
        format!("cannot validate certificate for {expected} because it doesn't contain that IP SAN")
    } else if !dns_names.is_empty() {
        format!("certificate is valid for {}, not {expected}", dns_names.join(", "))
    } else if leaf.subject().iter_common_name().any(|common| common.as_str() == Ok(&expected)) {
        "certificate relies on legacy Common Name field, use SANs instead".to_owned()
    } else {
        format!("certificate is not valid for any names, but wanted to match {expected}")
    }
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        server_name: &ServerName<'_>,
        _ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        match self.verify(end_entity, intermediates, server_name, now) {
            Ok(()) => Ok(ServerCertVerified::assertion()),
            Err(why) => Err(CertificateError::Other(rustls::OtherError(Arc::new(CallError::new(why)))).into()),
        }
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls12_signature(message, certificate, signature, &self.algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls13_signature(message, certificate, signature, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}
