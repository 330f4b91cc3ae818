//! What a server says about its cluster.

use serde::{Deserialize, Serialize};

use crate::compatibility;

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
