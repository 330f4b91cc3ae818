//! The documents of [`crate::routes::REPOSITORIES`].

use serde::{Deserialize, Serialize};

/// The repositories that a user may list, and their disk.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Usage {
    /// Sorted by name.
    pub repositories: Vec<RepositoryUsage>,
    /// Free space on the disk.
    pub free_bytes: u64,
    /// The free space below which pushes are refused.
    pub reserved_bytes: u64,
}

/// The content of one repository.
#[derive(Debug, Serialize, Deserialize)]
pub struct RepositoryUsage {
    /// Its name.
    pub name: String,
    /// Number of tags.
    pub tags: usize,
    /// Number of manifests and indexes.
    pub manifests: usize,
    /// Size of its blobs on this server, including those that it shares.
    pub bytes: u64,
    /// The lowest number of live servers that have one of its images; `None` if the registry is not replicated.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub copies: Option<usize>,
}

/// The result for one repository.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Pruned {
    /// Its name.
    pub repository: String,
    /// Digests of the removed manifests.
    pub manifests: Vec<String>,
    /// Size of the removed blobs. Those that another repository or an image of the node has stay on the disk.
    pub bytes: u64,
    /// Number of manifests that only workloads kept.
    pub in_use: usize,
    /// Why it could not be pruned.
    pub error: Option<String>,
}
