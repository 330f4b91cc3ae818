//! Removes images, unless a container or a workload uses them.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::path::PathBuf;

use corten_base::if_found;
use corten_distribution::{Error, ImageRef, Result};

use crate::catalog::{ImageUsers, by_id_prefix};
use crate::collector::none_if_damaged;
use crate::lease::Leases;
use crate::locks::{PULL_LOCK, USE_LOCK};
use crate::references::Target;
use crate::store::ImageStore;

/// Outcome of [`Remover::remove_named`].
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
    /// Removes images under all their names. `in_use` is as for [`Remover::remove_named`]. Leased content stays.
    pub fn remove(self, ids: &[String], in_use: &BTreeMap<String, String>) -> Result<()> {
        let Self { store, use_lock } = self;
        let targets = store.references.all()?;
        for id in ids {
            store
                .remover()
                .check_unused(&targets, id, in_use)
                .map_err(|why| Error::Remove { name: id.clone(), why })?;
        }
        let trash =
            store.collector.move_to_trash(store.remover().remove_references(|target| ids.contains(&target.config))?)?;
        drop(use_lock);
        drop(trash);
        Ok(())
    }
}

/// Removes images that are not in use. All methods block.
#[derive(Debug)]
pub struct Remover<'a>(&'a ImageStore);

impl ImageStore {
    /// Returns the component that removes images.
    #[must_use]
    pub fn remover(&self) -> Remover<'_> {
        Remover(self)
    }
}

impl Remover<'_> {
    /// Waits for the containers that are starting, and starts a removal.
    pub fn begin(&self) -> Result<Removal> {
        Ok(Removal { store: self.0.clone(), use_lock: self.0.locks.exclusive(USE_LOCK)? })
    }

    /// Blocks [`Self::remove_named`] in all processes until the result is dropped. Hold it while starting a container.
    pub fn block_removals(&self) -> Result<File> {
        self.0.locks.shared(USE_LOCK)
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
        let use_lock = self.0.locks.exclusive(USE_LOCK)?;
        let targets = self.0.references.all()?;
        let reference = name.parse::<ImageRef>().ok();
        let named = reference
            .and_then(|reference| Some((targets.iter().find(|target| target.matches(&reference))?, reference)));
        let id = match named {
            Some((target, reference)) => {
                let tags = targets.iter().filter(|other| other.config == target.config && !other.name.contains('@'));
                if reference.digest().is_none() && tags.count() > 1 {
                    check_user(users.get(&target.name))?;
                    return self.0.tagger().untag(&reference, target).map(|()| Removed::Tag(target.name.clone()));
                }
                &target.config
            }
            None => by_id_prefix(&targets, name).map_err(refuse)?,
        };
        if let Some(lease) = self.0.leases.pinned_images()?.get(id) {
            let container = lease.trim_start_matches(Leases::PINNING_PREFIX);
            return Err(refuse(format!("container {container:.12} uses it; remove the container first")));
        }
        self.check_unused(&targets, id, &in_use().map_err(refuse)?).map_err(refuse)?;
        check_user(self.0.catalog.image_keys()?.get(id).and_then(|image| image.user(users)))?;
        let parts = self.remove_references(|target| target.config == *id)?;
        let trash = self.0.collector.move_to_trash(parts)?;
        drop(use_lock);
        drop(trash);
        Ok(Removed::Image(id.clone()))
    }

    /// Removes an image under all its names, with the blobs and layers that no other image has. Idempotent. Its layers
    /// must not be in use.
    pub fn remove(&self, id: &str) -> Result<()> {
        self.0.collector.discard(self.remove_references(|target| target.config == id)?)
    }

    fn check_unused(&self, targets: &[Target], id: &str, in_use: &BTreeMap<String, String>) -> Result<(), String> {
        for (used, container) in in_use {
            if used == id {
                return Err(format!("{container} uses it; delete the pod first"));
            }
            if !targets.iter().any(|target| target.config == *used && self.0.catalog.describe(target).is_ok()) {
                return Err(format!("it may share layers with the damaged image of {container}"));
            }
        }
        Ok(())
    }

    /// Removes references, and returns the blobs and layers that they referred to.
    fn remove_references(&self, predicate: impl Fn(&Target) -> bool) -> Result<BTreeSet<PathBuf>> {
        let lock = self.0.locks.names()?;
        let mut removed = self.0.references.all()?;
        removed.retain(predicate);
        // Collect their blobs and layers before the references are deleted.
        let parts = self.0.collector.parts(&removed)?;
        for target in &removed {
            let path = self.0.references.path(&target.name);
            if_found(fs::remove_file(&path)).map_err(Error::io("remove", path))?;
        }
        drop(lock);
        Ok(parts)
    }

    /// Removes blobs and layers that belong to no lease and no intact image, such as those left by a failed pull for
    /// its next attempt. Does nothing during a pull or import. No container may be running an unlisted image.
    pub fn sweep(&self) -> Result<()> {
        let lock = self.0.locks.open(PULL_LOCK)?;
        if lock.try_lock().is_err() {
            return Ok(());
        }
        self.remove_references(|target| matches!(none_if_damaged(self.0.catalog.describe(target)), Ok(None)))?;
        let mut parts = BTreeSet::new();
        for dir in ["blobs/sha256", "layers"].map(|name| self.0.root.join(name)) {
            for entry in fs::read_dir(&dir).map_err(Error::io("read", &dir))? {
                parts.insert(entry.map_err(Error::io("read", &dir))?.path());
            }
        }
        self.0.collector.discard(parts)
    }
}
