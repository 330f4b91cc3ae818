//! Read-only queries: finds and describes the stored images.

mod imports;
mod names;
mod workloads;

use std::collections::BTreeMap;
use std::fs::File;
use std::sync::Arc;

use corten_distribution::{ImageRef, Result};
use serde_json::Value;

use crate::blobs::Blobs;
use crate::layers::Layer;
use crate::manifest;
use crate::platform::Platform;
use crate::references::{Origin, References, Target};
pub use imports::SharedName;
pub use names::NamedImage;
pub(crate) use names::by_id_prefix;
pub use workloads::{ImageKeys, ImageUsers, image_key, image_keys_in, image_names_in};

/// An image and its run configuration.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Image {
    /// Image ID: the digest of its config.
    pub id: String,
    /// Tagged references. Empty if all tags have moved to newer images.
    pub tags: Vec<String>,
    /// Digest references of its manifests and of the indexes that contained them.
    pub digests: Vec<String>,
    /// Total size of its blobs in bytes.
    pub size: u64,
    /// Default program.
    pub entrypoint: Vec<String>,
    /// Default arguments.
    pub cmd: Vec<String>,
    /// Environment, `NAME=value`.
    pub env: Vec<String>,
    /// Working directory.
    pub working_dir: String,
    /// `user[:group]`.
    pub user: String,
    /// Stop signal; empty for the default.
    pub stop_signal: String,
    /// Paths declared with `VOLUME`, sorted.
    pub volumes: Vec<String>,
    /// Whether it was pulled or imported.
    pub origin: Origin,
}

/// The documents and layers of a stored image.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ImageDetails {
    /// Image ID: the digest of its config.
    pub id: String,
    /// Digest of its manifest.
    pub manifest: String,
    /// The config as it is stored.
    pub config: Value,
    /// Layers, lowest first.
    pub layers: Vec<Layer>,
}

/// Finds and describes images. All methods block.
#[derive(Clone, Debug)]
pub struct Catalog {
    pub(crate) references: Arc<References>,
    pub(crate) blobs: Arc<Blobs>,
}

impl Catalog {
    /// Finds an image by name or image ID.
    pub fn find(&self, name: &str) -> Result<Option<Image>> {
        let mut targets = self.references.all()?;
        let id = if name.starts_with("sha256:") {
            name.to_owned()
        } else {
            let reference: ImageRef = name.parse()?;
            let Some(target) = targets.iter().find(|target| target.matches(&reference)) else { return Ok(None) };
            target.config.clone()
        };
        // Pod startup waits for this, so skip reading the other images.
        targets.retain(|target| target.config == id);
        Ok(self.images(&targets).pop())
    }

    /// Returns the pulled image that pods run in place of the unpushed one with this name.
    pub fn find_superseding(&self, name: &ImageRef) -> Result<Option<Image>> {
        let manifest =
            self.references.get(&name.to_string()).filter(Target::is_unpushed).and_then(|target| target.superseded_by);
        manifest.map_or(Ok(None), |manifest| self.find(&name.with_digest(&manifest)))
    }

    /// Returns all images, sorted by ID.
    pub fn list(&self) -> Result<Vec<Image>> {
        Ok(self.images(&self.references.all()?))
    }

    /// Describes the image with this ID; `None` if it is not in the store.
    pub fn details(&self, id: &str) -> Result<Option<ImageDetails>> {
        let target = self.references.all()?.into_iter().find(|target| target.config == id);
        target.map(|target| self.details_of(&target.manifest)).transpose()
    }

    /// Describes the image with this manifest.
    pub fn details_of(&self, manifest_digest: &str) -> Result<ImageDetails> {
        let manifest = self.blobs.manifest(manifest_digest)?;
        let id = manifest.config.digest;
        let mut layers = Vec::new();
        for (blob, diff_id) in manifest.layers.into_iter().zip(self.blobs.config(&id)?.rootfs.diff_ids) {
            let media_type = self.blobs.media_type(&blob.digest)?.to_owned();
            layers.push(Layer { digest: blob.digest, size: blob.size, media_type, diff_id });
        }
        let config = manifest::parse(&format!("image config {id}"), &self.blobs.read(&id)?)?;
        Ok(ImageDetails { id, manifest: manifest_digest.to_owned(), config, layers })
    }

    /// Returns the OCI descriptor of a manifest, and the size of the manifest with all its blobs.
    pub fn manifest_descriptor(&self, digest: &str) -> Result<(Value, u64)> {
        let content = self.blobs.read(digest)?;
        let document = manifest::parse(&format!("manifest {digest}"), &content)?;
        let descriptor = serde_json::json!({"mediaType": corten_distribution::media_type(&document), "digest": digest, "size": content.len()});
        let blobs = self.blobs.manifest(digest)?;
        Ok((descriptor, blobs.blobs().map(|blob| blob.size).fold(content.len() as u64, u64::saturating_add)))
    }

    /// Opens a blob. The file stays readable if the blob is removed.
    pub fn open_blob(&self, digest: &str) -> Result<File> {
        self.blobs.open_blob(digest)
    }

    /// Whether a stored manifest needs no new selection for `wanted`.
    pub(crate) fn is_for_platform(&self, manifest: &str, wanted: &Platform) -> bool {
        let config = self.blobs.manifest(manifest).and_then(|manifest| self.blobs.read(&manifest.config.digest));
        config
            .and_then(|bytes| manifest::parse::<Platform>("image config", &bytes))
            .is_ok_and(|found| found.matches(wanted))
    }

    pub(crate) fn describe(&self, target: &Target) -> Result<Image> {
        let size = self.blobs.manifest(&target.manifest)?.blobs().map(|blob| blob.size).fold(0, u64::saturating_add);
        let run = self.blobs.config(&target.config)?.config;
        Ok(Image {
            id: target.config.clone(),
            tags: Vec::new(),
            digests: Vec::new(),
            size,
            entrypoint: run.entrypoint.unwrap_or_default(),
            cmd: run.cmd.unwrap_or_default(),
            env: run.env.unwrap_or_default(),
            working_dir: run.working_dir.unwrap_or_default(),
            user: run.user.unwrap_or_default(),
            stop_signal: run.stop_signal.unwrap_or_default(),
            volumes: run.volumes.unwrap_or_default().into_keys().collect(),
            origin: target.origin,
        })
    }

    /// Returns the images that these references point to, sorted by ID.
    fn images(&self, targets: &[Target]) -> Vec<Image> {
        let mut images: BTreeMap<String, Image> = BTreeMap::new();
        for target in targets {
            let Ok(image) = self.describe(target) else {
                tracing::warn!(name = target.name, "an image in the store is incomplete; pull or import it again");
                continue;
            };
            let known = images.entry(target.config.clone()).or_insert(image);
            known.origin = known.origin.max(target.origin);
            let Ok(name) = target.name.parse::<ImageRef>() else { continue };
            let mut digests = vec![name.with_digest(&target.manifest)];
            match name.digest() {
                Some(_) => digests.push(name.to_string()),
                None => known.tags.push(name.to_string()),
            }
            for digest in digests {
                if !known.digests.contains(&digest) {
                    known.digests.push(digest);
                }
            }
        }
        images.into_values().collect()
    }
}
