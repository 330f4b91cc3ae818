//! Writes images as a tar that is both an OCI layout and a docker-archive, as `docker save` does.
//!
//! Blobs are written as they are stored, so manifest digests survive, and equal images give equal archives.

use std::collections::BTreeMap;
use std::io::{self, Read, Write};

use corten_base::Timestamp;
use corten_distribution::{Error, ImageRef, Result, digest_hex};
use serde_json::{Value, json};

use crate::catalog::{ImageDetails, NamedImage};
use crate::lease::Lease;
use crate::manifest;
use crate::store::ImageStore;

/// Images that are ready to be written. Their content is leased, so dropping it may block.
pub struct Archive {
    lease: Lease,
    images: Vec<(ImageDetails, Vec<ImageRef>)>,
}

impl ImageStore {
    /// Prepares an archive of images, each with the tags listed in it. An image may be listed several times.
    pub fn archive(&self, selected: Vec<NamedImage>) -> Result<Archive> {
        let lease = self.leases.temporary()?;
        let mut images: Vec<(ImageDetails, Vec<ImageRef>)> = Vec::new();
        for image in selected {
            if !images.iter().any(|(known, _)| known.id == image.id) {
                images.push((lease.add_manifest(&image.manifest)?, Vec::new()));
            }
            for (_, tags) in images.iter_mut().filter(|(known, _)| known.id == image.id) {
                let new: Vec<_> = image.tags.iter().filter(|tag| !tags.contains(tag)).cloned().collect();
                tags.extend(new);
            }
        }
        Ok(Archive { lease, images })
    }
}

impl Archive {
    /// Writes the tar and flushes `output`, which should be buffered.
    pub fn write(&self, output: impl Write) -> Result<()> {
        let failed = |error| Error::io("write", "the archive")(error);
        let mut tar = tar::Builder::new(output);
        let mut mtimes = BTreeMap::new();
        for (image, _) in &self.images {
            let created = image.config["created"].as_str().and_then(|text| text.parse::<Timestamp>().ok());
            let mtime = created.and_then(|time| u64::try_from(time.as_second()).ok()).unwrap_or(0);
            let digests = image.layers.iter().map(|layer| &layer.digest).chain([&image.id, &image.manifest]);
            mtimes.extend(digests.map(|digest| (digest, mtime)));
        }
        let documents = self.documents()?;
        for directory in ["blobs/", "blobs/sha256/"] {
            append(&mut tar, directory, 0, 0, io::empty()).map_err(failed)?;
        }
        for (digest, mtime) in mtimes {
            let blob = self.lease.leases.catalog.open_blob(digest)?;
            let size = blob.metadata().map_err(Error::io("read", digest))?.len();
            append(&mut tar, &blob_path(digest), size, mtime, blob).map_err(failed)?;
        }
        for (name, document) in documents {
            let text = document.to_string();
            append(&mut tar, name, text.len() as u64, 0, text.as_bytes()).map_err(failed)?;
        }
        tar.into_inner().and_then(|mut output| output.flush()).map_err(failed)
    }

    fn documents(&self) -> Result<Vec<(&'static str, Value)>> {
        let (mut entries, mut images, mut repositories) = (Vec::new(), Vec::new(), Value::Null);
        for (image, tags) in &self.images {
            let content = self.lease.leases.blobs.read(&image.manifest)?;
            let media_type = corten_distribution::media_type(&manifest::parse("manifest", &content)?).to_owned();
            let descriptor = json!({"mediaType": media_type, "digest": image.manifest, "size": content.len()});
            for tag in tags {
                let mut entry = descriptor.clone();
                entry["annotations"] = json!({"io.containerd.image.name": tag.to_string(), "org.opencontainers.image.ref.name": tag.version()});
                entries.push(entry);
                if let Some(top) = image.layers.last() {
                    repositories[tag.familiar_repository()][tag.version()] = json!(digest_hex(&top.digest)?);
                }
            }
            entries.extend(tags.is_empty().then_some(descriptor));
            images.push(json!({
                "Config": blob_path(&image.id),
                "RepoTags": (!tags.is_empty()).then(|| tags.iter().map(ImageRef::familiar).collect::<Vec<_>>()),
                "Layers": image.layers.iter().map(|layer| blob_path(&layer.digest)).collect::<Vec<_>>(),
            }));
        }
        let index = json!({"schemaVersion": 2, "mediaType": corten_distribution::OCI_INDEX, "manifests": entries});
        let layout = json!({"imageLayoutVersion": "1.0.0"});
        let mut documents = vec![("index.json", index), ("manifest.json", json!(images)), ("oci-layout", layout)];
        documents.extend((!repositories.is_null()).then_some(("repositories", repositories)));
        Ok(documents)
    }
}

fn blob_path(digest: &str) -> String {
    format!("blobs/{}", digest.replace(':', "/"))
}

/// Adds a file, or a directory if the name ends with a slash.
fn append(tar: &mut tar::Builder<impl Write>, name: &str, size: u64, mtime: u64, content: impl Read) -> io::Result<()> {
    let (kind, mode) =
        if name.ends_with('/') { (tar::EntryType::Directory, 0o755) } else { (tar::EntryType::Regular, 0o644) };
    let mut header = tar::Header::new_ustar();
    header.set_entry_type(kind);
    header.set_mode(mode);
    header.set_uid(0);
    header.set_gid(0);
    header.set_size(size);
    header.set_mtime(mtime);
    tar.append_data(&mut header, name, content)
}
