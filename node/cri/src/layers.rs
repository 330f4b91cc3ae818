//! Locates a container's writable layer. Performs no I/O.

use std::path::Path;

use corten_base::mountinfo::Mount;

/// Returns the `upperdir` of the overlay whose mount point contains the container ID, as with containerd; `None` for
/// other snapshotters.
pub(crate) fn writable_layer<'a>(mounts: &'a [Mount], id: &str) -> Option<&'a Path> {
    let is_root = |mount: &&Mount| mount.file_system == "overlay" && mount.target.iter().any(|part| part == id);
    let mut options = mounts.iter().filter(is_root).flat_map(|mount| mount.options.split(','));
    options.find_map(|option| option.strip_prefix("upperdir=")).map(Path::new)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn upper_dir_is_found_by_container_id() {
        let table = b"\
30 20 0:30 / /run/c/task/k8s.io/ab1/rootfs rw - overlay overlay rw,lowerdir=/s/1/fs,upperdir=/s/2/fs,workdir=/s/2/work
31 20 0:31 / /run/c/task/k8s.io/ab2/rootfs rw - btrfs /dev/x rw
";
        let mounts = &corten_base::mountinfo::parse(table);
        assert_eq!(writable_layer(mounts, "ab1"), Some(Path::new("/s/2/fs")));
        for other in ["ab2", "ab", "", "task2"] {
            assert_eq!(writable_layer(mounts, other), None, "{other}");
        }
    }
}
