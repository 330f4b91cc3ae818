//! The files of a store that no registry can supply again, and how they return to a store.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::{fs, io};

use crate::error::{Error, Result};
use crate::lease_files::{PERSISTENT, entries, parts_of};
use crate::references::{Origin, Target};
use crate::store::ImageStore;

/// Start of the names of the leases of the registry's repositories.
pub const REGISTRY_LEASE_PREFIX: &str = "registry-";
/// The directory of the registry's repositories, inside that of the store.
pub const REGISTRY_DIR: &str = "registry";
const BLOBS: &str = "blobs/sha256";

impl ImageStore {
    /// Returns the files and directory trees of the built, imported and pushed images, relative to the store. Blocks.
    pub fn unique_files(&self) -> Result<BTreeSet<PathBuf>> {
        let mut targets = self.references.all()?;
        targets.retain(|target| target.origin != Origin::Pulled);
        let mut paths: BTreeSet<PathBuf> = targets.iter().map(|target| self.references.path(&target.name)).collect();
        // A later pull may have pointed the name at another manifest than the imported one.
        let imported = |target: &Target| Some(Target { manifest: target.import()?.manifest, ..target.clone() });
        targets.extend(targets.iter().filter_map(imported).collect::<Vec<_>>());
        let mut parts = self.collector.parts(&targets)?;
        for name in self.leases.names(REGISTRY_LEASE_PREFIX)? {
            let lease = self.root.join(PERSISTENT).join(name);
            parts.extend(parts_of(&self.root, &lease)?);
            paths.extend([lease, self.root.join(REGISTRY_DIR)]);
        }
        let blobs = self.root.join(BLOBS);
        paths.extend(parts.into_iter().filter(|part| part.starts_with(&blobs)));
        Ok(paths.iter().filter_map(|path| Some(path.strip_prefix(&self.root).ok()?.to_owned())).collect())
    }

    /// Moves a copy of another store's [unique files](Self::unique_files) into this one, from the same file system. A
    /// name keeps its newest import. The registry's files are taken only `with_registry`, and it must not run then.
    pub fn adopt(&self, copy: &Path, with_registry: bool) -> Result<()> {
        let _lock = self.locks.names()?;
        let mut trees = vec![BLOBS];
        trees.extend([REGISTRY_DIR, PERSISTENT].into_iter().filter(|_| with_registry));
        for tree in trees {
            merge(&copy.join(tree), &self.root.join(tree)).map_err(Error::io("restore", self.root.join(tree)))?;
        }
        let root = fs::File::open(&self.root).map_err(Error::io("open", &*self.root))?;
        rustix::fs::syncfs(root).map_err(|error| Error::io("sync", &*self.root)(error.into()))?;
        let time = |target: &Target| target.import().map(|import| import.time);
        for name in entries(&copy.join("refs"))? {
            let path = copy.join("refs").join(name);
            let bytes = fs::read(&path).map_err(Error::io("read", &path))?;
            let target: Target =
                serde_json::from_slice(&bytes).map_err(|error| Error::invalid(path.display().to_string(), error))?;
            if self.references.get(&target.name).is_none_or(|existing| time(&existing) < time(&target)) {
                self.references.replace(&target)?;
            }
        }
        Ok(())
    }
}

/// Moves the files that `to` lacks or has an older version of. A tag's modification time is its logical time.
fn merge(from: &Path, to: &Path) -> io::Result<()> {
    let metadata = match from.symlink_metadata() {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        metadata => metadata?,
    };
    if metadata.is_dir() {
        fs::create_dir_all(to)?;
        return fs::read_dir(from)?.try_for_each(|entry| {
            let name = entry?.file_name();
            merge(&from.join(&name), &to.join(name))
        });
    }
    let existing = to.symlink_metadata().and_then(|existing| existing.modified()).ok();
    if metadata.is_file() && existing < Some(metadata.modified()?) {
        fs::rename(from, to)?;
    }
    Ok(())
}
