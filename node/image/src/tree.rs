//! Read-only access to a directory or a stack of unpacked layers, without mounting them.
//!
//! Every lookup is one name relative to an open directory and follows no symlink, so nothing outside the root is
//! reachable, even if the files change meanwhile.

use std::collections::BTreeSet;
use std::ffi::{OsStr, OsString};
use std::fs::File;
use std::io;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd};
use std::os::unix::ffi::OsStrExt;
use std::path::{Component, Path, PathBuf};
use std::sync::Arc;

use rustix::fs::{AtFlags, FileType, Mode, OFlags, Stat, fgetxattr, lgetxattr, llistxattr, openat, readlinkat, statat};
use rustix::io::Errno;

const MAX_SYMLINKS: usize = 255;
const MAX_XATTR_BYTES: usize = 64 << 10;
/// Attributes of the host or of overlayfs, which do not belong in an image.
const HOST_XATTRS: [&[u8]; 5] = [b"trusted.", b"user.overlay.", b"security.selinux", b"security.ima", b"security.evm"];

/// A directory, merged from layers as overlayfs would. The default is an empty directory.
#[derive(Clone, Debug, Default)]
pub struct Tree {
    /// The directory in each layer that has it, topmost first.
    parts: Vec<Arc<File>>,
}

/// The type and attributes of a file, as a layer records them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FileInfo {
    /// The type.
    pub kind: FileKind,
    /// Permission, set-ID and sticky bits.
    pub mode: u32,
    /// Owner.
    pub uid: u32,
    /// Group.
    pub gid: u32,
    /// Modification time in seconds.
    pub mtime: i64,
    /// Extended attributes, sorted by name.
    pub xattrs: Vec<(Vec<u8>, Vec<u8>)>,
    /// Device and inode number of a regular file with several hard links.
    pub inode: Option<(u64, u64)>,
}

/// The type of a file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum FileKind {
    /// A directory.
    Directory,
    /// A regular file, with its size.
    File(u64),
    /// A symlink, with its target.
    Symlink(PathBuf),
    /// A device, FIFO or socket, with its device number.
    Special(FileType, u64),
}

impl Tree {
    /// Opens layer directories, topmost first, or one ordinary directory.
    pub fn open(layers: &[PathBuf]) -> io::Result<Self> {
        let mut tree = Self::default();
        for layer in layers {
            if tree.push(rustix::fs::open(layer, DIRECTORY.difference(OFlags::NOFOLLOW), Mode::empty())?.into()) {
                break;
            }
        }
        Ok(tree)
    }

    /// Adds a lower part. Returns whether it hides those below it.
    fn push(&mut self, part: File) -> bool {
        let is_opaque = is_opaque(&part);
        self.parts.push(Arc::new(part));
        is_opaque
    }

    /// Returns the sorted names in this directory. [`Self::stat`] returns `None` for those that a layer deleted.
    pub fn names(&self) -> io::Result<BTreeSet<OsString>> {
        const MAX_BYTES: usize = 128 << 20;
        let mut names = BTreeSet::new();
        let mut bytes = 0;
        for part in &self.parts {
            for entry in rustix::fs::Dir::read_from(part)? {
                let name = OsStr::from_bytes(entry?.file_name().to_bytes()).to_owned();
                bytes += size_of::<OsString>() + name.len();
                if bytes > MAX_BYTES {
                    return Err(io::Error::other("the directory has too many files"));
                }
                if name != "." && name != ".." {
                    names.insert(name);
                }
            }
        }
        Ok(names)
    }

    /// Returns the status of an entry of this directory, without following a symlink.
    pub fn stat(&self, name: &OsStr) -> io::Result<Option<Stat>> {
        Ok(self.find(name)?.map(|(_, stat)| stat))
    }

    /// Returns the attributes and status of an entry. `.` is the directory itself.
    pub fn info(&self, name: &OsStr) -> io::Result<Option<(FileInfo, Stat)>> {
        let Some((part, stat)) = self.find(name)? else { return Ok(None) };
        Ok(Some((FileInfo::read(part.as_fd(), name, &stat)?, stat)))
    }

    /// Opens a regular file in this directory.
    pub fn file(&self, name: &OsStr) -> io::Result<File> {
        match self.find(name)? {
            Some((part, stat)) if file_type(&stat).is_file() => open_file(part.as_fd(), name),
            Some(_) => Err(io::Error::other("not a regular file")),
            None => Err(Errno::NOENT.into()),
        }
    }

    /// Opens a subdirectory. It is empty if `name` is missing or not a directory.
    pub fn child(&self, name: &OsStr) -> io::Result<Self> {
        let mut child = Self::default();
        for part in &self.parts {
            match openat(part, checked(name)?, DIRECTORY, Mode::empty()) {
                Ok(directory) => {
                    if child.push(directory.into()) {
                        break;
                    }
                }
                Err(Errno::NOENT) => {}
                Err(Errno::NOTDIR | Errno::LOOP) => break,
                Err(error) => return Err(error.into()),
            }
        }
        Ok(child)
    }

    /// Opens the directory at a path from [`Self::resolve`].
    pub fn descend(&self, path: &Path) -> io::Result<Self> {
        path.iter().try_fold(self.clone(), |tree, name| tree.child(name))
    }

    /// Resolves `..` and symlinks as if this directory were the root. The result is relative and need not exist.
    pub fn resolve(&self, path: &Path) -> io::Result<PathBuf> {
        let mut stack = Vec::new();
        self.follow(path, &mut stack, &mut 0)?;
        Ok(stack.into_iter().map(|(name, _)| name).collect())
    }

    fn follow(&self, path: &Path, stack: &mut Vec<(OsString, Self)>, symlinks: &mut usize) -> io::Result<()> {
        for component in path.components() {
            match component {
                Component::RootDir => stack.clear(),
                Component::ParentDir => drop(stack.pop()),
                Component::CurDir | Component::Prefix(_) => {}
                Component::Normal(name) => {
                    let parent = stack.last().map_or(self, |(_, tree)| tree);
                    match parent.find(name)? {
                        Some((part, stat)) if file_type(&stat).is_symlink() => {
                            *symlinks += 1;
                            if *symlinks > MAX_SYMLINKS {
                                return Err(Errno::LOOP.into());
                            }
                            let target = read_link(part.as_fd(), name)?;
                            self.follow(&target, stack, symlinks)?;
                        }
                        _ => stack.push((name.to_owned(), parent.child(name)?)),
                    }
                }
            }
        }
        Ok(())
    }

    fn find(&self, name: &OsStr) -> io::Result<Option<(&File, Stat)>> {
        for part in &self.parts {
            match statat(part, checked(name)?, AtFlags::SYMLINK_NOFOLLOW) {
                Ok(stat) => return Ok((!is_whiteout(&stat)).then_some((part, stat))),
                Err(Errno::NOENT) => {}
                Err(error) => return Err(error.into()),
            }
        }
        Ok(None)
    }

    /// The parts, lowest first.
    pub(crate) fn lower_directories(&self) -> io::Result<Vec<File>> {
        self.parts.iter().rev().map(|part| part.try_clone()).collect()
    }

    /// Whether the directory hides the layers below its lowest part.
    pub(crate) fn is_opaque(&self) -> bool {
        self.parts.last().is_some_and(|part| is_opaque(part))
    }

    /// Whether overlayfs keeps the content of an entry under another name or in a lower layer.
    pub(crate) fn is_redirected(&self, name: &OsStr) -> bool {
        let has = |part: &File, key| lgetxattr(path_in(part.as_fd(), name), key, &mut [0_u8; 0][..]).is_ok();
        let keys = ["trusted.overlay.redirect", "trusted.overlay.metacopy"];
        self.parts.first().is_some_and(|part| keys.into_iter().any(|key| has(part, key)))
    }
}

impl FileInfo {
    /// Returns the attributes of a new file that belongs to root.
    #[must_use]
    pub fn new(kind: FileKind, mode: u32, mtime: i64) -> Self {
        Self { kind, mode, uid: 0, gid: 0, mtime, xattrs: Vec::new(), inode: None }
    }

    fn read(parent: BorrowedFd<'_>, name: &OsStr, stat: &Stat) -> io::Result<Self> {
        let kind = match file_type(stat) {
            FileType::Directory => FileKind::Directory,
            FileType::RegularFile => FileKind::File(stat.st_size.unsigned_abs()),
            FileType::Symlink => FileKind::Symlink(read_link(parent, name)?),
            other => FileKind::Special(other, stat.st_rdev),
        };
        let inode = (matches!(kind, FileKind::File(_)) && stat.st_nlink > 1).then_some((stat.st_dev, stat.st_ino));
        let (mode, xattrs) = (stat.st_mode & 0o7777, read_xattrs(&path_in(parent, name))?);
        Ok(Self { kind, mode, uid: stat.st_uid, gid: stat.st_gid, mtime: stat.st_mtime, xattrs, inode })
    }
}

const DIRECTORY: OFlags = OFlags::DIRECTORY.union(OFlags::NOFOLLOW).union(OFlags::CLOEXEC);

fn checked(name: &OsStr) -> io::Result<&OsStr> {
    if name == ".." || name.as_bytes().contains(&b'/') { Err(Errno::INVAL.into()) } else { Ok(name) }
}

fn open_file(parent: BorrowedFd<'_>, name: &OsStr) -> io::Result<File> {
    // Does not block if the file has just been replaced by a FIFO.
    Ok(openat(parent, name, OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::CLOEXEC, Mode::empty())?.into())
}

fn read_link(parent: BorrowedFd<'_>, name: &OsStr) -> io::Result<PathBuf> {
    Ok(OsStr::from_bytes(readlinkat(parent, name, Vec::new())?.as_bytes()).into())
}

fn read_xattrs(path: &Path) -> io::Result<Vec<(Vec<u8>, Vec<u8>)>> {
    let names = match read_sized(|buffer| llistxattr(path, buffer)) {
        Err(Errno::OPNOTSUPP) => Vec::new(),
        names => names?,
    };
    let mut xattrs = Vec::new();
    for name in names.split(|byte| *byte == 0) {
        if !name.is_empty() && !HOST_XATTRS.iter().any(|prefix| name.starts_with(prefix)) {
            xattrs.push((name.to_vec(), read_sized(|buffer| lgetxattr(path, name, buffer))?));
        }
    }
    xattrs.sort();
    Ok(xattrs)
}

/// Reads into a small buffer, or else into one of the kernel's maximum size.
fn read_sized(read: impl Fn(&mut [u8]) -> Result<usize, Errno>) -> Result<Vec<u8>, Errno> {
    let with_size = |size| {
        let mut buffer = vec![0; size];
        read(&mut buffer).map(|length| buffer[..length].to_vec())
    };
    with_size(256).or_else(|error| if error == Errno::RANGE { with_size(MAX_XATTR_BYTES) } else { Err(error) })
}

fn path_in(parent: BorrowedFd<'_>, name: &OsStr) -> PathBuf {
    Path::new(&format!("/proc/self/fd/{}", parent.as_raw_fd())).join(name)
}

fn file_type(stat: &Stat) -> FileType {
    FileType::from_raw_mode(stat.st_mode)
}

fn is_whiteout(stat: &Stat) -> bool {
    file_type(stat) == FileType::CharacterDevice && stat.st_rdev == 0
}

fn is_opaque(directory: &File) -> bool {
    let mut value = [0; 1];
    fgetxattr(directory, "trusted.overlay.opaque", &mut value[..]).is_ok() && value == *b"y"
}
