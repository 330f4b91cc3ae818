//! A node's certificates, without the CA key.
//!
//! A worker keeps them in its PKI directory: `ca.crt`, and `node-client.pem` and `node-server.pem`, which each hold a
//! certificate and its key, so that one rename replaces both. From the first rotation on, `trusted.crt` lists the CAs that
//! it trusts: `ca.crt` cannot, because a join has verified only its first certificate.

use std::net::IpAddr;
use std::path::Path;
use std::sync::Arc;

use corten_base::Timestamp;
use rcgen::{CertificateParams, DistinguishedName, DnType, KeyPair, PKCS_ECDSA_P256_SHA256, SanType};
use rustls_pki_types::CertificateDer;
use rustls_pki_types::pem::PemObject;
use x509_parser::extensions::GeneralName;

use super::live::ReloadableCert;
use super::{ClusterCa, Credentials, PkiError, files, spec, tls};

const CA_FILE: &str = "ca.crt";
const TRUST_FILE: &str = "trusted.crt";

/// The purpose of a node's certificate.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NodeUsage {
    /// Authenticates the node to the API server and to other nodes.
    Client,
    /// Serves the kubelet API at the node IP, and at the node's second address.
    Server(IpAddr, Option<IpAddr>),
}

impl NodeUsage {
    fn file(self) -> &'static str {
        match self {
            Self::Client => CLIENT_FILE,
            Self::Server(..) => SERVER_FILE,
        }
    }

    /// Generates a key and a certificate signing request for it.
    pub fn request(self, node_name: &str) -> Result<SigningRequest, PkiError> {
        let subject = format!("system:node:{node_name}");
        let mut params = CertificateParams::default();
        params.distinguished_name = DistinguishedName::new();
        params.distinguished_name.push(DnType::OrganizationName, "system:nodes");
        params.distinguished_name.push(DnType::CommonName, subject.as_str());
        if let Self::Server(address, second) = self {
            params.subject_alt_names.extend([address].into_iter().chain(second).map(SanType::IpAddress));
        }
        let generate = || {
            let key = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256)?;
            Ok(SigningRequest { pem: params.serialize_request(&key)?.pem()?, key: key.serialize_pem() })
        };
        generate().map_err(|source| PkiError::Issue { subject, source })
    }
}

const CLIENT_FILE: &str = "node-client.pem";
const SERVER_FILE: &str = "node-server.pem";

/// A certificate signing request and its private key, both PEM.
pub struct SigningRequest {
    /// The request.
    pub pem: String,
    /// The private key.
    pub key: String,
}

/// The CA certificate and the certificates of a node. Clones share their certificates.
#[derive(Clone)]
pub struct NodePki {
    pub(super) ca: ClusterCa,
    pub(super) client: Arc<ReloadableCert>,
    pub(super) serving: Arc<ReloadableCert>,
}

impl NodePki {
    /// Uses certificates that were issued elsewhere.
    pub fn new(ca: ClusterCa, client: Credentials, serving: Credentials) -> Result<Self, PkiError> {
        Ok(Self { ca, client: ReloadableCert::new(client)?, serving: ReloadableCert::new(serving)? })
    }

    /// Loads what [`Self::save`] wrote.
    pub fn load(dir: &Path) -> Result<Self, PkiError> {
        fn parse<T>(path: &Path, parse: impl Fn(String) -> Result<T, PkiError>) -> Result<T, PkiError> {
            let unusable = |why: String| PkiError::NodeCredentials { path: path.to_owned(), why };
            let text = std::fs::read_to_string(path).map_err(|error| unusable(error.to_string()))?;
            parse(text).map_err(|error| unusable(corten_base::chain(&error)))
        }
        let pair = |text: String| {
            let (certificate, key) = text.split_at(text.find("-----BEGIN PRIVATE KEY").unwrap_or(text.len()));
            ReloadableCert::new(Credentials { certificate: certificate.to_owned(), key: key.to_owned() })
        };
        Ok(Self {
            ca: match dir.join(TRUST_FILE) {
                path if path.exists() => parse(&path, ClusterCa::parse_bundle)?,
                _ => parse(&dir.join(CA_FILE), ClusterCa::parse)?,
            },
            client: parse(&dir.join(CLIENT_FILE), pair)?,
            serving: parse(&dir.join(SERVER_FILE), pair)?,
        })
    }

    /// Writes all certificates and keys to `dir`.
    pub fn save(&self, dir: &Path) -> Result<(), PkiError> {
        files::create_private_dir(dir)?;
        files::write(&dir.join(CA_FILE), self.ca.pem())?;
        files::remove(&dir.join(TRUST_FILE))?;
        write_pair(&dir.join(CLIENT_FILE), &self.client.credentials())?;
        write_pair(&dir.join(SERVER_FILE), &self.serving.credentials())
    }

    /// Makes the next start trust these CAs.
    pub fn save_trust(dir: &Path, trusted: &ClusterCa) -> Result<(), PkiError> {
        [CA_FILE, TRUST_FILE].into_iter().try_for_each(|name| files::write(&dir.join(name), trusted.pem()))
    }

    /// Whether this CA has signed a certificate of the node.
    #[must_use]
    pub fn is_signed_by(&self, usage: NodeUsage, ca: &ClusterCa) -> bool {
        self.live(usage).key().cert.first().is_some_and(|certificate| ca.has_signed(certificate))
    }

    /// Saves a renewed certificate in `dir`, and uses it for new connections.
    pub fn replace(&self, dir: &Path, usage: NodeUsage, credentials: Credentials) -> Result<(), PkiError> {
        // Validated before it replaces the file.
        ReloadableCert::new(credentials.clone())?;
        write_pair(&dir.join(usage.file()), &credentials)?;
        self.live(usage).replace(credentials)
    }

    /// Returns the first and last moment at which a certificate is valid; `None` if it does not cover the addresses.
    #[must_use]
    pub fn validity(&self, usage: NodeUsage) -> Option<(Timestamp, Timestamp)> {
        let der = CertificateDer::from_pem_slice(self.live(usage).credentials().certificate.as_bytes()).ok()?;
        let (_, parsed) = x509_parser::parse_x509_certificate(&der).ok()?;
        if let NodeUsage::Server(first, second) = usage {
            let names = &parsed.subject_alternative_name().ok()??.value.general_names;
            for address in [first].into_iter().chain(second) {
                let covers = |name: &&GeneralName<'_>| matches!(name, GeneralName::IPAddress(bytes) if spec::address(bytes) == Some(address));
                names.iter().find(covers)?;
            }
        }
        let time = |time: x509_parser::time::ASN1Time| Timestamp::from_second(time.timestamp()).ok();
        time(parsed.validity().not_before).zip(time(parsed.validity().not_after))
    }

    fn live(&self, usage: NodeUsage) -> &ReloadableCert {
        match usage {
            NodeUsage::Client => &self.client,
            NodeUsage::Server(..) => &self.serving,
        }
    }

    /// Returns the CA certificate.
    #[must_use]
    pub fn ca(&self) -> &ClusterCa {
        &self.ca
    }

    /// Returns the kubelet's TLS configuration. A client certificate is optional, but must be issued by the CA.
    pub fn kubelet_tls(&self) -> Result<Arc<rustls::ServerConfig>, PkiError> {
        tls::kubelet(&self.ca, Arc::clone(&self.serving))
    }

    /// Returns the TLS configuration for HTTP/1.1 connections to the kubelet API of other nodes.
    pub fn peer_tls(&self) -> Result<Arc<rustls::ClientConfig>, PkiError> {
        tls::client(&self.ca, Some(Arc::clone(&self.client)), tls::HTTP1)
    }

    /// Returns the TLS configuration for HTTP/2 connections to the API server.
    pub fn api_tls(&self) -> Result<Arc<rustls::ClientConfig>, PkiError> {
        tls::client(&self.ca, Some(Arc::clone(&self.client)), tls::HTTP2)
    }
}

fn write_pair(path: &Path, Credentials { certificate, key }: &Credentials) -> Result<(), PkiError> {
    files::write(path, &format!("{}\n{key}", certificate.trim_end()))
}
