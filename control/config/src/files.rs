//! Atomic replacement and idempotent removal of files.

use std::fs;
use std::io::Read;
use std::path::Path;

use anyhow::Context;

/// Writes the file completely or not at all, also across a power failure. Creates its directory.
pub fn replace(path: &Path, content: impl Read, mode: u32) -> anyhow::Result<()> {
    fs::create_dir_all(path.parent().unwrap_or(path))
        .and_then(|()| corten_base::write_atomic(path, content, mode))
        .with_context(|| format!("cannot write {}", path.display()))
}

/// Like [`replace`], but an unchanged file is not written, which needs no free space.
pub fn update(path: &Path, content: &[u8], mode: u32) -> anyhow::Result<()> {
    if fs::read(path).is_ok_and(|existing| existing == content) { Ok(()) } else { replace(path, content, mode) }
}

/// Removes a file or a directory tree, if it exists.
pub fn remove(path: &Path) -> anyhow::Result<()> {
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

/// Whether the error is a lack of space or of quota.
#[must_use]
pub fn is_disk_full(error: &std::io::Error) -> bool {
    matches!(error.kind(), std::io::ErrorKind::StorageFull | std::io::ErrorKind::QuotaExceeded)
}
