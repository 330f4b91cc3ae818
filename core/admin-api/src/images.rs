//! The documents of [`crate::routes::IMAGE_COPIES`] and [`crate::routes::IMAGE_HOLDERS`].

use std::collections::{BTreeMap, BTreeSet};

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The size limit of an [`Inventory`], which is one value in the store.
pub const MAX_INVENTORY_BYTES: usize = 1 << 20;
/// Part of the error of a pull whose image the cluster had, and has lost.
pub const LOST: &str = "no machine of the cluster has this image any more";
/// Part of the error of a pull whose image is only on nodes that are not Ready.
pub const UNAVAILABLE: &str = "the only machines that have this image are down";
const MAX_LISTED: usize = 10;

/// The built and imported images that a node serves.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct Inventory {
    /// The node's architecture; `None` if it takes no copies.
    pub architecture: Option<String>,
    /// One entry for each name.
    pub images: Vec<HeldImage>,
    /// Digests of the manifests that it has recently failed to copy.
    pub failed: BTreeSet<String>,
}

/// One name of an image on a node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct HeldImage {
    /// The full name, with a tag or a digest.
    pub name: String,
    /// Digest of the manifest.
    pub digest: String,
    /// The architecture of the nodes that can run it.
    pub architecture: String,
    /// The logical time of the import. The highest one wins a tag.
    pub time: u64,
    /// The time on the node, while the cluster has not confirmed it there.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub pending_time: Option<u64>,
}

impl HeldImage {
    /// Whether the name has a tag.
    #[must_use]
    pub fn is_tag(&self) -> bool {
        !self.name.contains('@')
    }

    /// Returns what a workload may name it by: the tagged name or the digest in the name, and the manifest's digest.
    #[must_use]
    pub fn keys(&self) -> [&str; 2] {
        [self.name.rsplit('@').next().unwrap_or_default(), &self.digest]
    }
}

/// The response to an [`Inventory`].
#[derive(Debug, Serialize, Deserialize)]
pub struct Receipt {
    /// The revision of the node's record.
    pub revision: u64,
    /// The pending images, with the times that the cluster assigned.
    pub confirmed: Vec<HeldImage>,
}

/// A line of the stream to a node. The first one is sent once the cluster has a use for inventories.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Assignment {
    /// The revision of the node's record; 0 if there is none.
    pub revision: u64,
    /// The next images that the node must copy.
    pub copies: Vec<ImageCopy>,
}

/// An image to copy.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ImageCopy {
    /// The name to copy it under, with a tag or a digest.
    pub name: String,
    /// Digest of the manifest.
    pub digest: String,
    /// The logical time that a tag must reach.
    pub time: u64,
    /// Nodes that have it; none if it comes from the cluster's registry.
    pub sources: Vec<String>,
}

impl ImageCopy {
    /// Whether a node with this image has the copy.
    #[must_use]
    pub fn is_met_by(&self, image: &HeldImage) -> bool {
        match self.name.split_once('@') {
            Some((_, digest)) => image.keys().contains(&digest),
            None => image.name == self.name && image.digest == self.digest && image.time >= self.time,
        }
    }
}

/// Says that only this node has these images; `None` if there are none.
#[must_use]
pub fn describe_last_copies(node: &str, images: &BTreeMap<String, Holders>) -> Option<String> {
    let mut listed: Vec<String> = images.keys().take(MAX_LISTED).map(|name| name.escape_debug().to_string()).collect();
    listed.extend((images.len() > MAX_LISTED).then(|| format!("and {} more", images.len() - MAX_LISTED)));
    (!listed.is_empty()).then(|| format!("only {node} has these images: {}", listed.join(", ")))
}

/// The machines that have an image, each with whether it is up.
pub type Holders = BTreeMap<String, bool>;

/// The names by which nodes recognize images of the cluster's registry.
#[derive(Serialize, Deserialize)]
pub struct RegistryNames {
    /// `HOST:PORT` pairs.
    pub names: Vec<String>,
}
