//! JSON files that describe containers, volumes and networks.

use std::fs;
use std::path::Path;

use corten_base::if_found;
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::error::{Error, Result};

/// Replaces a file atomically. With `sync`, it is also complete after a power loss. Blocks.
pub(crate) fn save(path: &Path, record: &impl Serialize, sync: bool) -> Result<()> {
    let write = || {
        let bytes = serde_json::to_vec(record)?;
        if sync {
            return corten_base::write_atomic(path, &bytes[..], 0o644);
        }
        corten_base::write_atomic_unsynced(path, &bytes)
    };
    write().map_err(Error::io(format_args!("write {}", path.display())))
}

/// Reads a file; `None` if it does not exist.
pub(crate) fn load<T: DeserializeOwned>(path: &Path) -> Result<Option<T>> {
    let read = fs::read(path).and_then(|bytes| Ok(serde_json::from_slice(&bytes)?));
    if_found(read).map_err(Error::io(format_args!("read {}", path.display())))
}

/// Removes a directory with its content. Idempotent. Blocks.
pub(crate) fn remove_dir(path: &Path) -> Result<()> {
    corten_base::remove_tree(path).map_err(Error::io(format_args!("remove {}", path.display())))
}

/// Returns the total size of the files below a directory. Blocks.
pub(crate) fn size_of_dir(path: &Path) -> u64 {
    let (mut pending, mut total) = (vec![path.to_owned()], 0);
    while let Some(dir) = pending.pop() {
        for entry in fs::read_dir(dir).into_iter().flatten().flatten() {
            match entry.metadata() {
                Ok(metadata) if metadata.is_dir() => pending.push(entry.path()),
                Ok(metadata) => total += metadata.len(),
                Err(_) => {}
            }
        }
    }
    total
}
