//! TLS for registries: trusted certificates, client certificates and server verification.

use std::path::Path;
use std::sync::{Arc, OnceLock};

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{verify_server_cert_signed_by_trust_anchor, verify_server_name};
use rustls::crypto::{WebPkiSupportedAlgorithms, ring, verify_tls12_signature, verify_tls13_signature};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{
    CertificateError, ClientConfig, DigitallySignedStruct, Error, InconsistentKeys, RootCertStore, SignatureScheme,
};
use x509_parser::certificate::X509Certificate;
use x509_parser::parse_x509_certificate;

use super::config::read_file;

/// Number of CA certificates that pulls find on this machine. `SSL_CERT_FILE` and `SSL_CERT_DIR` override the location.
#[must_use]
pub fn system_ca_certificates() -> usize {
    RootCertStore::empty().add_parsable_certificates(rustls_native_certs::load_native_certs().certs).0
}

/// TLS settings of one host.
#[derive(Clone, Debug, Default)]
pub(super) struct Tls {
    /// Trusted in addition to the system's certificates.
    authorities: Vec<CertificateDer<'static>>,
    identity: Option<Arc<CertifiedKey>>,
    skip_verify: bool,
}

impl Tls {
    pub(super) fn load(
        ca: Option<&Path>,
        cert: Option<&Path>,
        key: Option<&Path>,
        skip_verify: bool,
    ) -> Result<Self, String> {
        if cert.is_none() && key.is_some() {
            return Err("tls.key_file needs tls.cert_file".to_owned());
        }
        let authorities = ca.map(|path| certificates("ca_file", path)).transpose()?.unwrap_or_default();
        let identity = cert.map(|cert| identity(cert, key.unwrap_or(cert))).transpose()?.map(Arc::new);
        Ok(Self { authorities, identity, skip_verify })
    }

    /// Trusts another CA.
    pub(super) fn trust(&mut self, authority: CertificateDer<'static>) {
        self.authorities.push(authority);
    }

    pub(super) fn client_config(&self) -> Result<ClientConfig, Error> {
        let provider = ring::default_provider();
        let algorithms = provider.signature_verification_algorithms;
        let verifier = Verifier { settings: self.clone(), algorithms, trusted: OnceLock::new() };
        let builder = ClientConfig::builder_with_provider(Arc::new(provider))
            .with_safe_default_protocol_versions()?
            .dangerous()
            .with_custom_certificate_verifier(Arc::new(verifier));
        Ok(match self.identity.clone() {
            Some(identity) => builder.with_client_cert_resolver(Arc::new(SingleCertAndKey::from(identity))),
            None => builder.with_no_client_auth(),
        })
    }
}

fn read(key: &str, path: &Path) -> Result<Vec<u8>, String> {
    read_file(path).map_err(|error| format!("cannot read tls.{key} {}: {error}", path.display()))
}

fn certificates(key: &str, path: &Path) -> Result<Vec<CertificateDer<'static>>, String> {
    let pem = read(key, path)?;
    let found: Vec<_> = CertificateDer::pem_slice_iter(&pem).collect::<Result<_, _>>().unwrap_or_default();
    if !found.iter().any(|der| parse_x509_certificate(der).is_ok()) {
        return Err(format!("tls.{key} {} contains no PEM certificate, or a damaged one", path.display()));
    }
    Ok(found)
}

fn identity(cert: &Path, key: &Path) -> Result<CertifiedKey, String> {
    let chain = certificates("cert_file", cert)?;
    let der = PrivateKeyDer::from_pem_slice(&read("key_file", key)?).ok();
    let signer = der.and_then(|der| ring::sign::any_supported_type(&der).ok()).ok_or_else(|| {
        format!("{} contains no unencrypted RSA, ECDSA or Ed25519 key in PEM format: check tls.key_file", key.display())
    })?;
    let identity = CertifiedKey::new(chain, signer);
    // Leave other errors to the server: rustls cannot parse the X.509 v1 certificates that many servers accept.
    if identity.keys_match() == Err(InconsistentKeys::KeyMismatch.into()) {
        return Err(format!("tls.key_file {} does not match tls.cert_file {}", key.display(), cert.display()));
    }
    Ok(identity)
}

/// WebPKI verification, extended by [`is_directly_trusted`]. Its errors name the remedy.
#[derive(Debug)]
struct Verifier {
    settings: Tls,
    algorithms: WebPkiSupportedAlgorithms,
    /// Loaded at the first handshake: plain HTTP needs none.
    trusted: OnceLock<Vec<CertificateDer<'static>>>,
}

impl Verifier {
    fn verify(
        &self,
        leaf: &CertificateDer<'_>,
        chain: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        now: UnixTime,
    ) -> Result<(), String> {
        const TRUST: &str = "set configs.HOST.tls.ca_file in registries.yaml (--private-registry)";
        let trusted = self.trusted.get_or_init(|| {
            [rustls_native_certs::load_native_certs().certs, self.settings.authorities.clone()].concat()
        });
        if trusted.is_empty() {
            return Err(format!(
                "no CA certificates found on this machine: install the ca-certificates package, or {TRUST}"
            ));
        }
        let (_, details) = parse_x509_certificate(leaf).map_err(|error| format!("malformed certificate: {error}"))?;
        if !is_current(&details, now) {
            let (from, to) = (details.validity().not_before, details.validity().not_after);
            return Err(format!(
                "the certificate is only valid from {from} to {to}: renew it, or correct this machine's clock"
            ));
        }
        let reissue = |error| format!("{error}: reissue the certificate with {} in subjectAltName", name.to_str());
        let parsed = ParsedCertificate::try_from(leaf).map_err(reissue)?;
        let mut roots = RootCertStore::empty();
        roots.add_parsable_certificates(trusted.iter().cloned());
        if let Err(error) = verify_server_cert_signed_by_trust_anchor(&parsed, &roots, chain, now, self.algorithms.all)
            && !is_directly_trusted(leaf, &details, trusted, now)
        {
            let is_unknown = details.is_ca() || error == CertificateError::UnknownIssuer.into();
            let reason = if is_unknown { "signed by unknown authority".to_owned() } else { error.to_string() };
            return Err(format!(
                "the certificate is not trusted ({reason}): add its CA to the system bundle, or {TRUST}"
            ));
        }
        verify_server_name(&parsed, name).map_err(reissue)
    }
}

/// Accepts two kinds of server certificate that Go accepts and WebPKI rejects: one that is itself in the trust store,
/// and one that a trusted CA issued with `CA:TRUE`, which is the default of `openssl req -x509`.
fn is_directly_trusted(
    der: &CertificateDer<'_>,
    leaf: &X509Certificate<'_>,
    trusted: &[CertificateDer<'_>],
    now: UnixTime,
) -> bool {
    let is_issuer = |candidate: &CertificateDer<'_>| {
        parse_x509_certificate(candidate).is_ok_and(|(_, issuer)| {
            issuer.subject() == leaf.issuer()
                && issuer.is_ca()
                && is_current(&issuer, now)
                && matches!(issuer.name_constraints(), Ok(None))
                && leaf.verify_signature(Some(issuer.public_key())).is_ok()
        })
    };
    let is_for_servers = leaf
        .extended_key_usage()
        .is_ok_and(|usage| usage.is_none_or(|usage| usage.value.any || usage.value.server_auth));
    let is_sha1 = leaf.signature_algorithm.algorithm == x509_parser::oid_registry::OID_PKCS1_SHA1WITHRSA;
    is_for_servers && (trusted.contains(der) || (leaf.is_ca() && !is_sha1 && trusted.iter().any(is_issuer)))
}

fn is_current(certificate: &X509Certificate<'_>, now: UnixTime) -> bool {
    let validity = certificate.validity();
    (validity.not_before.timestamp()..=validity.not_after.timestamp()).contains(&now.as_secs().cast_signed())
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        leaf: &CertificateDer<'_>,
        chain: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        _ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        if !self.settings.skip_verify {
            self.verify(leaf, chain, name, now).map_err(Error::General)?;
        }
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        leaf: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        // A signature by an unverified key proves nothing, and checking it fails on X.509 v1 certificates.
        if self.settings.skip_verify {
            return Ok(HandshakeSignatureValid::assertion());
        }
        verify_tls12_signature(message, leaf, signature, &self.algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        leaf: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        if self.settings.skip_verify {
            return Ok(HandshakeSignatureValid::assertion());
        }
        verify_tls13_signature(message, leaf, signature, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}
