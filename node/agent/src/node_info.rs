//! Node properties that affect pods.

use std::net::IpAddr;
use std::path::PathBuf;

use corten_api::api::core::v1::Node;
use corten_api::meta::OwnerReference;
use corten_node_settings::MemoryQos;
use kube::ResourceExt;

use crate::allocatable::Allocatable;
use crate::config::Config;

/// Returns the reference by which an object belongs to a node.
pub(crate) fn owner_reference(node: &Node) -> OwnerReference {
    OwnerReference {
        api_version: "v1".to_owned(),
        kind: "Node".to_owned(),
        name: node.name_any(),
        uid: node.uid().unwrap_or_default(),
        ..OwnerReference::default()
    }
}

/// The node properties needed to prepare containers.
#[derive(Clone, Debug)]
pub(crate) struct NodeInfo {
    /// Host name of the machine, also used by host-network pods.
    pub(crate) hostname: String,
    /// Node addresses, also used by host-network pods.
    pub(crate) ips: Vec<IpAddr>,
    /// Node allocatable resources; the default for unset limits.
    pub(crate) allocatable: Allocatable,
    /// Memory capacity in bytes.
    pub(crate) memory_capacity: i64,
    /// Memory QoS settings.
    pub(crate) memory_qos: MemoryQos,
    /// PID limit per pod.
    pub(crate) pod_max_pids: Option<i64>,
    /// Cluster DNS servers.
    pub(crate) cluster_dns: Vec<IpAddr>,
    /// Such as `cluster.local`.
    pub(crate) cluster_domain: String,
    /// Path of the node's resolver configuration.
    pub(crate) resolv_conf: PathBuf,
    /// Directory of `Localhost` seccomp profiles.
    pub(crate) seccomp_dir: PathBuf,
    /// Whether AppArmor is enabled in the kernel.
    pub(crate) app_armor: bool,
    /// Allowed unsafe sysctls: names, or prefixes ending in `*`.
    pub(crate) unsafe_sysctls: Vec<String>,
}

impl NodeInfo {
    /// Combines the configuration with the measured capacity.
    pub(crate) fn new(config: &Config, allocatable: Allocatable, memory_capacity: i64) -> Self {
        let hostname = rustix::system::uname().nodename().to_string_lossy().into_owned();
        Self {
            hostname,
            ips: config.node_ips(),
            allocatable,
            memory_capacity,
            memory_qos: crate::memory_qos::supported_by(config.node.memory_qos, &config.machine),
            pod_max_pids: config.node.pod_max_pids,
            cluster_dns: config.cluster_dns.clone(),
            cluster_domain: config.cluster_domain.clone(),
            resolv_conf: config.resolv_conf.clone(),
            seccomp_dir: config.data_dir.join("seccomp"),
            app_armor: config.machine.app_armor,
            unsafe_sysctls: config.unsafe_sysctls.clone(),
        }
    }

    /// A node with two CPUs, 4 GiB of memory and 10 GiB of disk.
    #[cfg(test)]
    pub(crate) fn example() -> Self {
        Self {
            hostname: "n1".to_owned(),
            ips: vec!["192.0.2.1".parse().expect("an address")],
            allocatable: Allocatable {
                pods: 110,
                cpu_millis: 2000,
                memory_bytes: 4 << 30,
                ephemeral_bytes: 10 << 30,
                huge_pages: std::collections::BTreeMap::new(),
            },
            memory_capacity: 4 << 30,
            memory_qos: MemoryQos::default(),
            pod_max_pids: None,
            cluster_dns: vec!["10.43.0.10".parse().expect("an address")],
            cluster_domain: "cluster.local".to_owned(),
            resolv_conf: "/dev/null".into(),
            seccomp_dir: "/data/seccomp".into(),
            app_armor: false,
            unsafe_sysctls: Vec::new(),
        }
    }
}
