//! The kubelet root directory, as plugins see it.
//!
//! Node plugins are deployed with `/var/lib/kubelet` in their manifests and receive paths under it. Here that path is
//! an alias: a pod that mounts a path under it gets the node's data directory, wherever that is. This lets several
//! nodes run on one machine, even beside a kubelet.

use std::fs;
use std::io;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};

/// The path by which plugins know the node's data directory.
pub(crate) const KUBELET_ROOT: &str = "/var/lib/kubelet";
/// Subdirectory where device plugins register.
pub(crate) const DEVICE_PLUGINS: &str = "device-plugins";
/// Subdirectory of the PodResources socket.
pub(crate) const POD_RESOURCES: &str = "pod-resources";
/// Subdirectories that plugins expect to exist.
const PLUGIN_DIRS: [&str; 5] = ["plugins", super::REGISTRY, DEVICE_PLUGINS, POD_RESOURCES, "pods"];

/// Creates the directories that plugins mount.
pub(super) fn create_dirs(data_dir: &Path) -> io::Result<()> {
    let create = |name: &&str| fs::DirBuilder::new().recursive(true).mode(0o750).create(data_dir.join(name));
    PLUGIN_DIRS.iter().try_for_each(create)
}

/// Translates a path from a pod manifest to the host path.
pub(crate) fn to_host_path(path: &Path, data_dir: &Path) -> PathBuf {
    rebase(path, Path::new(KUBELET_ROOT), data_dir)
}

/// Translates a path under the data directory to the path that plugins see.
pub(crate) fn to_plugin_path(path: &Path, data_dir: &Path) -> PathBuf {
    rebase(path, data_dir, Path::new(KUBELET_ROOT))
}

fn rebase(path: &Path, from: &Path, to: &Path) -> PathBuf {
    match path.strip_prefix(from) {
        // Avoid a trailing slash.
        Ok(rest) if rest.as_os_str().is_empty() => to.to_owned(),
        Ok(rest) => to.join(rest),
        Err(_) => path.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn kubelet_root_maps_to_the_data_directory() {
        let data = Path::new("/data/agent");
        for (path, expected) in [
            ("/var/lib/kubelet", "/data/agent"),
            ("/var/lib/kubelet/", "/data/agent"),
            ("/var/lib/kubelet/plugins/x", "/data/agent/plugins/x"),
            ("/var/lib/kubelet2", "/var/lib/kubelet2"),
            ("/var/lib", "/var/lib"),
            ("/etc", "/etc"),
        ] {
            assert_eq!(to_host_path(Path::new(path), data).as_os_str(), expected, "{path}");
        }
        assert_eq!(to_plugin_path(&data.join("pods/u"), data), Path::new("/var/lib/kubelet/pods/u"));
    }
}
