//! Atomic replacement and idempotent removal of files.

use std::fs;
use std::io::Read;
use std::path::Path;

use anyhow::Context;

/// Writes the file completely or not at all, also across a power failure. Creates its directory.
pub(crate) fn replace(path: &Path, content: impl Read, mode: u32) -> anyhow::Result<()> {
    fs::create_dir_all(path.parent().unwrap_or(path))
        .and_then(|()| corten_base::write_atomic(path, content, mode))
        .with_context(|| format!("cannot write {}", path.display()))
}

/// Removes a file or a directory tree, if it exists.
pub(crate) fn remove(path: &Path) -> anyhow::Result<()> {
    let result = match fs::symlink_metadata(path) {
        Ok(meta) if meta.is_dir() => fs::remove_dir_all(path),
        Ok(_) => fs::remove_file(path),
        Err(error) => Err(error),
    };
    match result {
        Err(error) if error.kind() != std::io::ErrorKind::NotFound => {
            Err(error).with_context(|| format!("cannot remove {}", path.display()))
        }
        _ => Ok(()),
    }
}

pub(crate) fn is_disk_full(error: &std::io::Error) -> bool {
    matches!(error.kind(), std::io::ErrorKind::StorageFull | std::io::ErrorKind::QuotaExceeded)
}
