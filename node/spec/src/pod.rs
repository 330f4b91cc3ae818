//! Pod sandbox specs.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::{PodExtensions, Resources};

/// A pod sandbox to create. The built-in runtime stores it in `pod.json`.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct PodSpec {
    /// Pod UID; identifies the pod in all other calls.
    pub uid: String,
    /// Pod namespace.
    pub namespace: String,
    /// Pod name.
    pub name: String,
    /// Host name inside the pod.
    pub hostname: String,
    /// Uses the node's network namespace.
    pub host_network: bool,
    /// Uses the node's PID namespace.
    pub host_pid: bool,
    /// Uses the node's IPC namespace.
    pub host_ipc: bool,
    /// One PID namespace for all containers.
    #[serde(default)]
    pub share_pid: bool,
    /// Namespaced sysctls: paths under `/proc/sys` and their values.
    #[serde(default)]
    pub sysctls: Vec<(String, String)>,
    /// Runs in a user namespace.
    #[serde(default, rename = "own_users")]
    pub user_namespace: bool,
    /// One of its containers is privileged. Only external runtimes use it.
    #[serde(skip)]
    pub privileged: bool,
    /// Runtime handler of its RuntimeClass; empty for the default. Only external runtimes use it.
    #[serde(skip)]
    pub handler: String,
    /// Pod-level cgroup limits.
    pub resources: Resources,
    /// QoS class, which determines the parent cgroup: `Guaranteed`, `Burstable`, `BestEffort`.
    pub qos: String,
    /// Grace period of its containers when the whole node is stopped.
    #[serde(default)]
    pub grace: Duration,
    /// Settings that Kubernetes does not have.
    #[serde(skip)]
    pub extensions: PodExtensions,
}

impl Default for PodSpec {
    /// An unnamed BestEffort pod that shares no namespace with the node.
    fn default() -> Self {
        Self {
            uid: String::new(),
            namespace: String::new(),
            name: String::new(),
            hostname: String::new(),
            host_network: false,
            host_pid: false,
            host_ipc: false,
            share_pid: false,
            sysctls: Vec::new(),
            user_namespace: false,
            privileged: false,
            handler: String::new(),
            resources: Resources::default(),
            qos: "BestEffort".to_owned(),
            grace: Duration::ZERO,
            extensions: PodExtensions::default(),
        }
    }
}
