//! The documents of [`crate::routes::REPOSITORIES`].

use serde::{Deserialize, Serialize};
use serde_json::Value;

/// A Namespace's annotation with the UIDs, separated by commas, of the deleted ones of its name whose images it has.
pub const INHERIT_ANNOTATION: &str = "registry.corten.dev/inherit-from";

/// Returns the UIDs of the Namespaces whose images belong to this one, its own last.
#[must_use]
pub fn image_owners(namespace: &Value) -> Vec<String> {
    let metadata = &namespace["metadata"];
    let inherited = metadata["annotations"][INHERIT_ANNOTATION].as_str().unwrap_or_default().split(',');
    inherited.chain(metadata["uid"].as_str()).map(str::trim).filter(|uid| !uid.is_empty()).map(str::to_owned).collect()
}

/// Gives a restored Namespace the images of its original.
pub fn inherit_images(restored: &mut Value, original: &Value) {
    restored["metadata"]["annotations"][INHERIT_ANNOTATION] = image_owners(original).join(",").into();
}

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
    /// Number of manifests that belong to deleted namespaces.
    #[serde(default)]
    pub orphaned: usize,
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
