//! Settings of pods that Kubernetes does not have. Only the built-in runtime implements them.

use std::path::PathBuf;

use serde::{Deserialize, Serialize};

/// Additional settings of a pod sandbox.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PodExtensions {
    /// The network namespace of another pod, in place of a new one.
    pub network_namespace: Option<PathBuf>,
    /// Uses the node's UTS namespace.
    pub host_uts: bool,
    /// NIS domain name; empty for none.
    pub domain_name: String,
}

/// Additional settings of a container.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ContainerExtensions {
    /// Resource limits: name, soft and hard.
    pub rlimits: Vec<(String, u64, u64)>,
    /// Mount options of memory file systems, by the target of the mount that each replaces.
    pub tmpfs: Vec<(PathBuf, Vec<String>)>,
    /// The targets of the mounts that, while empty, get the image's files.
    pub fill: Vec<PathBuf>,
    /// Stays in the node's cgroup namespace.
    pub host_cgroup_namespace: bool,
    /// Further cgroup settings, as the `linux.resources` object of the OCI runtime specification, in JSON.
    pub oci_resources: Option<String>,
}
