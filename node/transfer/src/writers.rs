//! Finds the containers that can write to a place, from their mounts. So it covers every runtime and kind of volume.

use std::collections::{BTreeSet, HashSet};
use std::fs;
use std::path::{Path, PathBuf};

use corten_api::well_known::LOCAL_VOLUME_PLUGIN;
use corten_base::mountinfo::{self, Mount};
use corten_runtime::Freezer;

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
        let container = |(cgroup, pids): (PathBuf, Vec<i32>)| {
            let read = |pid| mountinfo::read_of(Path::new(&format!("/proc/{pid}"))).ok();
            let mut mounts = pids.iter().filter_map(read).find(|mounts| !mounts.is_empty())?;
            mounts.retain(|mount| mount.is_writable && !is_node_mount(&mount.target));
            Some(Container { cgroup, pids, mounts })
        };
        Self {
            host: mountinfo::read().unwrap_or_default(),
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

/// Returns the device of a path, and where it is in that file system.
fn locate<'a>(mounts: &'a [Mount], path: &Path) -> Option<(&'a str, PathBuf)> {
    let mount = mountinfo::containing(mounts, path)?;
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
            let mounts = mountinfo::parse(line.as_bytes())
                .into_iter()
                .filter(|mount| mount.is_writable && !is_node_mount(&mount.target));
            Container { cgroup: name.into(), pids: Vec::new(), mounts: mounts.collect() }
        };
        let containers = Containers {
            host: mountinfo::parse(b"1 0 8:1 / / rw - ext4\n2 1 8:2 /@my\\040data /var/lib rw - btrfs"),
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
