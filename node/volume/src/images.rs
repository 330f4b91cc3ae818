//! The images of a node: allocation, mounting, expansion and removal.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::{DirBuilderExt, FileExt, MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use rustix::fs::{FallocateFlags, IFlags};
use rustix::io::Errno;
use rustix::mount::{MountFlags, UnmountFlags, mount, unmount};

use crate::btrfs;
use crate::error::{Context, Error, check_name};
use crate::loop_device::{self, LoopDevice};
use crate::volume::{Volume, lock};

/// The end of an image's file name.
pub const EXTENSION: &str = ".img";

/// The images in one directory.
#[derive(Clone, Debug)]
pub struct Images {
    pub(crate) dir: PathBuf,
    /// The parent of the mount points. Its lock serializes changes of them.
    pub(crate) mounts_dir: PathBuf,
    reserved_bytes: u64,
}

impl Images {
    /// Images leave `reserved_bytes` of their disk free, unless `dir` is a disk of its own.
    #[must_use]
    pub fn new(dir: &Path, reserved_bytes: u64) -> Self {
        Self { dir: dir.to_owned(), mounts_dir: dir.with_file_name("volume-mounts"), reserved_bytes }
    }

    /// Returns the path of an image, which need not exist.
    #[must_use]
    pub fn path(&self, name: &str) -> PathBuf {
        self.dir.join(format!("{name}{EXTENSION}"))
    }

    /// Whether there is an image of this name.
    pub fn exists(&self, name: &str) -> Result<bool, Error> {
        let path = self.path(check_name(name)?);
        path.try_exists().context("find", &path)
    }

    /// Returns the bytes that new images may take.
    pub fn available_bytes(&self) -> Result<u64, Error> {
        let existing = self.dir.ancestors().find(|dir| dir.exists()).unwrap_or(&self.dir);
        let space = rustix::fs::statvfs(existing).context("measure", existing)?;
        let device = |path: &Path| path.metadata().map(|metadata| metadata.dev()).ok();
        let is_own_disk = existing == self.dir && device(existing) != existing.parent().and_then(device);
        let reserved = if is_own_disk { 0 } else { self.reserved_bytes };
        Ok(space.f_bavail.saturating_mul(space.f_frsize).saturating_sub(reserved))
    }

    /// Mounts an image, unless it is mounted.
    pub fn open(&self, name: &str) -> Result<Volume, Error> {
        if !self.exists(name)? {
            return Err(Error::Missing(self.path(name)));
        }
        if let Some(volume) = self.mounted(name) {
            return Ok(volume);
        }
        let _lock = self.lock()?;
        self.mounted(name).map_or_else(|| self.mount(name), Ok)
    }

    /// Returns an image if it is mounted. A mount of another file that had its name does not count.
    #[must_use]
    pub fn mounted(&self, name: &str) -> Option<Volume> {
        self.device(name).map(|_| Volume { root: self.mounts_dir.join(name) })
    }

    /// Expands an image and its file system to at least this size, while they are in use.
    pub fn grow(&self, name: &str, bytes: u64) -> Result<(), Error> {
        let volume = self.open(name)?;
        let path = self.path(name);
        if btrfs::device(&volume.root).context("measure", &path)?.bytes >= bytes {
            return Ok(());
        }
        let _lock = self.lock()?;
        self.allocate(&File::options().write(true).open(&path).context("open", &path)?, &path, bytes)?;
        let device = self.device(name).ok_or_else(|| io::Error::other("it was unmounted")).context("expand", &path)?;
        device.update_size().and_then(|()| btrfs::grow(&volume.root)).context("expand", &path)?;
        btrfs::sync(&volume.root).context("expand", &path)
    }

    /// Unmounts an image. Containers that have it mounted keep using it.
    pub fn close(&self, name: &str) -> Result<(), Error> {
        let _lock = self.lock()?;
        self.unmount(check_name(name)?)
    }

    /// Deletes an image with its snapshots, if it exists.
    pub fn remove(&self, name: &str) -> Result<(), Error> {
        let _lock = self.lock()?;
        self.delete(check_name(name)?)
    }

    pub(crate) fn lock(&self) -> Result<File, Error> {
        create_private_dir(&self.mounts_dir)?;
        lock(&self.mounts_dir)
    }

    /// Extends a file with allocated blocks, or leaves it as it was.
    pub(crate) fn allocate(&self, file: &File, path: &Path, bytes: u64) -> Result<(), Error> {
        let length = file.metadata().context("measure", path)?.len();
        let missing = bytes.saturating_sub(length);
        if missing == 0 {
            return Ok(());
        }
        if missing > self.available_bytes()? {
            return Err(Error::NoSpace(bytes));
        }
        let allocated = match rustix::fs::fallocate(file, FallocateFlags::empty(), length, missing) {
            Err(Errno::OPNOTSUPP) => write_zeros(file, length, bytes),
            result => result.map_err(io::Error::from),
        };
        match allocated.and_then(|()| file.sync_all()).inspect_err(|_| drop(file.set_len(length))) {
            Err(error) if error.kind() == io::ErrorKind::StorageFull => Err(Error::NoSpace(bytes)),
            result => result.context("allocate", path),
        }
    }

    /// The caller has the lock.
    pub(crate) fn mount(&self, name: &str) -> Result<Volume, Error> {
        let path = self.path(name);
        let root = self.mounts_dir.join(name);
        // It may have the file that had this name before.
        let _ = unmount(&root, UnmountFlags::DETACH | UnmountFlags::NOFOLLOW);
        let device = LoopDevice::attach(&path)?;
        mount_device(&device.path, root, &path)
    }

    /// The caller has the lock.
    pub(crate) fn unmount(&self, name: &str) -> Result<(), Error> {
        let root = self.mounts_dir.join(name);
        match unmount(&root, UnmountFlags::DETACH | UnmountFlags::NOFOLLOW) {
            Err(Errno::NOENT) => return Ok(()),
            Err(Errno::INVAL) => {}
            result => result.context("unmount", &root)?,
        }
        // This also ends the copies of the mount that other mount namespaces have.
        fs::remove_dir(&root).context("remove", &root)?;
        loop_device::remove_unused();
        Ok(())
    }

    /// The caller has the lock.
    pub(crate) fn delete(&self, name: &str) -> Result<(), Error> {
        self.unmount(name)?;
        remove_file(&self.path(name))
    }

    fn device(&self, name: &str) -> Option<LoopDevice> {
        let device = btrfs::device(&self.mounts_dir.join(check_name(name).ok()?)).ok()?;
        LoopDevice::open_if_of(&device.path, &self.path(name))
    }
}

/// Mounts the block device of the image at `path`.
pub(crate) fn mount_device(device: &Path, root: PathBuf, path: &Path) -> Result<Volume, Error> {
    create_private_dir(&root)?;
    // Databases then overwrite in place, without new space for data.
    match mount(device, &root, "btrfs", MountFlags::NOATIME, c"nodiscard,nodatacow") {
        Ok(()) => Ok(Volume { root }),
        Err(Errno::NODEV) => Err(Error::Unsupported("the kernel has no Btrfs: install its module on the node")),
        Err(Errno::INVAL | Errno::UCLEAN | Errno::IO) => {
            let why = "it is damaged: see `dmesg` and `btrfs check`, or restore it with `corten backup restore`";
            Err(io::Error::other(why)).context("mount", path)
        }
        Err(error) => Err(error).context("mount", path),
    }
}

/// Creates a file that is overwritten in place.
pub(crate) fn create_file(path: &Path) -> Result<File, Error> {
    let file = File::options().write(true).create_new(true).mode(0o600).open(path).context("create", path)?;
    // On Btrfs, an overwrite would otherwise need new space. Other file systems refuse the flag.
    let _ =
        rustix::fs::ioctl_getflags(&file).and_then(|flags| rustix::fs::ioctl_setflags(&file, flags | IFlags::NOCOW));
    Ok(file)
}

pub(crate) fn remove_file(path: &Path) -> Result<(), Error> {
    match fs::remove_file(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        result => result.and_then(|()| corten_base::sync_dir(path.parent().unwrap_or(path))).context("remove", path),
    }
}

pub(crate) fn create_private_dir(dir: &Path) -> Result<(), Error> {
    fs::DirBuilder::new().recursive(true).mode(0o700).create(dir).context("create", dir)
}

fn write_zeros(file: &File, start: u64, end: u64) -> io::Result<()> {
    const CHUNK_BYTES: usize = 1 << 20;
    let zeros = vec![0; CHUNK_BYTES];
    let length = |offset: u64| usize::try_from(end - offset).unwrap_or(CHUNK_BYTES).min(CHUNK_BYTES);
    (start..end).step_by(CHUNK_BYTES).try_for_each(|offset| file.write_all_at(&zeros[..length(offset)], offset))
}
