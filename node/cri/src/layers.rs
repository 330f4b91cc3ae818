//! Locates a container's writable layer. Performs no I/O.

use std::path::Path;

/// Returns the `upperdir` of the overlay whose mount point contains the container ID, as with containerd; `None` for
/// other snapshotters. `mounts` is the content of `/proc/self/mountinfo`.
pub(crate) fn writable_layer<'a>(mounts: &'a str, id: &str) -> Option<&'a Path> {
    if id.is_empty() {
        return None;
    }
    mounts.lines().find_map(|line| {
        let (left, right) = line.split_once(" - ")?;
        let mount_point = left.split(' ').nth(4)?;
        let mut right = right.split(' ');
        if right.next() != Some("overlay") || !mount_point.split('/').any(|part| part == id) {
            return None;
        }
        right.nth(1)?.split(',').find_map(|option| option.strip_prefix("upperdir=")).map(Path::new)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn upper_dir_is_found_by_container_id() {
        let mounts = "\
30 20 0:30 / /run/c/task/k8s.io/ab1/rootfs rw - overlay overlay rw,lowerdir=/s/1/fs,upperdir=/s/2/fs,workdir=/s/2/work
31 20 0:31 / /run/c/task/k8s.io/ab2/rootfs rw - btrfs /dev/x rw
";
        assert_eq!(writable_layer(mounts, "ab1"), Some(Path::new("/s/2/fs")));
        for other in ["ab2", "ab", "", "task2"] {
            assert_eq!(writable_layer(mounts, other), None, "{other}");
        }
    }
}
