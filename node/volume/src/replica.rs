//! The files and the mount of a volume's copy that DRBD replicates.
//!
//! Invariant: such a file has another extension than an image, so nothing mounts it without DRBD.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};

use crate::btrfs;
use crate::error::{Context, Error, check_name};
use crate::images::{Images, create_file, create_private_dir, mount_device, remove_file};
use crate::loop_device::{self, LoopDevice};
use crate::programs;
use crate::volume::Volume;

/// DRBD has one bit for each block of 4 KiB, besides its activity log.
const BYTES_PER_METADATA_BYTE: u64 = 8 * 4096;
const MIN_METADATA_BYTES: u64 = 4 << 20;

/// The image of a copy, and the file with its DRBD metadata.
#[derive(Clone, Debug)]
pub struct Replica {
    images: Images,
    data: PathBuf,
    metadata: PathBuf,
}

/// The loop devices of a [`Replica`]. They detach once this is dropped and DRBD does not use them.
pub struct Devices([LoopDevice; 2]);

/// Where the primary copy of a volume is mounted. No call takes a lock, because any may hang while writes are suspended.
#[derive(Clone, Debug)]
pub struct ReplicaMount {
    images: Images,
    name: String,
}

impl Images {
    /// Returns the copy with this file name, which need not exist.
    pub fn replica(&self, file_name: &str) -> Result<Replica, Error> {
        let (data, metadata) = (self.dir.join(check_name(file_name)?), self.dir.join(format!(".{file_name}")));
        Ok(Replica { images: self.clone(), data, metadata })
    }

    /// Returns a volume of either kind if it is mounted.
    #[must_use]
    pub fn in_use(&self, volume: &str) -> Option<Volume> {
        self.replica_mount(volume).ok()?.mounted().or_else(|| self.mounted(volume))
    }

    /// Returns the mount point of a replicated volume.
    pub fn replica_mount(&self, volume: &str) -> Result<ReplicaMount, Error> {
        Ok(ReplicaMount { images: self.clone(), name: format!("{}.replica", check_name(volume)?) })
    }
}

impl Replica {
    /// Whether both files exist. A disk that cannot be read is an error.
    pub fn exists(&self) -> Result<bool, Error> {
        let exists = |path: &Path| path.try_exists().context("find", path);
        Ok(exists(&self.data)? && exists(&self.metadata)?)
    }

    /// Creates an empty copy, in place of any other. `initialize` writes the metadata to the device that it is given.
    pub fn create(&self, bytes: u64, initialize: impl FnOnce(&Path) -> io::Result<()>) -> Result<(), Error> {
        create_private_dir(&self.images.dir)?;
        remove_file(&self.data)?;
        self.create_metadata(bytes, initialize)?;
        let _lock = self.images.lock()?;
        let allocated = self.images.allocate(&create_file(&self.data)?, &self.data, bytes);
        allocated.inspect_err(|_| drop(self.remove()))?;
        self.sync()
    }

    /// Makes an image the copy, which must not exist.
    pub fn adopt(&self, image: &str, initialize: impl FnOnce(&Path) -> io::Result<()>) -> Result<(), Error> {
        if self.data.try_exists().context("find", &self.data)? {
            return Err(io::ErrorKind::AlreadyExists).context("create", &self.data);
        }
        let path = self.images.path(check_name(image)?);
        self.create_metadata(path.metadata().context("measure", &path)?.len(), initialize)?;
        let _lock = self.images.lock()?;
        self.images.unmount(image)?;
        let _unused = loop_device::lock_unused(&path)?;
        fs::rename(&path, &self.data).context("rename", &path)?;
        self.sync()
    }

    /// Attaches both files, which nothing else may use.
    pub fn attach(&self) -> Result<Devices, Error> {
        Ok(Devices([LoopDevice::attach_unused(&self.data)?, LoopDevice::attach_unused(&self.metadata)?]))
    }

    /// Extends the files and their devices for an image of at least this size.
    pub fn grow(&self, bytes: u64) -> Result<(), Error> {
        let _lock = self.images.lock()?;
        for (path, bytes) in [(&self.metadata, metadata_bytes(bytes)), (&self.data, bytes)] {
            self.images.allocate(&File::options().write(true).open(path).context("open", path)?, path, bytes)?;
            LoopDevice::find(path).map(|device| device.update_size()).transpose().context("expand", path)?;
        }
        Ok(())
    }

    /// Deletes both files, if they exist.
    pub fn remove(&self) -> Result<(), Error> {
        remove_file(&self.data).and_then(|()| remove_file(&self.metadata))
    }

    fn create_metadata(&self, bytes: u64, initialize: impl FnOnce(&Path) -> io::Result<()>) -> Result<(), Error> {
        remove_file(&self.metadata)?;
        let file = create_file(&self.metadata)?;
        self.images.allocate(&file, &self.metadata, metadata_bytes(bytes))?;
        let device = LoopDevice::attach_unused(&self.metadata)?;
        initialize(&device.path).and_then(|()| file.sync_all()).context("initialize", &self.metadata)?;
        self.sync()
    }

    fn sync(&self) -> Result<(), Error> {
        self.data.ancestors().skip(1).take(2).try_for_each(corten_base::sync_dir).context("create", &self.data)
    }
}

impl Devices {
    /// Returns the device of the data, and that of the metadata.
    #[must_use]
    pub fn paths(&self) -> [&Path; 2] {
        self.0.each_ref().map(|device| device.path.as_path())
    }
}

impl ReplicaMount {
    /// Returns the volume if it is mounted.
    #[must_use]
    pub fn mounted(&self) -> Option<Volume> {
        let root = self.root();
        // On a host with Btrfs, an empty directory has a device too.
        let is_mount = root.join(crate::DATA).exists() && btrfs::device(&root).is_ok();
        is_mount.then_some(Volume { root })
    }

    /// Mounts the DRBD device of a copy.
    pub fn mount(&self, device: &Path, replica: &Replica) -> Result<Volume, Error> {
        LoopDevice::find(&replica.data).iter().for_each(|backing| programs::forget(&backing.path));
        mount_device(device, self.root(), &replica.data)
    }

    /// Unmounts it. Containers that have it mounted keep using it.
    pub fn unmount(&self) -> Result<(), Error> {
        self.images.unmount(&self.name)
    }

    /// Expands the file system to at least this size, once its device has grown.
    pub fn grow(&self, bytes: u64) -> Result<(), Error> {
        let root = self.mounted().ok_or(Error::NotPrimary)?.root;
        let is_large = || Ok::<_, Error>(btrfs::device(&root).context("measure", &root)?.bytes >= bytes);
        if !is_large()? {
            btrfs::grow(&root).and_then(|()| btrfs::sync(&root)).context("expand", &root)?;
        }
        if is_large()? { Ok(()) } else { Err(Error::PeerTooSmall) }
    }

    fn root(&self) -> PathBuf {
        self.images.mounts_dir.join(&self.name)
    }
}

fn metadata_bytes(image_bytes: u64) -> u64 {
    (MIN_METADATA_BYTES + image_bytes / BYTES_PER_METADATA_BYTE).next_multiple_of(1 << 20)
}
