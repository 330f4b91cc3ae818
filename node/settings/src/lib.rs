//! Node resource settings: reservations, limits, CPU policy, eviction and image garbage collection.
//!
//! Names and syntax follow the kubelet's flags as of Kubernetes v1.36; docs/operations/node-resources.md lists the differences.

mod cpu_set;
mod eviction;

use std::collections::BTreeMap;
use std::str::FromStr;

use corten_api::quantity::Quantity;

pub use cpu_set::CpuSet;
pub use eviction::{
    Amount, Eviction, ImageGcPolicy, Resource, Signal, Threshold, parse_grace_period, parse_minimum_reclaim,
    parse_threshold, soft_thresholds,
};

/// Returns the number of pod addresses in a pod CIDR: all but those of the network, the gateway and broadcasts.
#[must_use]
pub fn pod_addresses(prefix_length: u8) -> u32 {
    u32::MAX.checked_shr(prefix_length.into()).unwrap_or(0).saturating_sub(2)
}

/// Resource settings of a node.
#[derive(Clone, Debug, PartialEq)]
pub struct NodeSettings {
    /// Maximum number of pods. The node's pod CIDR may allow fewer.
    pub max_pods: u32,
    /// Maximum number of processes and threads per pod.
    pub pod_max_pids: Option<i64>,
    /// Resources reserved for Kubernetes components.
    pub kube_reserved: Reserved,
    /// Resources reserved for other system processes.
    pub system_reserved: Reserved,
    /// CPUs that are never assigned exclusively to a container. Overrides other CPU reservations.
    pub reserved_cpus: CpuSet,
    /// CPU manager policy.
    pub cpu_policy: CpuPolicy,
    /// Memory QoS: kernel memory controls that apply below the limit.
    pub memory_qos: MemoryQos,
    /// Node-pressure eviction settings.
    pub eviction: Eviction,
    /// Image garbage collection settings.
    pub images: ImageGcPolicy,
    /// Bytes kept of the logs of deleted pods and old attempts; 0 keeps none.
    pub log_archive_size: u64,
    /// Maximum size of the metrics history on disk; 0 records none.
    pub metrics_history_bytes: u64,
}

/// CPU manager policy, which applies to containers of Guaranteed pods with integer CPU requests.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum CpuPolicy {
    /// All containers share all CPUs.
    #[default]
    None,
    /// Such containers get exclusive CPUs.
    Static,
}

/// Memory QoS settings.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct MemoryQos {
    /// Throttling factor from 0 to 1: where `memory.high` lies between request and limit. `None` disables throttling.
    pub throttling: Option<f64>,
    /// Whether requested memory is protected from reclaim.
    pub reserve: bool,
}

impl Default for NodeSettings {
    fn default() -> Self {
        Self {
            max_pods: 110,
            pod_max_pids: None,
            kube_reserved: Reserved::default(),
            system_reserved: Reserved::default(),
            reserved_cpus: CpuSet::default(),
            cpu_policy: CpuPolicy::default(),
            memory_qos: MemoryQos::default(),
            eviction: Eviction::default(),
            images: ImageGcPolicy::default(),
            log_archive_size: 1 << 30,
            metrics_history_bytes: 64 << 20,
        }
    }
}

/// Reserved quantities by resource name.
pub type Reserved = BTreeMap<String, Quantity>;

/// Resources that can be reserved.
const RESERVABLE: [&str; 4] = ["cpu", "memory", "ephemeral-storage", "pid"];

impl NodeSettings {
    /// Returns the total reserved quantity of a resource.
    #[must_use]
    pub fn reserved(&self, name: &str) -> Quantity {
        if name == "cpu" && !self.reserved_cpus.0.is_empty() {
            return Quantity::from_units(i64::try_from(self.reserved_cpus.0.len()).unwrap_or(i64::MAX));
        }
        [&self.kube_reserved, &self.system_reserved]
            .into_iter()
            .filter_map(|reservation| reservation.get(name))
            .copied()
            .sum()
    }

    /// Checks that the settings are consistent with each other.
    ///
    /// # Errors
    /// A message that names the conflicting flags.
    pub fn check(&self) -> Result<(), String> {
        self.check_cpu_policy()?;
        self.images.check()
    }

    /// Validates that the static policy has reserved CPUs, so that the shared pool is never empty.
    fn check_cpu_policy(&self) -> Result<(), String> {
        let has_reserved = self.reserved("cpu") > Quantity::ZERO || !self.reserved_cpus.0.is_empty();
        if self.cpu_policy == CpuPolicy::Static && !has_reserved {
            return Err("the static CPU manager policy requires reserved CPUs: set --reserved-cpus, or reserve \
                        cpu in --kube-reserved or --system-reserved"
                .to_owned());
        }
        Ok(())
    }
}

/// Parses a reservation such as `memory=500Mi`.
///
/// # Errors
/// If the syntax, resource name or quantity is invalid.
pub fn parse_reservation(text: &str) -> Result<(String, Quantity), String> {
    let (name, amount) = text.split_once('=').ok_or("expected RESOURCE=QUANTITY, such as memory=500Mi")?;
    let name = name.trim();
    if !RESERVABLE.contains(&name) {
        return Err(format!("{name:?} cannot be reserved; supported resources: {}", RESERVABLE.join(", ")));
    }
    let amount = Quantity::from_str(amount.trim()).map_err(|error| error.to_string())?;
    if amount.is_negative() {
        return Err(format!("{amount} must not be negative"));
    }
    Ok((name.to_owned(), amount))
}

/// Wraps a parser for the items of a list flag. As upstream, `""` is an empty list.
pub fn list_item<T: 'static>(
    parse: fn(&str) -> Result<T, String>,
) -> impl Fn(&str) -> Result<Option<T>, String> + Clone + Send + Sync {
    move |text: &str| if text.trim().is_empty() { Ok(None) } else { parse(text).map(Some) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reservations_are_parsed() {
        let cpu = (String::from("cpu"), Quantity::from_millis(200));
        assert_eq!(parse_reservation("cpu=200m"), Ok(cpu));
        for (text, expected) in [
            ("", "such as"),
            ("memory", "such as"),
            ("gpu=1", "cannot be reserved"),
            ("memory=much", "quantities"),
            ("memory=-1", "must not be negative"),
        ] {
            let message = parse_reservation(text).expect_err("it is wrong");
            assert!(message.contains(expected), "{text:?}: {message}");
        }
    }

    #[test]
    fn a_list_may_be_empty() {
        let parts =
            |text: &str| -> Result<Vec<_>, String> { text.split(',').map(list_item(parse_reservation)).collect() };
        assert_eq!(parts(""), Ok(vec![None]));
        assert!(parts("cpu=1,,").is_ok_and(|all| all.into_iter().flatten().count() == 1));
        assert!(parts("cpu").is_err());
    }

    #[test]
    fn static_policy_requires_a_cpu_reservation() {
        let mut settings = NodeSettings { cpu_policy: CpuPolicy::Static, ..NodeSettings::default() };
        assert!(settings.check().is_err_and(|why| why.contains("--reserved-cpus")));
        settings.reserved_cpus = "0".parse().expect("a set");
        assert_eq!(settings.check(), Ok(()));
    }
}
