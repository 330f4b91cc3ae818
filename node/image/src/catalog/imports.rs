//! The imported images, which are shared with other nodes.

use std::collections::BTreeSet;

use super::{Catalog, Image};
use crate::error::Result;
use crate::reference::ImageRef;
use crate::references::{Import, Offer, Origin, Target};

impl Catalog {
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
        self.references.get(&name.to_string()).map(|target| target.origin)
    }

    /// Finds the imported image for a name.
    pub(crate) fn offer(&self, reference: &ImageRef) -> Result<Option<(Offer, Target)>> {
        let name = reference.to_string();
        Ok(self.references.all()?.into_iter().find_map(|target| {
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
            self.references.all()?.iter().filter_map(|target| Some(target.import()?.manifest)).collect();
        let mut blobs = BTreeSet::new();
        for manifest in manifests.iter().filter_map(|digest| self.blobs.manifest(digest).ok()) {
            blobs.extend(manifest.blobs().map(|blob| blob.digest.clone()));
        }
        Ok(blobs)
    }
}
