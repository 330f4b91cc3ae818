//! Reads the registry from a backup. Each server has only some of the layers, so all image stores are searched.

use std::path::{Path, PathBuf};

use anyhow::ensure;
use corten_admin_api::repositories::image_owners;
use corten_image::{ImageRef, REGISTRY_DIR, blob_file};
use rustic_core::repofile::Node;
use serde_json::Value;

use crate::objects::Objects;
use crate::repository::Reader;
use crate::restore::Source;
use crate::restore::images::read_document;
use crate::views::{Descriptor, ImageManifest, ImageRecord};

/// Limits for the manifests of one image.
const MAX_DEPTH: usize = 8;
const MAX_BYTES: usize = 16 << 20;

pub(in crate::restore) struct SavedRegistry<'a> {
    pub(in crate::restore) reader: &'a Reader,
    pub(in crate::restore) objects: &'a Objects,
    pub(in crate::restore) stores: &'a [Source],
}

/// A manifest or an index.
pub(super) struct SavedManifest {
    pub(super) digest: String,
    pub(super) media_type: String,
    pub(super) content: Vec<u8>,
    /// The digests and files of its config and layers.
    pub(super) blobs: Vec<(String, Node)>,
}

impl SavedRegistry<'_> {
    /// Returns the list of the registry's `HOST:PORT` pairs.
    pub(super) fn hosts(&self) -> Value {
        self.objects.get("corten-images", "hosts").unwrap_or_default()
    }

    /// Returns an image's manifests, each index after its entries; `None` if the backup lacks any part of it, or
    /// it belonged to a deleted namespace.
    pub(super) fn image(&self, image: &ImageRef) -> anyhow::Result<Option<Vec<SavedManifest>>> {
        let Some(digest) = self.resolve(image)?.filter(|digest| !self.is_orphan(image, digest)) else {
            return Ok(None);
        };
        let mut pending = vec![(digest, 0)];
        let mut manifests = Vec::new();
        let mut bytes = 0;
        while let Some((digest, depth)) = pending.pop() {
            let media_type = self.read_text(&directory(image).join("manifests").join(&digest))?;
            let Some((media_type, file)) = media_type.zip(self.blob(&digest)?) else { return Ok(None) };
            let content = read_document(self.reader, &file)?;
            bytes += content.len();
            ensure!(depth <= MAX_DEPTH && bytes <= MAX_BYTES, "it has too many manifests");
            let document: Value = serde_json::from_slice(&content)?;
            let document = ImageManifest(&document);
            pending.extend(document.manifests().iter().map(|entry| (entry.digest().to_owned(), depth + 1)));
            let mut blobs = Vec::new();
            // The registry has checked that the repository has these, but not a non-distributable layer.
            let parts = document.layers().into_iter().chain([document.config()]);
            let is_index = media_type.contains(".index.") || media_type.contains(".list.");
            for descriptor in parts.filter(|descriptor| !is_index && !is_external(descriptor)) {
                let digest = descriptor.digest();
                let Some(file) = self.blob(digest)? else { return Ok(None) };
                blobs.push((digest.to_owned(), file));
            }
            manifests.push(SavedManifest { digest, media_type, content, blobs });
        }
        manifests.reverse();
        Ok(Some(manifests))
    }

    fn is_orphan(&self, image: &ImageRef, digest: &str) -> bool {
        let repository = image.repository();
        let namespace = self.objects.get("namespaces", repository.split('/').next().unwrap_or_default());
        let owners = image_owners(&namespace.unwrap_or_default());
        let record = self.objects.get("corten-images/orphans/content", &format!("{repository}@{digest}"));
        record.is_some_and(|record| owners.iter().all(|uid| ImageRecord(&record).namespace_uid() != Some(uid)))
    }

    fn resolve(&self, image: &ImageRef) -> anyhow::Result<Option<String>> {
        if let Some(digest) = image.digest() {
            return Ok(Some(digest.to_owned()));
        }
        // The files of a replicated registry may lag behind its records.
        match self.objects.get("corten-images/registry/tags", &format!("{}:{}", image.repository(), image.version())) {
            Some(record) => Ok(ImageRecord(&record).digest().map(str::to_owned)),
            None => self.read_text(&directory(image).join("tags").join(image.version())),
        }
    }

    /// Finds only content with a SHA-256 digest. Nodes run no other.
    fn blob(&self, digest: &str) -> anyhow::Result<Option<Node>> {
        blob_file(digest).map_or(Ok(None), |path| self.find(&path))
    }

    fn read_text(&self, path: &Path) -> anyhow::Result<Option<String>> {
        self.find(path)?.map(|file| Ok(String::from_utf8(read_document(self.reader, &file)?)?)).transpose()
    }

    fn find(&self, path: &Path) -> anyhow::Result<Option<Node>> {
        for store in self.stores.iter().filter(|store| store.part.has_files()) {
            if let Some(backup) = &store.backup
                && let Some(file) = self.reader.descend(self.reader.find(backup, &store.part.path)?, path)?
            {
                return Ok(Some(file));
            }
        }
        Ok(None)
    }
}

fn is_external(descriptor: &Descriptor<'_>) -> bool {
    let media_type = descriptor.media_type();
    !descriptor.urls().is_empty() && [".nondistributable", ".foreign"].iter().any(|it| media_type.contains(it))
}

/// Returns the directory of an image's repository, relative to an image store.
fn directory(image: &ImageRef) -> PathBuf {
    Path::new(REGISTRY_DIR).join(image.repository().replace('/', "+"))
}
