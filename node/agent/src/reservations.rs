//! Applies the reservations of a node's settings to its machine. Pure.

use corten_api::quantity::Quantity;
use corten_node_settings::{NodeSettings, Resource};

use crate::allocatable::Allocatable;
use crate::machine::Machine;
use crate::ports::Resources;
use crate::resources::shares;

const GIB: f64 = (1_u64 << 30) as f64;

/// Computes node allocatable: capacity minus reservations and hard eviction thresholds.
pub(crate) fn allocatable(settings: &NodeSettings, machine: &Machine) -> Allocatable {
    let hard_threshold = |resource, size: i64| {
        let size = u64::try_from(size).unwrap_or(0);
        let hard = settings
            .eviction
            .hard
            .iter()
            .filter(|threshold| threshold.signal.resource == resource)
            .map(|threshold| threshold.min_available.resolve(size));
        i64::try_from(hard.max().unwrap_or(0)).unwrap_or(i64::MAX)
    };
    let remaining =
        |size: i64, name, threshold: i64| (size - settings.reserved(name).units()).saturating_sub(threshold).max(0);
    // Memory preallocated as huge pages cannot satisfy memory requests.
    let memory = machine.memory - machine.huge_pages.values().sum::<i64>();
    Allocatable {
        pods: settings.max_pods.into(),
        cpu_millis: (machine.cpus * 1000 - settings.reserved("cpu").millis()).max(0),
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
#[must_use]
pub fn pod_limits(settings: &NodeSettings, machine: &Machine) -> Resources {
    let remaining = |name: &str, size: i64| {
        let reserved = settings.reserved(name);
        (size > 0 && !reserved.is_zero()).then(|| size - reserved.units())
    };
    let Allocatable { cpu_millis, .. } = allocatable(settings, machine);
    Resources {
        cpu_shares: (!settings.reserved("cpu").is_zero()).then(|| shares(cpu_millis)),
        memory_limit: remaining("memory", machine.memory - machine.huge_pages.values().sum::<i64>()),
        pids_limit: remaining("pid", machine.processes),
        ..Resources::default()
    }
}

/// Checks that the reservations are smaller than the machine's capacity.
///
/// # Errors
/// A message that names the resource or CPU that the machine lacks.
pub fn check_capacity(settings: &NodeSettings, machine: &Machine) -> Result<(), String> {
    let missing = settings.reserved_cpus.0.iter().find(|id| !machine.processors.iter().any(|cpu| cpu.id == **id));
    if let Some(id) = missing.filter(|_| !machine.processors.is_empty()) {
        return Err(format!("--reserved-cpus {}: this machine has no CPU {id}", settings.reserved_cpus));
    }
    let capacity = [
        ("cpu", machine.cpus),
        ("memory", machine.memory),
        ("ephemeral-storage", machine.storage),
        ("pid", machine.processes),
    ];
    for (name, size) in capacity {
        let reserved = settings.reserved(name);
        if size > 0 && reserved >= Quantity::from_units(size) {
            let size = if size < 1 << 30 { size.to_string() } else { format!("{:.1}Gi", size as f64 / GIB) };
            return Err(format!(
                "--system-reserved and --kube-reserved reserve {name}={reserved}, but this machine has {size}: nothing is left for pods"
            ));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use corten_node_settings::parse_reservation;

    use super::*;

    #[test]
    fn allocatable_excludes_reservations_and_hard_thresholds() {
        let machine = Machine { cpus: 4, memory: 8 << 30, storage: 10 << 30, ..Machine::default() };
        let plain = allocatable(&NodeSettings::default(), &machine);
        assert_eq!((plain.cpu_millis, plain.memory_bytes), (4000, (8 << 30) - (100 << 20)));
        assert_eq!(plain.ephemeral_bytes, (10 << 30) - (1 << 30));
        let kube_reserved = [parse_reservation("cpu=200m"), parse_reservation("memory=1Gi")].map(Result::unwrap).into();
        let system_reserved = [parse_reservation("memory=1Gi")].map(Result::unwrap).into();
        let mut settings = NodeSettings { kube_reserved, system_reserved, ..NodeSettings::default() };
        let less = allocatable(&settings, &machine);
        assert_eq!((less.cpu_millis, less.memory_bytes), (3800, (6 << 30) - (100 << 20)));
        settings.reserved_cpus = "0-1".parse().expect("a set");
        assert_eq!(allocatable(&settings, &machine).cpu_millis, 2000, "reserved CPUs override the quantities");
        let huge_pages = [("2Mi".to_owned(), 1 << 30)].into();
        let other = allocatable(&settings, &Machine { huge_pages, ..machine });
        assert_eq!((other.memory_bytes, other.huge_pages["2Mi"]), ((5 << 30) - (100 << 20), 1 << 30));
    }

    #[test]
    fn pod_cgroup_limits_enforce_reservations() {
        let machine = Machine { cpus: 4, memory: 8 << 30, processes: 1000, ..Machine::default() };
        assert_eq!(pod_limits(&NodeSettings::default(), &machine), Resources::default());
        let system_reserved =
            [parse_reservation("cpu=1"), parse_reservation("memory=1Gi"), parse_reservation("pid=100")]
                .map(Result::unwrap)
                .into();
        let limits = pod_limits(&NodeSettings { system_reserved, ..NodeSettings::default() }, &machine);
        let Resources { cpu_shares, memory_limit, pids_limit, .. } = limits;
        assert_eq!((cpu_shares, memory_limit, pids_limit), (Some(3072), Some(7 << 30), Some(900)));
        let reserving = |text: &str| {
            let system_reserved = [parse_reservation(text).expect("an amount")].into();
            check_capacity(&NodeSettings { system_reserved, ..NodeSettings::default() }, &machine)
        };
        assert_eq!(reserving("memory=7Gi"), Ok(()));
        assert!(reserving("memory=8Gi").is_err_and(|why| why.contains("memory=8Gi, but this machine has 8.0Gi")));
    }
}
