//! Container device nodes. They are created rather than bind-mounted, so changes to them do not affect the host's.

use std::fs;
use std::os::unix::fs::{FileTypeExt, MetadataExt};
use std::path::{Path, PathBuf};

use rustix::fs::{AtFlags, CWD, FileType, Gid, Mode, Uid, chmodat, chownat, makedev, mknodat, unlinkat};
use rustix::io::Errno;

use super::{Result, errno_context, io_context, mount_point};

/// A device node, by its path below /dev.
pub(super) struct Device {
    path: PathBuf,
    kind: FileType,
    mode: u32,
    number: u64,
    owner: (u32, u32),
}

/// Returns the devices that every container gets.
pub(super) fn defaults() -> Vec<Device> {
    [("null", 1, 3), ("zero", 1, 5), ("full", 1, 7), ("random", 1, 8), ("urandom", 1, 9), ("tty", 5, 0)]
        .map(|(name, major, minor)| Device {
            path: PathBuf::from(name),
            kind: FileType::CharacterDevice,
            mode: 0o666,
            number: makedev(major, minor),
            owner: (0, 0),
        })
        .into()
}

/// Returns all host devices, for a privileged container.
pub(super) fn host_devices() -> Vec<Device> {
    let mut found = Vec::new();
    collect(Path::new("/dev"), &mut found);
    let missing = defaults().into_iter().filter(|device| !found.iter().any(|other| other.path == device.path));
    let missing: Vec<Device> = missing.collect();
    found.extend(missing);
    found
}

fn collect(dir: &Path, found: &mut Vec<Device>) {
    for entry in fs::read_dir(dir).into_iter().flatten().flatten() {
        let path = entry.path();
        // A container has terminals, semaphores and queues of its own.
        if ["/dev/pts", "/dev/shm", "/dev/mqueue", "/dev/console", "/dev/ptmx"].map(Path::new).contains(&path.as_path())
        {
            continue;
        }
        let Ok(meta) = entry.metadata() else { continue };
        let kind = match meta.file_type() {
            kind if kind.is_dir() => {
                collect(&path, found);
                continue;
            }
            kind if kind.is_char_device() => FileType::CharacterDevice,
            kind if kind.is_block_device() => FileType::BlockDevice,
            _ => continue,
        };
        if let Ok(path) = path.strip_prefix("/dev") {
            let owner = (meta.uid(), meta.gid());
            found.push(Device { path: path.to_owned(), kind, mode: meta.mode() & 0o7777, number: meta.rdev(), owner });
        }
    }
}

/// Creates the missing nodes in the container's /dev. They keep their host owners, so root in a user namespace can use
/// world-accessible devices but not disks.
pub(super) fn create_all(devices: &[Device]) -> Result<()> {
    for device in devices {
        let path = Path::new("/dev").join(&device.path);
        let what = || format!("cannot create {}", path.display());
        if let Some(parent) = path.parent() {
            fs::create_dir_all(parent).map_err(io_context(what()))?;
        }
        let mode = Mode::from_raw_mode(device.mode);
        match mknodat(CWD, &path, device.kind, mode, device.number) {
            Err(Errno::EXIST) => continue,
            result => result.map_err(errno_context(what()))?,
        }
        // The umask may have cleared some bits.
        chmodat(CWD, &path, mode, AtFlags::empty()).map_err(errno_context(what()))?;
        if device.owner != (0, 0) {
            let (uid, gid) = (Uid::from_raw(device.owner.0), Gid::from_raw(device.owner.1));
            let _ = chownat(CWD, &path, Some(uid), Some(gid), AtFlags::SYMLINK_NOFOLLOW);
        }
    }
    Ok(())
}

/// Creates the node of an allocated device, replacing any existing file. It has the same UID and GID as on the host,
/// offset by `first` in a user namespace.
pub(super) fn create_allocated(device: &corten_shim::Device, first: u32) -> Result<()> {
    let target = &device.target;
    let what = || format!("cannot create the device {}", target.display());
    let (Some(parent), Some(name)) = (target.parent(), target.file_name()) else {
        return Err(format!("{}: {} is not a valid device path", what(), target.display()));
    };
    let dir = mount_point::in_container(parent, true, first).map_err(errno_context(what()))?;
    match unlinkat(&dir, name, AtFlags::empty()) {
        Ok(()) | Err(Errno::NOENT) => {}
        Err(error) => return Err(errno_context(what())(error)),
    }
    let kind = if device.is_block { FileType::BlockDevice } else { FileType::CharacterDevice };
    let (mode, number) = (Mode::from_raw_mode(device.mode), makedev(device.number.0, device.number.1));
    mknodat(&dir, name, kind, mode, number).map_err(errno_context(what()))?;
    // The umask may have cleared some bits.
    chmodat(&dir, name, mode, AtFlags::empty()).map_err(errno_context(what()))?;
    let host_id = |id: u32| first.saturating_add(id);
    let (uid, gid) = (Uid::from_raw(host_id(device.owner.0)), Gid::from_raw(host_id(device.owner.1)));
    chownat(&dir, name, Some(uid), Some(gid), AtFlags::SYMLINK_NOFOLLOW).map_err(errno_context(what()))
}
