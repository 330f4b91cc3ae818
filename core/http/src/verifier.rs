//! Verifies a server's certificate.
//!
//! Go accepts two things that webpki rejects, and so does this: a certificate that is itself in the CA bundle, and one
//! with `CA:TRUE`, which is the default of `openssl req -x509`.

use std::net::IpAddr;
use std::sync::Arc;

use jiff::Timestamp;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{verify_server_cert_signed_by_trust_anchor, verify_server_name};
use rustls::crypto::{WebPkiSupportedAlgorithms, verify_tls12_signature, verify_tls13_signature};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::{ClientConfig, DigitallySignedStruct, Error, SignatureScheme};
use x509_parser::prelude::{GeneralName, X509Certificate};

use crate::{Authorities, CertificateError, Trust, system};

impl Trust {
    /// Returns a TLS configuration that offers these ALPN protocols. It reads no file until a handshake needs one.
    ///
    /// To present a client certificate, set `client_auth_cert_resolver`.
    #[must_use]
    pub fn tls_config(self, protocols: &[&[u8]]) -> ClientConfig {
        let provider = Arc::new(corten_base::crypto_provider());
        let verifier = Verifier { trust: self, algorithms: provider.signature_verification_algorithms };
        let mut config = ClientConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()
            .expect("ring supports the default protocol versions")
            .dangerous()
            .with_custom_certificate_verifier(Arc::new(verifier))
            .with_no_client_auth();
        config.alpn_protocols = protocols.iter().map(|protocol| protocol.to_vec()).collect();
        config
    }
}

#[derive(Debug)]
struct Verifier {
    trust: Trust,
    algorithms: WebPkiSupportedAlgorithms,
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        der: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        _ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let chain = || Chain::new(der, intermediates, name, now, self.algorithms);
        match &self.trust {
            Trust::System => chain()?.verify_with_system()?,
            Trust::SystemAnd(extra) => chain()?.verify_with_system_and(extra)?,
            Trust::Only(authorities) => chain()?.verify(authorities)?,
            Trust::Insecure => {}
        }
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        der: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        match self.trust {
            // A signature by an unverified key proves nothing, and checking it fails on X.509 v1 certificates.
            Trust::Insecure => Ok(HandshakeSignatureValid::assertion()),
            _ => verify_tls12_signature(message, der, signature, &self.algorithms),
        }
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        der: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        match self.trust {
            Trust::Insecure => Ok(HandshakeSignatureValid::assertion()),
            _ => verify_tls13_signature(message, der, signature, &self.algorithms),
        }
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}

/// The chain that a server presented. Its certificate is current, is for servers, and has the right name.
struct Chain<'a> {
    der: &'a CertificateDer<'a>,
    leaf: X509Certificate<'a>,
    parsed: ParsedCertificate<'a>,
    intermediates: &'a [CertificateDer<'a>],
    now: UnixTime,
    algorithms: WebPkiSupportedAlgorithms,
}

impl<'a> Chain<'a> {
    fn new(
        der: &'a CertificateDer<'a>,
        intermediates: &'a [CertificateDer<'a>],
        name: &ServerName<'_>,
        now: UnixTime,
        algorithms: WebPkiSupportedAlgorithms,
    ) -> Result<Self, CertificateError> {
        let leaf = parse(der).ok_or(CertificateError::Malformed)?;
        check_validity(&leaf, now)?;
        let parsed = ParsedCertificate::try_from(der).map_err(|error| match leaf.subject_alternative_name() {
            // X.509 v1 has no extensions.
            Ok(None) => wrong_name(&leaf, name),
            _ => CertificateError::InvalidChain(error.to_string()),
        })?;
        verify_server_name(&parsed, name).map_err(|_| wrong_name(&leaf, name))?;
        let usage = leaf.extended_key_usage().map_err(|_| CertificateError::Malformed)?;
        if usage.is_some_and(|usage| !usage.value.server_auth && !usage.value.any) {
            return Err(CertificateError::WrongUsage);
        }
        Ok(Self { der, leaf, parsed, intermediates, now, algorithms })
    }

    fn verify_with_system_and(&self, extra: &Authorities) -> Result<(), CertificateError> {
        let Err(error) = self.verify(extra) else { return Ok(()) };
        match self.verify_with_system() {
            Err(CertificateError::UnknownAuthority | CertificateError::NoAuthorities) => Err(error),
            result => result,
        }
    }

    fn verify_with_system(&self) -> Result<(), CertificateError> {
        self.verify(&system::cached()).or_else(|_| self.verify(&system::reloaded()))
    }

    fn verify(&self, authorities: &Authorities) -> Result<(), CertificateError> {
        use rustls::CertificateError::{BadSignature, UnknownIssuer};

        let trusted = authorities.certificates();
        if trusted.is_empty() {
            return Err(CertificateError::NoAuthorities);
        }
        if trusted.iter().any(|certificate| certificate == self.der) {
            return Ok(());
        }
        if self.leaf.is_ca() {
            let has_issuer = trusted.iter().filter_map(parse).any(|issuer| self.is_issued_by(&issuer));
            return if has_issuer { Ok(()) } else { Err(CertificateError::UnknownAuthority) };
        }
        let Self { parsed, intermediates, now, algorithms, .. } = self;
        verify_server_cert_signed_by_trust_anchor(parsed, authorities.roots(), intermediates, *now, algorithms.all)
            .map_err(|error| match error {
                Error::InvalidCertificate(UnknownIssuer | BadSignature) => CertificateError::UnknownAuthority,
                Error::InvalidCertificate(why) => CertificateError::InvalidChain(why.to_string()),
                other => CertificateError::InvalidChain(other.to_string()),
            })
    }

    /// Whether a CA signed the certificate directly. Name constraints are not evaluated here, so their CA is refused.
    fn is_issued_by(&self, issuer: &X509Certificate<'_>) -> bool {
        issuer.subject().as_raw() == self.leaf.issuer().as_raw()
            && issuer.is_ca()
            && check_validity(issuer, self.now).is_ok()
            && matches!(issuer.name_constraints(), Ok(None))
            && self.leaf.signature_algorithm.algorithm != x509_parser::oid_registry::OID_PKCS1_SHA1WITHRSA
            && self.leaf.verify_signature(Some(issuer.public_key())).is_ok()
    }
}

fn parse<'a>(der: &'a CertificateDer<'_>) -> Option<X509Certificate<'a>> {
    x509_parser::parse_x509_certificate(der).ok().map(|(_, certificate)| certificate)
}

fn check_validity(certificate: &X509Certificate<'_>, now: UnixTime) -> Result<(), CertificateError> {
    // RFC 5280 uses the last second of the year 9999 for "never expires", which is beyond `Timestamp::MAX`.
    let time = |seconds: i64| Timestamp::from_second(seconds).unwrap_or(Timestamp::MAX);
    let now = time(now.as_secs().cast_signed());
    let from = time(certificate.validity().not_before.timestamp());
    let until = time(certificate.validity().not_after.timestamp());
    if (from..=until).contains(&now) { Ok(()) } else { Err(CertificateError::NotCurrent { now, from, until }) }
}

fn wrong_name(leaf: &X509Certificate<'_>, name: &ServerName<'_>) -> CertificateError {
    let extension = leaf.subject_alternative_name().ok().flatten();
    let names = extension.iter().flat_map(|extension| &extension.value.general_names);
    let names: Vec<String> = names.filter_map(host_of).collect();
    let expected = name.to_str().into_owned();
    let detail = if !names.is_empty() {
        format!("certificate is valid for {}, not {expected}", names.join(", "))
    } else if matches!(name, ServerName::IpAddress(_)) {
        format!("cannot validate certificate for {expected} because it doesn't contain any IP SANs")
    } else if leaf.subject().iter_common_name().any(|common| common.as_str() == Ok(&expected)) {
        "certificate relies on legacy Common Name field, use SANs instead".to_owned()
    } else {
        format!("certificate is not valid for any names, but wanted to match {expected}")
    };
    CertificateError::WrongName { expected, detail }
}

/// Returns the DNS name or IP address of an alternative name.
fn host_of(name: &GeneralName<'_>) -> Option<String> {
    match *name {
        GeneralName::DNSName(name) => Some(name.to_owned()),
        GeneralName::IPAddress(bytes) => {
            let address = <[u8; 4]>::try_from(bytes).map(IpAddr::from);
            address.or_else(|_| <[u8; 16]>::try_from(bytes).map(IpAddr::from)).ok().map(|address| address.to_string())
        }
        _ => None,
    }
}
