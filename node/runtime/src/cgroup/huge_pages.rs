//! Huge page limits by page size, such as `2MB`, for both usage and reservations.

use std::fs;
use std::path::Path;

use super::Hierarchy;
use super::settings::set;

impl Hierarchy {
    /// Sets a cgroup's huge page limits. Does nothing if `limits` is empty.
    pub(super) fn limit_huge_pages(&self, path: &Path, limits: &[(String, u64)]) {
        let dir = self.mount_point().join(path);
        for (size, limit) in limits {
            let files = match self {
                Self::V1(..) => {
                    [format!("hugetlb.{size}.limit_in_bytes"), format!("hugetlb.{size}.rsvd.limit_in_bytes")]
                }
                Self::V2(mount) => {
                    let files = [format!("hugetlb.{size}.max"), format!("hugetlb.{size}.rsvd.max")];
                    if !dir.join(&files[0]).exists() {
                        enable_hugetlb(mount, path);
                    }
                    files
                }
            };
            // Older kernels lack the `rsvd` file, and in v1 only one hierarchy has these files.
            let known = files.iter().filter(|file| dir.join(file).exists());
            set(&dir, known.map(|file| (file.as_str(), limit.to_string())).collect());
        }
    }
}

/// Enables the v2 hugetlb controller on all ancestors of a cgroup. This is done on demand, because it adds dozens of
/// files to each cgroup. It includes cgroups that systemd manages: systemd ignores this controller and neither enables
/// nor disables it.
fn enable_hugetlb(mount: &Path, path: &Path) {
    let mut ancestors: Vec<&Path> = path.ancestors().skip(1).collect();
    ancestors.reverse();
    for parent in ancestors {
        // The caller detects failure by the missing files.
        let _ = fs::write(mount.join(parent).join("cgroup.subtree_control"), "+hugetlb");
    }
}

#[cfg(test)]
mod tests {
    use corten_spec::Resources;

    use super::*;
    use crate::cgroup::tests::fake;

    #[test]
    fn limits_are_set_where_the_kernel_has_them() {
        let limits = vec![("2MB".to_owned(), 4 << 20), ("1GB".to_owned(), 0)];
        let resources = Resources { huge_pages: limits, ..Resources::default() };
        let (dir, cgroups) = fake(&[("huge", "cgroup", "rw,hugetlb"), ("unified", "cgroup2", "rw")]);
        let path = cgroups.pod("Burstable", "u");
        let (first, second) = (dir.path().join("huge").join(&path), dir.path().join("unified").join(&path));
        for dir in [&first, &second] {
            fs::create_dir_all(dir).expect("created");
        }
        let files = ["hugetlb.2MB.limit_in_bytes", "hugetlb.2MB.rsvd.limit_in_bytes", "hugetlb.1GB.limit_in_bytes"];
        for file in files.map(|file| first.join(file)).into_iter().chain([second.join("hugetlb.2MB.max")]) {
            fs::write(file, "max").expect("written");
        }
        cgroups.create(&path, &resources).expect("created");
        let read = |file: &str| fs::read_to_string(first.join(file)).expect("written");
        assert_eq!(files.map(read), ["4194304", "4194304", "0"]);
        assert_eq!(fs::read_to_string(second.join("hugetlb.2MB.max")).expect("written"), "4194304");
        assert!(!second.join("hugetlb.1GB.max").exists());
        // The controller was enabled at every level, including the root.
        for parent in ["", "corten", "corten/pods", "corten/pods/burstable"] {
            let subtree_control = dir.path().join("unified").join(parent).join("cgroup.subtree_control");
            assert_eq!(fs::read_to_string(subtree_control).expect("written"), "+hugetlb", "{parent:?}");
        }
    }
}
