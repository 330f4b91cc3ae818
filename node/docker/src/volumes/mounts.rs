//! Mounts the volumes that are file systems of their own, while containers use them.
//!
//! The mount points are outside the data directory, so that deleting a volume never deletes the files on a server.

use std::collections::BTreeSet;
use std::fs;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use parking_lot::Mutex;
use rustix::fs::{AtFlags, CWD, StatxAttributes, StatxFlags, statx};
use rustix::mount::{UnmountFlags, unmount};

use super::Volumes;
use super::options::FileSystem;
use crate::error::{Error, Result};

/// The containers that need a volume's mount. It is locked while mounting, which can take minutes.
pub(super) type Holders = Arc<Mutex<BTreeSet<String>>>;

impl Volumes {
    /// Returns the directory for a container to mount, which is valid until [`Self::release_mounts`].
    pub(crate) fn acquire(&self, name: &str, container: &str) -> Result<PathBuf> {
        let volume = self.get(name)?;
        let failed = |why| Error::internal(format!("error while mounting volume {name}: {why}"));
        let Some(options) = &volume.options else {
            let data = self.mount_point(name);
            if data.is_dir() {
                return Ok(data);
            }
            let path = data.display();
            return Err(failed(format!(
                "its data is missing: restore {path}, or create that directory to start empty"
            )));
        };
        let file_system = FileSystem::parse(options).map_err(failed)?;
        if let Some(directory) = file_system.host_directory() {
            return Ok(directory.to_owned());
        }
        let (mut holders, target) = (volume.holders.lock(), self.config.mount_dir.join(name));
        if !is_mount(&target) {
            let created = fs::DirBuilder::new().recursive(true).mode(0o700).create(&target);
            created.map_err(Error::io(format_args!("create {}", target.display())))?;
            file_system.mount(&target).map_err(failed).inspect_err(|_| self.unmount(name))?;
        }
        holders.insert(container.to_owned());
        Ok(target)
    }

    /// Records that a container of an earlier process uses a volume.
    pub(crate) fn adopt_mount(&self, name: &str, container: &str) {
        if let Some(volume) = self.get(name).ok().filter(|volume| volume.options.is_some()) {
            volume.holders.lock().insert(container.to_owned());
        }
    }

    /// Unmounts the volumes that only this container needed.
    pub(crate) fn release_mounts(&self, container: &str) {
        let mut volumes = Vec::new();
        for volume in
            self.all.lock().values().filter(|volume| volume.options.is_some() && volume.users.contains(container))
        {
            volumes.push((volume.name.clone(), Arc::clone(&volume.holders)));
        }
        for (name, holders) in volumes {
            let mut holders = holders.lock();
            if holders.remove(container) && holders.is_empty() {
                self.unmount(&name);
            }
        }
    }

    /// Detaches a volume's file system, if it is mounted.
    pub(super) fn unmount(&self, name: &str) {
        let target = self.config.mount_dir.join(name);
        let _ = unmount(&target, UnmountFlags::DETACH | UnmountFlags::NOFOLLOW);
        let _ = fs::remove_dir(target);
    }
}

/// Does not contact the server of a network file system.
fn is_mount(path: &Path) -> bool {
    let stat = statx(CWD, path, AtFlags::STATX_DONT_SYNC | AtFlags::SYMLINK_NOFOLLOW, StatxFlags::empty());
    stat.is_ok_and(|stat| stat.stx_attributes.contains(StatxAttributes::MOUNT_ROOT))
}
