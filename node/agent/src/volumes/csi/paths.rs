//! Staging and target paths of CSI volumes.

use std::path::{Path, PathBuf};

use sha2::{Digest, Sha256};

use super::record::Record;
use crate::plugins::to_plugin_path;

/// Plugin directory of CSI volumes within a pod's `volumes`.
pub(in crate::volumes) const PLUGIN: &str = "kubernetes.io~csi";

/// Paths of one volume of one pod.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct VolumePaths {
    /// Directory of the volume record.
    pub(super) dir: PathBuf,
    /// Target path, where the volume is published for the pod.
    pub(super) target: PathBuf,
    /// Staging path, shared by all pods.
    pub(super) staging: PathBuf,
}

impl VolumePaths {
    pub(super) fn new(data_dir: &Path, uid: &str, volume: &Record) -> Self {
        let (record_dir, plugin_dir) =
            (records_dir(data_dir, uid).join(&volume.name), data_dir.join("plugins/kubernetes.io/csi"));
        if volume.block {
            let devices = plugin_dir.join("volumeDevices");
            let target = devices.join("publish").join(&volume.name).join(uid);
            return Self { dir: record_dir, target, staging: devices.join("staging").join(&volume.name) };
        }
        let staging = plugin_dir.join(&volume.driver).join(digest(&volume.handle)).join("globalmount");
        Self { target: record_dir.join("mount"), dir: record_dir, staging }
    }
}

/// Returns the directory with a pod's volume records.
pub(super) fn records_dir(data_dir: &Path, uid: &str) -> PathBuf {
    data_dir.join("pods").join(uid).join("volumes").join(PLUGIN)
}

/// Translates a host path to the path that drivers see.
pub(super) fn driver_path(path: &Path, data_dir: &Path) -> String {
    to_plugin_path(path, data_dir).to_string_lossy().into_owned()
}

/// SHA-256 in hex.
pub(super) fn digest(text: &str) -> String {
    Sha256::digest(text).iter().map(|byte| format!("{byte:02x}")).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn paths_match_the_kubelet_layout() {
        let data = Path::new("/data/agent");
        let mut volume = Record { driver: "x.example".to_owned(), handle: "h".to_owned(), ..Record::named("pv") };
        let paths = VolumePaths::new(data, "u", &volume);
        assert_eq!(driver_path(&paths.target, data), "/var/lib/kubelet/pods/u/volumes/kubernetes.io~csi/pv/mount");
        let hash = "aaa9402664f1a41f40ebbc52c9993eb66aeb366602958fdfaa283b71e64db123";
        let staging = format!("/var/lib/kubelet/plugins/kubernetes.io/csi/x.example/{hash}/globalmount");
        assert_eq!(driver_path(&paths.staging, data), staging);
        volume.block = true;
        let paths = VolumePaths::new(data, "u", &volume);
        let disks = "/var/lib/kubelet/plugins/kubernetes.io/csi/volumeDevices";
        assert_eq!(driver_path(&paths.target, data), format!("{disks}/publish/pv/u"));
        assert_eq!(driver_path(&paths.staging, data), format!("{disks}/staging/pv"));
    }
}
