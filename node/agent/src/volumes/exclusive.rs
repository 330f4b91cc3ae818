//! Gives a ReadWriteOncePod volume to one pod at a time. Blocks.
//!
//! The holder has a marker in its directory, which survives a restart of the agent. It goes with that directory, once
//! none of the pod's containers runs.

use std::fs;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};

use corten_api::api::core::v1::PersistentVolume;
use corten_base::if_found;
use parking_lot::Mutex;

use super::VolumeError;

const MARKERS: &str = "exclusive-volumes";
/// The kubelet's wording, which upstream's tests expect.
const IN_USE: &str = "volume uses the ReadWriteOncePod access mode and is already in use by another pod";

static LOCK: Mutex<()> = Mutex::new(());

pub(super) fn is_exclusive(volume: &PersistentVolume) -> bool {
    volume.spec.iter().flat_map(|spec| spec.access_modes.iter().flatten()).any(|mode| mode == "ReadWriteOncePod")
}

/// Reserves a volume for a pod, unless another pod has it.
pub(super) fn acquire(pods_dir: &Path, uid: &str, volume: &str) -> Result<(), VolumeError> {
    let marker = |pod_dir: PathBuf| pod_dir.join(MARKERS).join(volume);
    let own = marker(pods_dir.join(uid));
    let _guard = LOCK.lock();
    if own.exists() {
        return Ok(());
    }
    let pods = if_found(fs::read_dir(pods_dir)).map_err(VolumeError::io("read", pods_dir))?;
    if pods.into_iter().flatten().flatten().any(|pod| marker(pod.path()).exists()) {
        return Err(VolumeError::SetUp { volume: volume.to_owned(), message: IN_USE.to_owned() });
    }
    fs::DirBuilder::new().recursive(true).mode(0o750).create(&own).map_err(VolumeError::io("create", own))
}

/// Whether a pod has reserved any volume.
pub(super) fn holds_any(pod_dir: &Path) -> bool {
    pod_dir.join(MARKERS).exists()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_volume_is_free_once_the_directory_of_its_holder_is_gone() {
        let dir = tempfile::tempdir().unwrap();
        let pods = dir.path().join("pods");
        let gets = |uid, volume| acquire(&pods, uid, volume).is_ok();
        assert_eq!([gets("a", "v"), gets("b", "v"), gets("a", "v"), gets("b", "w")], [true, false, true, true]);
        fs::remove_dir_all(pods.join("a")).unwrap();
        assert!(gets("b", "v"));
    }
}
