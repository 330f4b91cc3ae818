//! Overlay mounts with as many layers as overlayfs allows.

use std::ffi::CString;
use std::io;
use std::os::fd::AsRawFd;
use std::path::Path;

use rustix::fs::{Mode, OFlags};
use rustix::mount::{MountFlags, mount};
use rustix::process::{chdir, fchdir};

/// `mount(2)` silently cuts its options off after one page.
const MAX_OPTIONS_BYTES: usize = 4095;

/// Mounts the directories `lower`, topmost first. `options` is empty or starts with a comma.
///
/// Layers are named by descriptor number, relative to `/proc/self/fd`, so that 500 fit into the options; `lowerdir+`
/// needs Linux 6.8. The calling thread must not share its working directory, which changes during the call.
pub fn mount_overlay(target: &Path, lower: &[impl AsRawFd], options: &str, flags: MountFlags) -> io::Result<()> {
    let numbers: Vec<String> = lower.iter().map(|layer| layer.as_raw_fd().to_string()).collect();
    let options = CString::new(format!("lowerdir={}{options}", numbers.join(":")))?;
    if options.count_bytes() > MAX_OPTIONS_BYTES {
        return Err(io::Error::other(format!("the mount options exceed {MAX_OPTIONS_BYTES} bytes; use fewer layers")));
    }
    let target = std::path::absolute(target)?;
    let previous = rustix::fs::open(".", OFlags::PATH | OFlags::CLOEXEC, Mode::empty())?;
    chdir("/proc/self/fd")?;
    let mounted = mount("overlay", target, "overlay", flags, &*options);
    fchdir(previous)?;
    Ok(mounted?)
}
