//! Image names as Docker has them: tags, and the digests under which registries have an image.

use std::collections::{BTreeMap, BTreeSet};

use corten_distribution::{ImageRef, Result, digest_hex};

use super::Catalog;
use crate::references::Target;

/// A shorter ID prefix is more likely a mistyped name, such as `db`.
const MIN_ID_PREFIX: usize = 4;

/// An image and its names. Unlike [`Image`](super::Image), it is read from the references alone.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct NamedImage {
    /// Image ID: the digest of its config.
    pub id: String,
    /// Digest of one of its manifests; a registry's, if it has one.
    pub manifest: String,
    /// Tagged names, sorted.
    pub tags: Vec<ImageRef>,
    /// The repositories that it was pulled from or pushed to, each with its digest there.
    pub digests: Vec<ImageRef>,
    /// Time of the latest tag, build or commit, in microseconds since 1970.
    pub tag_time: Option<u64>,
}

impl Catalog {
    /// Returns the ID of the image with this name, ID or unique ID prefix. A tag costs one file read.
    pub fn resolve(&self, text: &str) -> Result<Option<String>> {
        let is_id = digest_hex(text).is_ok() || digest_hex(&format!("sha256:{text}")).is_ok();
        let reference = if is_id { None } else { Some(text.parse::<ImageRef>()?) };
        if let Some(target) = reference.as_ref().and_then(|reference| self.references.get(&reference.to_string())) {
            return Ok(Some(target.config));
        }
        let targets = self.references.all()?;
        let named = reference.and_then(|reference| {
            // Unlike for pods, a digest counts only in its own repository.
            let is_named = |target: &&Target| {
                (target.matches(&reference)
                    || reference.digest().is_some_and(|digest| target.remote.as_deref() == Some(digest)))
                    && target.name.parse::<ImageRef>().is_ok_and(|name| name.is_same_repository(&reference))
            };
            targets.iter().find(is_named)
        });
        Ok(named.map(|target| &target.config).or_else(|| by_id_prefix(&targets, text).ok()).cloned())
    }

    /// Returns all images with their names, sorted by ID.
    pub fn named_images(&self) -> Result<Vec<NamedImage>> {
        let mut images: BTreeMap<String, NamedImage> = BTreeMap::new();
        for target in self.references.all()? {
            let image = images.entry(target.config.clone()).or_default();
            if image.id.is_empty() || target.remote.as_ref() == Some(&target.manifest) {
                (image.id, image.manifest) = (target.config.clone(), target.manifest.clone());
            }
            image.tags.extend(target.name.parse::<ImageRef>().ok().filter(|name| name.digest().is_none()));
            let digest = target.remote_name().filter(|name| !image.digests.contains(name));
            image.digests.extend(digest);
            image.tag_time = image.tag_time.max(target.tag_time);
        }
        Ok(images.into_values().collect())
    }

    /// Returns the image with this name, ID or unique ID prefix.
    pub fn named_image(&self, text: &str) -> Result<Option<NamedImage>> {
        let Some(id) = self.resolve(text)? else { return Ok(None) };
        let mut image = self.named_images()?.into_iter().find(|image| image.id == id);
        let target = text.parse::<ImageRef>().ok().and_then(|name| self.references.get(&name.to_string()));
        if let Some((image, target)) = image.as_mut().zip(target.filter(|target| target.config == id)) {
            image.manifest = target.manifest;
        }
        Ok(image)
    }
}

pub(crate) fn by_id_prefix<'a>(targets: &'a [Target], text: &str) -> Result<&'a String, String> {
    let hex = text.strip_prefix("sha256:").unwrap_or(text);
    let prefix = format!("sha256:{hex}");
    let ids =
        targets.iter().map(|target| &target.config).filter(|id| hex.len() >= MIN_ID_PREFIX && id.starts_with(&prefix));
    let ids: BTreeSet<_> = ids.collect();
    match ids.first() {
        None => Err("no such image".to_owned()),
        Some(id) if ids.len() == 1 => Ok(id),
        Some(_) => Err(format!("{} image IDs have this prefix", ids.len())),
    }
}
