//! The TLS configurations for clients and for backends.

use std::sync::{Arc, LazyLock};

use corten_http::{Authorities, Trust};
use corten_routes::{self as routes, BackendTls};
use rustls::ServerConfig;
use rustls::server::{ClientHello, NoServerSessionStorage, ParsedCertificate};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls_pki_types::ServerName;
use tokio_rustls::TlsConnector;

pub(super) struct Certificate {
    key: Arc<CertifiedKey>,
    pub(super) config: Arc<ServerConfig>,
}

/// Opens TLS connections to backends.
pub(super) struct Connector {
    /// For HTTP/1.1 and HTTP/2.
    pub(super) by_protocol: [TlsConnector; 2],
    /// `None` for the endpoint's address.
    pub(super) server_name: Option<ServerName<'static>>,
}

impl Certificate {
    pub(super) fn new(source: &routes::Certificate) -> Option<Self> {
        let key = Arc::new(source.load().ok()?);
        let mut config = ServerConfig::builder_with_provider(Arc::new(corten_base::crypto_provider()))
            .with_safe_default_protocol_versions()
            .ok()?
            .with_no_client_auth()
            .with_cert_resolver(Arc::new(SingleCertAndKey::from(Arc::clone(&key))));
        config.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec(), b"http/1.0".to_vec()];
        (config.session_storage, config.ticketer) =
            (Arc::new(NoServerSessionStorage {}), rustls::crypto::ring::Ticketer::new().ok()?);
        Some(Self { key, config: Arc::new(config) })
    }

    pub(super) fn suits(&self, hello: &ClientHello<'_>) -> bool {
        self.key.key.choose_scheme(hello.signature_schemes()).is_some()
    }

    pub(super) fn has_name(&self, name: &str) -> bool {
        let parsed = self.key.cert.first().and_then(|der| ParsedCertificate::try_from(der).ok());
        parsed
            .zip(name.try_into().ok())
            .is_some_and(|(it, name)| rustls::client::verify_server_name(&it, &name).is_ok())
    }
}

/// Returns the certificate of last resort, for load balancers and health checks that verify none.
pub(super) fn self_signed() -> Option<&'static Certificate> {
    static GENERATED: LazyLock<Option<Certificate>> = LazyLock::new(|| {
        let mut params = rcgen::CertificateParams::new(["ingress.invalid".to_owned()]).ok()?;
        params.distinguished_name.push(rcgen::DnType::CommonName, "Corten ingress placeholder");
        let key = rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).ok()?;
        Certificate::new(&routes::Certificate { chain: params.self_signed(&key).ok()?.pem(), key: key.serialize_pem() })
    });
    GENERATED.as_ref()
}

impl Connector {
    pub(super) fn new(BackendTls { server_name, verifies, ca, client }: &BackendTls) -> Option<Self> {
        let trust = match ca {
            _ if !verifies => Trust::Insecure,
            Some(pem) => Trust::Only(Authorities::from_pem(pem.as_bytes()).ok()?),
            None => Trust::System,
        };
        let client = client.as_ref().map(routes::Certificate::load).transpose().ok()?.map(Arc::new);
        let connector = |protocol: &[u8]| {
            let mut config = trust.clone().tls_config(&[protocol]);
            if let Some(key) = &client {
                config.client_auth_cert_resolver = Arc::new(SingleCertAndKey::from(Arc::clone(key)));
            }
            Arc::new(config).into()
        };
        let server_name = (!server_name.is_empty()).then(|| server_name.clone().try_into()).transpose().ok()?;
        Some(Self { by_protocol: [connector(b"http/1.1"), connector(b"h2")], server_name })
    }
}
