//! Finds the files that a source path names in a context or an image, and computes their digest.

use std::collections::HashMap;
use std::ffi::OsString;
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use corten_build_api::glob::{Glob, has_wildcards};
use corten_image::{FileInfo, FileKind, Tree};
use sha2::{Digest, Sha256};
use tokio_util::sync::CancellationToken;

use super::hashes::{Hashes, Stamp, Verified};
use super::memory::{Charge, ListMemory};
use super::{Opener, check, info_at};
use crate::{Error, ErrorKind, Patterns, Result};

/// Files in one source. Their list is held in memory.
const MAX_FILES: usize = 2_000_000;
const MAX_PATH_BYTES: usize = 4096;

/// A file system to copy from.
#[derive(Clone, Default)]
pub(crate) struct Root {
    pub(crate) tree: Tree,
    /// The ignore patterns, if it is a context. The owners of a context's files are not copied.
    pub(crate) ignored: Option<Arc<Patterns>>,
}

/// A file, or a directory and its content.
pub(crate) struct Selection {
    pub(super) tree: Tree,
    /// Its resolved path in `tree`.
    pub(super) path: PathBuf,
    /// The name that it was found by.
    pub(crate) name: OsString,
    /// The file or directory itself, then what is below it, each directory before its content.
    pub(super) entries: Vec<Entry>,
    charge: Charge,
}

pub(super) struct Entry {
    /// Relative to the selection.
    pub(super) path: PathBuf,
    pub(super) info: FileInfo,
    pub(super) stamp: Stamp,
}

/// Selects files from a root.
pub(crate) struct Selector<'a> {
    pub(crate) root: &'a Root,
    /// Patterns that are relative to each source path.
    pub(crate) excludes: &'a Patterns,
    pub(crate) cancel: &'a CancellationToken,
    pub(crate) memory: &'a ListMemory,
}

impl Selector<'_> {
    /// Returns what a path or its wildcards match. Only a path without wildcards must exist.
    pub(crate) fn matching(&self, pattern: &str) -> Result<Vec<Selection>> {
        if !has_wildcards(pattern) {
            return Ok(Vec::from_iter(Some(self.path(pattern)?).filter(|found| !self.is_excluded(found))));
        }
        let mut selections = Vec::new();
        for path in &self.expand(pattern)? {
            match self.select(path, None)? {
                Some(found) => selections.extend(Some(found).filter(|found| !self.is_excluded(found))),
                None if self.is_broken_link(path).map_err(unreadable(path))? => {
                    return Err(self.not_found(&path.to_string_lossy()));
                }
                None => {}
            }
        }
        Ok(selections)
    }

    /// Returns the paths that a pattern matches.
    fn expand(&self, pattern: &str) -> Result<Vec<PathBuf>> {
        let mut paths = vec![PathBuf::new()];
        // Links to parents multiply the matches with each component.
        let mut charge = self.memory.charge();
        for component in pattern.split('/') {
            let (glob, mut matches) = (Glob::path(component)?, Vec::new());
            for parent in &paths {
                let names = self.root.tree.resolve(parent).and_then(|path| self.root.tree.descend(&path)?.names());
                let names = names.map_err(unreadable(parent))?.into_iter();
                check(self.cancel).map_err(unreadable(parent))?;
                for path in names.filter(|name| glob.matches(&name.to_string_lossy())).map(|name| parent.join(name)) {
                    charge.add(size_of::<Selection>() + path.capacity()).map_err(unreadable(parent))?;
                    matches.push(path);
                }
            }
            paths = matches;
        }
        Ok(paths)
    }

    /// Whether a path that selects nothing is a symlink that would have been copied.
    fn is_broken_link(&self, path: &Path) -> io::Result<bool> {
        let (parent, name) = (path.parent().unwrap_or(path), path.file_name().unwrap_or_default());
        let info = info_at(&self.root.tree, &self.root.tree.resolve(parent)?.join(name))?;
        let is_link = info.is_some_and(|(info, _)| matches!(info.kind, FileKind::Symlink(_)));
        Ok(is_link && !self.is_ignored(path) && !self.excludes.matches(Path::new(name)))
    }

    /// Returns a file or directory that must exist. A symlink is followed.
    pub(crate) fn path(&self, path: &str) -> Result<Selection> {
        self.select(Path::new(path), None)?.ok_or_else(|| self.not_found(path))
    }

    /// Returns each matching directory with only the paths that match a pattern, and their parents.
    pub(crate) fn with_parents(&self, directory: &str, pattern: &str) -> Result<Vec<Selection>> {
        let glob = (!pattern.is_empty()).then(|| Glob::path(pattern)).transpose()?;
        let mut selections = Vec::new();
        for path in if has_wildcards(directory) { self.expand(directory)? } else { vec![directory.into()] } {
            let found = self.select(&path, glob.as_ref())?;
            selections.extend(found.filter(|found| found.entries.len() > 1 || pattern.is_empty()));
        }
        if selections.is_empty() && !has_wildcards(directory) && !has_wildcards(pattern) {
            return Err(self.not_found(&Path::new(directory).join(pattern).to_string_lossy()));
        }
        Ok(selections)
    }

    fn not_found(&self, path: &str) -> Error {
        let place = match &self.root.ignored {
            Some(_) if self.is_ignored(Path::new(path)) => " in the build context: .dockerignore excludes it",
            Some(_) => " in the build context",
            None => "",
        };
        let kind =
            if self.root.ignored.is_some() { ErrorKind::NotInContext(path.to_owned()) } else { ErrorKind::Invalid };
        Error { kind, message: format!("\"/{path}\": not found{place}"), location: None }
    }

    fn is_ignored(&self, path: &Path) -> bool {
        self.root.ignored.as_ref().is_some_and(|patterns| patterns.matches(path))
    }

    fn is_excluded(&self, found: &Selection) -> bool {
        !found.is_directory() && self.excludes.matches(Path::new(&found.name))
    }

    fn select(&self, named: &Path, include: Option<&Glob>) -> Result<Option<Selection>> {
        let tree = &self.root.tree;
        let path = tree.resolve(named).map_err(unreadable(named))?;
        let Some((info, stat)) = info_at(tree, &path).map_err(unreadable(named))? else {
            // An image without layers has no directory for its root.
            return Ok(path.as_os_str().is_empty().then(Selection::empty));
        };
        let name = named.file_name().unwrap_or_default().to_owned();
        let mut charge = self.memory.charge();
        charge.add(size_of::<Selection>() + path.capacity()).map_err(unreadable(named))?;
        let mut found = Selection { tree: tree.clone(), path, name, entries: Vec::with_capacity(1), charge };
        found.push(self.entry(PathBuf::new(), info, Stamp::of(&stat))).map_err(unreadable(named))?;
        if found.is_directory() {
            let mut current = PathBuf::new();
            let walked = tree
                .descend(&found.path)
                .and_then(|directory| self.walk(&directory, &mut current, include, &mut found));
            walked.map_err(|error| unreadable(&found.path.join(&current))(error))?;
        }
        let is_ignored = self.is_ignored(&found.path) && found.entries.len() == 1;
        let is_link_ignored = found.path != named && self.is_ignored(named);
        Ok((!is_ignored && !is_link_ignored).then_some(found))
    }

    /// Adds the content of a directory. After an error, `current` is the path that caused it.
    fn walk(
        &self,
        directory: &Tree,
        current: &mut PathBuf,
        include: Option<&Glob>,
        found: &mut Selection,
    ) -> io::Result<()> {
        corten_image::check_depth(current)?;
        for name in &directory.names()? {
            check(self.cancel)?;
            current.push(name);
            if found.entries.len() > MAX_FILES || current.as_os_str().len() >= MAX_PATH_BYTES {
                return Err(io::Error::other(format!(
                    "a source has at most {MAX_FILES} files, with paths below {MAX_PATH_BYTES} bytes"
                )));
            }
            let (is_selected, is_searched) = self.filter(&found.path.join(&*current), current, include);
            if is_searched && let Some((info, stat)) = directory.info(name)? {
                let (is_directory, count) = (info.kind == FileKind::Directory, found.entries.len());
                found.push(self.entry(current.clone(), info, Stamp::of(&stat)))?;
                if is_directory {
                    self.walk(&directory.child(name)?, current, include, found)?;
                }
                if !is_selected && found.entries.len() == count + 1 {
                    found.entries.pop();
                }
            }
            current.pop();
        }
        Ok(())
    }

    /// Returns whether a path is selected, and whether it or anything below it may be.
    fn filter(&self, full: &Path, relative: &Path, include: Option<&Glob>) -> (bool, bool) {
        let lists =
            self.root.ignored.as_deref().map(|ignored| (ignored, full)).into_iter().chain([(self.excludes, relative)]);
        let (mut is_selected, mut is_searched) = (true, true);
        for (patterns, path) in lists.filter(|(patterns, path)| patterns.matches(path)) {
            (is_selected, is_searched) = (false, is_searched && patterns.has_exception_below(path));
        }
        match (include, relative.to_string_lossy()) {
            (Some(glob), path) if !glob.matches_or_parent(&path) => (false, is_searched && glob.may_match_below(&path)),
            _ => (is_selected, is_searched),
        }
    }

    fn entry(&self, path: PathBuf, mut info: FileInfo, stamp: Stamp) -> Entry {
        if self.root.ignored.is_some() {
            (info.uid, info.gid) = (0, 0);
            info.xattrs.retain(|(name, _)| name == b"security.capability");
        }
        Entry { path, info, stamp }
    }
}

impl Selection {
    /// Selects everything in a tree.
    pub(crate) fn all(tree: Tree, cancel: &CancellationToken, memory: &ListMemory) -> Result<Self> {
        let selector = Selector { root: &Root { tree, ignored: None }, excludes: &Patterns::default(), cancel, memory };
        selector.path("")
    }

    fn empty() -> Self {
        let entry =
            Entry { path: PathBuf::new(), info: FileInfo::new(FileKind::Directory, 0o755, 0), stamp: Stamp::default() };
        Self {
            tree: Tree::default(),
            path: PathBuf::new(),
            name: OsString::new(),
            entries: vec![entry],
            charge: ListMemory::new(None).charge(),
        }
    }

    fn push(&mut self, entry: Entry) -> io::Result<()> {
        let link =
            if let FileKind::Symlink(target) = &entry.info.kind { Path::new(target).as_os_str().len() } else { 0 };
        let xattrs: usize = entry.info.xattrs.iter().map(|pair| size_of_val(pair) + pair.0.len() + pair.1.len()).sum();
        self.charge.add(size_of::<Entry>() + entry.path.capacity() + link + xattrs)?;
        self.entries.push(entry);
        Ok(())
    }

    pub(crate) fn is_directory(&self) -> bool {
        self.entries[0].info.kind == FileKind::Directory
    }

    /// The mode and owner of the selected file or directory itself.
    pub(crate) fn access(&self) -> String {
        let FileInfo { mode, uid, gid, .. } = self.entries[0].info;
        format!("{mode} {uid} {gid}")
    }

    /// The path of an entry in the tree.
    pub(super) fn path_of(&self, entry: &Entry) -> PathBuf {
        self.path.iter().chain(&entry.path).collect()
    }

    pub(super) fn open(&self, entry: &Entry, opener: &mut Opener) -> io::Result<Verified> {
        Ok(Verified::new(opener.open(&self.tree, &self.path_of(entry))?, entry.stamp))
    }

    /// Returns a digest of the names, content and attributes, but not the times.
    pub(crate) fn digest(&self, hashes: &Hashes, cancel: &CancellationToken) -> Result<String> {
        let (mut hash, mut opener, mut links) = (Sha256::new(), Opener::default(), HashMap::new());
        let mut field = |bytes: &[u8]| {
            hash.update((bytes.len() as u64).to_le_bytes());
            hash.update(bytes);
        };
        field(self.name.as_bytes());
        // The attributes of the directory itself are not copied.
        for (index, entry) in self.entries.iter().enumerate().skip(self.is_directory().into()) {
            let FileInfo { kind, mode, uid, gid, mtime: _, xattrs, inode } = &entry.info;
            let first_link = inode.map_or(index, |inode| *links.entry(inode).or_insert(index));
            field(entry.path.as_os_str().as_bytes());
            field(format!("{kind:?} {mode} {uid} {gid} {xattrs:?} {first_link}").as_bytes());
            if matches!(kind, FileKind::File(1..)) {
                let open = || opener.open(&self.tree, &self.path_of(entry));
                field(
                    &hashes
                        .digest(entry.stamp, cancel, open)
                        .map_err(|error| unreadable(&self.path_of(entry))(error))?,
                );
            }
        }
        Ok(hex::encode(hash.finalize()))
    }
}

pub(super) fn unreadable(path: &Path) -> impl FnOnce(io::Error) -> Error {
    move |error| Error::failed(format!("cannot read {:?}: {error}", Path::new("/").join(path)))
}
