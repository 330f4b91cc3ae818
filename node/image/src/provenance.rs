//! Decides which stored content a pull may use without receiving it.
//!
//! Knowing a digest must not give access to another user's private image. A manifest can name its blobs, and a config
//! can name its unpacked layers by their diff IDs.

use std::collections::BTreeSet;
use std::path::PathBuf;

use corten_distribution::{ImageRef, Result};

use crate::layers::check_diff_id;
use crate::manifest::Manifest;
use crate::store::ImageStore;

/// Cache key for the registry that sent a blob, or [`PUBLIC`].
const SOURCE_KEY: &str = "source";
const PUBLIC: &str = "*";

/// The clients that could download a stored blob again.
pub(crate) enum BlobSource {
    /// Any pod: it needed no credentials but those of registries.yaml.
    Public,
    /// Some users of this registry.
    Registry(String),
}

/// Records and checks where stored content came from.
#[derive(Debug)]
pub(crate) struct Provenance<'a>(&'a ImageStore);

impl ImageStore {
    pub(crate) fn provenance(&self) -> Provenance<'_> {
        Provenance(self)
    }
}

impl Provenance<'_> {
    pub(crate) fn record_source(&self, digest: &str, source: &BlobSource) {
        let value = match source {
            BlobSource::Public => PUBLIC,
            BlobSource::Registry(registry) => registry,
        };
        self.0.blobs.cache(digest, SOURCE_KEY, value);
    }

    pub(crate) fn source_of(&self, digest: &str) -> Option<BlobSource> {
        let value = self.0.blobs.cached(digest, SOURCE_KEY)?;
        Some(if value == PUBLIC { BlobSource::Public } else { BlobSource::Registry(value) })
    }

    /// Returns the manifests and blobs that the readers of a repository can get anyway: its own, and imported ones.
    pub(crate) fn readable_with(&self, repository: &ImageRef) -> Result<BTreeSet<String>> {
        let mut digests = self.0.catalog.imported_blobs(|target| !target.is_registry_copy())?;
        for target in self.0.references.all()? {
            if target.name.parse::<ImageRef>().is_ok_and(|name| name.is_same_repository(repository)) {
                let manifest = self.0.blobs.manifest(&target.manifest);
                digests.extend(manifest.iter().flat_map(Manifest::blobs).map(|blob| blob.digest.clone()));
                digests.insert(target.manifest);
            }
        }
        Ok(digests)
    }

    /// Fails unless each layer blob has the content that the config states. `unpacked` are the directories that were
    /// just created from these blobs, which verified them.
    pub(crate) fn verify_layers(&self, manifest: &Manifest, unpacked: &BTreeSet<PathBuf>) -> Result<()> {
        let diff_ids = self.0.blobs.config(&manifest.config.digest)?.rootfs.diff_ids;
        let directories = self.0.layers.chain_directories(&diff_ids)?;
        let mut unverified = BTreeSet::new();
        for ((layer, diff_id), directory) in manifest.layers.iter().zip(diff_ids).zip(directories) {
            if layer.digest != diff_id && !unpacked.contains(&directory) {
                unverified.insert((layer.digest.clone(), diff_id));
            }
        }
        // The layers of stored images have been verified. The same image is the most likely to have them all.
        let mut targets = self.0.references.all()?;
        targets.sort_by_key(|target| target.config == manifest.config.digest);
        while let Some(target) = targets.pop().filter(|_| !unverified.is_empty()) {
            if let (Ok(stored), Ok(config)) =
                (self.0.blobs.manifest(&target.manifest), self.0.blobs.config(&target.config))
            {
                for (layer, diff_id) in stored.layers.into_iter().zip(config.rootfs.diff_ids) {
                    unverified.remove(&(layer.digest, diff_id));
                }
            }
        }
        unverified
            .iter()
            .try_for_each(|(digest, diff_id)| check_diff_id(digest, &self.0.layers.diff_id_of(digest)?, diff_id))
    }
}
