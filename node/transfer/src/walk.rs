//! Lists and opens the files of a tree that a container may be changing.

use std::collections::{BTreeSet, HashSet};
use std::ffi::{CString, OsStr};
use std::fs::File;
use std::io;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, OwnedFd};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::Context;
use bytes::Bytes;
use corten_image::ImageStore;
use rustix::fs::{AtFlags, Dir, FileType, Mode, OFlags, ResolveFlags, Stat, fstat, openat2, readlinkat, statat};
use rustix::io::Errno;

use crate::layout::Layout;
use crate::protocol::{Entry, Kind, Listed, Place, Usage};

/// The kernel's limit for a list of attribute names, and for one value.
const MAX_XATTR_BYTES: usize = 64 << 10;
const MAX_PATH_BYTES: usize = 4000;
/// Each level keeps a file descriptor.
const MAX_DEPTH: usize = 256;

/// An open place.
pub(crate) struct Root {
    pub(crate) path: PathBuf,
    fd: OwnedFd,
    /// Set if only the store's unique files belong to the place.
    images: Option<ImageStore>,
}

impl Root {
    pub(crate) fn open(layout: &Layout, place: &Place) -> anyhow::Result<Arc<Self>> {
        let path = layout.open_image(place)?.map_or_else(|| layout.path(place), |volume| Ok(volume.data()))?;
        Self::at(&path, *place == Place::Images)
    }

    pub(crate) fn at(path: &Path, is_image_store: bool) -> anyhow::Result<Arc<Self>> {
        let failed = || format!("cannot open {}", path.display());
        let path = path.canonicalize().with_context(failed)?;
        let fd = rustix::fs::open(&path, OFlags::PATH | OFlags::CLOEXEC, Mode::empty())?;
        let images = is_image_store.then(|| ImageStore::open(&path)).transpose()?;
        Ok(Arc::new(Self { path, fd, images }))
    }

    pub(crate) fn is_image_store(&self) -> bool {
        self.images.is_some()
    }

    /// Opens the regular file of an entry. Whatever has taken its path meanwhile is not opened.
    pub(crate) fn open_file(&self, entry: &Entry) -> io::Result<File> {
        let found = (!entry.path.is_empty()).then(|| open_beneath(&self.fd, entry.relative_path(), OFlags::PATH));
        let found = found.transpose()?;
        let fd = found.as_ref().unwrap_or(&self.fd);
        let stat = fstat(fd)?;
        if FileType::from_raw_mode(stat.st_mode) != FileType::RegularFile || stat.st_ino != entry.inode {
            return Err(io::ErrorKind::NotFound.into());
        }
        // Without NONBLOCK, a lease of the file's owner would hold up the call.
        let flags = OFlags::RDONLY | OFlags::CLOEXEC | OFlags::NONBLOCK;
        let open = |flags| rustix::fs::open(proc_path(fd.as_fd()), flags, Mode::empty());
        Ok(open(flags | OFlags::NOATIME).or_else(|_| open(flags))?.into())
    }

    pub(crate) fn walk(self: &Arc<Self>) -> anyhow::Result<Walk> {
        let only = self.images.as_ref().map(ImageStore::unique_files).transpose()?;
        let buffer = vec![0; MAX_XATTR_BYTES];
        Ok(Walk { root: Some(Arc::clone(self)), only, levels: Vec::new(), buffer })
    }

    pub(crate) fn usage(self: &Arc<Self>) -> anyhow::Result<Usage> {
        let mut usage = Usage::default();
        let mut linked = HashSet::new();
        for found in self.walk()?.without_xattrs() {
            let Listed::Entry(entry, _) = &found.item else { continue };
            usage.bytes += entry.size;
            if entry.links < 2 || linked.insert((entry.device, entry.inode)) {
                usage.disk_bytes += found.disk_bytes;
            }
        }
        Ok(usage)
    }
}

/// The items of a tree, in the order of a listing.
pub(crate) struct Walk {
    /// `None` once it has been visited.
    root: Option<Arc<Root>>,
    only: Option<BTreeSet<PathBuf>>,
    levels: Vec<Level>,
    /// For extended attributes; empty if they are not read.
    buffer: Vec<u8>,
}

struct Level {
    fd: OwnedFd,
    path: PathBuf,
    /// The names that are left, last first.
    names: Vec<CString>,
}

pub(crate) struct Found {
    pub(crate) item: Listed,
    pub(crate) disk_bytes: u64,
}

impl Iterator for Walk {
    type Item = Found;

    fn next(&mut self) -> Option<Found> {
        loop {
            let (path, visited) = match self.root.take() {
                Some(root) => (PathBuf::new(), self.visit_root(&root)),
                None => {
                    let level = self.levels.last_mut()?;
                    let Some(name) = level.names.pop() else {
                        self.levels.pop();
                        continue;
                    };
                    let path = level.path.join(OsStr::from_bytes(name.as_bytes()));
                    if self.only.as_ref().is_some_and(|only| !is_selected(only, &path)) {
                        continue;
                    }
                    let visited = self.visit(&path, OsStr::from_bytes(name.as_bytes()));
                    (path, visited)
                }
            };
            let item = match visited {
                Ok(Some(found)) => return Some(found),
                // The directory's timestamp shows that it was removed.
                Ok(None) | Err(Errno::NOENT) => continue,
                Err(Errno::XDEV) => Listed::Mount(path.display().to_string()),
                Err(error) => Listed::Unreadable(format!("{}: {}", path.display(), io::Error::from(error))),
            };
            return Some(Found { item, disk_bytes: 0 });
        }
    }
}

impl Walk {
    /// Leaves out the extended attributes, which take half of the time.
    pub(crate) fn without_xattrs(self) -> Self {
        Self { buffer: Vec::new(), ..self }
    }

    fn visit_root(&mut self, root: &Root) -> Result<Option<Found>, Errno> {
        let stat = fstat(&root.fd)?;
        let Some(mut found) = describe(Path::new(""), &stat, || Err(Errno::LOOP))? else { return Ok(None) };
        if let Listed::Entry(entry, _) = &mut found.item {
            entry.xattrs = xattrs(&root.path, &mut self.buffer)?;
            if entry.kind == Kind::Directory {
                self.levels
                    .push(Level::open(open_beneath(&root.fd, Path::new("."), OFlags::DIRECTORY)?, Path::new(""))?);
            }
        }
        Ok(Some(found))
    }

    fn visit(&mut self, path: &Path, name: &OsStr) -> Result<Option<Found>, Errno> {
        let Some(Level { fd: parent, .. }) = self.levels.last() else { return Ok(None) };
        if path.as_os_str().len() > MAX_PATH_BYTES || self.levels.len() > MAX_DEPTH {
            return Err(Errno::NAMETOOLONG);
        }
        let mut stat = statat(parent, name, AtFlags::SYMLINK_NOFOLLOW)?;
        let mut level = None;
        if FileType::from_raw_mode(stat.st_mode) == FileType::Directory {
            let fd = open_beneath(parent, Path::new(name), OFlags::DIRECTORY)?;
            // Before its names are read, so that a later change shows in the timestamp.
            stat = fstat(&fd)?;
            level = Some(Level::open(fd, path)?);
        }
        let target = || Ok(readlinkat(parent, name, Vec::new())?.into_bytes().into());
        let Some(mut found) = describe(path, &stat, target)? else { return Ok(None) };
        if let Listed::Entry(entry, _) = &mut found.item {
            entry.xattrs = xattrs(&proc_path(parent.as_fd()).join(name), &mut self.buffer)?;
        }
        self.levels.extend(level);
        Ok(Some(found))
    }
}

impl Level {
    fn open(fd: OwnedFd, path: &Path) -> Result<Self, Errno> {
        let entries = Dir::read_from(&fd)?.map(|entry| Ok(entry?.file_name().to_owned()));
        let mut names = entries.collect::<Result<Vec<_>, Errno>>()?;
        names.retain(|name| !matches!(name.to_bytes(), b"." | b".."));
        names.sort_unstable_by(|a, b| b.cmp(a));
        names.dedup();
        Ok(Self { fd, path: path.to_owned(), names })
    }
}

/// Whether a path is one of `only`, leads to one, or is below one.
#[must_use]
pub fn is_selected(only: &BTreeSet<PathBuf>, path: &Path) -> bool {
    path.ancestors().any(|ancestor| only.contains(ancestor))
        || only.range(path.to_owned()..).next().is_some_and(|next| next.starts_with(path))
}

#[allow(clippy::allow_attributes, clippy::useless_conversion, reason = "the fields' types depend on the architecture")]
fn describe(path: &Path, stat: &Stat, target: impl FnOnce() -> Result<Bytes, Errno>) -> Result<Option<Found>, Errno> {
    let kind = match FileType::from_raw_mode(stat.st_mode) {
        FileType::RegularFile => Kind::File,
        FileType::Directory => Kind::Directory,
        FileType::Symlink => Kind::Symlink(target()?),
        FileType::Fifo => Kind::Fifo,
        FileType::BlockDevice => Kind::BlockDevice(stat.st_rdev),
        FileType::CharacterDevice => Kind::CharacterDevice(stat.st_rdev),
        FileType::Socket | FileType::Unknown => return Ok(None),
    };
    let entry = Entry {
        path: Bytes::copy_from_slice(path.as_os_str().as_bytes()),
        mode: stat.st_mode & 0o7777,
        uid: stat.st_uid,
        gid: stat.st_gid,
        size: if kind == Kind::File { stat.st_size.unsigned_abs() } else { 0 },
        modified: (stat.st_mtime, stat.st_mtime_nsec as u32),
        changed: (stat.st_ctime, stat.st_ctime_nsec as u32),
        device: stat.st_dev,
        inode: stat.st_ino,
        links: if kind == Kind::File { u64::from(stat.st_nlink) } else { 0 },
        xattrs: Vec::new(),
        kind,
    };
    Ok(Some(Found { item: Listed::Entry(entry, None), disk_bytes: stat.st_blocks.unsigned_abs() * 512 }))
}

fn xattrs(path: &Path, buffer: &mut [u8]) -> Result<Vec<(String, Bytes)>, Errno> {
    if buffer.is_empty() {
        return Ok(Vec::new());
    }
    // The kernel allocates a buffer of the size that is passed, and most files have no attributes.
    match rustix::fs::llistxattr(path, &mut buffer[..0]) {
        Ok(0) | Err(Errno::OPNOTSUPP) => return Ok(Vec::new()),
        result => result?,
    };
    let length = rustix::fs::llistxattr(path, &mut *buffer)?;
    let names = buffer[..length].split(|byte| *byte == 0).filter(|name| !name.is_empty());
    let mut names =
        names.map(|name| String::from_utf8(name.to_vec()).or(Err(Errno::ILSEQ))).collect::<Result<Vec<_>, _>>()?;
    names.sort();
    let mut found = Vec::new();
    for name in names {
        match rustix::fs::lgetxattr(path, &name, &mut *buffer) {
            Err(Errno::NODATA) => {}
            length => found.push((name, Bytes::copy_from_slice(&buffer[..length?]))),
        }
    }
    Ok(found)
}

/// Whether an open file still has the timestamps and the size of an entry.
pub(crate) fn is_unchanged(file: &File, entry: &Entry) -> io::Result<bool> {
    let now = file.metadata()?;
    Ok((now.ctime(), now.ctime_nsec() as u32) == entry.changed && now.len() == entry.size)
}

pub(crate) fn open_beneath(dir: impl AsFd, path: &Path, flags: OFlags) -> Result<OwnedFd, Errno> {
    let resolve = ResolveFlags::BENEATH | ResolveFlags::NO_SYMLINKS | ResolveFlags::NO_XDEV;
    openat2(dir, path, flags | OFlags::CLOEXEC, Mode::empty(), resolve)
}

pub(crate) fn proc_path(fd: BorrowedFd<'_>) -> PathBuf {
    format!("/proc/self/fd/{}", fd.as_raw_fd()).into()
}
