//! Resolves a bundle's `linux.cgroupsPath`, as a plain path or as a systemd scope.

use std::path::PathBuf;

use serde::{Deserialize, Serialize};

use crate::state_dirs::is_valid_id;

/// Default parent slice.
const DEFAULT_SLICE: &str = "system.slice";

/// Cgroup paths of a container, relative to each hierarchy's mount point.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct CgroupPaths {
    /// The container's cgroup, where its limits are set.
    #[serde(rename = "own")]
    pub(super) container: PathBuf,
    /// The cgroup removed with the container: the same as `container`, or the enclosing scope.
    #[serde(rename = "whole")]
    pub(super) scope: PathBuf,
}

impl CgroupPaths {
    /// Resolves `linux.cgroupsPath`. With systemd it is `slice:prefix:name`, which means the scope `prefix-name`.
    pub(super) fn resolve(given: &str, id: &str, systemd_cgroup: bool) -> Result<Self, String> {
        if !systemd_cgroup {
            let path = if given.is_empty() { id } else { given.strip_prefix('/').unwrap_or(given) };
            return Ok(Self { container: path.into(), scope: path.into() });
        }
        let wrong = || format!("linux.cgroupsPath {given:?} has to be slice:prefix:name with --systemd-cgroup");
        let parts: Vec<&str> = given.split(':').collect();
        let (slice, prefix, name) = match parts[..] {
            [""] => ("", "corten", id),
            [slice, prefix, name] => (slice, prefix, name),
            _ => return Err(wrong()),
        };
        let slices = slices(if slice.is_empty() { DEFAULT_SLICE } else { slice }).ok_or_else(wrong)?;
        let unit = if prefix.is_empty() { format!("{name}.scope") } else { format!("{prefix}-{name}.scope") };
        if !is_valid_id(&unit) {
            return Err(wrong());
        }
        let scope = slices.join(unit);
        // Only systemd may write to the scope's own cgroup, so the container gets a child.
        Ok(Self { container: scope.join("container"), scope })
    }
}

/// Returns the cgroup path of a slice, which is nested in the slices named by its dash-separated prefixes.
fn slices(name: &str) -> Option<PathBuf> {
    let stem = name.strip_suffix(".slice").filter(|stem| is_valid_id(stem))?;
    if stem == "-" {
        return Some(PathBuf::new());
    }
    let ends = stem.match_indices('-').map(|(end, _)| end).chain([stem.len()]);
    let is_whole = stem.split('-').all(|part| !part.is_empty());
    is_whole.then(|| ends.map(|end| format!("{}.slice", &stem[..end])).collect())
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;

    #[test]
    fn cgroupfs_paths_are_used_as_given() {
        for (given, expected) in [("", "web"), ("/docker/5", "docker/5"), ("k8s/5", "k8s/5")] {
            let paths = CgroupPaths::resolve(given, "web", false).expect("valid paths");
            assert_eq!((paths.container.as_path(), paths.scope.as_path()), (Path::new(expected), Path::new(expected)));
        }
    }

    #[test]
    fn systemd_paths_name_a_scope() {
        let scope = |given: &str| CgroupPaths::resolve(given, "web", true).map(|paths| paths.scope);
        for (given, expected) in [
            ("", "system.slice/corten-web.scope"),
            ("system.slice:docker:5", "system.slice/docker-5.scope"),
            ("a-b-c.slice:cri-containerd:5", "a.slice/a-b.slice/a-b-c.slice/cri-containerd-5.scope"),
            (":libpod:5", "system.slice/libpod-5.scope"),
            ("-.slice::5", "5.scope"),
        ] {
            assert_eq!(scope(given).as_deref(), Ok(Path::new(expected)), "{given}");
        }
        let paths = CgroupPaths::resolve("", "web", true).expect("valid paths");
        assert_eq!(paths.container, paths.scope.join("container"));
        for wrong in
            ["/docker/5", "a.slice:b", "a:b:c", "a--b.slice:c:d", ".slice:c:d", "../a.slice:c:d", "a.slice:b:c/d"]
        {
            assert!(scope(wrong).is_err_and(|why| why.contains("slice:prefix:name")), "{wrong}");
        }
    }
}
