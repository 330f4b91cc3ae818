//! The files of a store that no registry can supply again, and how they return to a store.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::{fs, io};

use corten_base::if_found;
use corten_distribution::{Error, ImageRef, Result, digest_hex};

use crate::lease_files::{PERSISTENT, entries, parts_of};
use crate::manifest::{self, Manifest};
use crate::references::{Origin, REFERENCES_DIR, Target};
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
    /// name keeps its newest import, and the other image stays available by digest. The registry's files are taken only
    /// `with_registry`, and it must not run then.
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
        for name in entries(&copy.join(REFERENCES_DIR))? {
            let path = copy.join(REFERENCES_DIR).join(name);
            let target = parse_reference(&path, fs::read(&path))?;
            let (newest, other) = match self.references.get(&target.name) {
                Some(existing) if time(&existing) >= time(&target) => (existing, Some(target)),
                existing => (target, existing),
            };
            if let Some(other) = other.filter(|other| other.manifest != newest.manifest) {
                let name = other.name.parse::<ImageRef>()?.with_digest(&other.manifest);
                self.references.write(&Target { name, ..other })?;
            }
            self.references.replace(&newest)?;
        }
        Ok(())
    }
}

/// Of a copy of a store's unique files, returns those of the images that have one of `keys`, and removes these keys.
/// `references` are the files in [`REFERENCES_DIR`]. All paths are relative to the copy.
pub fn files_of_images(
    keys: &mut BTreeSet<String>,
    references: impl Iterator<Item = PathBuf>,
    read: impl Fn(&Path) -> io::Result<Vec<u8>>,
) -> Result<BTreeSet<PathBuf>> {
    let (mut files, mut found) = (BTreeSet::new(), BTreeSet::new());
    for path in references {
        let target = parse_reference(&path, read(&path))?;
        if !target.keys().any(|key| keys.contains(&key)) {
            continue;
        }
        for digest in target.import().map(|import| import.manifest).iter().chain([&target.manifest]) {
            let file = blob_file(digest)?;
            let manifest: Manifest = manifest::parse(digest, &read(&file).map_err(Error::io("read", &file))?)?;
            files.extend(manifest.blobs().map(|part| blob_file(&part.digest)).collect::<Result<Vec<_>>>()?);
            files.insert(file);
        }
        files.extend(target.index().map(blob_file).transpose()?.into_iter().chain([path]));
        found.extend(target.keys());
    }
    keys.retain(|key| !found.contains(key));
    Ok(files)
}

/// Returns the path of a blob, relative to a store.
pub fn blob_file(digest: &str) -> Result<PathBuf> {
    digest_hex(digest).map(|hex| Path::new(BLOBS).join(hex.to_ascii_lowercase()))
}

fn parse_reference(path: &Path, bytes: io::Result<Vec<u8>>) -> Result<Target> {
    serde_json::from_slice(&bytes.map_err(Error::io("read", path))?)
        .map_err(|error| Error::invalid(path.display().to_string(), error))
}

/// Moves the files that `to` lacks or has an older version of. A tag's modification time is its logical time.
fn merge(from: &Path, to: &Path) -> io::Result<()> {
    let Some(metadata) = if_found(from.symlink_metadata())? else { return Ok(()) };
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
