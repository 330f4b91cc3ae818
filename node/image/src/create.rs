//! Creates images from layers, for builds and commits.

use std::io::Read;
use std::path::PathBuf;

use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::store::Source;
use crate::{Error, ImageRef, ImageStore, Lease, Result, compression, manifest};

/// The repository under which an image without a name is stored, by digest.
pub const UNTAGGED_REPOSITORY: &str = "localhost/untagged";

/// One layer of an image.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Layer {
    /// Digest of the blob.
    pub digest: String,
    /// Size of the blob in bytes.
    pub size: u64,
    /// OCI media type of the blob.
    pub media_type: String,
    /// Digest of the uncompressed tar.
    pub diff_id: String,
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

impl ImageStore {
    /// Describes the image with this ID; `None` if it is not in the store.
    pub fn details(&self, id: &str) -> Result<Option<ImageDetails>> {
        let target = self.targets()?.into_iter().find(|target| target.config == id);
        target.map(|target| self.details_of(&target.manifest)).transpose()
    }

    /// Describes the image with this manifest.
    pub fn details_of(&self, manifest_digest: &str) -> Result<ImageDetails> {
        let manifest = self.manifest(manifest_digest)?;
        let id = manifest.config.digest;
        let mut layers = Vec::new();
        for (blob, diff_id) in manifest.layers.into_iter().zip(self.config(&id)?.rootfs.diff_ids) {
            let media_type = self.media_type(&blob.digest)?.to_owned();
            layers.push(Layer { digest: blob.digest, size: blob.size, media_type, diff_id });
        }
        let config = manifest::parse(&format!("image config {id}"), &self.blobs.read(&id)?)?;
        Ok(ImageDetails { id, manifest: manifest_digest.to_owned(), config, layers })
    }

    pub(crate) fn media_type(&self, digest: &str) -> Result<&'static str> {
        compression::media_type(self.blobs.open_blob(digest)?).map_err(|error| Error::invalid("layer", error))
    }

    /// Stores an image under `names`, or under [`UNTAGGED_REPOSITORY`] if there are none. Like an imported image, it is
    /// shared with other nodes and never collected. The caller holds a lease on the layers, which are listed lowest
    /// first and must match the config's `rootfs`.
    pub fn create_image(&self, config: &[u8], layers: &[Layer], names: &[ImageRef]) -> Result<ImageDetails> {
        let lease = self.temporary_lease()?;
        let config = lease.write_blob(&mut &*config)?;
        let descriptor =
            |layer: &Layer| json!({"mediaType": layer.media_type, "digest": layer.digest, "size": layer.size});
        let manifest = json!({
            "schemaVersion": 2,
            "mediaType": "application/vnd.oci.image.manifest.v1+json",
            "config": {"mediaType": "application/vnd.oci.image.config.v1+json", "digest": config.digest, "size": config.size},
            "layers": layers.iter().map(descriptor).collect::<Vec<_>>(),
        });
        let manifest = lease.write_blob(&mut manifest.to_string().as_bytes())?.digest;
        let mut named: Vec<_> = names.iter().map(|name| (name.clone(), manifest.clone())).collect();
        if named.is_empty() {
            if let Some(existing) = self.details(&config.digest)? {
                return Ok(existing);
            }
            named.push((format!("{UNTAGGED_REPOSITORY}@{manifest}").parse()?, manifest.clone()));
        }
        let missing = || Error::invalid(format!("image {}", config.digest), "one of its layers is not in the store");
        self.tag(&named, Source::Tag)?.ok_or_else(missing)?;
        self.details_of(&manifest)
    }
}

impl Lease {
    /// Holds an image's documents, layer blobs and layer directories. `None` if it is not in the store.
    pub fn add_image(&self, id: &str) -> Result<Option<ImageDetails>> {
        let Some(target) = self.store.targets()?.into_iter().find(|target| target.config == id) else {
            return Ok(None);
        };
        let manifest = target.manifest.clone();
        self.add_parts(&self.store.parts(&[target])?)?;
        // The image may have been removed before its parts were held.
        if !self.store.targets()?.iter().any(|target| target.manifest == manifest) {
            return Ok(None);
        }
        self.store.details_of(&manifest).map(Some)
    }

    /// Holds layers, listed lowest first, and unpacks those that have no directory. Returns the overlayfs lower
    /// directories, topmost first; for no layers, one empty directory. Fails if a blob is missing.
    pub fn add_layers(&self, layers: &[Layer]) -> Result<Vec<PathBuf>> {
        let diff_ids: Vec<String> = layers.iter().map(|layer| layer.diff_id.clone()).collect();
        let digests: Vec<String> = layers.iter().map(|layer| layer.digest.clone()).collect();
        let blobs = digests.iter().map(|digest| self.store.blobs.path(digest)).collect::<Result<Vec<_>>>()?;
        self.add_parts(blobs.iter().chain(&self.store.chain_directories(&diff_ids)?))?;
        blobs.iter().try_for_each(|path| path.metadata().map(drop).map_err(Error::io("open", path)))?;
        self.store.lower_directories(self.store.unpack_chain(&digests, &diff_ids)?)
    }

    /// Stores a tar, which may be compressed, as a layer, unpacks it on top of `parents`, and holds all of them.
    pub fn write_layer(&self, parents: &[Layer], tar: &mut dyn Read) -> Result<Layer> {
        let mut content = compression::to_layer(tar).map_err(Error::io("read", "the archive"))?;
        let layer = self.describe_layer(&self.write_blob(&mut content)?)?;
        self.add_layers(&[parents, std::slice::from_ref(&layer)].concat())?;
        Ok(layer)
    }

    /// Describes a held blob as a layer, for callers that wrote it with [`Lease::blob_writer`].
    pub fn describe_layer(&self, blob: &crate::Blob) -> Result<Layer> {
        let media_type = self.store.media_type(&blob.digest)?;
        let diff_id =
            if media_type.ends_with(".tar") { blob.digest.clone() } else { self.store.diff_id_of(&blob.digest)? };
        Ok(Layer { digest: blob.digest.clone(), size: blob.size, media_type: media_type.to_owned(), diff_id })
    }
}
