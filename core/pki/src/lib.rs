//! Cluster PKI: keys and certificates are generated on first start, loaded on later starts, and renewed before they
//! expire.
//!
//! Directory layout (`<data-dir>/pki`, mode 0700, files 0600): `ca`, `apiserver`, `admin`, `apiserver-kubelet-client`
//! and `kubelet`, each a `.crt` and a `.key`, and `sa.key`, which signs service-account tokens. The front-proxy CA has
//! no files: it is derived from `ca.key`. After a [`Rotation`], `rotation.json` is the source of `ca` and `sa.key`.
//!
//! Invariant: a key is written before its certificate, each by atomic rename, so a crash leaves either a complete pair
//! or a key without a certificate, which the next start replaces. An existing but unreadable file is never replaced
//! silently: it causes an error that names the file.

mod authority;
mod bundle;
mod csr;
mod files;
mod kubeconfig;
mod leaf;
mod live;
mod node;
mod rotation;
mod tls;
mod trust;

use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use corten_base::Timestamp;

use authority::Authority;
pub use authority::{valid_from, valid_until};
pub use csr::SigningParams;
pub use kubeconfig::{SERVERS_EXTENSION, UserKubeconfig};
use leaf::{CertSpec, Leaf};
pub use node::{NodePki, NodeUsage, SigningRequest};
pub use rotation::{KeyPhase, ROTATION_FILE, Rotation, cluster_fingerprint};
pub use trust::ClusterCa;

/// The group with unrestricted access.
pub const ADMINISTRATORS: &str = "system:masters";
/// The group of all nodes.
const NODES: &str = "system:nodes";
/// The common name of the certificate that the API server presents to extension API servers.
pub const FRONT_PROXY_CLIENT: &str = "front-proxy-client";
/// The files that all servers of a cluster share. Each server issues its other certificates itself.
pub const SHARED_FILES: [&str; 3] = ["ca.key", "ca.crt", "sa.key"];

/// Subject names and SANs for the cluster's certificates.
#[derive(Clone, Debug)]
pub struct PkiOptions {
    /// Name of the local node.
    pub node_name: String,
    /// Addresses at which clients reach this machine.
    pub addresses: Vec<IpAddr>,
    /// ClusterIP of the `kubernetes` Service: the first address of the service CIDR.
    pub service_address: IpAddr,
    /// Extra SANs (DNS names and IP addresses) for the API server certificate.
    pub names: Vec<String>,
}

/// An error loading, issuing or using keys and certificates.
#[derive(Debug, thiserror::Error)]
pub enum PkiError {
    /// A file cannot be read.
    #[error("cannot read {}", path.display())]
    Read {
        /// The file.
        path: PathBuf,
        /// The underlying error.
        #[source]
        source: std::io::Error,
    },
    /// A file cannot be written.
    #[error("cannot write {}", path.display())]
    Write {
        /// The file.
        path: PathBuf,
        /// The underlying error.
        #[source]
        source: std::io::Error,
    },
    /// A file has invalid contents.
    #[error("{} is damaged: {why}; {}", path.display(), remedy(path))]
    Damaged {
        /// The file.
        path: PathBuf,
        /// Description of the problem.
        why: String,
    },
    /// A file has the format of a later release.
    #[error("{} has format version {found}: run the release that wrote it", path.display())]
    Version {
        /// The file.
        path: PathBuf,
        /// Its version.
        found: u64,
    },
    /// A file of a worker's credentials is missing or invalid.
    #[error("cannot use {}: {why}", path.display())]
    NodeCredentials {
        /// The file.
        path: PathBuf,
        /// Description of the problem.
        why: String,
    },
    /// A certificate cannot be issued.
    #[error("cannot issue a certificate for {subject}")]
    Issue {
        /// The certificate's subject.
        subject: String,
        /// The underlying error.
        #[source]
        source: rcgen::Error,
    },
    /// A TLS configuration cannot be built from the keys and certificates.
    #[error("cannot set up TLS")]
    Tls(#[source] rustls::Error),
    /// The client certificate verifier cannot be built.
    #[error("cannot set up the verification of client certificates")]
    Verifier(#[source] rustls::server::VerifierBuilderError),
}

fn remedy(damaged: &Path) -> &'static str {
    if damaged.ends_with(ROTATION_FILE) {
        "restore it from another server, or from a backup or a snapshot that was saved after the rotation"
    } else if SHARED_FILES.iter().any(|name| damaged.ends_with(name)) {
        "restore it from another server, a backup or a snapshot; or move the pki directory aside to generate new keys, \
         which cuts off all other nodes and clients"
    } else {
        "delete this file, and the next start replaces it"
    }
}

/// A certificate and its private key, both PEM.
#[derive(Clone)]
pub struct Credentials {
    /// The certificate, PEM.
    pub certificate: String,
    /// The private key, PKCS #8 in PEM.
    pub key: String,
}

/// The user as which an API server calls nodes and other servers.
pub const API_SERVER_USER: &str = "kube-apiserver-kubelet-client";

/// The keys and certificates of a server.
pub struct Pki {
    authority: Authority,
    trusted: ClusterCa,
    rotation: Option<Rotation>,
    service_account_key: String,
    apiserver: Leaf,
    admin: Leaf,
    kubelet_client: Leaf,
    kubelet: Leaf,
    /// Authenticates this machine's node to other nodes. Not saved.
    node_client: Leaf,
    front_proxy_authority: Authority,
    front_proxy_bundle: String,
    /// Authenticates the API server to extension API servers. Not saved.
    front_proxy_client: Leaf,
    apiserver_addresses: Vec<IpAddr>,
    apiserver_names: Vec<String>,
}

impl Pki {
    /// Loads the PKI from `dir`, generating missing files and reissuing certificates that expire soon or do not match
    /// `options`.
    pub fn open(dir: &Path, options: &PkiOptions, now: Timestamp) -> Result<Self, PkiError> {
        files::create_private_dir(dir)?;
        Self::load(Some(dir), options, now)
    }

    /// Whether a server has been started with the PKI in `dir`.
    #[must_use]
    pub fn was_used(dir: &Path) -> bool {
        dir.join("admin.crt").exists()
    }

    /// Generates an in-memory PKI, for tests.
    pub fn ephemeral(options: &PkiOptions, now: Timestamp) -> Result<Self, PkiError> {
        Self::load(None, options, now)
    }

    fn load(dir: Option<&Path>, options: &PkiOptions, now: Timestamp) -> Result<Self, PkiError> {
        let rotation = dir.map(Rotation::load).transpose()?.flatten();
        if let Some((rotation, dir)) = rotation.as_ref().zip(dir) {
            rotation.export(dir)?;
        }
        let mut authority = Authority::load(dir, now)?;
        authority.chain = rotation.as_ref().map(Rotation::chain).unwrap_or_default();
        let other = rotation.as_ref().and_then(|rotation| rotation.keys().1);
        let parse = if other.is_some() { ClusterCa::parse_bundle } else { ClusterCa::parse };
        let leaf = |file: &str, spec: CertSpec| Leaf::load(dir, file, spec, &authority, now);
        let front_proxy_authority = authority.front_proxy()?;
        let front_proxy_spec = CertSpec::client(FRONT_PROXY_CLIENT, None);
        Ok(Self {
            service_account_key: authority::signing_key(dir)?,
            apiserver: leaf("apiserver", apiserver_spec(options))?,
            admin: leaf("admin", CertSpec::client("kubernetes-admin", Some(ADMINISTRATORS)))?,
            kubelet_client: leaf("apiserver-kubelet-client", CertSpec::client(API_SERVER_USER, Some(ADMINISTRATORS)))?,
            kubelet: leaf("kubelet", kubelet_spec(options))?,
            node_client: Leaf::load(None, "", node_client_spec(options), &authority, now)?,
            front_proxy_client: Leaf::load(None, "", front_proxy_spec, &front_proxy_authority, now)?,
            front_proxy_bundle: [front_proxy_authority.pem(), other.map_or("", |keys| &keys.front_proxy_certificate)]
                .concat(),
            front_proxy_authority,
            trusted: parse(authority.pem().to_owned())?,
            rotation,
            apiserver_addresses: apiserver_spec(options).addresses,
            apiserver_names: apiserver_spec(options).names,
            authority,
        })
    }

    /// Returns the PEM CA certificate that clients and pods trust. During a rotation, the other CA follows it.
    #[must_use]
    pub fn ca_pem(&self) -> &str {
        self.authority.pem()
    }

    /// Returns the PEM certificate of the CA that extension API servers trust to name the requesting user.
    #[must_use]
    pub fn front_proxy_ca_pem(&self) -> &str {
        &self.front_proxy_bundle
    }

    /// Returns the client certificate for connections to extension API servers. Follows [`Pki::renew`].
    #[must_use]
    pub fn front_proxy_client(&self) -> Arc<dyn rustls::client::ResolvesClientCert> {
        self.front_proxy_client.live()
    }

    /// The private key that signs service-account tokens (ECDSA P-256, PKCS #8 in PEM).
    #[must_use]
    pub fn service_account_key(&self) -> &str {
        &self.service_account_key
    }

    /// Issues a client certificate for `user` and `group`, valid for one year.
    pub fn issue_client(&self, user: &str, group: Option<&str>, now: Timestamp) -> Result<Credentials, PkiError> {
        self.authority.issue(&CertSpec::client(user, group), now)
    }

    /// Issues a serving certificate, valid for one year.
    pub fn issue_server(
        &self,
        name: &str,
        names: &[String],
        addresses: &[IpAddr],
        now: Timestamp,
    ) -> Result<Credentials, PkiError> {
        self.authority.issue(&CertSpec::server(name, names, addresses), now)
    }

    /// Signs an approved CSR. Returns the PEM certificate or an error message.
    pub fn sign(&self, params: &SigningParams<'_>) -> Result<String, String> {
        csr::sign(params, &self.authority)
    }

    /// Replaces the client certificates of the node and the administrator for whose PEM `serial` returns a new serial
    /// number. Returns whether the administrator's was replaced.
    pub fn reissue_clients(&self, serial: &dyn Fn(&str) -> Option<[u8; 16]>, now: Timestamp) -> Result<bool, PkiError> {
        self.node_client.reissue(serial, &self.authority, now)?;
        self.admin.reissue(serial, &self.authority, now)
    }

    /// The administrator's credentials.
    #[must_use]
    pub fn admin(&self) -> Credentials {
        self.admin.credentials()
    }

    /// A kubeconfig with the administrator's credentials for the API server at `url`, which is one of `servers`.
    #[must_use]
    pub fn admin_kubeconfig(&self, url: &str, servers: &[String]) -> String {
        kubeconfig::render(url, servers, "kubernetes-admin", self.kubeconfig_ca(), &self.admin.credentials())
    }

    /// A kubeconfig outlasts the rotation in which it is issued, so it omits the old CA as soon as it can.
    fn kubeconfig_ca(&self) -> &str {
        self.rotation().filter(|keys| keys.position().1 == KeyPhase::Issue).map_or(self.ca_pem(), Rotation::new_ca_pem)
    }

    /// Returns the API server's TLS configuration: HTTP/2 and HTTP/1.1, client certificates optional. Certificates are
    /// verified during authentication, so an invalid one gets a 401 instead of a failed handshake. Follows
    /// [`Pki::renew`].
    pub fn apiserver_tls(&self) -> Result<Arc<rustls::ServerConfig>, PkiError> {
        tls::apiserver(&self.trusted, self.apiserver.live())
    }

    /// Returns a TLS configuration with the API server's certificate that accepts only client certificates of the group
    /// `system:masters`, for ports that give unrestricted access to the store.
    pub fn administrators_tls(&self, protocols: &[&[u8]]) -> Result<Arc<rustls::ServerConfig>, PkiError> {
        tls::administrators(&self.trusted, self.apiserver.live(), protocols)
    }

    /// Like [`Pki::administrators_tls`], but only for other servers, whose certificates never leave their machines.
    pub fn servers_tls(&self) -> Result<Arc<rustls::ServerConfig>, PkiError> {
        tls::servers(&self.trusted, self.apiserver.live())
    }

    /// Returns the addresses in the API server's certificate.
    #[must_use]
    pub fn apiserver_addresses(&self) -> &[IpAddr] {
        &self.apiserver_addresses
    }

    /// Returns the DNS names and the addresses in the API server's certificate.
    #[must_use]
    pub fn apiserver_hosts(&self) -> Vec<String> {
        self.apiserver_names.iter().cloned().chain(self.apiserver_addresses.iter().map(ToString::to_string)).collect()
    }

    /// Returns the certificates of the node on this machine. They follow [`Pki::renew`].
    #[must_use]
    pub fn node(&self) -> NodePki {
        NodePki { ca: self.trusted.clone(), client: self.node_client.live(), serving: self.kubelet.live() }
    }

    /// Returns the TLS configuration for connections from the API server to kubelets.
    pub fn kubelet_client_tls(&self) -> Result<Arc<rustls::ClientConfig>, PkiError> {
        tls::client(&self.trusted, Some(self.kubelet_client.live()), tls::HTTP1)
    }

    /// Returns the TLS configuration for a server's unrestricted connections to the others, which the revocation of
    /// `admin.conf` does not affect. Follows [`Pki::renew`].
    pub fn admin_tls(&self) -> Result<Arc<rustls::ClientConfig>, PkiError> {
        tls::client(&self.trusted, Some(self.kubelet_client.live()), tls::HTTP2)
    }

    /// Returns a verifier that checks client certificates against the CA. It accepts a node's certificate before its
    /// start, so that a node can renew one that was issued while the clock was ahead.
    pub fn client_verifier(&self) -> Result<Arc<dyn rustls::server::danger::ClientCertVerifier>, PkiError> {
        tls::api_client_verifier(&self.trusted)
    }

    /// Renews every certificate that is about to expire; new connections use the new certificates. Returns whether any
    /// was renewed.
    pub fn renew(&self, now: Timestamp) -> Result<bool, PkiError> {
        let mut renewed = self.front_proxy_client.renew(&self.front_proxy_authority, now)?;
        for leaf in [&self.apiserver, &self.admin, &self.kubelet_client, &self.kubelet, &self.node_client] {
            renewed |= leaf.renew(&self.authority, now)?;
        }
        Ok(renewed)
    }
}

fn apiserver_spec(options: &PkiOptions) -> CertSpec {
    let mut names: Vec<String> = ["localhost", "kubernetes", "kubernetes.default", "kubernetes.default.svc"]
        .into_iter()
        .map(str::to_owned)
        .collect();
    names.push("kubernetes.default.svc.cluster.local".to_owned());
    names.push(options.node_name.clone());
    let mut addresses = vec![IpAddr::from([127, 0, 0, 1]), options.service_address];
    addresses.extend(&options.addresses);
    for name in &options.names {
        match name.parse() {
            Ok(address) => addresses.push(address),
            Err(_) => names.push(name.clone()),
        }
    }
    CertSpec::server("kube-apiserver", &names, &addresses)
}

fn node_client_spec(options: &PkiOptions) -> CertSpec {
    CertSpec::client(&format!("system:node:{}", options.node_name), Some(NODES))
}

fn kubelet_spec(options: &PkiOptions) -> CertSpec {
    let name = format!("system:node:{}", options.node_name);
    let mut addresses = vec![IpAddr::from([127, 0, 0, 1])];
    addresses.extend(&options.addresses);
    CertSpec::server(&name, std::slice::from_ref(&options.node_name), &addresses)
}

#[cfg(test)]
mod tests;
