//! Removes images, and the blobs and layers that no image refers to.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io;
use std::path::PathBuf;

use crate::store::Target;
use crate::temporary::TempPath;
use crate::{Error, ImageRef, ImageStore, ImageUsers, Result, pull};

const USE_LOCK: &str = "use.lock";
/// A shorter ID prefix is more likely a mistyped name, such as `db`.
const MIN_ID_PREFIX: usize = 4;

/// Outcome of [`ImageStore::remove_named`].
#[derive(Debug, PartialEq, Eq)]
pub enum Removed {
    /// Only this tag; the image has others.
    Tag(String),
    /// The image with this ID.
    Image(String),
}

/// Keeps containers from starting in all processes, so that the caller can find the unused images and remove them.
#[derive(Debug)]
pub struct Removal {
    store: ImageStore,
    use_lock: File,
}

impl Removal {
    /// Removes images under all their names. `in_use` is as for [`ImageStore::remove_named`]. Leased content stays.
    pub fn remove(self, ids: &[String], in_use: &BTreeMap<String, String>) -> Result<()> {
        let Self { store, use_lock } = self;
        let targets = store.targets()?;
        for id in ids {
            store.check_unused(&targets, id, in_use).map_err(|why| Error::Remove { name: id.clone(), why })?;
        }
        let trash = store.move_to_trash(store.remove_references(|target| ids.contains(&target.config))?)?;
        drop(use_lock);
        drop(trash);
        Ok(())
    }
}

impl ImageStore {
    /// Waits for the containers that are starting, and starts a removal.
    pub fn begin_removal(&self) -> Result<Removal> {
        Ok(Removal { store: self.clone(), use_lock: self.lock_exclusive(USE_LOCK)? })
    }

    /// Blocks [`Self::remove_named`] in all processes until the result is dropped. Hold it while starting a container.
    pub fn block_removals(&self) -> Result<File> {
        self.lock_shared(USE_LOCK)
    }

    /// Removes an image by name, ID or ID prefix. If the name is one of several tags, removes only that tag.
    ///
    /// `in_use` returns the IDs of the images that containers use, each with a description of one such container. No
    /// container starts between that call and the removal. A tag or image that has one of `users` is refused too.
    pub fn remove_named(
        &self,
        name: &str,
        users: &ImageUsers,
        in_use: impl FnOnce() -> Result<BTreeMap<String, String>, String>,
    ) -> Result<Removed> {
        let refuse = |why: String| Error::Remove { name: name.to_owned(), why };
        let check_user = |user: Option<&String>| {
            user.map_or(Ok(()), |user| {
                Err(refuse(format!("{user} names it, and this may be its last copy; use --force")))
            })
        };
        let use_lock = self.lock_exclusive(USE_LOCK)?;
        let targets = self.targets()?;
        let reference = name.parse::<ImageRef>().ok();
        let named = reference
            .and_then(|reference| Some((targets.iter().find(|target| target.matches(&reference))?, reference)));
        let id = match named {
            Some((target, reference)) => {
                let tags = targets.iter().filter(|other| other.config == target.config && !other.name.contains('@'));
                if reference.digest().is_none() && tags.count() > 1 {
                    check_user(users.get(&target.name))?;
                    return self.untag(&reference, target).map(|()| Removed::Tag(target.name.clone()));
                }
                &target.config
            }
            None => by_id_prefix(&targets, name).map_err(refuse)?,
        };
        if let Some(lease) = self.pinned_images()?.get(id) {
            let container = lease.trim_start_matches(Self::PINNING_LEASE_PREFIX);
            return Err(refuse(format!("container {container:.12} uses it; remove the container first")));
        }
        self.check_unused(&targets, id, &in_use().map_err(refuse)?).map_err(refuse)?;
        check_user(self.image_keys()?.get(id).and_then(|image| image.user(users)))?;
        let parts = self.remove_references(|target| target.config == *id)?;
        let trash = self.move_to_trash(parts)?;
        drop(use_lock);
        drop(trash);
        Ok(Removed::Image(id.clone()))
    }

    fn check_unused(&self, targets: &[Target], id: &str, in_use: &BTreeMap<String, String>) -> Result<(), String> {
        for (used, container) in in_use {
            if used == id {
                return Err(format!("{container} uses it; delete the pod first"));
            }
            if !targets.iter().any(|target| target.config == *used && self.describe(target).is_ok()) {
                return Err(format!("it may share layers with the damaged image of {container}"));
            }
        }
        Ok(())
    }

    /// Removes an image under all its names, with the blobs and layers that no other image has. Idempotent. Its layers
    /// must not be in use.
    pub fn remove(&self, id: &str) -> Result<()> {
        self.discard(self.remove_references(|target| target.config == id)?)
    }

    /// Removes references, and returns the blobs and layers that they referred to.
    fn remove_references(&self, predicate: impl Fn(&Target) -> bool) -> Result<BTreeSet<PathBuf>> {
        let lock = self.lock()?;
        let mut removed = self.targets()?;
        removed.retain(predicate);
        // Collect their blobs and layers before the references are deleted.
        let parts = self.parts(&removed)?;
        for target in &removed {
            let path = self.reference_path(&target.name);
            fs::remove_file(&path).or_else(ignore_not_found).map_err(Error::io("remove", path))?;
        }
        drop(lock);
        Ok(parts)
    }

    /// Removes blobs and layers that belong to no lease and no intact image, such as those left by a failed pull for
    /// its next attempt. Does nothing during a pull or import. No container may be running an unlisted image.
    pub fn sweep(&self) -> Result<()> {
        let lock = self.lock_file(pull::LOCK)?;
        if lock.try_lock().is_err() {
            return Ok(());
        }
        self.remove_references(|target| matches!(none_if_damaged(self.describe(target)), Ok(None)))?;
        let mut parts = BTreeSet::new();
        for dir in ["blobs/sha256", "layers"].map(|name| self.root().join(name)) {
            for entry in fs::read_dir(&dir).map_err(Error::io("read", &dir))? {
                parts.insert(entry.map_err(Error::io("read", &dir))?.path());
            }
        }
        self.discard(parts)
    }

    /// Removes the given blobs and layers unless an image or a lease refers to them.
    pub(crate) fn discard(&self, parts: BTreeSet<PathBuf>) -> Result<()> {
        self.move_to_trash(parts).map(drop)
    }

    /// The fast half of `discard`. The files are deleted when the result is dropped.
    fn move_to_trash(&self, parts: BTreeSet<PathBuf>) -> Result<Vec<TempPath<'_>>> {
        let lock = self.lock()?;
        let mut used = self.parts(&self.targets()?)?;
        if !parts.is_subset(&used) {
            used.append(&mut self.leased_parts()?);
        }
        let mut trash = Vec::new();
        for path in parts.difference(&used) {
            // A locked part is being unpacked, or is the parent of a layer that is.
            let part = File::open(path);
            if part.as_ref().is_ok_and(|part| part.try_lock().is_err()) {
                continue;
            }
            // Rename first, because a named part is assumed to be complete. It is deleted after the lock is released.
            let temp_path = self.scratch.temp_path();
            fs::rename(path, temp_path.path()).or_else(ignore_not_found).map_err(Error::io("remove", path))?;
            trash.push(temp_path);
        }
        drop(lock);
        Ok(trash)
    }

    /// Returns the paths of the images' blobs and layers, skipping damaged documents.
    pub(crate) fn parts(&self, targets: &[Target]) -> Result<BTreeSet<PathBuf>> {
        let mut parts = BTreeSet::new();
        for target in targets {
            let documents = [target.manifest.as_str(), &target.config].into_iter().chain(target.index());
            parts.extend(documents.filter_map(|digest| self.blobs.path(digest).ok()));
            if let Some(manifest) = none_if_damaged(self.manifest(&target.manifest))? {
                parts.extend(manifest.layers.iter().filter_map(|layer| self.blobs.path(&layer.digest).ok()));
            }
            if let Some(config) = none_if_damaged(self.config(&target.config))? {
                parts.extend(self.layer_directories(&config.rootfs.diff_ids));
            }
        }
        Ok(parts)
    }

    /// Discards the leftovers of a failed or partial import or pull. Errors are only logged.
    pub(crate) fn discard_leftovers(&self, parts: BTreeSet<PathBuf>) {
        if let Err(error) = self.discard(parts) {
            tracing::warn!(error = %error, "cannot remove unreferenced blobs and layers");
        }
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

/// Maps a damaged or missing document to `None`. Transient errors stay errors: running out of descriptors must not make
/// an image appear to have no layers.
fn none_if_damaged<T>(read: Result<T>) -> Result<Option<T>> {
    match read {
        Err(Error::Invalid { .. }) => Ok(None),
        Err(Error::Io { source, .. }) if source.kind() == io::ErrorKind::NotFound => Ok(None),
        other => other.map(Some),
    }
}

/// Treats `NotFound` as success, for removals.
fn ignore_not_found(error: io::Error) -> io::Result<()> {
    if error.kind() == io::ErrorKind::NotFound { Ok(()) } else { Err(error) }
}
