//! An immutable in-memory copy of a program. It runs whatever the host's mount options are, and a container that
//! reaches it through `/proc/<pid>/exe` cannot overwrite it (CVE-2019-5736).

use std::fs::File;
use std::io::{self, Read};
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, OwnedFd};
use std::path::PathBuf;
use std::time::Duration;

use rustix::fs::{MemfdFlags, Mode, OFlags, SealFlags, fchmod, fcntl_add_seals, memfd_create, openat};
use rustix::io::Errno;
use rustix::mount::{
    FsMountFlags, FsOpenFlags, FsPickFlags, MountAttrFlags, fsconfig_create, fsconfig_reconfigure, fsconfig_set_flag,
    fsmount, fsopen, fspick,
};

const MODE: Mode = Mode::from_raw_mode(0o555);

/// An open, executable file that has no path.
pub struct Executable(OwnedFd);

impl Executable {
    /// Copies `content` into a sealed memfd or, where the host forbids executable memfds, into a private read-only
    /// tmpfs.
    pub fn new(name: &str, content: impl Read) -> io::Result<Self> {
        let flags = MemfdFlags::CLOEXEC | MemfdFlags::ALLOW_SEALING;
        // vm.memfd_noexec=1 requires MFD_EXEC, 2 refuses it, and kernels before 6.3 do not know it.
        match memfd_create(name, flags | MemfdFlags::EXEC) {
            Err(Errno::INVAL) => sealed(memfd_create(name, flags)?, content),
            Err(Errno::ACCESS) => on_tmpfs(name, content),
            memfd => sealed(memfd?, content),
        }
        .map(Self)
    }

    /// Returns the path from which this process can run the program, while `self` is alive.
    #[must_use]
    pub fn path(&self) -> PathBuf {
        // Seals do not protect the mode. This fails on the read-only tmpfs, where the mode cannot have changed.
        let _ = fchmod(&self.0, MODE);
        format!("/proc/self/fd/{}", self.0.as_raw_fd()).into()
    }
}

impl AsFd for Executable {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.0.as_fd()
    }
}

fn sealed(memfd: OwnedFd, mut content: impl Read) -> io::Result<OwnedFd> {
    let mut file = File::from(memfd);
    io::copy(&mut content, &mut file)?;
    // Kernels before 6.3 lack this seal.
    let _ = fcntl_add_seals(&file, SealFlags::EXEC);
    fcntl_add_seals(&file, SealFlags::SEAL | SealFlags::SHRINK | SealFlags::GROW | SealFlags::WRITE)?;
    Ok(file.into())
}

/// The tmpfs is never attached, and is freed with the last reference to the file.
fn on_tmpfs(name: &str, mut content: impl Read) -> io::Result<OwnedFd> {
    let context = fsopen("tmpfs", FsOpenFlags::FSOPEN_CLOEXEC)?;
    fsconfig_create(&context)?;
    let mount = fsmount(&context, FsMountFlags::FSMOUNT_CLOEXEC, MountAttrFlags::MOUNT_ATTR_NOSUID)?;
    let file = openat(&mount, name, OFlags::CREATE | OFlags::WRONLY | OFlags::CLOEXEC, MODE)?;
    fchmod(&file, MODE)?;
    io::copy(&mut content, &mut File::from(file))?;
    make_read_only(&mount)?;
    Ok(openat(&mount, name, OFlags::RDONLY | OFlags::CLOEXEC, Mode::empty())?)
}

fn make_read_only(mount: &OwnedFd) -> rustix::io::Result<()> {
    for _ in 0..100 {
        let context = fspick(mount, ".", FsPickFlags::FSPICK_CLOEXEC)?;
        fsconfig_set_flag(&context, "ro")?;
        match fsconfig_reconfigure(&context) {
            // A child that another thread has just forked holds the writable descriptor until it calls exec.
            Err(Errno::BUSY) => std::thread::sleep(Duration::from_millis(10)),
            result => return result,
        }
    }
    Err(Errno::BUSY)
}
