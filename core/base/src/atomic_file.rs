//! Atomic replacement of files.

use std::fs::{self, File};
use std::io::{self, Read};
use std::path::Path;

/// Replaces a file completely or not at all, also across a power failure. The temporary file is the path with the
/// extension `tmp`. On Windows, the file has the permissions of its directory instead of `mode`. Blocks.
pub fn write_atomic(path: &Path, content: impl Read, mode: u32) -> io::Result<()> {
    write_atomic_via(&path.with_extension("tmp"), path, content, mode)
}

/// Like [`write_atomic`], with a temporary file on the same file system that no other writer uses.
pub fn write_atomic_via(temporary: &Path, path: &Path, mut content: impl Read, mode: u32) -> io::Result<()> {
    let mut options = File::options();
    #[cfg(unix)]
    std::os::unix::fs::OpenOptionsExt::mode(&mut options, mode);
    #[cfg(windows)]
    let _ = mode;
    replace_via(temporary, path, |temporary| {
        let mut file = options.write(true).create_new(true).open(temporary)?;
        io::copy(&mut content, &mut file).and_then(|_| file.sync_all())
    })?;
    path.parent().map_or(Ok(()), sync_dir)
}

/// Like [`write_atomic`], but does not wait for the disk, so a power failure can damage the file. It is for state that
/// ends with the boot, or that can be lost.
pub fn write_atomic_unsynced(path: &Path, content: &[u8]) -> io::Result<()> {
    replace_via(&path.with_extension("tmp"), path, |temporary| fs::write(temporary, content))
}

/// Lets `create` make the file or link `temporary`, and renames it to `path`. It syncs nothing, and a failure leaves no
/// temporary file. Blocks.
pub fn replace_via<T, E: From<io::Error>>(
    temporary: &Path,
    path: &Path,
    create: impl FnOnce(&Path) -> Result<T, E>,
) -> Result<T, E> {
    // A leftover may have a wider mode.
    let _ = fs::remove_file(temporary);
    let replaced = create(temporary).and_then(|created| Ok(fs::rename(temporary, path).map(|()| created)?));
    replaced.inspect_err(|_| drop(fs::remove_file(temporary)))
}

/// Makes the creation, renaming and removal of a directory's entries durable. Blocks.
pub fn sync_dir(dir: &Path) -> io::Result<()> {
    // Windows cannot open a directory as a file.
    if cfg!(windows) {
        return Ok(());
    }
    File::open(if dir.as_os_str().is_empty() { Path::new(".") } else { dir })?.sync_all()
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    #[test]
    fn a_failed_write_keeps_the_old_content_and_leaves_no_temporary_file() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("state.json");
        fs::write(path.with_extension("tmp"), "leftover").unwrap();
        write_atomic(&path, &b"old"[..], 0o600).unwrap();
        assert_eq!(fs::metadata(&path).unwrap().permissions().mode() & 0o777, 0o600);
        let unreadable = File::open(dir.path()).unwrap();
        write_atomic(&path, b"new".chain(unreadable), 0o600).unwrap_err();
        assert_eq!(fs::read(&path).unwrap(), b"old");
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 1);
    }
}
