//! Unpacks a layer's tar into a lower directory for overlayfs, with the same result as containerd.
//!
//! Parent directories are opened through `paths`, and entries are created by `*at` calls that follow no symlink, so no
//! entry reaches outside the directory. Whiteouts (OCI image spec, layer.md) become 0/0 character devices and opaque
//! xattrs.

mod attributes;
mod paths;
mod pax;
mod reader;

use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::fs::File;
use std::io::{self, Read};
use std::os::fd::{AsFd, BorrowedFd};
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

use corten_distribution::{Error, Result};
use rustix::fs::{
    AtFlags, FileType, Mode, OFlags, Timespec, XattrFlags, chmodat, fchmod, futimens, linkat, lsetxattr, mkdirat,
    mknodat, openat, statat, symlinkat, unlinkat,
};
use rustix::io::Errno;
use sha2::{Digest, Sha256};

use crate::blobs::Hashing;
use attributes::{Attributes, path_in, timestamps};
use paths::{clean, open_directory, resolve};
use reader::{Entry, Kind, Reader};

const WHITEOUT_PREFIX: &[u8] = b".wh.";
const DEFAULT_DIRECTORY_MODE: Mode = Mode::from_raw_mode(0o755);
/// Far more than any blocking factor of tar causes.
const MAX_PADDING_BYTES: u64 = 64 << 20;
/// Memory for deferred directory times. Beyond it they are set early, and a later entry may change them.
const MAX_DEFERRED_BYTES: usize = 16 << 20;

/// Unpacks a plain tar into `directory`, on top of the layers `lower` (lowest first). Returns its diff ID.
pub(crate) fn uncompressed(content: impl Read, directory: &Path, lower: &[File]) -> Result<String> {
    let mut content = Hashing { sink: content, hash: Sha256::new() };
    let mut reader = Reader::new(&mut content);
    let mut unpacker = Unpacker::open(directory, lower).map_err(Error::io("open", directory))?;
    while let Some(entry) = reader.next_entry().map_err(|error| Error::invalid("layer", error))? {
        unpacker.entry(&entry, &mut reader).map_err(|error| match error.kind() {
            io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => {
                Error::io("unpack a layer into", directory)(error)
            }
            _ => Error::invalid(format!("layer entry \"{:.256}\"", entry.path.escape_ascii().to_string()), error),
        })?;
    }
    unpacker.set_directory_times().map_err(Error::io("set times in", directory))?;
    // Padding after the last entry belongs to the digest.
    let padding = io::copy(&mut content.by_ref().take(MAX_PADDING_BYTES + 1), &mut io::sink());
    if padding.map_err(|error| Error::invalid("layer", error))? > MAX_PADDING_BYTES {
        return Err(Error::invalid(
            "layer",
            format!("more than {} MiB follow its last entry", MAX_PADDING_BYTES >> 20),
        ));
    }
    Ok(format!("sha256:{}", hex::encode(content.hash.finalize())))
}

/// Decodes a layer without unpacking it, and returns the paths of its entries. The entry point for fuzzing.
pub fn list_layer(blob: impl Read) -> io::Result<Vec<PathBuf>> {
    let mut reader = Reader::new(crate::compression::decompress_layer(blob, crate::limits::STREAMING_WINDOW_LOG)?);
    let mut content = File::from(rustix::fs::memfd_create("entry", rustix::fs::MemfdFlags::CLOEXEC)?);
    let mut paths = Vec::new();
    while let Some(entry) = reader.next_entry()? {
        if let Kind::File(Some(sparse)) = &entry.kind {
            reader.extract(Some(sparse), &mut content)?;
        }
        paths.push(clean(&entry.path));
    }
    Ok(paths)
}

struct Unpacker<'a> {
    root: File,
    lower: &'a [File],
    /// Parent of the previous entry: tars list the files of a directory together.
    cached_parent: Option<(PathBuf, File)>,
    /// Set last, because every new entry changes the time of its directory.
    directory_times: BTreeMap<PathBuf, Timespec>,
    deferred_bytes: usize,
}

impl<'a> Unpacker<'a> {
    fn open(directory: &Path, lower: &'a [File]) -> io::Result<Self> {
        let root = File::open(directory)?;
        fchmod(&root, DEFAULT_DIRECTORY_MODE)?;
        Ok(Self { root, lower, cached_parent: None, directory_times: BTreeMap::new(), deferred_bytes: 0 })
    }

    fn entry(&mut self, entry: &Entry, reader: &mut Reader<impl Read>) -> io::Result<()> {
        let path = clean(&entry.path);
        let (Some(parent_path), Some(name)) = (path.parent(), path.file_name()) else { return Ok(()) };
        let (parent_path, parent) = match self.cached_parent.take() {
            Some(cached) if cached.0 == parent_path => cached,
            _ => {
                let resolved = resolve(&self.root, parent_path)?;
                let parent = self.open_or_create(&resolved)?;
                (resolved, parent)
            }
        };
        if let Some(hidden) = name.as_bytes().strip_prefix(WHITEOUT_PREFIX) {
            whiteout(parent.as_fd(), OsStr::from_bytes(hidden))?;
        } else {
            let kind = self.create(parent.as_fd(), name, &entry.kind, reader)?;
            entry.attributes.apply(parent.as_fd(), name, kind)?;
            if kind.is_dir() {
                self.defer_time(parent_path.join(name), entry.attributes.mtime)?;
            }
        }
        self.cached_parent = Some((parent_path, parent));
        Ok(())
    }

    /// Creates an entry in place of any earlier one with its name. Returns its file type.
    fn create(
        &self,
        parent: BorrowedFd<'_>,
        name: &OsStr,
        kind: &Kind,
        reader: &mut Reader<impl Read>,
    ) -> io::Result<FileType> {
        if !matches!(kind, Kind::Directory) {
            remove(parent, name)?;
        }
        Ok(match kind {
            Kind::Directory => make_directory(parent, name).map(|()| FileType::Directory)?,
            Kind::File(sparse) => {
                let flags = OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL | OFlags::NOFOLLOW | OFlags::CLOEXEC;
                let mut file = File::from(openat(parent, name, flags, Mode::RUSR | Mode::WUSR)?);
                reader.extract(sparse.as_ref(), &mut file)?;
                FileType::RegularFile
            }
            Kind::Symlink(target) => symlinkat(target.as_slice(), parent, name).map(|()| FileType::Symlink)?,
            Kind::HardLink(target) => {
                let target = clean(target);
                let (directory, target) = target.parent().zip(target.file_name()).ok_or(Errno::INVAL)?;
                let directory = open_directory(&self.root, &resolve(&self.root, directory)?)?;
                linkat(directory, target, parent, name, AtFlags::empty())?;
                file_type(parent, name)?
            }
            Kind::Special(kind, device) => mknodat(parent, name, *kind, Mode::empty(), *device).map(|()| *kind)?,
        })
    }

    /// Opens a directory by its resolved path, and creates the components that the tar has not listed.
    fn open_or_create(&mut self, path: &Path) -> io::Result<File> {
        match open_directory(&self.root, path) {
            Err(Errno::NOENT | Errno::NOTDIR) => {}
            result => return Ok(result?),
        }
        let (mut parent, mut current) = (self.root.try_clone()?, PathBuf::new());
        for name in path {
            current.push(name);
            let is_deleted = is_whiteout(parent.as_fd(), name);
            if is_deleted || file_type(parent.as_fd(), name) == Err(Errno::NOENT) {
                make_directory(parent.as_fd(), name)?;
                if let Some(attributes) = self.inherited(&current)?.filter(|_| !is_deleted) {
                    attributes.apply(parent.as_fd(), name, FileType::Directory)?;
                    self.defer_time(current.clone(), attributes.mtime)?;
                } else {
                    // Undoes the umask, and a set-group-ID bit from the parent.
                    chmodat(&parent, name, DEFAULT_DIRECTORY_MODE, AtFlags::empty())?;
                }
            }
            parent = open_directory(&parent, Path::new(name))?;
        }
        Ok(parent)
    }

    /// Attributes of a directory in the highest lower layer that has its path.
    fn inherited(&self, path: &Path) -> io::Result<Option<Attributes>> {
        for layer in self.lower.iter().rev() {
            match resolve(layer, path).and_then(|path| open_directory(layer, &path)) {
                Ok(directory) => return Attributes::read(&directory).map(Some),
                Err(Errno::NOENT) => {}
                // Deleted there, or replaced by a file.
                Err(Errno::NOTDIR | Errno::LOOP) => break,
                Err(error) => return Err(error.into()),
            }
        }
        Ok(None)
    }

    fn defer_time(&mut self, path: PathBuf, time: Timespec) -> io::Result<()> {
        if self.deferred_bytes > MAX_DEFERRED_BYTES {
            self.set_directory_times()?;
        }
        self.deferred_bytes += path.capacity() + size_of::<(PathBuf, Timespec)>();
        self.directory_times.insert(path, time);
        Ok(())
    }

    fn set_directory_times(&mut self) -> io::Result<()> {
        self.deferred_bytes = 0;
        for (path, time) in std::mem::take(&mut self.directory_times) {
            match open_directory(&self.root, &path) {
                // Replaced by a later entry.
                Err(Errno::NOENT | Errno::NOTDIR | Errno::LOOP) => {}
                directory => futimens(directory?, &timestamps(time))?,
            }
        }
        Ok(())
    }
}

/// Hides `name` in the lower layers. An entry of this layer with that name stays.
fn whiteout(parent: BorrowedFd<'_>, name: &OsStr) -> io::Result<()> {
    match name.as_bytes() {
        b"" | b"." | b".." => Err(io::Error::other("invalid whiteout name")),
        b".wh..opq" => make_opaque(parent, OsStr::new(".")),
        // Bookkeeping of aufs.
        other if other.starts_with(WHITEOUT_PREFIX) => Ok(()),
        _ => match mknodat(parent, name, FileType::CharacterDevice, Mode::empty(), 0) {
            Err(Errno::EXIST) if file_type(parent, name)?.is_dir() => make_opaque(parent, name),
            Err(Errno::EXIST) => Ok(()),
            result => Ok(result?),
        },
    }
}

/// Keeps an existing directory, and replaces anything else.
fn make_directory(parent: BorrowedFd<'_>, name: &OsStr) -> io::Result<()> {
    match mkdirat(parent, name, DEFAULT_DIRECTORY_MODE) {
        Err(Errno::EXIST) if file_type(parent, name)?.is_dir() => Ok(()),
        Err(Errno::EXIST) => {
            let was_whiteout = is_whiteout(parent, name);
            remove(parent, name)?;
            mkdirat(parent, name, DEFAULT_DIRECTORY_MODE)?;
            if was_whiteout { make_opaque(parent, name) } else { Ok(()) }
        }
        result => Ok(result?),
    }
}

fn make_opaque(parent: BorrowedFd<'_>, name: &OsStr) -> io::Result<()> {
    Ok(lsetxattr(path_in(parent, name), "trusted.overlay.opaque", b"y", XattrFlags::empty())?)
}

fn is_whiteout(parent: BorrowedFd<'_>, name: &OsStr) -> bool {
    statat(parent, name, AtFlags::SYMLINK_NOFOLLOW)
        .is_ok_and(|stat| FileType::from_raw_mode(stat.st_mode) == FileType::CharacterDevice && stat.st_rdev == 0)
}

fn file_type(parent: BorrowedFd<'_>, name: &OsStr) -> Result<FileType, Errno> {
    statat(parent, name, AtFlags::SYMLINK_NOFOLLOW).map(|stat| FileType::from_raw_mode(stat.st_mode))
}

fn remove(parent: BorrowedFd<'_>, name: &OsStr) -> io::Result<()> {
    match unlinkat(parent, name, AtFlags::empty()) {
        Ok(()) | Err(Errno::NOENT) => Ok(()),
        Err(Errno::ISDIR) => corten_base::remove_tree(path_in(parent, name).as_ref()),
        Err(error) => Err(error.into()),
    }
}

#[cfg(test)]
mod tests;
