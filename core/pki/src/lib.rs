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
mod error;
mod files;
mod kubeconfig;
mod leaf;
mod live;
mod node;
mod rotation;
mod server;
mod spec;
mod tls;
mod trust;

pub use authority::{valid_from, valid_until};
pub use csr::SigningParams;
pub use error::PkiError;
pub use kubeconfig::{SERVERS_EXTENSION, UserKubeconfig};
pub use node::{NodePki, NodeUsage, SigningRequest};
pub use rotation::{KeyPhase, Rotation, cluster_fingerprint};
pub use server::{Pki, PkiOptions};
pub use trust::ClusterCa;

/// The group with unrestricted access.
pub const ADMINISTRATORS: &str = "system:masters";
/// The group of all nodes.
const NODES: &str = "system:nodes";
/// The common name of the certificate that the API server presents to extension API servers.
pub const FRONT_PROXY_CLIENT: &str = "front-proxy-client";
/// The file that holds a [`Rotation`].
pub const ROTATION_FILE: &str = "rotation.json";
/// The files that all servers of a cluster share. Each server issues its other certificates itself.
pub const SHARED_FILES: [&str; 3] = ["ca.key", "ca.crt", "sa.key"];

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
