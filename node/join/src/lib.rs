//! Joins a machine to a cluster, and maintains a worker's connection and certificates. A server whose store fails
//! uses the same connection.
//!
//! Architecture invariant: a token is sent only to a server whose CA matches the fingerprint in that token, and a worker's
//! private keys never leave the machine.

mod bootstrap;
mod compatibility;
mod connection;
mod csr;
mod epoch;
mod fallback;
mod placement;
mod probe;
mod token;
mod url;
mod worker;

use serde::{Deserialize, Serialize};

pub use bootstrap::Bootstrap;
pub use connection::MAX_STREAMS;
pub use epoch::KnownEpoch;
pub use fallback::{Caller, Fallback};
pub use placement::{Addresses, Placement};
pub use probe::probe;
pub use token::JoinToken;
pub use url::ServerUrl;
pub use worker::Worker;

/// The group of the tokens that may add servers.
pub const SERVER_JOIN_GROUP: &str = "system:bootstrappers:corten:servers";

/// The document of the route `cluster-info`, which any client may read.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct ClusterInfo {
    /// The CA certificate, PEM.
    pub certificate_authority: String,
    /// The server's version of Corten.
    pub version: String,
    /// Rises with every restore, repair and recovery. Earlier releases omit it.
    #[serde(default)]
    pub epoch: u64,
    /// The fingerprint of the cluster's first CA, which its copies share. Earlier releases omit it.
    #[serde(default)]
    pub cluster: String,
    /// Whether the cluster is a passive copy, whose epoch does not replace an earlier one.
    #[serde(default)]
    pub passive: bool,
}

impl ClusterInfo {
    /// Describes a server of this release.
    #[must_use]
    pub fn new(pki: &corten_pki::Pki, epoch: u64, passive: bool) -> Self {
        let (certificate_authority, version) = (pki.ca_pem().to_owned(), compatibility::VERSION.to_owned());
        Self { certificate_authority, version, epoch, cluster: pki.cluster_fingerprint(), passive }
    }
}

/// A failure to join or to stay connected.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{message}: {remedy}")]
pub struct Error {
    /// A CamelCase identifier, as in a node condition.
    pub reason: &'static str,
    /// Description of the failure.
    pub message: String,
    /// The action that fixes it.
    pub remedy: String,
}

impl Error {
    fn new(reason: &'static str, message: impl Into<String>, remedy: impl Into<String>) -> Self {
        Self { reason, message: message.into(), remedy: remedy.into() }
    }

    /// Describes a failed API request.
    fn request(what: &str, error: &kube::Error) -> Self {
        let connection = match error {
            kube::Error::Service(cause) => cause.downcast_ref().map(|connection::SendError(error)| error.clone()),
            _ => None,
        };
        connection
            .unwrap_or_else(|| Self::new("RequestFailed", format!("cannot {what}: {error}"), "see the server's log"))
    }
}

impl From<corten_pki::PkiError> for Error {
    fn from(error: corten_pki::PkiError) -> Self {
        Self::new("CertificateUnusable", corten_base::chain(&error), "check the data directory and the server's log")
    }
}
