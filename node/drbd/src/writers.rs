//! Finds the containers that have a device mounted, in `/proc`. The agent does not know those of deleted pods.

use std::collections::BTreeSet;
use std::ffi::OsString;
use std::fs;
use std::io;
use std::os::unix::ffi::OsStringExt;
use std::path::{Path, PathBuf};

use rustix::mount::{UnmountFlags, unmount};
use rustix::process::{Pid, Signal, kill_process};

/// Parts of the paths at which the node itself mounts a volume. Other mount namespaces may have copies of those mounts.
const NODE_MOUNTS: [&str; 3] = ["/volume-mounts/", "/volume-subpaths/", "/volumes/kubernetes.io~"];

/// Sends `SIGKILL` to all their processes. It does not wait, because one that is writing cannot exit yet.
pub(crate) fn kill(device: &Path) -> io::Result<()> {
    let own = fs::read_link("/proc/self/ns/mnt")?;
    let mut killed = BTreeSet::new();
    loop {
        let known = killed.len();
        for entry in fs::read_dir("/proc")? {
            let entry = entry?;
            let Some(pid) = entry.file_name().to_str().and_then(|name| Pid::from_raw(name.parse().ok()?)) else {
                continue;
            };
            if !killed.contains(&pid.as_raw_nonzero()) && is_writer(&entry.path(), &own, device) {
                // An error means that it has exited.
                let _ = kill_process(pid, Signal::KILL);
                killed.insert(pid.as_raw_nonzero());
            }
        }
        // Otherwise one may have forked meanwhile.
        if killed.len() == known {
            return Ok(());
        }
    }
}

/// Unmounts the device from the directories of pods. The last mount waits for the file system's writes.
pub(crate) fn unmount_all(device: &Path) -> io::Result<()> {
    for target in mount_points(&read_mounts(Path::new("/proc/self"))?, device) {
        let target = unescape(target);
        // It may be below another one.
        let _ = unmount(&target, UnmountFlags::DETACH | UnmountFlags::NOFOLLOW);
        // This also ends the copies of the mount that other mount namespaces have.
        if is_of_node(&target.to_string_lossy()) {
            let _ = fs::remove_dir(&target);
        }
    }
    Ok(())
}

fn is_writer(process: &Path, own_namespace: &Path, device: &Path) -> bool {
    // The first thread may have exited.
    let tasks = fs::read_dir(process.join("task")).into_iter().flatten().flatten();
    let mut views = tasks.filter_map(|task| Some((fs::read_link(task.path().join("ns/mnt")).ok()?, task.path())));
    views.next().is_some_and(|(namespace, task)| {
        namespace != own_namespace && has_volume(&read_mounts(&task).unwrap_or_default(), device)
    })
}

fn read_mounts(process: &Path) -> io::Result<String> {
    Ok(String::from_utf8_lossy(&fs::read(process.join("mounts"))?).into_owned())
}

fn has_volume(mounts: &str, device: &Path) -> bool {
    mount_points(mounts, device).any(|target| !is_of_node(target))
}

fn is_of_node(target: &str) -> bool {
    NODE_MOUNTS.iter().any(|part| target.contains(part))
}

fn mount_points<'a>(mounts: &'a str, device: &'a Path) -> impl Iterator<Item = &'a str> {
    let fields = mounts.lines().filter_map(|line| line.split_once(' '));
    fields.filter(move |(source, _)| Path::new(source) == device).filter_map(|(_, rest)| rest.split(' ').next())
}

/// The kernel writes white space and backslashes in octal.
fn unescape(field: &str) -> PathBuf {
    let mut parts = field.split('\\');
    let mut bytes = Vec::from(parts.next().unwrap_or_default());
    for (code, rest) in parts.filter_map(|part| part.split_at_checked(3)) {
        bytes.extend(u8::from_str_radix(code, 8).into_iter().chain(rest.bytes()));
    }
    OsString::from_vec(bytes).into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_container_that_only_sees_the_node_is_no_writer() {
        let monitoring = "/dev/drbd1 /host/var/lib/corten/agent/volume-mounts/pv.replica btrfs rw 0 0
/dev/drbd1 /host_pods/u/volumes/kubernetes.io~local-volume/pv/mount btrfs rw 0 0
/dev/drbd10 /data btrfs rw 0 0";
        assert!(!has_volume(monitoring, Path::new("/dev/drbd1")));
        assert!(has_volume(monitoring, Path::new("/dev/drbd10")));
        assert_eq!(unescape(r"/a\040b\134040"), Path::new(r"/a b\040"));
    }
}
