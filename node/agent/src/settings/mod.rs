//! Node resource settings: reservations, limits, CPU policy, eviction and image garbage collection.
//!
//! Names and syntax follow the kubelet's flags as of Kubernetes v1.36; docs/operations/node-resources.md lists the differences.

mod eviction;

use std::collections::BTreeMap;
use std::str::FromStr;
use std::time::Duration;

use corten_api::quantity::Quantity;

use crate::allocatable::Allocatable;
pub use crate::cpu_set::CpuSet;
use crate::machine::Machine;
pub use crate::memory_qos::MemoryQos;
use crate::ports::Resources;
use crate::resources::shares;
pub(crate) use eviction::Resource;
pub use eviction::{
    Amount, Eviction, ImageGcPolicy, Signal, Threshold, parse_grace_period, parse_minimum_reclaim, parse_threshold,
    soft_thresholds,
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
    pub(crate) fn reserved(&self, name: &str) -> Quantity {
        if name == "cpu" && !self.reserved_cpus.0.is_empty() {
            return Quantity::from_units(i64::try_from(self.reserved_cpus.0.len()).unwrap_or(i64::MAX));
        }
        [&self.kube_reserved, &self.system_reserved]
            .into_iter()
            .filter_map(|reservation| reservation.get(name))
            .copied()
            .sum()
    }

    /// Computes node allocatable: capacity minus reservations and hard eviction thresholds.
    pub(crate) fn allocatable(&self, machine: &Machine) -> Allocatable {
        let hard_threshold = |resource, size: i64| {
            let size = u64::try_from(size).unwrap_or(0);
            let hard = self
                .eviction
                .hard
                .iter()
                .filter(|threshold| threshold.signal.resource == resource)
                .map(|threshold| threshold.min_available.resolve(size));
            i64::try_from(hard.max().unwrap_or(0)).unwrap_or(i64::MAX)
        };
        let remaining =
            |size: i64, name, threshold: i64| (size - self.reserved(name).units()).saturating_sub(threshold).max(0);
        // Memory preallocated as huge pages cannot satisfy memory requests.
        let memory = machine.memory - machine.huge_pages.values().sum::<i64>();
        Allocatable {
            pods: self.max_pods.into(),
            cpu_millis: (machine.cpus * 1000 - self.reserved("cpu").millis()).max(0),
            memory_bytes: remaining(memory, "memory", hard_threshold(Resource::Memory, machine.memory)),
            ephemeral_bytes: remaining(
                machine.storage,
                "ephemeral-storage",
                hard_threshold(Resource::Disk, machine.storage),
            ),
            huge_pages: machine.huge_pages.clone(),
        }
    }

    /// Returns the cgroup limits for all pods together, which enforce the reservations. Resources without a reservation
    /// are unlimited.
    pub fn limits(&self, machine: &Machine) -> Resources {
        let remaining = |name: &str, size: i64| {
            let reserved = self.reserved(name);
            (size > 0 && !reserved.is_zero()).then(|| size - reserved.units())
        };
        let Allocatable { cpu_millis, .. } = self.allocatable(machine);
        Resources {
            cpu_shares: (!self.reserved("cpu").is_zero()).then(|| shares(cpu_millis)),
            memory_limit: remaining("memory", machine.memory - machine.huge_pages.values().sum::<i64>()),
            pids_limit: remaining("pid", machine.processes),
            ..Resources::default()
        }
    }

    /// Checks that the reservations are smaller than the machine's capacity.
    ///
    /// # Errors
    /// A message that names the resource or CPU that the machine lacks.
    pub fn check_capacity(&self, machine: &Machine) -> Result<(), String> {
        let missing = self.reserved_cpus.0.iter().find(|id| !machine.processors.iter().any(|cpu| cpu.id == **id));
        if let Some(id) = missing.filter(|_| !machine.processors.is_empty()) {
            return Err(format!("--reserved-cpus {}: this machine has no CPU {id}", self.reserved_cpus));
        }
        let capacity = [
            ("cpu", machine.cpus),
            ("memory", machine.memory),
            ("ephemeral-storage", machine.storage),
            ("pid", machine.processes),
        ];
        for (name, size) in capacity {
            let reserved = self.reserved(name);
            if size > 0 && reserved >= Quantity::from_units(size) {
                let size = if size < 1 << 30 { size.to_string() } else { format!("{:.1}Gi", size as f64 / GIB) };
                return Err(format!(
                    "--system-reserved and --kube-reserved reserve {name}={reserved}, but this machine has {size}: nothing is left for pods"
                ));
            }
        }
        Ok(())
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

const GIB: f64 = (1_u64 << 30) as f64;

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

/// Parses a Go duration such as `1m30s`.
///
/// # Errors
/// If the text is not a non-negative duration.
pub fn parse_duration(text: &str) -> Result<Duration, String> {
    let parsed = corten_base::duration::parse_lenient(text.trim()).and_then(|signed| Duration::try_from(signed).ok());
    parsed.ok_or_else(|| format!("invalid duration {text:?}: expected a value such as 1m30s"))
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
    fn durations_use_go_syntax() {
        assert_eq!(parse_duration("1m30s"), Ok(Duration::from_secs(90)));
        assert_eq!(parse_duration("5m0s"), Ok(Duration::from_secs(300)));
        assert_eq!(parse_duration("250ms"), Ok(Duration::from_millis(250)));
        assert_eq!(parse_duration("0"), Ok(Duration::ZERO));
        for wrong in ["", "5", "-1s", "soon"] {
            assert!(parse_duration(wrong).is_err(), "{wrong:?}");
        }
    }

    #[test]
    fn allocatable_excludes_reservations_and_hard_thresholds() {
        let machine = Machine { cpus: 4, memory: 8 << 30, storage: 10 << 30, ..Machine::default() };
        let plain = NodeSettings::default().allocatable(&machine);
        assert_eq!((plain.cpu_millis, plain.memory_bytes), (4000, (8 << 30) - (100 << 20)));
        assert_eq!(plain.ephemeral_bytes, (10 << 30) - (1 << 30));
        let kube_reserved = [parse_reservation("cpu=200m"), parse_reservation("memory=1Gi")].map(Result::unwrap).into();
        let system_reserved = [parse_reservation("memory=1Gi")].map(Result::unwrap).into();
        let mut settings = NodeSettings { kube_reserved, system_reserved, ..NodeSettings::default() };
        let less = settings.allocatable(&machine);
        assert_eq!((less.cpu_millis, less.memory_bytes), (3800, (6 << 30) - (100 << 20)));
        settings.reserved_cpus = "0-1".parse().expect("a set");
        assert_eq!(settings.allocatable(&machine).cpu_millis, 2000, "reserved CPUs override the quantities");
        let huge_pages = [("2Mi".to_owned(), 1 << 30)].into();
        let other = settings.allocatable(&Machine { huge_pages, ..machine });
        assert_eq!((other.memory_bytes, other.huge_pages["2Mi"]), ((5 << 30) - (100 << 20), 1 << 30));
    }

    #[test]
    fn pod_cgroup_limits_enforce_reservations() {
        let machine = Machine { cpus: 4, memory: 8 << 30, processes: 1000, ..Machine::default() };
        assert_eq!(NodeSettings::default().limits(&machine), Resources::default());
        let system_reserved =
            [parse_reservation("cpu=1"), parse_reservation("memory=1Gi"), parse_reservation("pid=100")]
                .map(Result::unwrap)
                .into();
        let limits = NodeSettings { system_reserved, ..NodeSettings::default() }.limits(&machine);
        let Resources { cpu_shares, memory_limit, pids_limit, .. } = limits;
        assert_eq!((cpu_shares, memory_limit, pids_limit), (Some(3072), Some(7 << 30), Some(900)));
        let reserving = |text: &str| {
            let system_reserved = [parse_reservation(text).expect("an amount")].into();
            NodeSettings { system_reserved, ..NodeSettings::default() }.check_capacity(&machine)
        };
        assert_eq!(reserving("memory=7Gi"), Ok(()));
        assert!(reserving("memory=8Gi").is_err_and(|why| why.contains("memory=8Gi, but this machine has 8.0Gi")));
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
