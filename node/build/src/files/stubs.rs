//! Removes the mount points that the runtime created in a step's writable layer.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use corten_image::{FileInfo, FileKind, Tree};

use super::info_at;

/// Removes each target and its parents from `upper` if they are empty, and either new or only copied up from `base`.
/// No process of the step may be running.
pub(crate) fn remove_stubs(upper: &Path, base: &Tree, targets: &[PathBuf]) -> io::Result<()> {
    let changed = Tree::open(&[upper.to_owned()])?;
    for target in targets {
        let target = base.resolve(target)?;
        for path in target.ancestors().filter(|path| !path.as_os_str().is_empty()) {
            // This follows no symlink, so the path below stays inside `upper`.
            let Some((info, _)) = info_at(&changed, path)? else { continue };
            let is_stub = match info_at(base, path)? {
                Some((before, _)) => {
                    info.kind == FileKind::Directory && before == FileInfo { mtime: before.mtime, ..info.clone() }
                }
                None => info.kind == FileKind::Directory || info.kind == FileKind::File(0) && path == target,
            };
            let remove = if info.kind == FileKind::Directory { fs::remove_dir } else { fs::remove_file };
            match is_stub.then(|| remove(upper.join(path))) {
                Some(Ok(())) => {}
                Some(Err(error)) if error.kind() != io::ErrorKind::DirectoryNotEmpty => return Err(error),
                _ => break,
            }
        }
    }
    Ok(())
}
