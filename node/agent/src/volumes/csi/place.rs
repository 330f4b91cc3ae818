//! Staging and target paths of CSI volumes.

use std::path::{Path, PathBuf};

use sha2::{Digest, Sha256};

use super::record::Record;
use crate::plugins::as_plugins_see;

/// Plugin directory of CSI volumes within a pod's `volumes`.
pub(in crate::volumes) const PLUGIN: &str = "kubernetes.io~csi";

/// Paths of one volume of one pod.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Place {
    /// Directory of the volume record.
    pub(super) dir: PathBuf,
    /// Target path, where the volume is published for the pod.
    pub(super) target: PathBuf,
    /// Staging path, shared by all pods.
    pub(super) staging: PathBuf,
}

impl Place {
    pub(super) fn of(data_dir: &Path, uid: &str, volume: &Record) -> Self {
        let (own, all) = (folder(data_dir, uid).join(&volume.name), data_dir.join("plugins/kubernetes.io/csi"));
        if volume.disk {
            let disks = all.join("volumeDevices");
            let target = disks.join("publish").join(&volume.name).join(uid);
            return Self { dir: own, target, staging: disks.join("staging").join(&volume.name) };
        }
        let staging = all.join(&volume.driver).join(digest(&volume.handle)).join("globalmount");
        Self { target: own.join("mount"), dir: own, staging }
    }
}

/// Returns the directory with a pod's volume records.
pub(super) fn folder(data_dir: &Path, uid: &str) -> PathBuf {
    data_dir.join("pods").join(uid).join("volumes").join(PLUGIN)
}

/// Translates a host path to the path that drivers see.
pub(super) fn seen(path: &Path, data_dir: &Path) -> String {
    as_plugins_see(path, data_dir).to_string_lossy().into_owned()
}

/// SHA-256 in hex.
pub(super) fn digest(text: &str) -> String {
    Sha256::digest(text).iter().map(|byte| format!("{byte:02x}")).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn drivers_find_volumes_where_a_kubelet_has_them() {
        let data = Path::new("/data/agent");
        let mut volume = Record { driver: "x.example".to_owned(), handle: "h".to_owned(), ..Record::of("pv") };
        let place = Place::of(data, "u", &volume);
        assert_eq!(seen(&place.target, data), "/var/lib/kubelet/pods/u/volumes/kubernetes.io~csi/pv/mount");
        let hash = "aaa9402664f1a41f40ebbc52c9993eb66aeb366602958fdfaa283b71e64db123";
        let staging = format!("/var/lib/kubelet/plugins/kubernetes.io/csi/x.example/{hash}/globalmount");
        assert_eq!(seen(&place.staging, data), staging);
        volume.disk = true;
        let place = Place::of(data, "u", &volume);
        let disks = "/var/lib/kubelet/plugins/kubernetes.io/csi/volumeDevices";
        assert_eq!(seen(&place.target, data), format!("{disks}/publish/pv/u"));
        assert_eq!(seen(&place.staging, data), format!("{disks}/staging/pv"));
    }
}
