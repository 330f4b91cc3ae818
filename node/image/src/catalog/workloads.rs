//! Matches stored images with the cluster's objects that name them, so that nothing prunes an image which is needed.
//!
//! Both sides are reduced to keys: a full name with its tag, or a bare digest, which pods resolve in any repository.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::LazyLock;

use corten_distribution::{ImageRef, Result, digest_hex};
use regex::bytes::Regex;

use super::Catalog;
use crate::references::{Origin, Target};

/// For each key that is in use, one object that names it, such as `deployments/default/web`.
pub type ImageUsers = BTreeMap<String, String>;

/// The ways to name a stored image, and to get it again.
#[derive(Clone, Debug, Default)]
pub struct ImageKeys {
    /// Its tags, its ID, and the digests of its manifests and indexes.
    pub keys: BTreeSet<String>,
    /// The names by digest under which it was pulled.
    pub pulled_as: Vec<ImageRef>,
    /// Whether it was built, imported or tagged on some node, so that no registry is known to have all its names.
    pub is_local: bool,
}

impl ImageKeys {
    /// Returns an object that names the image.
    #[must_use]
    pub fn user<'a>(&self, users: &'a ImageUsers) -> Option<&'a String> {
        self.keys.iter().find_map(|key| users.get(key))
    }
}

impl Target {
    /// Returns the keys by which an object can name this image.
    pub(crate) fn keys(&self) -> impl Iterator<Item = String> {
        let digests = [&self.config, &self.manifest].into_iter().chain(&self.remote).cloned();
        digests.chain(image_key(&self.name)).chain(self.import().map(|import| import.manifest))
    }
}

impl Catalog {
    /// Returns the keys of all images, by ID.
    pub fn image_keys(&self) -> Result<BTreeMap<String, ImageKeys>> {
        let mut images: BTreeMap<String, ImageKeys> = BTreeMap::new();
        for target in self.references.all()? {
            let image = images.entry(target.config.clone()).or_default();
            image.pulled_as.extend(target.remote_name());
            image.is_local |= target.origin != Origin::Pulled || target.import.is_some();
            image.keys.extend(target.keys());
        }
        // Such as a copy from another node whose name has moved to a newer import.
        images.values_mut().for_each(|image| image.is_local |= image.pulled_as.is_empty());
        Ok(images)
    }
}

/// Returns the keys of [`image_names_in`].
pub fn image_keys_in(object: &[u8]) -> impl Iterator<Item = String> {
    image_names_in(object).filter_map(image_key)
}

/// Returns the images that an object in compact JSON names. Fields are found by name at any depth, which
/// covers all pod templates, image volumes, container statuses and most custom resources.
pub fn image_names_in(object: &[u8]) -> impl Iterator<Item = &str> {
    static FIELD: LazyLock<Regex> = LazyLock::new(|| {
        Regex::new(r#"(?-u)"(?:image|imageID|imageName|reference)":"([^"]+)""#).expect("a valid expression")
    });
    FIELD.captures_iter(object).filter_map(|field| str::from_utf8(field.get(1)?.as_bytes()).ok())
}

/// Returns the key of an image name or digest; `None` if it is neither.
#[must_use]
pub fn image_key(name: &str) -> Option<String> {
    let last = name.rsplit('@').next()?;
    if digest_hex(last).is_ok() { Some(last.to_owned()) } else { Some(name.parse::<ImageRef>().ok()?.to_string()) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn templates_volumes_and_statuses_name_images() {
        let [pinned, running] = ["1", "2"].map(|digit| format!("sha256:{}", digit.repeat(64)));
        let object = serde_json::json!({
            "metadata": {"annotations": {"last-applied": r#"{"image":"old"}"#}},
            "data": {"initContainers": [{"image": "web"}, {"image": format!("a.test/b:1@{pinned}")}, {"image": "?"}]},
            "volumes": [{"image": {"reference": "localhost/files:1"}}],
            "status": {"imageID": running},
        });
        let keys: Vec<_> = image_keys_in(object.to_string().as_bytes()).collect();
        assert_eq!(keys, ["docker.io/library/web:latest", &pinned, "localhost/files:1", &running]);
    }
}
