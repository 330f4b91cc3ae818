//! Agent configuration.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use corten_api::api::core::v1::{Pod, Service};
use corten_base::{Clock, Random};
use corten_client::Informer;
use corten_node_settings::{CpuPolicy, NodeSettings, Reserved, Threshold};
use serde_json::{Value, json};

use crate::machine::Machine;
use crate::ports::{Builder, DockerSocket, Images, Network, Runtime};

/// The agent's identity, directories, settings and port implementations.
pub struct Config {
    /// Name of the node object.
    pub node_name: String,
    /// Holds `pods/<uid>/` and `logs/pods/`.
    pub data_dir: PathBuf,
    /// The node's large directories besides those of pods and claims, with their names in the condition `DiskFilling`.
    pub disk_users: Vec<(&'static str, PathBuf)>,
    /// Directory of container logs, such as `/var/log/pods`; `None` keeps them in the data directory.
    pub pod_logs_dir: Option<PathBuf>,
    /// Directory for state that does not survive a reboot. Without it, a new agent restarts containers only once it
    /// reaches the API server.
    pub run_dir: Option<PathBuf>,
    /// API client, authenticated as `system:node:<node_name>`.
    pub client: kube::Client,
    /// Service informer, shared by all nodes in the process.
    pub services: Informer<Service>,
    /// Machine info: from [`Machine::detect`], or simulated.
    pub machine: Machine,
    /// Wall clock.
    pub clock: Clock,
    /// Randomness for container IDs and jitter.
    pub random: Random,
    /// Container runtime.
    pub runtime: Arc<dyn Runtime>,
    /// Image service.
    pub images: Arc<dyn Images>,
    /// Pod networking.
    pub network: Arc<dyn Network>,
    /// The Docker API, if the node has one.
    pub docker_socket: Option<Arc<dyn DockerSocket>>,
    /// The builder, if the node has one.
    pub builder: Option<Arc<dyn Builder>>,
    /// Address of the node, published as its InternalIP.
    pub node_ip: IpAddr,
    /// Its address of the other family, published as a second InternalIP.
    pub second_ip: Option<IpAddr>,
    /// Published as its ExternalIP.
    pub external_ip: Option<IpAddr>,
    /// Name servers for pods with `dnsPolicy: ClusterFirst`; empty if the cluster has no DNS.
    pub cluster_dns: Vec<IpAddr>,
    /// Such as `cluster.local`.
    pub cluster_domain: String,
    /// Resolver configuration for pods that use the node's DNS settings, such as `/etc/resolv.conf`.
    pub resolv_conf: PathBuf,
    /// Versions reported in the node status.
    pub versions: Versions,
    /// Resource reservations, limits and eviction settings.
    pub node: NodeSettings,
    /// Port of the node's HTTPS server; 10250.
    pub port: u16,
    /// Allowed unsafe sysctls, each validated by [`corten_api::sysctl::pattern`].
    pub unsafe_sysctls: Vec<String>,
    /// Labels of the node beyond the well-known ones.
    pub labels: BTreeMap<String, String>,
    /// The settings that apply only when the Node is created.
    pub registration: corten_api::node_registration::Registration,
    /// Source of static pods; `None` if the node has none.
    pub manifests: Option<Manifests>,
    /// Whether plugins may register through sockets under the data directory.
    pub plugins: bool,
    /// Whether volumes with Secrets and tokens are on tmpfs, which needs the privilege to mount.
    pub secrets_in_memory: bool,
    /// The images of the class `local-volume`, if the node can have any.
    pub volume_images: Option<corten_volume::Images>,
    /// Settings for the class `replicated`; `None` if the node has no such volumes.
    pub replicas: Option<corten_drbd::Host>,
    /// Whether a deleted Node is recreated at once. Otherwise only the next start registers it again.
    pub recreate_node: bool,
    /// Pod grace periods for graceful node shutdown; see [`Agent::shut_down`](crate::Agent::shut_down).
    pub shutdown: Vec<ShutdownGracePeriod>,
}

/// How long a new agent waits for the API server before it works from what the previous one saved.
pub(crate) const OFFLINE_AFTER: Duration = Duration::from_secs(3);

/// Shutdown grace period for the pods from this priority up to that of the next entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ShutdownGracePeriod {
    /// Minimum priority.
    pub priority: i32,
    /// Time for the whole group.
    pub time: Duration,
}

/// Decodes a manifest as the API server would. Returns the defaulted pod and any warnings.
pub type Reader = dyn Fn(&[u8]) -> Result<(Pod, Vec<String>), String> + Send + Sync;

/// The manifests of a node's static pods.
#[derive(Clone)]
pub struct Manifests {
    /// Directory with one YAML or JSON pod manifest per file. It need not exist.
    pub dir: PathBuf,
    /// Manifest decoder.
    pub read: Arc<Reader>,
}

/// Versions in `status.nodeInfo`.
#[derive(Clone, Debug)]
pub struct Versions {
    /// Kubernetes version, such as `v1.36.0`.
    pub kubelet: String,
    /// Such as `corten://0.1.0`.
    pub runtime: String,
}

impl Default for Versions {
    fn default() -> Self {
        Self { kubelet: "v1.36.0".to_owned(), runtime: concat!("corten://", env!("CARGO_PKG_VERSION")).to_owned() }
    }
}

impl Config {
    /// Returns the node IP, and the second address if there is one.
    pub(crate) fn node_ips(&self) -> Vec<IpAddr> {
        [self.node_ip].into_iter().chain(self.second_ip).collect()
    }

    /// Returns the applicable settings as a `KubeletConfiguration`, for `/configz`.
    pub(crate) fn to_configz(&self) -> Value {
        let amounts = |reserved: &Reserved| -> BTreeMap<String, String> {
            reserved.iter().map(|(name, amount)| (name.clone(), amount.to_string())).collect()
        };
        let eviction = &self.node.eviction;
        let format_threshold = |threshold: &Threshold| (threshold.signal.name, threshold.min_available.to_string());
        let seconds = |time: Duration| format!("{}s", time.as_secs());
        let grace = |(threshold, time): &(Threshold, Duration)| (threshold.signal.name, seconds(*time));
        let (high, low) = self.node.images.thresholds();
        json!({
            "kind": "KubeletConfiguration", "apiVersion": "kubelet.config.k8s.io/v1beta1",
            "port": self.port, "maxPods": self.node.max_pods, "podPidsLimit": self.node.pod_max_pids.unwrap_or(-1),
            "authentication": {"anonymous": {"enabled": false}, "webhook": {"enabled": true}},
            "authorization": {"mode": "Webhook"},
            "clusterDNS": self.cluster_dns, "clusterDomain": self.cluster_domain,
            "resolvConf": self.resolv_conf, "enableServer": true, "allowedUnsafeSysctls": self.unsafe_sysctls,
            "nodeStatusReportFrequency": "5m0s", "nodeLeaseDurationSeconds": 40,
            "cpuManagerPolicy": if self.node.cpu_policy == CpuPolicy::Static { "static" } else { "none" },
            "podLogsDir": self.pod_logs_dir,
            "reservedSystemCPUs": self.node.reserved_cpus.to_string(),
            "memoryThrottlingFactor": self.node.memory_qos.throttling,
            "memoryReservationPolicy": if self.node.memory_qos.reserve { "TieredReservation" } else { "None" },
            "kubeReserved": amounts(&self.node.kube_reserved), "systemReserved": amounts(&self.node.system_reserved),
            "evictionHard": eviction.hard.iter().map(format_threshold).collect::<BTreeMap<_, _>>(),
            "evictionSoft": eviction.soft.iter().map(|(threshold, _)| format_threshold(threshold)).collect::<BTreeMap<_, _>>(),
            "evictionSoftGracePeriod": eviction.soft.iter().map(grace).collect::<BTreeMap<_, _>>(),
            "evictionMaxPodGracePeriod": eviction.max_pod_grace.map_or(-1, |time| time.as_secs().cast_signed()),
            "evictionMinimumReclaim": eviction.minimum_reclaim.iter()
                .map(|(signal, more)| (signal.name, more.to_string())).collect::<BTreeMap<_, _>>(),
            "evictionPressureTransitionPeriod": seconds(eviction.transition),
            "imageGCHighThresholdPercent": high as i64, "imageGCLowThresholdPercent": low as i64,
            "imageMinimumGCAge": seconds(self.node.images.min_age),
        })
    }

    /// Returns the directory of a pod's volumes and generated files.
    pub(crate) fn pod_dir(&self, uid: &str) -> PathBuf {
        self.data_dir.join("pods").join(uid)
    }

    /// Returns a pod's log directory, which has one subdirectory per container.
    pub(crate) fn pod_log_dir(&self, namespace: &str, name: &str, uid: &str) -> PathBuf {
        log_root(&self.data_dir).join(format!("{namespace}_{name}_{uid}"))
    }
}

/// Directory through which all pods' logs are reached; `pod_logs.rs` describes its entries.
#[must_use]
pub fn log_root(data_dir: &Path) -> PathBuf {
    data_dir.join("logs").join("pods")
}

/// Directory of the logs of deleted pods and old attempts.
#[must_use]
pub fn log_archive(data_dir: &Path) -> PathBuf {
    data_dir.join("logs").join("archive")
}
