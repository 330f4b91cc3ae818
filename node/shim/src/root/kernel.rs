//! Kernel file systems in a container, and their masked and read-only paths.

use std::fs;
use std::io;
use std::os::fd::AsFd;
use std::path::{Path, PathBuf};

use corten_shim::{Container, ContainerOptions, MASKED_PATHS, READ_ONLY_PATHS, SharedMemory, mountinfo};
use rustix::mount::{MountFlags, mount, mount_bind, mount_remount};

use super::devices::{self, Device};
use super::{Result, clone_file_mount, clone_tree, errno_context, io_context, move_to};
use crate::sys;

/// Cgroup v1 controller names, to separate them from other mount options.
const CONTROLLERS: [&str; 15] = [
    "cpu",
    "cpuacct",
    "cpuset",
    "memory",
    "devices",
    "freezer",
    "blkio",
    "pids",
    "hugetlb",
    "net_cls",
    "net_prio",
    "perf_event",
    "rdma",
    "misc",
    "name=systemd",
];

/// Mounts the kernel file systems. `owner` is the host ID of container root. Runs in the new root, before any other
/// mount.
pub(super) fn mount_all(
    container: &Container,
    devices: &[Device],
    hierarchies: &[Hierarchy],
    owner: u32,
) -> Result<()> {
    let safe = MountFlags::NOSUID | MountFlags::NOEXEC | MountFlags::NODEV;
    let mount_fs = |source: &str, target: &str, kind: &str, flags: MountFlags, options: &str| {
        ensure_dir(target)?;
        mount(source, target, kind, flags, &*sys::c_string(options))
            .map_err(errno_context(format!("cannot mount {kind} on {target}")))
    };
    let with_owner = |options: &str| format!("{options},uid={owner},gid={owner}");
    mount_fs("proc", "/proc", "proc", safe, "")?;
    mount_fs(
        "tmpfs",
        "/dev",
        "tmpfs",
        MountFlags::NOSUID | MountFlags::STRICTATIME,
        &with_owner("mode=755,size=65536k"),
    )?;
    devices::create_all(devices)?;
    mount_fs(
        "devpts",
        "/dev/pts",
        "devpts",
        MountFlags::NOSUID | MountFlags::NOEXEC,
        &format!("newinstance,ptmxmode=0666,mode=0620,gid={}", owner + 5),
    )?;
    if container.options.shared_memory == SharedMemory::Private {
        mount_fs("shm", "/dev/shm", "tmpfs", safe, &with_owner("mode=1777,size=65536k"))?;
    }
    mount_fs("mqueue", "/dev/mqueue", "mqueue", safe, "")?;
    create_dev_symlinks()?;
    let read_only = if container.privileged { MountFlags::empty() } else { MountFlags::RDONLY };
    mount_fs("sysfs", "/sys", "sysfs", safe | read_only, "")?;
    mount_cgroups(
        Path::new(CGROUPS),
        hierarchies,
        if container.options.writable_cgroups { safe } else { safe | read_only },
    );
    Ok(())
}

/// Creates the standard symlinks in /dev, unless they exist.
pub(super) fn create_dev_symlinks() -> Result<()> {
    for (link, target) in [
        ("/dev/ptmx", "pts/ptmx"),
        ("/dev/fd", "/proc/self/fd"),
        ("/dev/stdin", "/proc/self/fd/0"),
        ("/dev/stdout", "/proc/self/fd/1"),
        ("/dev/stderr", "/proc/self/fd/2"),
    ] {
        match std::os::unix::fs::symlink(target, link) {
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {}
            result => result.map_err(io_context(format!("cannot create {link}")))?,
        }
    }
    Ok(())
}

/// Ensures that a directory exists. A symlink is rejected, because it would redirect the mount and leave kernel files
/// unmasked (CVE-2019-19921).
fn ensure_dir(path: &str) -> Result<()> {
    match fs::symlink_metadata(path) {
        Ok(meta) if meta.is_dir() => Ok(()),
        Ok(_) => Err(format!("{path} of the image must be an ordinary directory")),
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            fs::create_dir(path).map_err(io_context(format!("cannot create {path}")))
        }
        Err(error) => Err(format!("cannot stat {path}: {error}")),
    }
}

/// Applies the masked and read-only paths of an unprivileged container.
pub(super) fn confine(options: &ContainerOptions) -> Result<()> {
    let processors = fs::read_dir("/sys/devices/system/cpu").into_iter().flatten().flatten();
    let thermal = processors.map(|processor| processor.path().join("thermal_throttle"));
    let defaults = || MASKED_PATHS.into_iter().map(PathBuf::from).chain(thermal).collect();
    mask_paths(options.masked_paths.clone().unwrap_or_else(defaults))?;
    options.read_only_paths.as_ref().map_or_else(|| make_read_only(READ_ONLY_PATHS), make_read_only)
}

/// Masks these paths.
pub(super) fn mask_paths(paths: impl IntoIterator<Item = PathBuf>) -> Result<()> {
    // Reuse one empty tmpfs, because there may be hundreds of CPUs.
    let mut empty_dir: Option<PathBuf> = None;
    for path in paths {
        let hidden = match (fs::metadata(&path), &empty_dir) {
            (Err(_), _) => continue,
            (Ok(meta), _) if !meta.is_dir() => mask_file(&path),
            (Ok(_), Some(empty)) => mount_bind(empty, &path).map_err(io::Error::from),
            (Ok(_), None) => {
                empty_dir = Some(path.clone());
                mount("tmpfs", &path, "tmpfs", MountFlags::RDONLY, c"size=0,nr_inodes=2").map_err(io::Error::from)
            }
        };
        hidden.map_err(io_context(format!("cannot mask {}", path.display())))?;
    }
    Ok(())
}

/// Mounts /dev/null over a file. The device is verified, because a root with its own /dev could have a symlink there to
/// a file that the container must not write (CVE-2025-31133).
fn mask_file(path: &Path) -> io::Result<()> {
    let copy = clone_file_mount(&sys::open_null()?)?;
    Ok(move_to(&copy, &super::mount_point::in_container(path, false, 0)?)?)
}

/// Makes these paths read-only.
pub(super) fn make_read_only(paths: impl IntoIterator<Item = impl AsRef<Path>>) -> Result<()> {
    for path in paths {
        let path = path.as_ref();
        let what = || format!("cannot make {} read-only", path.display());
        let copy = match clone_tree(path) {
            Err(rustix::io::Errno::NOENT) => continue,
            other => other.map_err(errno_context(what()))?,
        };
        sys::read_only(copy.as_fd(), false).map_err(io_context(what()))?;
        let destination = super::mount_point::in_container(path, true, 0);
        destination.and_then(|destination| move_to(&copy, &destination)).map_err(errno_context(what()))?;
    }
    Ok(())
}

/// A host cgroup hierarchy: its mount point and its controllers (empty for v2).
pub(super) type Hierarchy = (PathBuf, String);

/// Returns the cgroup hierarchies mounted in this process's namespace.
pub(super) fn cgroup_hierarchies() -> Vec<Hierarchy> {
    let hierarchy = |mount: mountinfo::Mount| match &*mount.file_system {
        "cgroup2" => Some((mount.target, String::new())),
        "cgroup" => {
            let controllers = Vec::from_iter(mount.options.split(',').filter(|option| CONTROLLERS.contains(option)));
            Some((mount.target, controllers.join(",")))
        }
        _ => None,
    };
    mountinfo::read().unwrap_or_default().into_iter().filter_map(hierarchy).collect()
}

/// Cgroup mount point on the host and in containers.
const CGROUPS: &str = "/sys/fs/cgroup";

/// Mounts the container's cgroups at `top`, so that programs can read their limits. Best effort.
pub(super) fn mount_cgroups(top: &Path, hierarchies: &[Hierarchy], flags: MountFlags) {
    if let [(path, controllers)] = hierarchies
        && controllers.is_empty()
        && path == Path::new(CGROUPS)
    {
        let _ = mount("cgroup", top, "cgroup2", flags, c"");
        return;
    }
    if mount("tmpfs", top, "tmpfs", MountFlags::NOSUID | MountFlags::NODEV, c"mode=755").is_err() {
        return;
    }
    for (path, controllers) in with_limits(hierarchies) {
        let Some(name) = path.strip_prefix(CGROUPS).ok().filter(|name| !name.as_os_str().is_empty()) else { continue };
        let target = top.join(name);
        if fs::create_dir_all(&target).is_err() {
            continue;
        }
        let (kind, options) =
            if controllers.is_empty() { ("cgroup2", String::new()) } else { ("cgroup", controllers.clone()) };
        let _ = mount("cgroup", &target, kind, flags, &*sys::c_string(&options));
        // Programs look for `cpu` even when it is co-mounted as `cpu,cpuacct`.
        for alias in aliases(name, controllers) {
            let _ = std::os::unix::fs::symlink(name, top.join(alias));
        }
    }
    let _ = mount_remount(top, MountFlags::RDONLY | MountFlags::NOSUID | MountFlags::NODEV, "mode=755");
}

/// Returns the hierarchies to mount in a container. On a hybrid host the limits are in v1, and a v2 mount would make
/// programs look for them there.
fn with_limits(hierarchies: &[Hierarchy]) -> impl Iterator<Item = &Hierarchy> {
    let is_limit = |controller: &str| ["cpu", "memory"].contains(&controller);
    let limits_in_v1 = hierarchies.iter().any(|(_, controllers)| controllers.split(',').any(is_limit));
    hierarchies.iter().filter(move |(_, controllers)| !limits_in_v1 || !controllers.is_empty())
}

/// Returns the controllers whose names differ from their hierarchy's directory name.
fn aliases<'a>(name: &'a Path, controllers: &'a str) -> impl Iterator<Item = &'a str> {
    let is_one = |controller: &&str| !controller.is_empty() && !controller.starts_with("name=");
    controllers.split(',').filter(is_one).filter(move |controller| Path::new(controller) != name)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_hierarchies_with_limits_are_mounted() {
        let check = |all: &[(&str, &str)], expected: &[&str]| {
            let all: Vec<Hierarchy> =
                all.iter().map(|(path, controllers)| (PathBuf::from(path), (*controllers).to_owned())).collect();
            let shown: Vec<&str> = with_limits(&all).filter_map(|(path, _)| path.to_str()).collect();
            assert_eq!(shown, expected);
        };
        check(&[("/c/cpu", "cpu"), ("/c/systemd", "name=systemd"), ("/c/unified", "")], &["/c/cpu", "/c/systemd"]);
        check(&[("/c/systemd", "name=systemd"), ("/c/unified", "")], &["/c/systemd", "/c/unified"]);
        check(&[("/c", "")], &["/c"]);
    }

    #[test]
    fn co_mounted_controllers_get_aliases() {
        let check = |name: &str, controllers: &str, expected: &[&str]| {
            assert_eq!(aliases(Path::new(name), controllers).collect::<Vec<_>>(), expected, "{name}");
        };
        check("cpu,cpuacct", "cpu,cpuacct", &["cpu", "cpuacct"]);
        check("cpu", "cpu,cpuacct", &["cpuacct"]);
        check("memory", "memory", &[]);
        check("systemd", "name=systemd", &[]);
        check("unified", "", &[]);
    }
}
