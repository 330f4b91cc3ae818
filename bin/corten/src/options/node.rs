//! Node resource options, with the kubelet's names and syntax. Empty list items are ignored, so an empty list disables
//! a default.

use std::time::Duration;

use anyhow::bail;
use corten_agent::settings::{
    self, Amount, CpuPolicy, CpuSet, Eviction, ImageGcPolicy, MemoryQos, NodeSettings, Signal, Threshold,
};
use corten_api::quantity::Quantity;
use corten_runtime::LogLimits;

/// Addresses in a node's pod CIDR that pods cannot use: network, gateway and broadcast.
const RESERVED_ADDRESSES: u32 = 3;

#[derive(clap::Args)]
#[command(next_help_heading = "Node resources")]
pub(super) struct NodeArguments {
    /// Maximum number of pods on the node [default: 110, limited by the size of the node's pod CIDR]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
    max_pods: Option<u32>,
    /// Maximum number of processes and threads per pod; -1 for the node's limit
    #[arg(long, value_name = "N", default_value_t = -1, allow_negative_numbers = true)]
    pod_max_pids: i64,
    /// Resources reserved for Kubernetes components, such as cpu=200m,memory=500Mi
    #[arg(long, value_name = "RESOURCES", value_delimiter = ',', value_parser = settings::list_item(settings::parse_reservation))]
    kube_reserved: Vec<Option<(String, Quantity)>>,
    /// Resources reserved for the operating system, in the format of --kube-reserved
    #[arg(long, value_name = "RESOURCES", value_delimiter = ',', value_parser = settings::list_item(settings::parse_reservation))]
    system_reserved: Vec<Option<(String, Quantity)>>,
    /// CPUs that are never assigned exclusively to a container, such as 0-1; overrides the cpu value of --kube-reserved
    /// and --system-reserved
    #[arg(long, value_name = "CPUS", default_value = "", hide_default_value = true)]
    reserved_cpus: CpuSet,
    /// CPU manager policy; static gives exclusive CPUs to containers of Guaranteed pods with integer CPU requests
    #[arg(long, value_enum, value_name = "POLICY", default_value_t)]
    cpu_manager_policy: CpuManagerPolicy,
    /// Throttle a container at this fraction of the range from its memory request to its limit (memory.high), such as
    /// 0.9 [default: no throttling]
    #[arg(long, value_name = "FACTOR", value_parser = factor)]
    memory_throttling_factor: Option<f64>,
    /// Memory reservation policy; TieredReservation protects the memory that pods request from reclaim
    #[arg(long, value_enum, value_name = "POLICY", default_value_t, ignore_case = true)]
    memory_reservation_policy: MemoryReservationPolicy,
    /// Thresholds that trigger immediate pod eviction [default: memory.available<100Mi, nodefs.available<10% (capped at
    /// 2Gi), nodefs.inodesFree<5%, pid.available<5%]
    #[arg(long, value_name = "THRESHOLDS", value_delimiter = ',', value_parser = settings::parse_threshold)]
    eviction_hard: Option<Vec<Option<Threshold>>>,
    /// Thresholds that trigger pod eviction after a grace period, such as memory.available<1Gi
    #[arg(long, value_name = "THRESHOLDS", value_delimiter = ',', value_parser = settings::parse_threshold)]
    eviction_soft: Vec<Option<Threshold>>,
    /// Time that each soft threshold must be met before eviction, such as memory.available=1m30s
    #[arg(long, value_name = "DURATIONS", value_delimiter = ',', value_parser = settings::list_item(settings::parse_grace_period))]
    eviction_soft_grace_period: Vec<Option<(Signal, Duration)>>,
    /// Maximum termination grace period in seconds for soft evictions; -1 uses the pod's own value
    #[arg(long, value_name = "SECONDS", default_value_t = 0, allow_negative_numbers = true)]
    eviction_max_pod_grace_period: i32,
    /// Minimum amount to reclaim beyond a threshold during eviction, such as nodefs.available=500Mi
    #[arg(long, value_name = "AMOUNTS", value_delimiter = ',', value_parser = settings::list_item(settings::parse_minimum_reclaim))]
    eviction_minimum_reclaim: Vec<Option<(Signal, Amount)>>,
    /// Time before a pressure condition is cleared
    #[arg(long, value_name = "DURATION", default_value = "5m", value_parser = settings::parse_duration)]
    eviction_pressure_transition_period: Duration,
    /// Disk usage percentage at which image garbage collection starts [default: 85; with neither threshold set, only if
    /// less than 5Gi is free]
    #[arg(long, value_name = "PERCENT", value_parser = clap::value_parser!(u8).range(1..=100))]
    image_gc_high_threshold: Option<u8>,
    /// Disk usage percentage at which image garbage collection stops [default: 80; with neither threshold set, also
    /// once 8Gi is free]
    #[arg(long, value_name = "PERCENT", value_parser = clap::value_parser!(u8).range(0..100))]
    image_gc_low_threshold: Option<u8>,
    /// Minimum age of an unused image before it is garbage collected
    #[arg(long, value_name = "DURATION", default_value = "2m", value_parser = settings::parse_duration)]
    minimum_image_ttl_duration: Duration,
    /// Maximum size of a container log file before it is rotated
    #[arg(long, value_name = "QUANTITY", default_value = "10Mi", value_parser = parse_size)]
    container_log_max_size: u64,
    /// Maximum number of log files per container
    #[arg(long, value_name = "N", default_value_t = 5, value_parser = clap::value_parser!(u32).range(2..))]
    container_log_max_files: u32,
    /// Disk space for the logs of deleted pods and of old container attempts; 0 keeps none
    #[arg(long, value_name = "QUANTITY", default_value = "1Gi", value_parser = parse_archive_size)]
    log_archive_size: u64,
    /// Maximum size of the node's metrics history on disk; 0 records none
    #[arg(long, value_name = "QUANTITY", default_value = "64Mi", value_parser = parse_metrics_history_size)]
    metrics_history_size: u64,
}

/// Values of `--cpu-manager-policy`.
#[derive(Clone, Copy, Debug, Default, clap::ValueEnum)]
enum CpuManagerPolicy {
    #[default]
    None,
    Static,
}

/// Values of `--memory-reservation-policy`, spelled as in the kubelet configuration.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, clap::ValueEnum)]
enum MemoryReservationPolicy {
    #[default]
    #[value(name = "None")]
    None,
    #[value(name = "TieredReservation")]
    Tiered,
}

fn factor(text: &str) -> Result<f64, String> {
    let factor = text.parse().ok().filter(|factor| *factor > 0.0 && *factor <= 1.0);
    factor.ok_or_else(|| "it must be more than 0 and at most 1".to_owned())
}

pub(super) fn parse_size(text: &str) -> Result<u64, String> {
    // With a smaller limit, every long log line would start a new file.
    const MIN_BYTES: u64 = 64 << 10;
    let size: Quantity = text.parse().map_err(|error: corten_api::quantity::ParseQuantityError| error.to_string())?;
    let size = u64::try_from(size.units()).ok().filter(|size| *size >= MIN_BYTES);
    size.ok_or_else(|| format!("it must be at least {}Ki", MIN_BYTES >> 10))
}

fn parse_metrics_history_size(text: &str) -> Result<u64, String> {
    const MIN_BYTES: u64 = 1 << 20;
    let size: Quantity = text.parse().map_err(|error: corten_api::quantity::ParseQuantityError| error.to_string())?;
    let size = u64::try_from(size.units()).ok().filter(|size| *size == 0 || *size >= MIN_BYTES);
    size.ok_or_else(|| format!("it must be 0 or at least {}Mi", MIN_BYTES >> 20))
}

fn parse_archive_size(text: &str) -> Result<u64, String> {
    if text == "0" { Ok(0) } else { parse_size(text).map_err(|why| format!("{why}; 0 disables the archive")) }
}

impl NodeArguments {
    /// Builds the node settings. `mask_size` is the prefix length of the node's pod CIDR.
    pub(super) fn settings(&self, mask_size: u8) -> anyhow::Result<NodeSettings> {
        let addresses = (1_u32 << (32 - mask_size)) - RESERVED_ADDRESSES;
        if let Some(requested) = self.max_pods.filter(|requested| *requested > addresses) {
            bail!(
                "--max-pods {requested}: with --node-cidr-mask-size {mask_size} a node has {addresses} addresses for pods"
            );
        }
        let soft: Vec<Threshold> = self.eviction_soft.iter().copied().flatten().collect();
        let graces = self.eviction_soft_grace_period.iter().copied().flatten().collect();
        let grace = u64::try_from(self.eviction_max_pod_grace_period).ok();
        let defaults = NodeSettings::default();
        let images = ImageGcPolicy { min_age: self.minimum_image_ttl_duration, ..ImageGcPolicy::default() };
        let settings = NodeSettings {
            max_pods: self.max_pods.unwrap_or(defaults.max_pods.min(addresses)),
            pod_max_pids: Some(self.pod_max_pids).filter(|limit| *limit > 0),
            kube_reserved: self.kube_reserved.iter().flatten().cloned().collect(),
            system_reserved: self.system_reserved.iter().flatten().cloned().collect(),
            reserved_cpus: self.reserved_cpus.clone(),
            cpu_policy: match self.cpu_manager_policy {
                CpuManagerPolicy::None => CpuPolicy::None,
                CpuManagerPolicy::Static => CpuPolicy::Static,
            },
            memory_qos: MemoryQos {
                throttling: self.memory_throttling_factor,
                reserve: self.memory_reservation_policy == MemoryReservationPolicy::Tiered,
            },
            eviction: Eviction {
                hard: match &self.eviction_hard {
                    Some(hard) => hard.iter().copied().flatten().collect(),
                    None => defaults.eviction.hard,
                },
                soft: settings::soft_thresholds(&soft, &graces).map_err(anyhow::Error::msg)?,
                max_pod_grace: grace.map(Duration::from_secs),
                minimum_reclaim: self.eviction_minimum_reclaim.iter().copied().flatten().collect(),
                transition: self.eviction_pressure_transition_period,
            },
            images: images.with_thresholds(self.image_gc_high_threshold, self.image_gc_low_threshold),
            log_archive_size: self.log_archive_size,
            metrics_history_bytes: self.metrics_history_size,
        };
        settings.check().map_err(anyhow::Error::msg)?;
        Ok(settings)
    }

    pub(super) fn logs(&self) -> LogLimits {
        LogLimits { size: self.container_log_max_size, files: self.container_log_max_files.into() }
    }
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;

    #[derive(Parser)]
    struct Cli {
        #[command(flatten)]
        node: NodeArguments,
    }

    fn settings(words: &str) -> Result<NodeSettings, String> {
        let words = std::iter::once("corten").chain(words.split_whitespace());
        let cli = Cli::try_parse_from(words).map_err(|error| error.to_string())?;
        cli.node.settings(24).map_err(|error| error.to_string())
    }

    #[test]
    fn defaults_match_the_node_settings() {
        assert_eq!(settings(""), Ok(NodeSettings::default()));
        let cli = Cli::try_parse_from(["corten"]).expect("no option is required");
        assert_eq!(cli.node.logs(), LogLimits::default());
    }

    #[test]
    fn errors_name_the_invalid_option() {
        for (words, expected) in [
            ("--eviction-hard memory<1Gi", "memory.available, nodefs.available"),
            ("--eviction-soft memory.available<1Gi", "--eviction-soft-grace-period"),
            ("--kube-reserved gpu=1", "\"gpu\" cannot be reserved"),
            ("--cpu-manager-policy static", "--reserved-cpus"),
            ("--reserved-cpus 3-1", "\"3-1\" is not a CPU number"),
            ("--container-log-max-size 1", "at least 64Ki"),
            ("--container-log-max-files 1", "1 is not in 2.."),
            ("--metrics-history-size 64", "0 or at least 1Mi"),
            ("--log-archive-size 500", "0 disables the archive"),
            ("--max-pods 300", "253 addresses for pods"),
            ("--memory-throttling-factor 1.1", "at most 1"),
        ] {
            let error = settings(words).expect_err("it is wrong");
            assert!(error.contains(expected), "{words}: {error}");
        }
        let fine = "--eviction-hard memory.available<1Gi,nodefs.available<15% --eviction-soft memory.available<2Gi \
                    --eviction-soft-grace-period memory.available=1m30s --cpu-manager-policy static --kube-reserved cpu=1";
        let fine = settings(fine).expect("it is right");
        assert_eq!((fine.eviction.hard.len(), fine.eviction.soft.len()), (2, 1));
    }

    #[test]
    fn common_kubelet_options_are_accepted() {
        let empty = Cli::try_parse_from(["corten", "--eviction-hard", "", "--kube-reserved", ""]).expect("it is right");
        let empty = empty.node.settings(26).expect("it is right");
        assert_eq!(empty.max_pods, 61);
        assert!(empty.eviction.hard.is_empty() && empty.kube_reserved.is_empty());
        let off = "--eviction-hard imagefs.available<0%,nodefs.available<100%,memory.available<1Gi, \
                   --eviction-minimum-reclaim nodefs.available=0,imagefs.available=2Gi \
                   --eviction-max-pod-grace-period -1 --eviction-pressure-transition-period 0 --pod-max-pids 1000 \
                   --system-reserved pid=100 --memory-throttling-factor 0.9 --memory-reservation-policy TieredReservation";
        let off = settings(off).expect("it is right");
        assert_eq!(off.memory_qos, MemoryQos { throttling: Some(0.9), reserve: true });
        assert_eq!((off.eviction.hard.len(), off.eviction.minimum_reclaim.len()), (1, 2));
        assert_eq!((off.eviction.max_pod_grace, off.eviction.transition), (None, Duration::ZERO));
        assert_eq!((off.pod_max_pids, off.system_reserved.len()), (Some(1000), 1));
    }
}
