//! The `/dev/shm` of a pod's containers. POSIX shared memory and semaphores are files in it, so containers that share an
//! IPC namespace must share this directory too.

use std::path::{Path, PathBuf};

use corten_api::api::core::v1::Pod;
use rustix::mount::{MountFlags, mount};

use super::{VolumeError, create_private_dir, tree};
use crate::api_pod::regular_containers;

/// The path in containers and on the node.
pub(super) const PATH: &str = "/dev/shm";

/// The owner of the file system at `/dev/shm`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum SharedMemory {
    /// Each container has the tmpfs that its runtime creates.
    Container,
    /// The containers share a tmpfs in the pod's directory.
    Pod,
    /// The pod has `hostIPC`.
    Node,
}

impl SharedMemory {
    /// Chooses the owner for a pod. A single container costs the node no mount. A pod with a user namespace does not
    /// share one, because kernels before 6.3 cannot map the IDs of a tmpfs.
    pub(super) fn of(pod: &Pod) -> Self {
        match &pod.spec {
            Some(spec) if spec.host_ipc == Some(true) => Self::Node,
            Some(spec) if spec.host_users != Some(false) && regular_containers(pod).count() > 1 => Self::Pod,
            _ => Self::Container,
        }
    }

    /// Returns the directory to mount in the containers, if any.
    pub(super) fn source(self, pod_dir: &Path) -> Option<PathBuf> {
        match self {
            Self::Container => None,
            Self::Pod => Some(pod_dir.join("shm")),
            Self::Node => Some(PathBuf::from(PATH)).filter(|path| path.exists()),
        }
    }

    /// Mounts the pod's tmpfs, with containerd's size. Idempotent.
    pub(super) fn set_up(self, pod_dir: &Path) -> Result<(), VolumeError> {
        let Some(dir) = self.source(pod_dir).filter(|dir| self == Self::Pod && !tree::is_mount(dir)) else {
            return Ok(());
        };
        create_private_dir(&dir)?;
        let flags = MountFlags::NOSUID | MountFlags::NODEV | MountFlags::NOEXEC;
        mount("shm", &dir, "tmpfs", flags, c"mode=1777,size=65536k")
            .map_err(|error| VolumeError::io("mount a tmpfs on", &dir)(error.into()))
    }
}
