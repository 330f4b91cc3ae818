//! Converts an overlayfs upper directory into a layer tar, or into a list of changes.
//!
//! The overlay must have been mounted without `redirect_dir` and `metacopy`, which leave content in the lower layers.

use std::ffi::{OsStr, OsString};
use std::io::{self, Write};
use std::path::{Path, PathBuf};

use corten_distribution::{Error, Result};
use rustix::io::Errno;

use crate::tar_writer::TarWriter;
use crate::tree::{FileInfo, FileKind, Tree};

/// `PATH_MAX`. Longer paths could not be unpacked.
const MAX_PATH_BYTES: usize = 4096;
const MAX_DEPTH: usize = 512;

/// Options of [`write_diff`].
#[derive(Clone, Debug, Default)]
pub struct DiffOptions {
    /// Later modification times are replaced by this one, in seconds since the epoch.
    pub max_mtime: Option<i64>,
    /// Paths in the container that are left out, with everything below them.
    pub excluded: Vec<PathBuf>,
}

/// A path that differs from the lower layers.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Change {
    /// Absolute path in the container.
    pub path: PathBuf,
    /// The type of the change.
    pub kind: ChangeKind,
}

/// The type of a [`Change`], numbered as in the Docker Engine API.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ChangeKind {
    /// It was modified, or something below it changed.
    Modified = 0,
    /// It is new.
    Added = 1,
    /// It was deleted. Paths below it are not listed.
    Deleted = 2,
}

/// Writes an upper directory or an unpacked layer as an uncompressed OCI layer. Equal directories give equal bytes.
pub fn write_diff(upper: &Path, options: &DiffOptions, output: impl Write) -> Result<()> {
    let mut tar = TarWriter::new(output);
    let whiteout = FileInfo::new(FileKind::File(0), 0, 0);
    walk(upper, &options.excluded, &Tree::default(), &mut |entry| {
        let Some(mut info) = entry.info else {
            let mut name = OsString::from(".wh.");
            name.push(entry.name);
            return tar.append(&entry.path.with_file_name(name), &whiteout, || Ok(io::empty()));
        };
        if entry.parent.is_redirected(entry.name) {
            return Err(io::Error::other("overlayfs stored it as a redirect; turn off redirect_dir and metacopy"));
        }
        info.mtime = info.mtime.min(options.max_mtime.unwrap_or(i64::MAX));
        tar.append(entry.path, &info, || entry.parent.file(entry.name))?;
        if entry.is_opaque {
            tar.append(&entry.path.join(".wh..wh..opq"), &whiteout, || Ok(io::empty()))?;
        }
        Ok(())
    })?;
    tar.finish().map_err(Error::io("archive", upper))
}

/// Lists the changes in an upper directory, sorted by path. `lower` has the image's layers, topmost first.
pub fn list_changes(upper: &Path, lower: &[PathBuf], excluded: &[PathBuf]) -> Result<Vec<Change>> {
    let lower = Tree::open(lower).map_err(Error::io("open the layers below", upper))?;
    let mut changes = Vec::new();
    walk(upper, excluded, &lower, &mut |entry| {
        let path = Path::new("/").join(entry.path);
        if entry.is_opaque {
            let (before, after) = (entry.lower.child(entry.name)?, entry.parent.child(entry.name)?);
            for name in before.names()?.difference(&after.names()?) {
                if before.stat(name)?.is_some() {
                    changes.push(Change { path: path.join(name), kind: ChangeKind::Deleted });
                }
            }
        }
        let kind = match (entry.info, entry.lower.stat(entry.name)?) {
            (None, _) => ChangeKind::Deleted,
            (Some(_), Some(_)) => ChangeKind::Modified,
            (Some(_), None) => ChangeKind::Added,
        };
        changes.push(Change { path, kind });
        Ok(())
    })?;
    changes.sort_by(|a, b| a.path.cmp(&b.path));
    Ok(changes)
}

struct Entry<'a> {
    /// Relative to the upper directory.
    path: &'a Path,
    name: &'a OsStr,
    /// `None` for a whiteout.
    info: Option<FileInfo>,
    is_opaque: bool,
    parent: &'a Tree,
    /// The parent in the lower layers.
    lower: &'a Tree,
}

type Visitor<'a> = dyn FnMut(Entry<'_>) -> io::Result<()> + 'a;

/// Visits the entries of `upper` in order, each directory before its content.
fn walk(upper: &Path, excluded: &[PathBuf], lower: &Tree, visit: &mut Visitor<'_>) -> Result<()> {
    let excluded: Vec<&Path> = excluded.iter().map(|path| path.strip_prefix("/").unwrap_or(path)).collect();
    let mut path = PathBuf::new();
    Tree::open(&[upper.to_owned()])
        .and_then(|root| walk_directory(&root, lower, &mut path, &excluded, visit))
        .map_err(|error| Error::io("archive", upper.join(&path))(error))
}

/// Bounds the stack of a recursive walk.
pub fn check_depth(directory: &Path) -> io::Result<()> {
    match directory.components().nth(MAX_DEPTH) {
        Some(_) => Err(io::Error::other(format!("it is more than {MAX_DEPTH} directories deep"))),
        None => Ok(()),
    }
}

/// After an error, `path` is the entry that caused it.
fn walk_directory(
    parent: &Tree,
    lower: &Tree,
    path: &mut PathBuf,
    excluded: &[&Path],
    visit: &mut Visitor<'_>,
) -> io::Result<()> {
    check_depth(path)?;
    for name in &parent.names()? {
        path.push(name);
        if path.as_os_str().len() >= MAX_PATH_BYTES {
            return Err(Errno::NAMETOOLONG.into());
        }
        if !excluded.contains(&path.as_path()) {
            let info = parent.info(name)?.map(|(info, _)| info);
            let is_directory = info.as_ref().is_some_and(|info| info.kind == FileKind::Directory);
            let child = if is_directory { parent.child(name)? } else { Tree::default() };
            visit(Entry { path, name, info, is_opaque: child.is_opaque(), parent, lower })?;
            if is_directory {
                walk_directory(&child, &lower.child(name)?, path, excluded, visit)?;
            }
        }
        path.pop();
    }
    Ok(())
}

#[cfg(test)]
mod tests;
