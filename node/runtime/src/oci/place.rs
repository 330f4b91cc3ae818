//! Resolves a bundle's `linux.cgroupsPath`, as a plain path or as a systemd scope.

use std::path::PathBuf;

use serde::{Deserialize, Serialize};

use crate::folders::is_name;

/// Default parent slice.
const SLICE: &str = "system.slice";

/// Cgroup paths of a container, relative to each hierarchy's mount point.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Place {
    /// The container's cgroup, where its limits are set.
    pub(super) own: PathBuf,
    /// The cgroup removed with the container: the same as `own`, or the enclosing scope.
    pub(super) whole: PathBuf,
}

impl Place {
    /// Resolves `linux.cgroupsPath`. With systemd it is `slice:prefix:name`, which means the scope `prefix-name`.
    pub(super) fn find(given: &str, id: &str, by_systemd: bool) -> Result<Self, String> {
        if !by_systemd {
            let own = if given.is_empty() { id } else { given.strip_prefix('/').unwrap_or(given) };
            return Ok(Self { own: own.into(), whole: own.into() });
        }
        let wrong = || format!("linux.cgroupsPath {given:?} has to be slice:prefix:name with --systemd-cgroup");
        let parts: Vec<&str> = given.split(':').collect();
        let (slice, prefix, name) = match parts[..] {
            [""] => ("", "corten", id),
            [slice, prefix, name] => (slice, prefix, name),
            _ => return Err(wrong()),
        };
        let slices = slices(if slice.is_empty() { SLICE } else { slice }).ok_or_else(wrong)?;
        let unit = if prefix.is_empty() { format!("{name}.scope") } else { format!("{prefix}-{name}.scope") };
        if !is_name(&unit) {
            return Err(wrong());
        }
        let whole = slices.join(unit);
        // Only systemd may write to the scope's own cgroup, so the container gets a child.
        Ok(Self { own: whole.join("container"), whole })
    }
}

/// Returns the cgroup path of a slice, which is nested in the slices named by its dash-separated prefixes.
fn slices(name: &str) -> Option<PathBuf> {
    let stem = name.strip_suffix(".slice").filter(|stem| is_name(stem))?;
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
    fn a_cgroup_is_where_its_caller_says() {
        for (given, expected) in [("", "web"), ("/docker/5", "docker/5"), ("k8s/5", "k8s/5")] {
            let place = Place::find(given, "web", false).expect("valid paths");
            assert_eq!((place.own.as_path(), place.whole.as_path()), (Path::new(expected), Path::new(expected)));
        }
    }

    #[test]
    fn systemd_has_a_scope_for_it() {
        let whole = |given: &str| Place::find(given, "web", true).map(|place| place.whole);
        for (given, expected) in [
            ("", "system.slice/corten-web.scope"),
            ("system.slice:docker:5", "system.slice/docker-5.scope"),
            ("a-b-c.slice:cri-containerd:5", "a.slice/a-b.slice/a-b-c.slice/cri-containerd-5.scope"),
            (":libpod:5", "system.slice/libpod-5.scope"),
            ("-.slice::5", "5.scope"),
        ] {
            assert_eq!(whole(given).as_deref(), Ok(Path::new(expected)), "{given}");
        }
        let place = Place::find("", "web", true).expect("valid paths");
        assert_eq!(place.own, place.whole.join("container"));
        for wrong in
            ["/docker/5", "a.slice:b", "a:b:c", "a--b.slice:c:d", ".slice:c:d", "../a.slice:c:d", "a.slice:b:c/d"]
        {
            assert!(whole(wrong).is_err_and(|why| why.contains("slice:prefix:name")), "{wrong}");
        }
    }
}
