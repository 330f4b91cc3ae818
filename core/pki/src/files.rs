//! Secret files: written atomically, readable only by their owner.

#[cfg(unix)]
use std::os::unix::fs::{DirBuilderExt, PermissionsExt};
use std::path::Path;

use super::PkiError;

/// Creates the directory with mode 0700.
pub(super) fn create_private_dir(dir: &Path) -> Result<(), PkiError> {
    #[cfg(windows)]
    let make = || std::fs::create_dir_all(dir);
    #[cfg(unix)]
    let make = || -> std::io::Result<()> {
        std::fs::DirBuilder::new().recursive(true).mode(0o700).create(dir)?;
        std::fs::set_permissions(dir, std::fs::Permissions::from_mode(0o700))
    };
    make().map_err(|source| PkiError::Write { path: dir.to_owned(), source })
}

/// Reads a text file. Returns `None` if it does not exist.
pub(super) fn read(path: &Path) -> Result<Option<String>, PkiError> {
    match std::fs::read(path) {
        Ok(bytes) => String::from_utf8(bytes)
            .map(Some)
            .map_err(|_| PkiError::Damaged { path: path.to_owned(), why: "not text".to_owned() }),
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(None),
        Err(source) => Err(PkiError::Read { path: path.to_owned(), source }),
    }
}

/// Writes a file atomically, through a temporary file and a rename.
pub(super) fn write(path: &Path, text: &str) -> Result<(), PkiError> {
    corten_base::write_atomic(path, text.as_bytes(), 0o600)
        .map_err(|source| PkiError::Write { path: path.to_owned(), source })
}

/// Like [`write()`], but needs no space if the file has this content already.
pub(super) fn write_if_changed(path: &Path, text: &str) -> Result<(), PkiError> {
    if std::fs::read(path).is_ok_and(|bytes| bytes == text.as_bytes()) { Ok(()) } else { write(path, text) }
}

/// Removes a file if it exists.
pub(super) fn remove(path: &Path) -> Result<(), PkiError> {
    match std::fs::remove_file(path) {
        Err(source) if source.kind() != std::io::ErrorKind::NotFound => {
            Err(PkiError::Write { path: path.to_owned(), source })
        }
        _ => Ok(()),
    }
}
