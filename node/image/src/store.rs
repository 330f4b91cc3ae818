//! The image store: references, the images that they point to, and their layers.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::{OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use corten_base::{Clock, KeyedMutex};
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

use crate::blobs::Blobs;
use crate::manifest::{self, Config, Manifest};
use crate::share::Import;
use crate::temporary::ScratchDir;
use crate::unsynced::UnsyncedLayers;
use crate::{DiskReserve, Error, ImageRef, Result};

/// Maximum length of a file name in bytes.
const MAX_FILE_NAME_BYTES: usize = 255;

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

/// How an image got into the store. If its names differ in this, the last variant wins.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Origin {
    /// From a registry, or received from another node and since replaced by a newer import.
    Pulled,
    /// Stored by release 0.1.0, which did not record it.
    #[default]
    Unknown,
    /// From an archive or directory, on this node or another, so there may be no way to get it again.
    Imported,
}

/// The source of an image that is being named.
#[derive(Clone, Copy)]
pub(crate) enum Source {
    Registry,
    /// Like a registry, but an import that has not been pushed keeps its name.
    RegistryForPods,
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
            Self::Peer(time) => (time, true),
            Self::Import | Self::Tag => {
                let now = u64::try_from(Clock::system().now().as_microsecond()).unwrap_or(0);
                // An import outranks the image that it replaces, even if a clock is wrong.
                (now.max(previous.map_or(0, |previous| previous.time.saturating_add(1))), false)
            }
        };
        Some(Import { time, manifest: manifest.to_owned(), is_copy })
    }
}

/// Content of a reference file.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Target {
    pub(crate) name: String,
    pub(crate) manifest: String,
    pub(crate) config: String,
    #[serde(default)]
    pub(crate) origin: Origin,
    /// Read it through [`Self::import`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) import: Option<Import>,
    /// Digest of the manifest or index under which the name's repository has the image, after a pull or push.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) remote: Option<String>,
    /// Time of the latest [`Source::Tag`] of this name and image, in microseconds since 1970.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) tag_time: Option<u64>,
    /// Digest of the manifest that [`Source::RegistryForPods`] gave for this name.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) superseded_by: Option<String>,
}

impl Target {
    pub(crate) fn matches(&self, reference: &ImageRef) -> bool {
        // The digest in a name may be that of an index.
        self.name == reference.to_string() || reference.digest() == Some(&self.manifest)
    }

    /// Whether the image was built or imported on this node, and has not been pushed under this name.
    fn is_unpushed(&self) -> bool {
        self.remote.is_none() && self.import().is_some_and(|import| !import.is_copy)
    }
}

/// The host's image store. Clones share the same directory.
#[derive(Clone, Debug)]
pub struct ImageStore {
    root: PathBuf,
    pub(crate) blobs: Blobs,
    /// One lock per registry and digest, so that concurrent pulls download a shared blob once.
    pub(crate) downloads: Arc<KeyedMutex>,
    pub(crate) scratch: Arc<ScratchDir>,
    pub(crate) unsynced: UnsyncedLayers,
    pub(crate) reserve: DiskReserve,
}

impl ImageStore {
    /// Opens the store in `root`, creating it if necessary.
    pub fn open(root: impl Into<PathBuf>) -> Result<Self> {
        let root = root.into();
        let scratch = Arc::new(ScratchDir::open(&root)?);
        let blobs = Blobs::open(&root, Arc::clone(&scratch))?;
        for dir in ["refs", "layers"] {
            let path = root.join(dir);
            fs::create_dir_all(&path).map_err(Error::io("create", path))?;
        }
        // Layers contain set-user-ID programs and device nodes, which host users must not reach.
        let layers = root.join("layers");
        fs::set_permissions(&layers, fs::Permissions::from_mode(0o700)).map_err(Error::io("chmod", layers))?;
        let unsynced = UnsyncedLayers::open(&root)?;
        let store = Self { root, blobs, downloads: Arc::default(), scratch, unsynced, reserve: DiskReserve::default() };
        store.release_stale_leases()?;
        Ok(store)
    }

    /// Finds an image by name or image ID.
    pub fn find(&self, name: &str) -> Result<Option<Image>> {
        let mut targets = self.targets()?;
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
            self.target(&name.to_string()).filter(Target::is_unpushed).and_then(|target| target.superseded_by);
        manifest.map_or(Ok(None), |manifest| self.find(&name.with_digest(&manifest)))
    }

    /// Returns all images, sorted by ID.
    pub fn list(&self) -> Result<Vec<Image>> {
        Ok(self.images(&self.targets()?))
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

    /// Returns the image's overlayfs lower directories, topmost first, unpacking missing layers.
    pub fn layers(&self, id: &str) -> Result<Vec<PathBuf>> {
        let target = self
            .targets()?
            .into_iter()
            .find(|target| target.config == id)
            .ok_or_else(|| Error::invalid(format!("image {id}"), "it is not in the store"))?;
        self.lower_directories(self.unpack(&target)?)
    }

    /// Converts unpacked layers, lowest first, to overlayfs lower directories.
    pub(crate) fn lower_directories(&self, mut dirs: Vec<PathBuf>) -> Result<Vec<PathBuf>> {
        dirs.reverse();
        if dirs.is_empty() {
            // An image may have no layers, but an overlay needs a lower directory.
            let empty = self.root.join("empty");
            fs::create_dir_all(&empty).map_err(Error::io("create", &empty))?;
            dirs.push(empty);
        }
        self.unsynced.sync_later();
        Ok(dirs)
    }

    /// Takes the cross-process lock for changing references. Hold it briefly, because pulls wait for it.
    pub(crate) fn lock(&self) -> Result<File> {
        self.lock_exclusive("names.lock")
    }

    pub(crate) fn lock_exclusive(&self, name: &str) -> Result<File> {
        let file = self.lock_file(name)?;
        file.lock().map(|()| file).map_err(Error::io("lock", self.root.join(name)))
    }

    pub(crate) fn lock_shared(&self, name: &str) -> Result<File> {
        let file = self.lock_file(name)?;
        file.lock_shared().map(|()| file).map_err(Error::io("lock", self.root.join(name)))
    }

    pub(crate) fn lock_file(&self, name: &str) -> Result<File> {
        let path = self.root.join(name);
        // Private, or any user could hold the lock.
        File::options().append(true).create(true).mode(0o600).open(&path).map_err(Error::io("open", path))
    }

    /// Unpacks images and points the names at their manifests, all or none. An image that loses a name stays available
    /// by digest. Returns `None` if a blob is missing, which happens when another image that shared it was removed
    /// concurrently.
    pub(crate) fn tag(&self, named: &[(ImageRef, String)], source: Source) -> Result<Option<Vec<Image>>> {
        let is_pull = matches!(source, Source::Registry | Source::RegistryForPods);
        let origin = if is_pull { Origin::Pulled } else { Origin::Imported };
        let lock = self.lock()?;
        let Some(targets) = self.complete_targets(named, origin)? else { return Ok(None) };
        // Do not hold the lock while unpacking. Concurrent removals are detected below.
        drop(lock);
        let unpacked = targets.iter().try_for_each(|target| self.unpack(target).map(drop));
        let lock = self.lock()?;
        if self.complete_targets(named, origin)?.is_none() {
            return Ok(None);
        }
        if let Err(error) = unpacked {
            drop(lock);
            // The image may be damaged, or too large for the disk.
            self.discard_leftovers(self.parts(&targets).unwrap_or_default());
            return Err(error);
        }
        let mut images = targets.iter().map(|target| self.describe(target)).collect::<Result<Vec<_>>>()?;
        for (((name, _), target), image) in named.iter().zip(targets).zip(&mut images) {
            if let Some(newer) = self.move_name(name, target, source)? {
                *image = self.describe(&newer)?;
            }
        }
        Ok(Some(images))
    }

    /// Points a name at `target`, unless that is a copy and the name has a newer import, which is then returned.
    fn move_name(&self, name: &ImageRef, mut target: Target, source: Source) -> Result<Option<Target>> {
        let before = self.targets()?.into_iter().find(|existing| existing.name == target.name);
        // Do not keep a damaged image, which would only cause warnings.
        let before = before.filter(|before| self.describe(before).is_ok());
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
            self.write(&Target { name: name.with_digest(&target.manifest), ..target })?;
            return self.replace(&Target { superseded_by, ..before.clone() }).map(|()| None);
        }
        if let Some(mut before) = before.filter(|before| before.manifest != target.manifest) {
            // The importing node keeps every version, so a replaced copy may be collected.
            if before.config != target.config && imports.is_some_and(|(previous, _)| previous.is_copy) {
                (before.origin, before.import) = (Origin::Pulled, None);
            }
            self.write(&Target { name: name.with_digest(&before.manifest), ..before })?;
        }
        self.write(&target).map(|()| None)
    }

    /// Builds the references for these names. Returns `None` if any blob is missing.
    fn complete_targets(&self, named: &[(ImageRef, String)], origin: Origin) -> Result<Option<Vec<Target>>> {
        let mut targets = Vec::new();
        for (name, digest) in named {
            if !self.blobs.contains(digest) {
                return Ok(None);
            }
            let manifest = self.manifest(digest)?;
            if !manifest.blobs().all(|blob| self.blobs.contains(&blob.digest)) {
                return Ok(None);
            }
            let config = manifest.config.digest;
            let (name, manifest) = (name.to_string(), digest.clone());
            targets.push(Target { name, manifest, config, origin, ..Target::default() });
        }
        Ok(Some(targets))
    }

    /// Points a name at an image. An imported image stays marked as such when it is also pulled.
    pub(crate) fn write(&self, target: &Target) -> Result<()> {
        let existing = self.target(&target.name);
        let mut target = target.clone();
        if let Some(old) = existing.as_ref().filter(|old| old.config == target.config).and_then(Target::import) {
            target.import = Some(match target.import() {
                Some(new) => Import { is_copy: new.is_copy && old.is_copy, ..new },
                None => old,
            });
            target.origin = Origin::Imported;
        }
        if let Some(old) = existing.as_ref().filter(|old| old.config == target.config) {
            target.remote = target.remote.or_else(|| old.remote.clone());
            target.tag_time = target.tag_time.or(old.tag_time);
        }
        if existing.as_ref() == Some(&target) { Ok(()) } else { self.replace(&target) }
    }

    /// Writes a reference file. The caller holds `names.lock`.
    pub(crate) fn replace(&self, target: &Target) -> Result<()> {
        let path = self.reference_path(&target.name);
        let bytes = serde_json::to_vec(target).map_err(|error| Error::invalid(target.name.clone(), error))?;
        let temp_path = self.scratch.temp_path();
        corten_base::write_atomic_via(temp_path.path(), &path, &bytes[..], 0o644).map_err(Error::io("write", path))
    }

    /// Removes one name. The image stays under its digest, which keeps the record of its origin.
    pub(crate) fn untag(&self, name: &ImageRef, target: &Target) -> Result<()> {
        let _lock = self.lock()?;
        self.write(&Target { name: name.with_digest(&target.manifest), ..target.clone() })?;
        let path = self.reference_path(&target.name);
        fs::remove_file(&path).map_err(Error::io("remove", path))
    }

    pub(crate) fn reference_path(&self, name: &str) -> PathBuf {
        self.root.join("refs").join(escape(name))
    }

    /// Reads the reference with exactly this name.
    pub(crate) fn target(&self, name: &str) -> Option<Target> {
        serde_json::from_slice(&fs::read(self.reference_path(name)).ok()?).ok()
    }

    pub(crate) fn targets(&self) -> Result<Vec<Target>> {
        let dir = self.root.join("refs");
        let mut targets = Vec::new();
        for entry in fs::read_dir(&dir).map_err(Error::io("read", &dir))? {
            let path = entry.map_err(Error::io("read", &dir))?.path();
            let bytes = match fs::read(&path) {
                // Removed concurrently.
                Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
                read => read.map_err(Error::io("read", &path))?,
            };
            match serde_json::from_slice(&bytes) {
                Ok(target) => targets.push(target),
                Err(error) => tracing::warn!(path = %path.display(), %error, "skipping a damaged image reference"),
            }
        }
        targets.sort_by(|a: &Target, b| a.name.cmp(&b.name));
        Ok(targets)
    }

    /// The manifest that was selected for `repository@digest`. Selections of release 0.1.0 ignored platform variants.
    pub(crate) fn selected_manifest(&self, name: &str) -> Result<Option<String>> {
        let target = self.targets()?.into_iter().find(|target| target.name == name && target.origin != Origin::Unknown);
        Ok(target.map(|target| target.manifest))
    }

    pub(crate) fn manifest(&self, digest: &str) -> Result<Manifest> {
        self.blobs.parse(digest, |content| manifest::parse(&format!("manifest {digest}"), content))
    }

    pub(crate) fn config(&self, digest: &str) -> Result<Config> {
        self.blobs.parse(digest, |content| Config::parse(&format!("image config {digest}"), content))
    }

    pub(crate) fn describe(&self, target: &Target) -> Result<Image> {
        let size = self.manifest(&target.manifest)?.blobs().map(|blob| blob.size).fold(0, u64::saturating_add);
        let run = self.config(&target.config)?.config;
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

    pub(crate) fn root(&self) -> &Path {
        &self.root
    }
}

/// Converts an image name to a file name.
fn escape(name: &str) -> String {
    let escaped = name.replace('%', "%25").replace('/', "%2F");
    if escaped.len() <= MAX_FILE_NAME_BYTES { escaped } else { hex::encode(Sha256::digest(name)) }
}
