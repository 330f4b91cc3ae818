//! The imported images, which are shared with other nodes.

use std::collections::BTreeSet;
use std::path::PathBuf;

use corten_distribution::{ImageRef, Result};

use super::{Catalog, Image};
use crate::manifest;
use crate::platform::Platform;
use crate::references::{Import, Offer, Origin, Target};

/// A name that this node serves to others.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SharedName {
    /// The full name, with a tag or a digest.
    pub name: String,
    /// Image ID: the digest of its config.
    pub id: String,
    /// Digest of its manifest.
    pub manifest: String,
    /// The architecture of the nodes that can run it.
    pub architecture: String,
    /// The logical time of the import. The highest one wins the name.
    pub time: u64,
    /// Whether the time awaits [`crate::Tagger::confirm_import`].
    pub is_pending: bool,
}

impl Catalog {
    /// Returns the imported names whose blobs are all stored, sorted.
    pub fn shared_names(&self) -> Result<Vec<SharedName>> {
        let shared = |target: Target| {
            let Import { time, manifest, is_pending, .. } =
                target.import().filter(|import| self.is_complete(&import.manifest))?;
            let platform: Platform = manifest::parse("image config", &self.blobs.read(&target.config).ok()?).ok()?;
            let architecture = platform.node_architecture();
            Some(SharedName { name: target.name, id: target.config, manifest, architecture, time, is_pending })
        };
        Ok(self.references.all()?.into_iter().filter_map(shared).collect())
    }

    /// Returns the directory whose entries change with every name.
    #[must_use]
    pub fn names_dir(&self) -> PathBuf {
        self.references.root.join("refs")
    }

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
            // Admission recognizes the registry's images by their host or their repository.
            let is_related =
                |own: ImageRef| own.registry() == reference.registry() || own.repository() == reference.repository();
            if target.is_registry_copy() && !target.name.parse().is_ok_and(is_related) {
                return None;
            }
            let digest = match reference.digest() {
                None => (target.name == name).then(|| manifest.clone())?,
                Some(digest) => (digest == manifest || target.index() == Some(digest)).then(|| digest.to_owned())?,
            };
            let is_intact =
                self.blobs.contains(&digest) && self.is_complete(&manifest) && self.describe(&target).is_ok();
            is_intact.then_some((Offer { time, digest }, target))
        }))
    }

    /// Returns the digests of the configs and layers of all imported images.
    pub(crate) fn shared_blobs(&self) -> Result<BTreeSet<String>> {
        self.imported_blobs(|_| true)
    }

    /// Like [`Self::shared_blobs`], for the selected names.
    pub(crate) fn imported_blobs(&self, is_selected: fn(&&Target) -> bool) -> Result<BTreeSet<String>> {
        let manifests: BTreeSet<_> = self
            .references
            .all()?
            .iter()
            .filter(is_selected)
            .filter_map(|target| Some(target.import()?.manifest))
            .collect();
        let mut blobs = BTreeSet::new();
        for manifest in manifests.iter().filter_map(|digest| self.blobs.manifest(digest).ok()) {
            blobs.extend(manifest.blobs().map(|blob| blob.digest.clone()));
        }
        Ok(blobs)
    }

    fn is_complete(&self, manifest: &str) -> bool {
        self.blobs.manifest(manifest).is_ok_and(|found| found.blobs().all(|blob| self.blobs.contains(&blob.digest)))
    }
}
