//! Finds the containers that can write to a place, from their mounts. So it covers every runtime and kind of volume.

use std::collections::{BTreeSet, HashSet};
use std::fs;
use std::path::{Path, PathBuf};

use corten_api::well_known::LOCAL_VOLUME_PLUGIN;
use corten_base::unescape_mount;
use corten_runtime::Freezer;

/// A line of `mountinfo`.
#[derive(Debug)]
struct Mount {
    device: String,
    /// The path in its file system that is mounted.
    root: PathBuf,
    target: PathBuf,
    is_writable: bool,
}

/// The node's running containers.
pub(crate) struct Containers {
    host: Vec<Mount>,
    all: Vec<Container>,
}

struct Container {
    cgroup: PathBuf,
    pids: Vec<i32>,
    mounts: Vec<Mount>,
}

impl Containers {
    pub(crate) fn find(freezer: &Freezer) -> Self {
        let read = |process: &str| {
            Some(parse(&String::from_utf8_lossy(&fs::read(format!("/proc/{process}/mountinfo")).ok()?)))
        };
        let container = |(cgroup, pids): (PathBuf, Vec<i32>)| {
            let mut mounts = pids.iter().find_map(|pid| read(&pid.to_string()).filter(|mounts| !mounts.is_empty()))?;
            mounts.retain(|mount| mount.is_writable && !is_node_mount(&mount.target));
            Some(Container { cgroup, pids, mounts })
        };
        Self {
            host: read("self").unwrap_or_default(),
            all: freezer.containers().into_iter().filter_map(container).collect(),
        }
    }

    /// Returns the cgroups of the containers that have a real path, or something below it, mounted for writing.
    pub(crate) fn writers(&self, path: &Path) -> BTreeSet<PathBuf> {
        let Some((device, root)) = locate(&self.host, path) else { return BTreeSet::new() };
        let is_inside = |mount: &Mount| mount.device == device && mount.root.starts_with(&root);
        let writers = self.all.iter().filter(|container| container.mounts.iter().any(is_inside));
        writers.map(|container| container.cgroup.clone()).collect()
    }

    /// Returns the inodes that these containers have mapped for writing. Such writes need not change a timestamp.
    pub(crate) fn mapped_inodes(&self, cgroups: &BTreeSet<PathBuf>) -> HashSet<u64> {
        let writers = self.all.iter().filter(|container| cgroups.contains(&container.cgroup));
        let mut inodes = HashSet::new();
        for pid in writers.flat_map(|container| &container.pids) {
            let maps = fs::read(format!("/proc/{pid}/maps")).unwrap_or_default();
            inodes.extend(String::from_utf8_lossy(&maps).lines().filter_map(shared_writable_inode));
        }
        inodes
    }
}

/// Whether it is one of the node's own mounts in a pod's directory, which containers inherit with that directory.
fn is_node_mount(target: &Path) -> bool {
    target.iter().any(|name| name == LOCAL_VOLUME_PLUGIN || name == "volume-subpaths")
}

fn parse(mountinfo: &str) -> Vec<Mount> {
    let mount = |line: &str| {
        let mut fields = line.split(' ').skip(2);
        Some(Mount {
            device: fields.next()?.to_owned(),
            root: unescape_mount(fields.next()?),
            target: unescape_mount(fields.next()?),
            is_writable: fields.next()?.starts_with("rw"),
        })
    };
    mountinfo.lines().filter_map(mount).collect()
}

/// Returns the device of a path, and where it is in that file system.
fn locate<'a>(mounts: &'a [Mount], path: &Path) -> Option<(&'a str, PathBuf)> {
    // Of several mounts on one directory, the last one is visible.
    let above = mounts.iter().filter(|mount| path.starts_with(&mount.target));
    let mount = above.max_by_key(|mount| mount.target.as_os_str().len())?;
    Some((&mount.device, mount.root.join(path.strip_prefix(&mount.target).ok()?)))
}

/// Parses a line of `maps`: addresses, permissions, offset, device, inode and path.
fn shared_writable_inode(line: &str) -> Option<u64> {
    let mut fields = line.split_ascii_whitespace();
    let permissions = fields.nth(1)?;
    fields.nth(2)?.parse().ok().filter(|_| permissions.contains('w') && permissions.ends_with('s'))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_writer_has_the_place_or_a_part_of_it_mounted() {
        let container = |name: &str, line: &str| {
            let mounts = parse(line).into_iter().filter(|mount| mount.is_writable && !is_node_mount(&mount.target));
            Container { cgroup: name.into(), pids: Vec::new(), mounts: mounts.collect() }
        };
        let containers = Containers {
            host: parse("1 0 8:1 / / rw - ext4\n2 1 8:2 /@my\\040data /var/lib rw - btrfs"),
            all: vec![
                container("whole", "3 0 8:2 /@my\\040data/pv /data rw,relatime"),
                container("part", "3 0 8:2 /@my\\040data/pv/sub /data rw"),
                container("reader", "3 0 8:2 /@my\\040data/pv /data ro"),
                container("neighbour", "3 0 8:2 /@my\\040data/pv2 /data rw"),
                container("other-disk", "3 0 8:1 /@my\\040data/pv /data rw"),
                container("host", "3 0 8:2 /@my\\040data /host rw"),
                container("velero", "3 0 8:2 /@my\\040data/pv /pods/u/volumes/kubernetes.io~local-volume/pv rw"),
            ],
        };
        assert_eq!(containers.writers(Path::new("/var/lib/pv")), ["part".into(), "whole".into()].into());
    }

    #[test]
    fn only_shared_writable_mappings_count() {
        let inode = |permissions| shared_writable_inode(&format!("7f00-7f80 {permissions} 00000000 08:01 42   /a b"));
        assert_eq!(["rw-s", "r--s", "rw-p"].map(inode), [Some(42), None, None]);
    }
}
