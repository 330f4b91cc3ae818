//! Where a node keeps its files, sockets and processes.

use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

/// Default data directory.
pub const DATA_DIR: &str = "/var/lib/corten";
/// Default run directory.
pub const RUN_DIR: &str = "/run/corten";
/// Default name of the store's key file.
pub const KEY_FILE: &str = "encryption.keys";
pub(crate) const CGROUP_ROOT: &str = "/corten";
pub(crate) const KUBECONFIG: &str = "/etc/corten/admin.conf";

/// The locations of a node.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Paths {
    /// Directory for persistent state.
    pub data_dir: PathBuf,
    /// Directory for runtime state, which does not survive a reboot.
    pub run_dir: PathBuf,
    /// Parent of all cgroups.
    pub cgroup_root: PathBuf,
    /// The administrator's kubeconfig, unless this is a worker.
    pub kubeconfig: PathBuf,
    /// Directory of static pod manifests.
    #[serde(default)]
    pub pod_manifest_path: PathBuf,
    /// Sockets of the external container runtime, if one is used.
    #[serde(default, rename = "foreignRuntime")]
    pub external_runtime: Option<ExternalRuntime>,
    /// Socket of the built-in CRI server for `crictl`, if enabled.
    #[serde(default)]
    pub cri_socket: Option<PathBuf>,
    /// A second socket of the Docker API.
    #[serde(default, rename = "dockerSocket")]
    pub public_docker_socket: Option<PathBuf>,
}

/// An external CRI runtime, such as containerd.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct ExternalRuntime {
    /// Socket of its runtime service.
    pub socket: PathBuf,
    /// Socket of its image service.
    pub image_socket: PathBuf,
}

impl Paths {
    /// Returns the default locations for these directories.
    #[must_use]
    pub fn new(data_dir: &Path, run_dir: &Path) -> Self {
        Self {
            data_dir: data_dir.to_owned(),
            run_dir: run_dir.to_owned(),
            cgroup_root: CGROUP_ROOT.into(),
            kubeconfig: KUBECONFIG.into(),
            pod_manifest_path: PathBuf::new(),
            external_runtime: None,
            cri_socket: None,
            public_docker_socket: None,
        }
    }

    /// Returns the directory of the built-in store.
    #[must_use]
    pub fn store_dir(&self) -> PathBuf {
        self.data_dir.join("store")
    }

    /// Returns the directory of keys and certificates.
    #[must_use]
    pub fn pki_dir(&self) -> PathBuf {
        self.data_dir.join("pki")
    }

    /// Returns the directory of the image store.
    #[must_use]
    pub fn images_dir(&self) -> PathBuf {
        images_dir(&self.data_dir)
    }

    /// Returns the agent's directory for persistent state.
    #[must_use]
    pub fn agent_dir(&self) -> PathBuf {
        self.data_dir.join("agent")
    }

    /// Returns the directory of `local-path` volumes.
    #[must_use]
    pub fn volumes_dir(&self) -> PathBuf {
        self.agent_dir().join("volumes")
    }

    /// Returns the agent's directory for runtime state.
    #[must_use]
    pub fn agent_run_dir(&self) -> PathBuf {
        self.run_dir.join("agent")
    }

    /// Returns the directory with the state of the DRBD devices.
    #[must_use]
    pub fn replicas_run_dir(&self) -> PathBuf {
        self.agent_run_dir().join("replicas")
    }

    /// Returns the file in which a backup records the containers that it has frozen.
    #[must_use]
    pub fn pause_file(&self) -> PathBuf {
        self.agent_run_dir().join(corten_base::pause::FILE)
    }

    /// Returns the Docker API's directory for persistent state. It is not named `docker`: a data directory that is
    /// shared with other programs may have dockerd's.
    #[must_use]
    pub fn docker_dir(&self) -> PathBuf {
        self.data_dir.join("corten-docker")
    }

    /// Returns the socket of the Docker API.
    #[must_use]
    pub fn docker_socket(&self) -> PathBuf {
        self.run_dir.join("docker.sock")
    }

    /// Returns the ID that distinguishes this cluster's pods from others in an external runtime.
    #[must_use]
    pub fn owner(&self) -> String {
        self.data_dir.to_string_lossy().into_owned()
    }

    /// Returns the socket through which the CNI plugin of an external runtime reaches corten.
    #[must_use]
    pub fn cni_socket(&self) -> PathBuf {
        self.run_dir.join("cni.sock")
    }

    /// Returns the directories of the built-in runtime for persistent and for runtime state.
    #[must_use]
    pub fn runtime_dirs(&self) -> [PathBuf; 2] {
        [self.data_dir.join("runtime"), self.run_dir.join("runtime")]
    }

    /// Returns the sockets whose paths the user has chosen, with their options.
    pub fn custom_sockets(&self) -> impl Iterator<Item = (&'static str, &PathBuf)> {
        let all = [("--cri-socket", &self.cri_socket), ("--docker-socket", &self.public_docker_socket)];
        all.into_iter().filter_map(|(option, path)| Some((option, path.as_ref()?)))
    }
}

/// Returns the image store directory. `corten image` uses it without loading the settings.
#[must_use]
pub fn images_dir(data_dir: &Path) -> PathBuf {
    data_dir.join("images")
}
