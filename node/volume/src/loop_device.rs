//! Loop devices that refuse discards, and detach when their last user is gone. Structures: `linux/loop.h`.

use std::fs::{self, File, TryLockError};
use std::io;
use std::ops::Range;
use std::os::fd::AsRawFd;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use crate::error::{Context, Error};
use crate::ioctl::{self, Buffer, Control, Request};

pub(crate) const CONTROL: &str = "/dev/loop-control";
pub(crate) const UNSUPPORTED: Error = Error::Unsupported("there are no loop devices: run `modprobe loop` on the node");

/// A device refuses discards for as long as it exists, so these are apart from the numbers that other programs get.
const NUMBERS: Range<u32> = 4096..8192;
const BLOCK_BYTES: u32 = 4096;
const AUTOCLEAR: u32 = 4;
const DIRECT_IO: u32 = 16;
/// The kernel releases an image shortly after its device has detached.
const DETACH_POLL_INTERVAL: Duration = Duration::from_millis(20);
const DETACH_POLLS: usize = 250;

/// An attached device. It stays so while this is open or its file system is mounted.
pub(crate) struct LoopDevice {
    pub(crate) path: PathBuf,
    file: File,
}

impl LoopDevice {
    /// Returns the device of an image, which is attached unless it has one.
    pub(crate) fn attach(image: &Path) -> Result<Self, Error> {
        let file = File::options().read(true).write(true).open(image).context("open", image)?;
        for _ in 0..DETACH_POLLS {
            match file.try_lock() {
                Ok(()) => return Self::attach_locked(&file, image),
                Err(TryLockError::WouldBlock) => {}
                Err(TryLockError::Error(error)) => return Err(error).context("lock", image),
            }
            if let Some(device) = Self::find(image) {
                return Ok(device);
            }
            std::thread::sleep(DETACH_POLL_INTERVAL);
        }
        Err(io::Error::other("another program has locked it")).context("attach", image)
    }

    /// Attaches an image that nothing else uses.
    pub(crate) fn attach_unused(image: &Path) -> Result<Self, Error> {
        Self::attach_locked(&lock_unused(image)?, image)
    }

    /// Returns the device of an image, if it has one.
    pub(crate) fn find(image: &Path) -> Option<Self> {
        existing().find_map(|number| Self::open_if_of(&device_path(number), image))
    }

    /// Opens a device if it is attached to this image.
    pub(crate) fn open_if_of(path: &Path, image: &Path) -> Option<Self> {
        let file = File::open(path).ok()?;
        let status = Buffer::new().call(&file, Request::LoopGetStatus).ok()?;
        let image = image.metadata().ok()?;
        ((status.u64(0), status.u64(8)) == (image.dev(), image.ino())).then(|| Self { path: path.to_owned(), file })
    }

    /// Takes on the current size of the image.
    pub(crate) fn update_size(&self) -> io::Result<()> {
        Buffer::new().call(&self.file, Request::LoopSetCapacity).map(drop)
    }

    fn attach_locked(file: &File, image: &Path) -> Result<Self, Error> {
        let control = match File::open(CONTROL) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Err(UNSUPPORTED),
            control => control.context("open", Path::new(CONTROL))?,
        };
        for number in NUMBERS {
            // An existing device may be free.
            let added = ioctl::control(&control, Control::Add, number);
            let path = device_path(number);
            let device = match File::options().read(true).write(true).open(&path) {
                Ok(device) => device,
                // Another process is adding or removing it.
                Err(_) if added.is_err() || !queue_path(number).exists() => continue,
                Err(error) => {
                    let _ = ioctl::control(&control, Control::Remove, number);
                    return Err(error).context("open", &path);
                }
            };
            let config = Buffer::new().with(0, &file.as_raw_fd().to_ne_bytes()).with(4, &BLOCK_BYTES.to_ne_bytes());
            // The kernel falls back to buffered I/O where the image's file system has no other.
            match config.with(60, &(AUTOCLEAR | DIRECT_IO).to_ne_bytes()).call(&device, Request::LoopConfigure) {
                Err(error) if error.kind() == io::ErrorKind::ResourceBusy => continue,
                result => result.context("attach", image)?,
            };
            // A discard, as by `fstrim`, would punch a hole in the image.
            let limit = queue_path(number).join("discard_max_bytes");
            if fs::read_to_string(&limit).context("read", &limit)?.trim() != "0" {
                fs::write(&limit, "0").context("write", &limit)?;
            }
            return Ok(Self { path, file: device });
        }
        Err(io::Error::other("no loop device is free")).context("attach", image)
    }
}

/// Opens and locks an image that has no device.
pub(crate) fn lock_unused(image: &Path) -> Result<File, Error> {
    let file = File::options().read(true).write(true).open(image).context("open", image)?;
    for _ in 0..DETACH_POLLS {
        match file.try_lock() {
            Ok(()) => return Ok(file),
            Err(TryLockError::WouldBlock) => std::thread::sleep(DETACH_POLL_INTERVAL),
            Err(TryLockError::Error(error)) => return Err(error).context("lock", image),
        }
    }
    Err(io::Error::other("it is still in use")).context("attach", image)
}

/// Removes the devices of images that are no longer mounted. The kernel refuses to remove the others.
pub fn remove_unused() {
    for number in existing() {
        let _ = File::open(CONTROL).and_then(|control| ioctl::control(&control, Control::Remove, number));
    }
}

fn existing() -> impl Iterator<Item = u32> {
    let number = |entry: fs::DirEntry| entry.file_name().to_str()?.strip_prefix("loop")?.parse().ok();
    fs::read_dir("/sys/block").into_iter().flatten().flatten().filter_map(number).filter(|it| NUMBERS.contains(it))
}

fn device_path(number: u32) -> PathBuf {
    format!("/dev/loop{number}").into()
}

fn queue_path(number: u32) -> PathBuf {
    format!("/sys/block/loop{number}/queue").into()
}
