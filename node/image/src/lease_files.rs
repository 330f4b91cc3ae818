//! The layout of leases on disk: a directory for each lease, with one empty file for each part that it holds.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::{fs, io};

use corten_base::if_found;
use corten_distribution::{Error, Result};

use crate::layers::CHAIN_PREFIX;

pub(crate) const PERSISTENT: &str = "leases/persistent";

pub(crate) const TEMPORARY: &str = "leases/temporary";

/// Prefix of the entries that mark an image as in use.
pub(crate) const IMAGE_PREFIX: &str = "image-";

/// Returns the paths of all leased blobs and layers. The caller holds `names.lock`.
pub(crate) fn leased_parts(root: &Path) -> Result<BTreeSet<PathBuf>> {
    let mut parts = BTreeSet::new();
    for parent in [PERSISTENT, TEMPORARY].map(|name| root.join(name)) {
        for name in entries(&parent)? {
            parts.extend(parts_of(root, &parent.join(name))?);
        }
    }
    Ok(parts)
}

pub(crate) fn parts_of(root: &Path, lease: &Path) -> Result<BTreeSet<PathBuf>> {
    let part = |entry: String| {
        let parent = if entry.starts_with(CHAIN_PREFIX) { "layers" } else { "blobs/sha256" };
        (!entry.starts_with(IMAGE_PREFIX)).then(|| root.join(parent).join(entry))
    };
    Ok(entries(lease)?.into_iter().filter_map(part).collect())
}

/// Returns the names in a directory; none if it does not exist.
pub(crate) fn entries(dir: &Path) -> Result<Vec<String>> {
    let read = fs::read_dir(dir).and_then(|entries| {
        entries.map(|entry| Ok(entry?.file_name().to_string_lossy().into_owned())).collect::<io::Result<Vec<_>>>()
    });
    Ok(if_found(read).map_err(Error::io("read", dir))?.unwrap_or_default())
}
