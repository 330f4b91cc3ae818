//! [`Pki`], the keys and certificates of a server.

use std::net::IpAddr;
use std::path::Path;
use std::sync::Arc;

use corten_base::Timestamp;

use crate::authority::{self, Authority};
use crate::leaf::Leaf;
use crate::spec::CertSpec;
use crate::{
    ADMINISTRATORS, API_SERVER_USER, ClusterCa, Credentials, FRONT_PROXY_CLIENT, KeyPhase, NODES, NodePki, PkiError,
    Rotation, SigningParams, UserKubeconfig, csr, files, kubeconfig, tls,
};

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

/// The keys and certificates of a server.
pub struct Pki {
    pub(crate) authority: Authority,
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

    /// Returns a kubeconfig whose context is named `USER@corten`.
    #[must_use]
    pub fn user_kubeconfig(&self, config: &UserKubeconfig<'_>) -> String {
        config.render(self.kubeconfig_ca())
    }

    /// Returns the latest rotation, in the phase in which the PKI was opened.
    #[must_use]
    pub fn rotation(&self) -> Option<&Rotation> {
        self.rotation.as_ref()
    }

    /// Returns the number of earlier CAs that it no longer accepts.
    #[must_use]
    pub fn retired_cas(&self) -> usize {
        self.rotation().map_or(0, |last| last.former_fingerprints.len().saturating_sub(last.old.is_some().into()))
    }

    /// Returns the same as [`crate::cluster_fingerprint`].
    #[must_use]
    pub fn cluster_fingerprint(&self) -> String {
        let first = self.rotation().and_then(|rotation| rotation.former_fingerprints.first().cloned());
        first.unwrap_or_else(|| self.trusted.fingerprint())
    }

    /// During a rotation, returns the service account key that is accepted but does not sign.
    #[must_use]
    pub fn other_service_account_key(&self) -> Option<&str> {
        Some(&self.rotation()?.keys().1?.service_account_key)
    }
}

impl Rotation {
    /// Generates the successors of the keys that `pki` uses.
    pub fn begin(pki: &Pki, now: Timestamp) -> Result<Self, PkiError> {
        Self::after(pki.rotation(), &pki.authority, pki.trusted.fingerprint(), &pki.service_account_key, now)
    }

    /// Reverses [`Self::seal`]. Returns `None` unless `pki` signs with the old CA.
    #[must_use]
    pub fn unseal(sealed: &str, pki: &Pki) -> Option<Self> {
        Self::decrypt(sealed, &pki.authority)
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
