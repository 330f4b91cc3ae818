//! Creates images from stored content, and changes their names.

use std::fs;

use corten_base::Clock;
use corten_distribution::{Error, ImageRef, Result};
use serde_json::json;

use crate::catalog::{Image, ImageDetails, NamedImage};
use crate::layers::Layer;
use crate::references::{Import, Origin, Target};
use crate::store::ImageStore;

/// The repository under which an image without a name is stored, by digest.
pub const UNTAGGED_REPOSITORY: &str = "localhost/untagged";

/// The source of an image that is being named.
#[derive(Clone, Copy)]
pub(crate) enum Source {
    Registry,
    /// Like a registry, but an import that has not been pushed keeps its name.
    RegistryForPods,
    /// Like a registry, but the image is served to other nodes.
    RegistryForPeers,
    Import,
    /// Like an import, but from a tag, build or commit.
    Tag,
    /// Another node, with the time of the import.
    Peer(u64),
}

impl Source {
    /// Returns the import record of a name that previously had the record `previous`.
    fn import(self, manifest: &str, previous: Option<&Import>) -> Option<Import> {
        let (time, is_copy) = match self {
            Self::Registry | Self::RegistryForPods => return None,
            Self::RegistryForPeers => (0, true),
            Self::Peer(time) => (time, true),
            Self::Import | Self::Tag => {
                let now = u64::try_from(Clock::system().now().as_microsecond()).unwrap_or(0);
                // An import outranks the image that it replaces, even if a clock is wrong.
                (now.max(previous.map_or(0, |previous| previous.time.saturating_add(1))), false)
            }
        };
        Some(Import { time, manifest: manifest.to_owned(), is_copy, is_pending: !is_copy })
    }
}

/// Gives images their names, and takes them away. All methods block.
#[derive(Debug)]
pub struct Tagger<'a>(&'a ImageStore);

impl ImageStore {
    /// Returns the component that creates and names images.
    #[must_use]
    pub fn tagger(&self) -> Tagger<'_> {
        Tagger(self)
    }
}

impl Tagger<'_> {
    /// Stores an image under `names`, or under [`UNTAGGED_REPOSITORY`] if there are none. Like an imported image, it is
    /// shared with other nodes and never collected. The caller holds a lease on the layers, which are listed lowest
    /// first and must match the config's `rootfs`.
    pub fn create_image(&self, config: &[u8], layers: &[Layer], names: &[ImageRef]) -> Result<ImageDetails> {
        let lease = self.0.leases.temporary()?;
        let config = lease.write_blob(&mut &*config)?;
        let manifest = lease.write_blob(&mut manifest_of(&config.digest, config.size, layers).as_bytes())?.digest;
        let mut named: Vec<_> = names.iter().map(|name| (name.clone(), manifest.clone())).collect();
        if named.is_empty() {
            if let Some(existing) = self.0.catalog.details(&config.digest)? {
                return Ok(existing);
            }
            named.push((format!("{UNTAGGED_REPOSITORY}@{manifest}").parse()?, manifest.clone()));
        }
        let missing = || Error::invalid(format!("image {}", config.digest), "one of its layers is not in the store");
        self.tag(&named, Source::Tag)?.ok_or_else(missing)?;
        self.0.catalog.details_of(&manifest)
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
        let lock = self.0.locks.names()?;
        let mut targets = self.0.references.all()?;
        targets.retain(|target| target.config == id);
        let (parts, mut remaining) = (self.0.collector.parts(&targets)?, targets.len());
        for target in targets {
            let name: ImageRef = target.name.parse()?;
            let remote = target.remote_name();
            let loses_digest = remote.as_ref().is_some_and(|remote| names.contains(remote));
            if !(names.contains(&name) || (loses_digest && name.digest().is_some())) {
                if loses_digest {
                    self.0.references.replace(&Target { remote: None, ..target })?;
                }
                continue;
            }
            let path = self.0.references.path(&target.name);
            if remote.is_some() && !loses_digest {
                self.0.references.write(&Target { name: name.with_digest(&target.manifest), ..target })?;
            } else if remaining == 1 {
                let name = format!("{UNTAGGED_REPOSITORY}@{}", target.manifest);
                self.0.references.write(&Target { name, remote: None, ..target })?;
            } else {
                remaining -= 1;
            }
            fs::remove_file(&path).map_err(Error::io("remove", path))?;
        }
        drop(lock);
        self.0.collector.discard(parts)
    }

    /// Gives the pending import of a name the time that the cluster assigned, unless the name was imported again.
    pub fn confirm_import(&self, name: &str, reported_time: u64, time: u64) -> Result<()> {
        let _lock = self.0.locks.names()?;
        let Some(mut target) = self.0.references.get(name) else { return Ok(()) };
        let Some(import) = target.import.take_if(|import| import.is_pending && import.time == reported_time) else {
            return Ok(());
        };
        self.0.references.replace(&Target { import: Some(Import { time, is_pending: false, ..import }), ..target })
    }

    /// Records the digest that a name has in its registry, unless the name has moved to another manifest.
    pub(crate) fn set_remote(&self, name: &ImageRef, manifest: &str, remote: &str) -> Result<()> {
        let _lock = self.0.locks.names()?;
        match self.0.references.get(&name.to_string()) {
            Some(target) if target.manifest == manifest && target.remote.as_deref() != Some(remote) => {
                self.0.references.replace(&Target { remote: Some(remote.to_owned()), ..target })
            }
            _ => Ok(()),
        }
    }

    /// Removes one name. The image stays under its digest, which keeps the record of its origin.
    pub(crate) fn untag(&self, name: &ImageRef, target: &Target) -> Result<()> {
        let _lock = self.0.locks.names()?;
        self.0.references.write(&Target { name: name.with_digest(&target.manifest), ..target.clone() })?;
        let path = self.0.references.path(&target.name);
        fs::remove_file(&path).map_err(Error::io("remove", path))
    }

    /// Unpacks images and points the names at their manifests, all or none. An image that loses a name stays available
    /// by digest. Returns `None` if a blob is missing, which happens when another image that shared it was removed
    /// concurrently.
    pub(crate) fn tag(&self, named: &[(ImageRef, String)], source: Source) -> Result<Option<Vec<Image>>> {
        let is_pull = matches!(source, Source::Registry | Source::RegistryForPods | Source::RegistryForPeers);
        let origin = if is_pull { Origin::Pulled } else { Origin::Imported };
        let lock = self.0.locks.names()?;
        let Some(targets) = self.complete_targets(named, origin)? else { return Ok(None) };
        // Do not hold the lock while unpacking. Concurrent removals are detected below.
        drop(lock);
        let unpacked = targets.iter().try_for_each(|target| self.0.layers.unpack(target).map(drop));
        let lock = self.0.locks.names()?;
        if self.complete_targets(named, origin)?.is_none() {
            return Ok(None);
        }
        if let Err(error) = unpacked {
            drop(lock);
            // The image may be damaged, or too large for the disk.
            self.0.collector.discard_leftovers(self.0.collector.parts(&targets).unwrap_or_default());
            return Err(error);
        }
        let mut images = targets.iter().map(|target| self.0.catalog.describe(target)).collect::<Result<Vec<_>>>()?;
        for (((name, _), target), image) in named.iter().zip(targets).zip(&mut images) {
            if let Some(newer) = self.move_name(name, target, source)? {
                *image = self.0.catalog.describe(&newer)?;
            }
        }
        Ok(Some(images))
    }

    /// Points a name at `target`, unless that is a copy and the name has a newer import, which is then returned.
    fn move_name(&self, name: &ImageRef, mut target: Target, source: Source) -> Result<Option<Target>> {
        let before = self.0.references.all()?.into_iter().find(|existing| existing.name == target.name);
        // Do not keep a damaged image, which would only cause warnings.
        let before = before.filter(|before| self.0.catalog.describe(before).is_ok());
        let previous = before.as_ref().and_then(Target::import);
        target.import = source.import(&target.manifest, previous.as_ref());
        target.tag_time = target.import.as_ref().filter(|_| matches!(source, Source::Tag)).map(|import| import.time);
        let imports = previous.as_ref().zip(target.import.as_ref());
        if imports.is_some_and(|(previous, new)| new.is_copy && previous.offer() > new.offer()) {
            return Ok(before);
        }
        if matches!(source, Source::RegistryForPods)
            && let Some(before) =
                before.as_ref().filter(|before| before.is_unpushed() && before.config != target.config)
        {
            let superseded_by = Some(target.manifest.clone());
            self.0.references.write(&Target { name: name.with_digest(&target.manifest), ..target })?;
            return self.0.references.replace(&Target { superseded_by, ..before.clone() }).map(|()| None);
        }
        if let Some(mut before) = before.filter(|before| before.manifest != target.manifest) {
            // The importing node keeps every version, so a replaced copy may be collected. It is served until then.
            if before.config != target.config && imports.is_some_and(|(previous, _)| previous.is_copy) {
                before.origin = Origin::Pulled;
            }
            self.0.references.write(&Target { name: name.with_digest(&before.manifest), ..before })?;
        }
        self.0.references.write(&target).map(|()| None)
    }

    /// Builds the references for these names. Returns `None` if any blob is missing.
    fn complete_targets(&self, named: &[(ImageRef, String)], origin: Origin) -> Result<Option<Vec<Target>>> {
        let mut targets = Vec::new();
        for (name, digest) in named {
            if !self.0.blobs.contains(digest) {
                return Ok(None);
            }
            let manifest = self.0.blobs.manifest(digest)?;
            if !manifest.blobs().all(|blob| self.0.blobs.contains(&blob.digest)) {
                return Ok(None);
            }
            let config = manifest.config.digest;
            let (name, manifest) = (name.to_string(), digest.clone());
            targets.push(Target { name, manifest, config, origin, ..Target::default() });
        }
        Ok(Some(targets))
    }
}

/// Returns the OCI manifest of an image whose layers are listed lowest first.
#[must_use]
pub fn manifest_of(config_digest: &str, config_size: u64, layers: &[Layer]) -> String {
    let descriptor = |layer: &Layer| json!({"mediaType": layer.media_type, "digest": layer.digest, "size": layer.size});
    let manifest = json!({
        "schemaVersion": 2,
        "mediaType": "application/vnd.oci.image.manifest.v1+json",
        "config": {"mediaType": "application/vnd.oci.image.config.v1+json", "digest": config_digest, "size": config_size},
        "layers": layers.iter().map(descriptor).collect::<Vec<_>>(),
    });
    manifest.to_string()
}
