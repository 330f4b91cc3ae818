//! TLS configurations built from the cluster's certificates.

use std::sync::Arc;

use rustls::CertificateError::{ApplicationVerificationFailure, NotValidYetContext};
use rustls::client::ResolvesClientCert;
use rustls::client::danger::HandshakeSignatureValid;
use rustls::crypto::CryptoProvider;
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::server::{ClientHello, ResolvesServerCert, WebPkiClientVerifier};
use rustls::sign::CertifiedKey;
use rustls::{
    ClientConfig, DigitallySignedStruct, DistinguishedName, Error, RootCertStore, ServerConfig, SignatureScheme,
};
use rustls_pki_types::{CertificateDer, UnixTime};

use super::live::ReloadableCert;
use super::{ADMINISTRATORS, ClusterCa, Credentials, NODES, PkiError};

/// ALPN protocol names.
pub(super) const HTTP1: &[u8] = b"http/1.1";
pub(super) const HTTP2: &[u8] = b"h2";

impl ResolvesServerCert for ReloadableCert {
    fn resolve(&self, _hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        Some(self.key())
    }
}

impl ResolvesClientCert for ReloadableCert {
    fn resolve(&self, _hints: &[&[u8]], _schemes: &[SignatureScheme]) -> Option<Arc<CertifiedKey>> {
        Some(self.key())
    }

    fn has_certs(&self) -> bool {
        true
    }
}

impl ClusterCa {
    /// Returns a TLS configuration for HTTP/2 connections to the API server, with a client certificate if one is given.
    pub fn api_tls(&self, credentials: Option<Credentials>) -> Result<Arc<ClientConfig>, PkiError> {
        client(self, credentials.map(ReloadableCert::new).transpose()?, HTTP2)
    }
}

fn provider() -> Arc<CryptoProvider> {
    Arc::new(corten_base::crypto_provider())
}

fn roots(ca: &ClusterCa) -> Result<Arc<RootCertStore>, PkiError> {
    let mut roots = RootCertStore::empty();
    [&ca.der].into_iter().chain(&ca.others).try_for_each(|der| roots.add(der.clone())).map_err(PkiError::Tls)?;
    Ok(Arc::new(roots))
}

/// Returns a client certificate verifier that also accepts clients without a certificate.
fn client_verifier(ca: &ClusterCa) -> Result<Arc<dyn ClientCertVerifier>, PkiError> {
    WebPkiClientVerifier::builder_with_provider(roots(ca)?, provider())
        .allow_unauthenticated()
        .build()
        .map_err(PkiError::Verifier)
}

/// Returns the verifier with which the API server authenticates clients.
pub(super) fn api_client_verifier(ca: &ClusterCa) -> Result<Arc<dyn ClientCertVerifier>, PkiError> {
    Ok(Arc::new(Verifier { ca: client_verifier(ca)?, policy: Policy::Api }))
}

fn server(verifier: Arc<dyn ClientCertVerifier>, key: Arc<ReloadableCert>) -> Result<ServerConfig, PkiError> {
    let config = ServerConfig::builder_with_provider(provider())
        .with_safe_default_protocol_versions()
        .map_err(PkiError::Tls)?
        .with_client_cert_verifier(verifier)
        .with_cert_resolver(key);
    Ok(config)
}

/// The API server's configuration.
pub(super) fn apiserver(ca: &ClusterCa, key: Arc<ReloadableCert>) -> Result<Arc<ServerConfig>, PkiError> {
    let verifier = Arc::new(Verifier { ca: client_verifier(ca)?, policy: Policy::Deferred });
    let mut config = server(verifier, key)?;
    config.alpn_protocols = vec![HTTP2.to_vec(), HTTP1.to_vec()];
    Ok(Arc::new(config))
}

/// A configuration that requires a client certificate of [`ADMINISTRATORS`].
pub(super) fn administrators(
    ca: &ClusterCa,
    key: Arc<ReloadableCert>,
    protocols: &[&[u8]],
) -> Result<Arc<ServerConfig>, PkiError> {
    let mut config = server(Arc::new(Verifier { ca: client_verifier(ca)?, policy: Policy::Administrators }), key)?;
    config.alpn_protocols = protocols.iter().map(|protocol| protocol.to_vec()).collect();
    Ok(Arc::new(config))
}

/// A configuration that requires the client certificate of a server.
pub(super) fn servers(ca: &ClusterCa, key: Arc<ReloadableCert>) -> Result<Arc<ServerConfig>, PkiError> {
    server(Arc::new(Verifier { ca: client_verifier(ca)?, policy: Policy::Servers }), key).map(Arc::new)
}

/// The kubelet's configuration: HTTP/1.1 only, since it serves upgrades and log streams.
pub(super) fn kubelet(ca: &ClusterCa, key: Arc<ReloadableCert>) -> Result<Arc<ServerConfig>, PkiError> {
    let mut config = server(client_verifier(ca)?, key)?;
    config.alpn_protocols = vec![HTTP1.to_vec()];
    Ok(Arc::new(config))
}

/// Returns a client configuration that trusts the CA and may present a certificate.
pub(super) fn client(
    ca: &ClusterCa,
    key: Option<Arc<ReloadableCert>>,
    protocol: &[u8],
) -> Result<Arc<ClientConfig>, PkiError> {
    let builder = ClientConfig::builder_with_provider(provider())
        .with_safe_default_protocol_versions()
        .map_err(PkiError::Tls)?
        .with_root_certificates(roots(ca)?);
    let mut config = match key {
        Some(key) => builder.with_client_cert_resolver(key),
        None => builder.with_no_client_auth(),
    };
    config.alpn_protocols = vec![protocol.to_vec()];
    // A resumed session would keep the identity of a certificate that has since been replaced.
    config.resumption = rustls::client::Resumption::disabled();
    Ok(Arc::new(config))
}

/// Which client certificates are accepted. The client must always hold the key.
#[derive(Debug, PartialEq, Eq)]
enum Policy {
    /// Any or none. The certificate is verified during authentication, so a client with an expired one gets
    /// `Unauthorized` instead of a failed handshake.
    Deferred,
    /// Only valid certificates of [`ADMINISTRATORS`].
    Administrators,
    /// Of those, only the ones of [`super::API_SERVER_USER`].
    Servers,
    /// Valid certificates, and those of nodes that are not valid yet.
    Api,
}

#[derive(Debug)]
struct Verifier {
    ca: Arc<dyn ClientCertVerifier>,
    policy: Policy,
}

impl ClientCertVerifier for Verifier {
    fn client_auth_mandatory(&self) -> bool {
        matches!(self.policy, Policy::Administrators | Policy::Servers)
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        self.ca.root_hint_subjects()
    }

    fn verify_client_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        if self.policy == Policy::Deferred {
            return Ok(ClientCertVerified::assertion());
        }
        let is_in = |name: &str| {
            x509_parser::parse_x509_certificate(end_entity).is_ok_and(|(_, certificate)| {
                certificate.subject().iter_organization().any(|group| group.as_str() == Ok(name))
            })
        };
        let is_server = || {
            x509_parser::parse_x509_certificate(end_entity).is_ok_and(|(_, certificate)| {
                certificate.subject().iter_common_name().any(|name| name.as_str() == Ok(super::API_SERVER_USER))
            })
        };
        match (&self.policy, self.ca.verify_client_cert(end_entity, intermediates, now)) {
            (Policy::Administrators, Ok(_)) if !is_in(ADMINISTRATORS) => Err(ApplicationVerificationFailure.into()),
            (Policy::Servers, Ok(_)) if !is_in(ADMINISTRATORS) || !is_server() => {
                Err(ApplicationVerificationFailure.into())
            }
            // The CA never postdates a certificate, so its clock was ahead.
            (Policy::Api, Err(Error::InvalidCertificate(NotValidYetContext { not_before, .. }))) if is_in(NODES) => {
                self.ca.verify_client_cert(end_entity, intermediates, not_before)
            }
            (_, result) => result,
        }
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.ca.verify_tls12_signature(message, certificate, signature)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.ca.verify_tls13_signature(message, certificate, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.ca.supported_verify_schemes()
    }
}
