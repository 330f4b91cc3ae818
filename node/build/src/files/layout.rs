//! The content of a layer that copies files into an image. It is written as a tar, without a container or a mount.

use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::io::{self, Write};
use std::path::{Path, PathBuf};

use corten_image::{FileInfo, FileKind, TarWriter, Tree};
use sha2::{Digest, Sha256};

use super::select::{Entry, Selection};
use super::{Chmod, Opener, info_at};
use crate::{Error, Result};

/// The entries of a new layer.
pub(crate) struct Layout<'a> {
    /// The image below the layer.
    base: &'a Tree,
    /// Replaces the owner of copied files and new directories.
    owner: Option<(u32, u32)>,
    chmod: Option<&'a Chmod>,
    now: i64,
    /// By resolved path, so parents come first.
    items: BTreeMap<PathBuf, Item<'a>>,
}

struct Item<'a> {
    info: FileInfo,
    content: Content<'a>,
}

enum Content<'a> {
    None,
    Inline(&'a [u8]),
    File(&'a Selection, &'a Entry),
}

/// The destination of a copy.
#[derive(Clone, Copy)]
pub(crate) struct Destination<'a> {
    pub(crate) path: &'a Path,
    /// It is a directory even if it does not exist.
    pub(crate) is_directory: bool,
    /// Files and directories may replace each other, as when a tar is extracted.
    pub(crate) replaces: bool,
}

impl<'a> Layout<'a> {
    pub(crate) fn new(base: &'a Tree, owner: Option<(u32, u32)>, chmod: Option<&'a Chmod>, now: i64) -> Self {
        Self { base, owner, chmod, now, items: BTreeMap::new() }
    }

    /// Creates a directory and its parents, unless it exists.
    pub(crate) fn make_directory(&mut self, path: &Path) -> Result<()> {
        let made = self
            .base
            .resolve(path)
            .and_then(|path| if self.is_directory(&path)? { Ok(()) } else { self.add_directories(&path) });
        made.map_err(Error::context(format!("cannot create {}", path.display())))
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.items.is_empty()
    }

    /// Adds a file with the given content.
    pub(crate) fn add_inline(&mut self, name: &str, content: &'a [u8], to: Destination<'_>) -> Result<()> {
        let info = self.adjust(&FileInfo::new(FileKind::File(content.len() as u64), 0o644, self.now));
        self.add_file(name.as_ref(), Item { info, content: Content::Inline(content) }, to).map_err(failed(to))
    }

    /// Adds a file, or the content of a directory.
    pub(crate) fn add(&mut self, selection: &'a Selection, to: Destination<'_>) -> Result<()> {
        if selection.is_directory() {
            return self.add_content(selection, to).map_err(failed(to));
        }
        self.add_file(&selection.name, self.item(selection, &selection.entries[0]), to).map_err(failed(to))
    }

    fn add_file(&mut self, name: &OsStr, item: Item<'a>, to: Destination<'_>) -> io::Result<()> {
        let mut path = self.base.resolve(to.path)?;
        if to.is_directory || self.is_directory(&path)? {
            path.push(name);
        }
        if self.is_directory(&path)? {
            return Err(cannot_replace(&path));
        }
        self.add_directories(path.parent().unwrap_or(Path::new("")))?;
        self.items.insert(path, item);
        Ok(())
    }

    fn add_content(&mut self, selection: &'a Selection, to: Destination<'_>) -> io::Result<()> {
        let top = self.base.resolve(to.path)?;
        self.add_directories(&top)?;
        // The destination of each directory above the current entry, and its content in the image.
        let mut parents = vec![(self.base.descend(&top)?, top)];
        for entry in &selection.entries[1..] {
            parents.truncate(entry.path.iter().count());
            let (Some((tree, parent)), Some(name)) = (parents.last(), entry.path.file_name()) else { continue };
            let path = parent.join(name);
            let existing = match self.items.get(&path) {
                Some(item) => Some(item.info.kind.clone()),
                None => tree.info(name)?.map(|(info, _)| info.kind),
            };
            match (entry.info.kind == FileKind::Directory, existing) {
                // Such as /bin, which leads to /usr/bin in many images.
                (true, Some(FileKind::Symlink(_)))
                    if !self.items.contains_key(&path)
                        && let target = self.base.resolve(&path)?
                        && self.is_directory(&target)? =>
                {
                    self.add_directories(&target)?;
                    parents.push((self.base.descend(&target)?, target));
                    continue;
                }
                (true, Some(kind)) if kind != FileKind::Directory && !to.replaces => {
                    return Err(not_a_directory(&path));
                }
                (true, _) => parents.push((tree.child(name)?, path.clone())),
                (false, Some(FileKind::Directory)) if !to.replaces => return Err(cannot_replace(&path)),
                (false, Some(FileKind::Directory)) => self.items.retain(|other, _| !other.starts_with(&path)),
                (false, _) => {}
            }
            self.items.insert(path, self.item(selection, entry));
        }
        Ok(())
    }

    fn item(&self, selection: &'a Selection, entry: &'a Entry) -> Item<'a> {
        Item { info: self.adjust(&entry.info), content: Content::File(selection, entry) }
    }

    fn adjust(&self, info: &FileInfo) -> FileInfo {
        let (uid, gid) = self.owner.unwrap_or((info.uid, info.gid));
        let chmod = self.chmod.filter(|_| !matches!(info.kind, FileKind::Symlink(_)));
        let mode = chmod.map_or(info.mode, |chmod| chmod.apply(info.mode, info.kind == FileKind::Directory));
        FileInfo { uid, gid, mode, ..info.clone() }
    }

    fn is_directory(&self, path: &Path) -> io::Result<bool> {
        Ok(match self.items.get(path) {
            Some(item) => item.info.kind == FileKind::Directory,
            None => {
                path.as_os_str().is_empty()
                    || info_at(self.base, path)?.is_some_and(|(info, _)| info.kind == FileKind::Directory)
            }
        })
    }

    /// Adds a directory and its parents. Those that are in the image keep their owner and mode.
    fn add_directories(&mut self, path: &Path) -> io::Result<()> {
        let (mut tree, mut current) = (self.base.clone(), PathBuf::new());
        for name in path {
            current.push(name);
            if !self.items.contains_key(&current) {
                let (uid, gid) = self.owner.unwrap_or_default();
                let mode = if let Some(Chmod::Octal(mode)) = self.chmod { *mode } else { 0o755 };
                let new = FileInfo { uid, gid, ..FileInfo::new(FileKind::Directory, mode, self.now) };
                let info = tree.info(name)?.map_or(new, |(info, _)| FileInfo { mtime: self.now, ..info });
                self.items.insert(current.clone(), Item { info, content: Content::None });
            }
            if !self.is_directory(&current)? {
                return Err(not_a_directory(&current));
            }
            tree = tree.child(name)?;
        }
        Ok(())
    }

    /// Returns a digest of the paths, owners and modes: everything in the layer that depends on the image below it.
    pub(crate) fn digest(&self) -> String {
        let mut hash = Sha256::new();
        for (path, Item { info, .. }) in &self.items {
            hash.update(format!("{path:?} {} {} {} {:?}\n", info.mode, info.uid, info.gid, info.xattrs));
        }
        hex::encode(hash.finalize())
    }

    /// Writes the layer. Fails if a source file changed after it was selected.
    pub(crate) fn write(&self, output: &mut dyn Write) -> Result<()> {
        let (mut tar, mut opener) = (TarWriter::new(output), Opener::default());
        let mut opened: *const Selection = std::ptr::null();
        for (path, item) in &self.items {
            let written = match item.content {
                Content::None => tar.append(path, &item.info, || Ok(io::empty())),
                Content::Inline(bytes) => tar.append(path, &item.info, || Ok(bytes)),
                Content::File(selection, entry) => tar.append(path, &item.info, || {
                    if !std::ptr::eq(std::mem::replace(&mut opened, selection), selection) {
                        opener = Opener::default();
                    }
                    selection.open(entry, &mut opener)
                }),
            };
            written.map_err(|error| Error::failed(format!("cannot copy /{}: {error}", path.display())))?;
        }
        tar.finish().map_err(Error::context("cannot write the layer"))
    }
}

fn failed(to: Destination<'_>) -> impl FnOnce(io::Error) -> Error {
    move |error| Error::invalid(format!("cannot copy to {}: {error}", to.path.display()))
}

fn not_a_directory(path: &Path) -> io::Error {
    io::Error::other(format!("/{} is not a directory", path.display()))
}

fn cannot_replace(path: &Path) -> io::Error {
    io::Error::other(format!("cannot replace the directory /{} with a file", path.display()))
}
