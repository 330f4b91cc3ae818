//! Image names as Docker has them: tags, and the digests under which registries have an image.

use std::collections::BTreeMap;
use std::fs;

use crate::blobs::digest_hex;
use crate::remove::by_id_prefix;
use crate::store::{Source, Target};
use crate::{Error, ImageRef, ImageStore, Platform, Result, UNTAGGED_REPOSITORY, manifest};

/// An image and its names. Unlike [`crate::Image`], it is read from the references alone.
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

impl Target {
    /// Returns the name under which a registry has the image.
    pub(crate) fn remote_name(&self) -> Option<ImageRef> {
        self.name.parse::<ImageRef>().ok()?.with_digest(self.remote.as_ref()?).parse().ok()
    }
}

impl ImageStore {
    /// Returns the ID of the image with this name, ID or unique ID prefix. A tag costs one file read.
    pub fn resolve(&self, text: &str) -> Result<Option<String>> {
        let is_id = digest_hex(text).is_ok() || digest_hex(&format!("sha256:{text}")).is_ok();
        let reference = if is_id { None } else { Some(text.parse::<ImageRef>()?) };
        if let Some(target) = reference.as_ref().and_then(|reference| self.target(&reference.to_string())) {
            return Ok(Some(target.config));
        }
        let targets = self.targets()?;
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
        for target in self.targets()? {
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
        let target = text.parse::<ImageRef>().ok().and_then(|name| self.target(&name.to_string()));
        if let Some((image, target)) = image.as_mut().zip(target.filter(|target| target.config == id)) {
            image.manifest = target.manifest;
        }
        Ok(image)
    }

    /// Gives an image another tag. Like an import, the tag is shared with other nodes, and the image is never collected.
    pub fn add_tag(&self, image: &NamedImage, tag: &ImageRef) -> Result<()> {
        if tag.digest().is_some() {
            let why = "a tag cannot have a digest".to_owned();
            return Err(Error::InvalidName { name: tag.to_string(), why });
        }
        let missing = || Error::invalid(format!("image {}", image.id), "it is not in the store");
        self.tag(&[(tag.clone(), image.manifest.clone())], Source::Tag)?.map(drop).ok_or_else(missing)
    }

    /// Removes tags and registry digests from an image. The image stays, even without any name.
    pub fn remove_names(&self, id: &str, names: &[ImageRef]) -> Result<()> {
        let lock = self.lock()?;
        let mut targets = self.targets()?;
        targets.retain(|target| target.config == id);
        let (parts, mut remaining) = (self.parts(&targets)?, targets.len());
        for target in targets {
            let name: ImageRef = target.name.parse()?;
            let remote = target.remote_name();
            let loses_digest = remote.as_ref().is_some_and(|remote| names.contains(remote));
            if !(names.contains(&name) || (loses_digest && name.digest().is_some())) {
                if loses_digest {
                    self.replace(&Target { remote: None, ..target })?;
                }
                continue;
            }
            let path = self.reference_path(&target.name);
            if remote.is_some() && !loses_digest {
                self.write(&Target { name: name.with_digest(&target.manifest), ..target })?;
            } else if remaining == 1 {
                let name = format!("{UNTAGGED_REPOSITORY}@{}", target.manifest);
                self.write(&Target { name, remote: None, ..target })?;
            } else {
                remaining -= 1;
            }
            fs::remove_file(&path).map_err(Error::io("remove", path))?;
        }
        drop(lock);
        self.discard(parts)
    }

    /// Records the digest that a name has in its registry, unless the name has moved to another manifest.
    pub(crate) fn set_remote(&self, name: &ImageRef, manifest: &str, remote: &str) -> Result<()> {
        let _lock = self.lock()?;
        match self.target(&name.to_string()) {
            Some(target) if target.manifest == manifest && target.remote.as_deref() != Some(remote) => {
                self.replace(&Target { remote: Some(remote.to_owned()), ..target })
            }
            _ => Ok(()),
        }
    }

    /// Whether a stored manifest needs no new selection for `wanted`.
    pub(crate) fn is_for_platform(&self, manifest: &str, wanted: &Platform) -> bool {
        let config = self.manifest(manifest).and_then(|manifest| self.blobs.read(&manifest.config.digest));
        config
            .and_then(|bytes| manifest::parse::<Platform>("image config", &bytes))
            .is_ok_and(|found| found.matches(wanted))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const CONFIG: &[u8] = br#"{"rootfs": {"type": "layers", "diff_ids": []}}"#;

    fn name(text: &str) -> ImageRef {
        text.parse().expect(text)
    }

    #[test]
    fn an_image_keeps_its_digest_and_outlives_its_names() {
        let dir = tempfile::tempdir().unwrap();
        let store = ImageStore::open(dir.path()).unwrap();
        let created = store.create_image(CONFIG, &[], &[name("web:1")]).unwrap();
        let pushed = format!("sha256:{}", "1".repeat(64));
        let by_digest = format!("web@{pushed}");
        store.set_remote(&name("web:1"), &created.manifest, &pushed).unwrap();
        store.add_tag(&store.named_image("web:1").unwrap().unwrap(), &name("web:2")).unwrap();
        for text in ["web:2", &by_digest, &created.id, &created.id[7..], &created.id[7..12], &created.id[..19]] {
            assert_eq!(store.resolve(text).unwrap().as_ref(), Some(&created.id), "{text}");
        }
        for text in ["web", &created.id[7..9], &pushed, &format!("other@{}", created.manifest)] {
            assert_eq!(store.resolve(text).unwrap(), None, "{text}");
        }
        let remove = |text: &str| {
            store.remove_names(&created.id, &[name(text)]).unwrap();
            let image = store.named_image(&created.id).unwrap().expect("the image stays");
            image.tags.iter().chain(&image.digests).map(ImageRef::familiar).collect::<Vec<_>>()
        };
        assert_eq!(remove("web:1"), ["web:2", &by_digest]);
        assert_eq!(remove(&by_digest), ["web:2"]);
        assert_eq!(remove("web:2"), [""; 0]);
        assert_eq!(store.details(&created.id).unwrap(), Some(created.clone()));
    }
}
