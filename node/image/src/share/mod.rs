//! Shares imported images between nodes.
//!
//! The protocol is the pull side of the OCI distribution spec, with the image's registry in the `ns` query parameter as
//! for a mirror. Two more headers on a manifest response let a client choose among nodes. `serve` is the server without
//! its transport, and `fetch` is the client. `cluster` pulls the images that were pushed to the cluster's registry.

mod cluster;
mod fetch;
mod serve;

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use crate::store::Target;
use crate::{Image, ImageRef, ImageStore, Origin, Result};
pub use cluster::ClusterRegistry;
pub use fetch::{Peer, PeerClient, PeerPull};
pub use serve::PeerResponse;

const DIGEST_HEADER: &str = "docker-content-digest";
/// [`Import::time`] in decimal.
const TIME_HEADER: &str = "corten-import-time";
/// `os/architecture/variant` from the image's config.
const PLATFORM_HEADER: &str = "corten-platform";

/// The import that a name comes from.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Import {
    /// Microseconds since 1970. A copy has the time of its original.
    pub(crate) time: u64,
    /// The imported manifest. A later pull of the same image may point the name at the registry's.
    pub(crate) manifest: String,
    /// Whether the image was received from another node.
    pub(crate) is_copy: bool,
}

/// One node's image for a name. The greatest wins; the digest makes all nodes agree if the times are equal.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Offer {
    pub(crate) time: u64,
    /// Digest of a manifest or index.
    pub(crate) digest: String,
}

impl Import {
    pub(crate) fn offer(&self) -> Offer {
        Offer { time: self.time, digest: self.manifest.clone() }
    }
}

impl Target {
    /// Returns the name's import; `None` if the name must not be shared.
    pub(crate) fn import(&self) -> Option<Import> {
        let undated = || Import { time: 0, manifest: self.manifest.clone(), is_copy: false };
        (self.origin == Origin::Imported).then(|| self.import.clone().unwrap_or_else(undated))
    }

    /// Returns the index that names an imported image. It is stored, so that other nodes can verify the name.
    pub(crate) fn index(&self) -> Option<&str> {
        let (_, digest) = self.name.split_once('@')?;
        (self.origin == Origin::Imported && digest != self.manifest).then_some(digest)
    }
}

impl ImageStore {
    /// Finds the image for a name that was imported or built on this node, or received from another. Names without an
    /// import record, such as those of release 0.1.0, are not found.
    pub fn find_import(&self, reference: &ImageRef) -> Result<Option<Image>> {
        match self.offer(reference)? {
            Some((_, target)) if target.import.is_some() => self.find(&target.config),
            _ => Ok(None),
        }
    }

    /// Returns how the image with exactly this name got into the store.
    #[must_use]
    pub fn origin_of(&self, name: &ImageRef) -> Option<Origin> {
        self.target(&name.to_string()).map(|target| target.origin)
    }

    /// Finds the imported image for a name.
    fn offer(&self, reference: &ImageRef) -> Result<Option<(Offer, Target)>> {
        let name = reference.to_string();
        Ok(self.targets()?.into_iter().find_map(|target| {
            let Import { time, manifest, .. } = target.import()?;
            let digest = match reference.digest() {
                None => (target.name == name).then_some(manifest)?,
                Some(digest) => (digest == manifest || target.index() == Some(digest)).then(|| digest.to_owned())?,
            };
            let is_intact = self.blobs.contains(&digest) && self.describe(&target).is_ok();
            is_intact.then_some((Offer { time, digest }, target))
        }))
    }

    /// Returns the digests of the configs and layers of all imported images.
    pub(crate) fn shared_blobs(&self) -> Result<BTreeSet<String>> {
        let manifests: BTreeSet<_> =
            self.targets()?.iter().filter_map(|target| Some(target.import()?.manifest)).collect();
        let mut blobs = BTreeSet::new();
        for manifest in manifests.iter().filter_map(|digest| self.manifest(digest).ok()) {
            blobs.extend(manifest.blobs().map(|blob| blob.digest.clone()));
        }
        Ok(blobs)
    }
}

#[cfg(test)]
mod tests;
