//! The volume mount that holds a path of a container.

use std::fmt;
use std::path::Path;

use corten_api::api::core::v1::{Volume, VolumeMount};

use super::containers::Container;
use crate::optional::OrEmpty;

pub(super) const UNCOVER: &str =
    "Add the file to the volume, mount the volume elsewhere, or mount single files with subPath";
pub(super) const MOUNT_ONE_FILE: &str =
    "To mount one file, set mountPath to its full path and subPath to an existing key";
pub(super) const MAKE_EXECUTABLE: &str = "Set the volume's defaultMode to 0755";

#[derive(Clone, Copy)]
pub(super) struct Mount<'a> {
    pub(super) spec: &'a VolumeMount,
    pub(super) volume: &'a Volume,
}

impl<'a> Mount<'a> {
    /// Returns the mounts other than that of the service account token.
    pub(super) fn all(container: Container<'a>) -> impl Iterator<Item = Self> {
        let mounts = container.spec.volume_mounts.or_empty().iter();
        mounts.filter(|spec| !spec.name.starts_with("kube-api-access-")).filter_map(move |spec| {
            let volume =
                container.pod.as_pod().spec.volumes.or_empty().iter().find(|volume| volume.name == spec.name)?;
            Some(Self { spec, volume })
        })
    }

    pub(super) fn containing(container: Container<'a>, path: &str) -> Option<Self> {
        let path = Path::new(container.spec.working_dir.or_empty()).join(path);
        Self::all(container).filter(|mount| path.starts_with(mount.path())).max_by_key(|mount| mount.path().len())
    }

    pub(super) fn path(self) -> &'a str {
        self.spec.mount_path.as_str()
    }

    /// Whether its files come from the API, which makes it read-only.
    pub(super) fn is_projection(self) -> bool {
        let Volume { config_map, secret, projected, downward_api, .. } = self.volume;
        config_map.is_some() || secret.is_some() || projected.is_some() || downward_api.is_some()
    }
}

impl fmt::Display for Mount<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "volume {:?} at {}", self.spec.name.as_str(), self.path())
    }
}
