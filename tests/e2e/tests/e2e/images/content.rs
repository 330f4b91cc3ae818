//! Builds layers, images and indexes.

use std::collections::BTreeMap;

use anyhow::Result;
use corten_testkit::Sandbox;
use serde_json::{Value, json};
use sha2::{Digest, Sha256};

const MANIFEST: &str = "application/vnd.oci.image.manifest.v1+json";
const INDEX: &str = "application/vnd.oci.image.index.v1+json";
pub(crate) const ARCHITECTURE: &str = if cfg!(target_arch = "aarch64") { "arm64" } else { "amd64" };

pub(crate) fn digest(bytes: &[u8]) -> String {
    format!("sha256:{}", hex::encode(Sha256::digest(bytes)))
}

/// The content of a repository.
#[derive(Clone, Default)]
pub(crate) struct Content {
    /// Media type and bytes, by digest.
    pub(crate) blobs: BTreeMap<String, (&'static str, Vec<u8>)>,
    /// Digests by tag.
    pub(crate) tags: BTreeMap<String, String>,
}

pub(crate) struct Image {
    pub(crate) id: String,
    pub(crate) descriptor: Value,
}

impl Content {
    pub(crate) fn blob(&mut self, media_type: &'static str, bytes: &[u8]) -> Value {
        self.blobs.insert(digest(bytes), (media_type, bytes.to_vec()));
        json!({"mediaType": media_type, "digest": digest(bytes), "size": bytes.len()})
    }

    /// Adds an image with uncompressed layers.
    pub(crate) fn image(&mut self, tag: &str, layers: &[Vec<u8>]) -> Image {
        self.image_with(tag, layers, &json!({}))
    }

    /// Like `image`, with `fields` added to the config.
    pub(crate) fn image_with(&mut self, tag: &str, layers: &[Vec<u8>], fields: &Value) -> Image {
        let diff_ids: Vec<_> = layers.iter().map(|layer| digest(layer)).collect();
        let mut config = json!({"architecture": ARCHITECTURE, "os": "linux", "author": tag,
            "rootfs": {"type": "layers", "diff_ids": diff_ids}});
        for (key, value) in fields.as_object().into_iter().flatten() {
            config[key] = value.clone();
        }
        let config = config.to_string().into_bytes();
        let layers: Vec<_> =
            layers.iter().map(|layer| self.blob("application/vnd.oci.image.layer.v1.tar", layer)).collect();
        let manifest =
            json!({"config": self.blob("application/vnd.oci.image.config.v1+json", &config), "layers": layers});
        Image { id: digest(&config), descriptor: self.document(tag, MANIFEST, manifest) }
    }

    /// Changes the manifest of a tag.
    pub(crate) fn edit(&mut self, tag: &str, change: impl FnOnce(&mut Value)) {
        let mut manifest = serde_json::from_slice(&self.blobs[&self.tags[tag]].1).expect("a manifest");
        change(&mut manifest);
        self.document(tag, MANIFEST, manifest);
    }

    /// Adds an index of descriptors, each with `os/architecture[/variant]` or an empty string.
    pub(crate) fn index(&mut self, tag: &str, entries: &[(&Value, &str)]) -> Value {
        let entry = |&(descriptor, platform): &(&Value, &str)| {
            let mut descriptor = descriptor.clone();
            for (key, value) in ["os", "architecture", "variant"].into_iter().zip(platform.split_terminator('/')) {
                descriptor["platform"][key] = json!(value);
            }
            descriptor
        };
        self.document(tag, INDEX, json!({"manifests": entries.iter().map(entry).collect::<Vec<_>>()}))
    }

    fn document(&mut self, tag: &str, media_type: &'static str, mut document: Value) -> Value {
        document["schemaVersion"] = json!(2);
        document["mediaType"] = json!(media_type);
        let bytes = document.to_string().into_bytes();
        self.tags.insert(tag.to_owned(), digest(&bytes));
        self.blob(media_type, &bytes)
    }

    /// Writes an OCI layout whose only entry is `tag`, without a name. Returns its directory.
    pub(crate) fn layout(&self, sandbox: &Sandbox, tag: &str) -> Result<String> {
        for (digest, (_, bytes)) in &self.blobs {
            super::write(sandbox, &format!("layout/blobs/{}", digest.replace(':', "/")), bytes)?;
        }
        let (media_type, bytes) = &self.blobs[&self.tags[tag]];
        let entry = json!({"mediaType": media_type, "digest": digest(bytes), "size": bytes.len()});
        super::write(sandbox, "layout/index.json", json!({"schemaVersion": 2, "manifests": [entry]}).to_string())?;
        Ok(sandbox.dir().join("layout").display().to_string())
    }
}

/// Writes tar entries without validating them.
#[derive(Default)]
pub(crate) struct Tar(pub(crate) Vec<u8>);

impl Tar {
    pub(crate) fn entry(mut self, flag: u8, path: &str, data: &[u8], change: impl FnOnce(&mut tar::Header)) -> Self {
        let mut header = tar::Header::new_ustar();
        header.as_mut_bytes()[..path.len()].copy_from_slice(path.as_bytes());
        header.as_mut_bytes()[156] = flag;
        header.set_mode(0o755);
        header.set_mtime(1_000_000);
        header.set_size(data.len() as u64);
        change(&mut header);
        header.set_cksum();
        self.0.resize(self.0.len().next_multiple_of(512), 0);
        self.0.extend_from_slice(header.as_bytes());
        self.0.extend_from_slice(data);
        self
    }

    pub(crate) fn file(self, path: &str, data: impl AsRef<[u8]>) -> Self {
        self.entry(b'0', path, data.as_ref(), |_| {})
    }

    pub(crate) fn directory(self, path: &str, mode: u32, owner: u64) -> Self {
        self.entry(b'5', path, b"", |header| {
            header.set_mode(mode);
            header.set_uid(owner);
            header.set_gid(owner);
        })
    }

    pub(crate) fn link(self, flag: u8, path: &str, target: &str) -> Self {
        self.entry(flag, path, b"", |header| header.set_link_name_literal(target).expect("a short target"))
    }

    /// PAX records for the next entry.
    pub(crate) fn pax(mut self, records: &[(&str, &[u8])]) -> Self {
        self.0.resize(self.0.len().next_multiple_of(512), 0);
        let mut builder = tar::Builder::new(self.0);
        builder.append_pax_extensions(records.iter().copied()).expect("written to memory");
        Self(builder.get_ref().clone())
    }

    /// Adds the padding and the end-of-archive marker.
    pub(crate) fn finish(mut self) -> Vec<u8> {
        self.0.resize(self.0.len().next_multiple_of(512) + 1024, 0);
        self.0
    }
}

/// A layer of about 64 KiB that differs for each seed.
pub(crate) fn sample_layer(seed: &str) -> Vec<u8> {
    Tar::default().file("data", (0..900).map(|n| digest(format!("{seed}{n}").as_bytes())).collect::<String>()).finish()
}
