//! Node-side pod admission. A pod that sets `spec.nodeName` bypasses the scheduler, so the node checks it too.
//!
//! Behaviour and messages: `Admit` of pkg/kubelet/eviction, the sysctl allowlist, and the predicates NodePorts and
//! NodeResourcesFit of pkg/kubelet/lifecycle of Kubernetes v1.36. A rejected pod fails; its controller creates a
//! replacement.

use std::collections::BTreeMap;
use std::fmt;
use std::net::IpAddr;
use std::sync::Arc;

use corten_api::api::core::v1::{Pod, Taint};
use corten_api::placement::tolerates;
use corten_api::pod_options::{self, PodOptions};
use corten_api::well_known::MEMORY_PRESSURE_TAINT;

use crate::allocatable::Allocatable;
use crate::api_pod::containers;
use crate::eviction::{Pressure, is_critical};
use crate::node_info::NodeInfo;
use crate::ports::{AppArmor, HostPort};
use crate::resources::{HUGE_PAGES, qos, requested};
use crate::security::app_armor;
use crate::sysctls;

/// Why a pod is rejected: a well-known reason and a message.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Rejection {
    pub(crate) reason: String,
    pub(crate) message: String,
}

/// A host port that a pod uses.
#[derive(Debug, PartialEq, Eq)]
struct Port<'a> {
    protocol: &'a str,
    address: &'a str,
    number: i32,
}

impl Port<'_> {
    fn conflicts_with(&self, other: &Port<'_>) -> bool {
        let is_any = |port: &Port<'_>| ["", "0.0.0.0", "::"].contains(&port.address);
        let address = self.address == other.address || is_any(self) || is_any(other);
        address && self.protocol == other.protocol && self.number == other.number
    }
}

/// Returns a pod's host ports, each with its container port.
fn ports(pod: &Pod) -> impl Iterator<Item = (Port<'_>, i32)> {
    let spec = pod.spec.iter();
    let containers = spec.flat_map(|spec| spec.containers.iter().chain(spec.init_containers.iter().flatten()));
    let ports = containers.flat_map(|container| container.ports.iter().flatten());
    ports.filter_map(|port| {
        let number = port.host_port.filter(|&number| number > 0)?;
        let address = port.host_ip.as_deref().unwrap_or_default();
        let protocol = port.protocol.as_deref().unwrap_or("TCP");
        Some((Port { protocol, address, number }, port.container_port))
    })
}

/// Returns the host port mappings for a pod that has its own network namespace.
pub(crate) fn host_ports(pod: &Pod) -> Vec<HostPort> {
    let number = |number: i32| u16::try_from(number).ok().filter(|number| *number > 0);
    let open = ports(pod).filter_map(|(port, target)| {
        // As for a socket, 0.0.0.0 stands for every IPv4 address, and :: for both families.
        let address =
            port.address.parse::<IpAddr>().ok().filter(|address| address.is_ipv4() || !address.is_unspecified());
        let (protocol, port) = (port.protocol.to_owned(), number(port.number)?);
        Some(HostPort { protocol, address, port, target: number(target)? })
    });
    open.collect()
}

/// The changing node state that admission depends on.
#[derive(Clone, Debug, Default)]
pub(crate) struct NodeState {
    /// The number of addresses in the node's pod CIDR, if it has one.
    pub(crate) pod_addresses: Option<u32>,
    /// Resource pressure conditions.
    pub(crate) pressure: Pressure,
    /// Extended resources that others added to the node status.
    pub(crate) extended: BTreeMap<String, i64>,
}

/// An insufficient resource. CPU is in millicores, memory in bytes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Shortage {
    pub(crate) resource: String,
    pub(crate) requested: i64,
    pub(crate) used: i64,
    pub(crate) capacity: i64,
}

impl fmt::Display for Shortage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { resource, requested, used, capacity } = self;
        write!(
            f,
            "Node didn't have enough resource: {resource}, requested: {requested}, used: {used}, capacity: {capacity}"
        )
    }
}

/// Returns the CPU and memory requests of a pod that do not fit beside the other pods.
pub(crate) fn shortage(pod: &Pod, others: &[Arc<Pod>], node: &Allocatable) -> Vec<Shortage> {
    let amounts = [("cpu", node.cpu_millis), ("memory", node.memory_bytes)];
    amounts.into_iter().filter_map(|(resource, capacity)| shortage_of(resource, pod, others, capacity)).collect()
}

fn shortage_of(resource: &str, pod: &Pod, others: &[Arc<Pod>], capacity: i64) -> Option<Shortage> {
    let request_of = |pod: &Pod| match resource {
        "pods" => 1,
        "cpu" => requested(pod, resource).millis(),
        _ => requested(pod, resource).units(),
    };
    let requested = request_of(pod);
    if requested <= 0 {
        return None;
    }
    let used = others.iter().map(|other| request_of(other)).fold(0, i64::saturating_add);
    let is_short = requested.saturating_add(used) > capacity;
    is_short.then(|| Shortage { resource: resource.to_owned(), requested, used, capacity })
}

/// Returns the first request that does not fit. Resources that the node does not advertise here are checked elsewhere.
fn first_shortage(pod: &Pod, others: &[Arc<Pod>], node: &Allocatable, state: &NodeState) -> Option<Shortage> {
    let capacity = |resource: &str| match resource {
        "pods" => Some(node.pods.min(state.pod_addresses.map_or(i64::MAX, i64::from))),
        "cpu" => Some(node.cpu_millis),
        "memory" => Some(node.memory_bytes),
        "ephemeral-storage" => Some(node.ephemeral_bytes),
        _ => match resource.strip_prefix(HUGE_PAGES) {
            Some(size) => Some(node.huge_pages.get(size).copied().unwrap_or(0)),
            None => state.extended.get(resource).copied(),
        },
    };
    let parts = pod.spec.iter().flat_map(|spec| {
        let containers = spec.init_containers.iter().flatten().chain(&spec.containers);
        containers.filter_map(|container| container.resources.as_ref()).chain(&spec.resources)
    });
    let named = parts.filter_map(|part| part.requests.as_ref()).flat_map(BTreeMap::keys).map(String::as_str);
    let mut all = ["pods", "cpu", "memory", "ephemeral-storage"].into_iter().chain(named);
    all.find_map(|resource| shortage_of(resource, pod, others, capacity(resource)?))
}

/// Rejects a pod under node pressure. Memory pressure rejects only BestEffort pods without a toleration; disk and PID
/// pressure reject all non-critical pods.
fn under_pressure(pod: &Pod, pressure: Pressure) -> Option<Rejection> {
    let Pressure { memory, disk, processes } = pressure;
    if pressure == Pressure::default() || is_critical(pod) {
        return None;
    }
    if !disk && !processes {
        let (key, effect) = (MEMORY_PRESSURE_TAINT.to_owned(), "NoSchedule".to_owned());
        let tolerations = pod.spec.as_ref().and_then(|spec| spec.tolerations.as_deref()).unwrap_or_default();
        if qos(pod) != "BestEffort" || tolerates(tolerations, &Taint { key, effect, ..Taint::default() }) {
            return None;
        }
    }
    let all = [(memory, "MemoryPressure"), (disk, "DiskPressure"), (processes, "PIDPressure")];
    let conditions: Vec<&str> = all.into_iter().filter(|(is_true, _)| *is_true).map(|(_, name)| name).collect();
    let message = format!("The node had condition: [{}]. ", conditions.join(" "));
    Some(Rejection { reason: "Evicted".to_owned(), message })
}

/// Rejects a pod that names an AppArmor profile on a host without AppArmor.
fn without_app_armor(pod: &Pod, node: &NodeInfo) -> Option<Rejection> {
    let spec = pod.spec.as_ref().filter(|_| !node.app_armor)?;
    containers(spec).find(|(_, container)| matches!(app_armor(pod, container), AppArmor::Profile(_)))?;
    let message = "Cannot enforce AppArmor: AppArmor is not enabled on the host".to_owned();
    Some(Rejection { reason: "AppArmor".to_owned(), message })
}

fn forbidden_sysctl(pod: &Pod, node: &NodeInfo) -> Option<Rejection> {
    let message = sysctls::violation(pod, &node.unsafe_sysctls)?;
    Some(Rejection { reason: "SysctlForbidden".to_owned(), message })
}

/// Rejects a pod with options of a later release.
fn invalid_options(pod: &Pod) -> Option<Rejection> {
    let message = format!("{}: {}", pod_options::ANNOTATION, PodOptions::try_of(pod).err()?);
    Some(Rejection { reason: "InvalidPodOptions".to_owned(), message })
}

/// Rejects a pod for another operating system.
fn unsupported_os(pod: &Pod) -> Option<Rejection> {
    pod.spec.as_ref()?.os.as_ref().filter(|os| os.name != "linux")?;
    let message = "Failed to admit pod as the OS field doesn't match node OS".to_owned();
    Some(Rejection { reason: "PodOSNotSupported".to_owned(), message })
}

/// Runs admission for a pod that has not started here. `others` are the admitted, non-terminal pods.
pub(crate) fn rejection(pod: &Pod, others: &[Arc<Pod>], node: &NodeInfo, state: &NodeState) -> Option<Rejection> {
    let rejection = under_pressure(pod, state.pressure).or_else(|| without_app_armor(pod, node));
    let rejection = rejection.or_else(|| forbidden_sysctl(pod, node)).or_else(|| unsupported_os(pod));
    let rejection = rejection.or_else(|| invalid_options(pod));
    if rejection.is_some() {
        return rejection;
    }
    let taken = |port: &Port<'_>| others.iter().any(|other| ports(other).any(|(used, _)| used.conflicts_with(port)));
    if ports(pod).any(|(port, _)| taken(&port)) {
        let message =
            "Predicate NodePorts failed: node(s) didn't have free ports for the requested pod ports".to_owned();
        return Some(Rejection { reason: "NodePorts".to_owned(), message });
    }
    // Critical pods are always admitted; other pods are evicted if resources run out.
    let shortage = if is_critical(pod) { None } else { first_shortage(pod, others, &node.allocatable, state) }?;
    Some(Rejection { reason: format!("OutOf{}", shortage.resource), message: shortage.to_string() })
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn pod(port: Value) -> Pod {
        let container = json!({"name": "c", "ports": [port]});
        serde_json::from_value(json!({"metadata": {}, "spec": {"containers": [container]}})).expect("a pod")
    }

    #[test]
    fn conflicting_host_ports_are_rejected() {
        let other = [Arc::new(pod(json!({"containerPort": 80, "hostPort": 8080, "hostIP": "10.0.0.1"})))];
        let node = NodeInfo::example();
        for (port, refused) in [
            (json!({"containerPort": 80, "hostPort": 8080}), true),
            (json!({"containerPort": 80, "hostPort": 8080, "hostIP": "10.0.0.1"}), true),
            (json!({"containerPort": 80, "hostPort": 8080, "hostIP": "10.0.0.2"}), false),
            (json!({"containerPort": 80, "hostPort": 8080, "protocol": "UDP"}), false),
            (json!({"containerPort": 80, "hostPort": 8081}), false),
            (json!({"containerPort": 8080}), false),
        ] {
            assert_eq!(
                rejection(&pod(port.clone()), &other, &node, &NodeState::default()).is_some(),
                refused,
                "{port}"
            );
        }
        assert_eq!(
            rejection(&pod(json!({"containerPort": 80, "hostPort": 8080})), &[], &node, &NodeState::default()),
            None
        );
    }

    #[test]
    fn app_armor_profile_is_rejected_without_host_support() {
        let refused = |kind: &str, app_armor| {
            let profile = json!({"type": kind, "localhostProfile": "strict"});
            let container = json!({"name": "c", "securityContext": {"appArmorProfile": profile}});
            let node = NodeInfo { app_armor, ..NodeInfo::example() };
            let pod = crate::testing::pod(json!({"metadata": {}, "spec": {"containers": [container]}}));
            rejection(&pod, &[], &node, &NodeState::default()).map(|rejected| rejected.reason)
        };
        assert_eq!(refused("Localhost", false).as_deref(), Some("AppArmor"));
        assert_eq!((refused("Localhost", true), refused("RuntimeDefault", false)), (None, None));
    }

    #[test]
    fn pod_for_another_operating_system_is_rejected() {
        for (os, expected) in [("windows", Some("PodOSNotSupported")), ("linux", None)] {
            let pod = crate::testing::pod(json!({"metadata": {}, "spec": {"os": {"name": os}, "containers": []}}));
            let rejected = rejection(&pod, &[], &NodeInfo::example(), &NodeState::default());
            assert_eq!(rejected.map(|rejected| rejected.reason).as_deref(), expected);
        }
    }

    #[test]
    fn a_pod_that_does_not_fit_is_rejected() {
        let mut node = NodeInfo::example();
        node.allocatable.pods = 2;
        node.allocatable.huge_pages = [("2Mi".to_owned(), 4 << 20)].into();
        let state = NodeState { extended: [("example.com/seat".to_owned(), 3)].into(), ..NodeState::default() };
        let all = json!({"cpu": "1500m", "hugepages-2Mi": "2Mi", "example.com/seat": "2", "ephemeral-storage": "9Gi"});
        let others = [Arc::new(pod_requesting(all))];
        let check = |requests: Value, others: &[Arc<Pod>], reason: &str, numbers: &str| {
            let actual = rejection(&pod_requesting(requests.clone()), others, &node, &state)
                .map(|rejected| (rejected.reason, rejected.message));
            let expected = (!reason.is_empty()).then(|| {
                let message = format!("Node didn't have enough resource: {reason}, {numbers}");
                (format!("OutOf{reason}"), message)
            });
            assert_eq!(actual, expected, "{requests}");
        };
        check(json!({"cpu": "500m", "example.com/seat": "1", "hugepages-2Mi": "2Mi"}), &others, "", "");
        check(json!({"cpu": "1"}), &others, "cpu", "requested: 1000, used: 1500, capacity: 2000");
        let numbers = "requested: 2147483648, used: 9663676416, capacity: 10737418240";
        check(json!({"ephemeral-storage": "2Gi"}), &others, "ephemeral-storage", numbers);
        let numbers = "requested: 4194304, used: 2097152, capacity: 4194304";
        check(json!({"hugepages-2Mi": "4Mi"}), &others, "hugepages-2Mi", numbers);
        check(json!({"hugepages-1Gi": "1Gi"}), &[], "hugepages-1Gi", "requested: 1073741824, used: 0, capacity: 0");
        check(json!({"example.com/seat": "2"}), &others, "example.com/seat", "requested: 2, used: 2, capacity: 3");
        check(json!({"example.com/elsewhere": "2"}), &others, "", "");
        let two = [Arc::clone(&others[0]), Arc::new(pod_requesting(json!({})))];
        check(json!({}), &two, "pods", "requested: 1, used: 2, capacity: 2");
        let small_cidr = NodeState { pod_addresses: Some(1), ..NodeState::default() };
        let rejected = rejection(&pod_requesting(json!({})), &others, &node, &small_cidr);
        assert_eq!(rejected.map(|rejected| rejected.reason).as_deref(), Some("OutOfpods"));
    }

    fn pod_requesting(requests: Value) -> Pod {
        let container = json!({"name": "c", "resources": {"requests": requests}});
        crate::testing::pod(json!({"metadata": {}, "spec": {"containers": [container]}}))
    }

    #[test]
    fn node_pressure_rejects_pods_by_qos_and_priority() {
        let with = |change: Value| {
            let mut pod = pod_requesting(json!({}));
            let spec = pod.spec.as_mut().expect("a spec");
            spec.priority = change["priority"].as_i64().and_then(|priority| priority.try_into().ok());
            spec.tolerations = serde_json::from_value(change["tolerations"].clone()).expect("tolerations");
            pod
        };
        let tolerant = json!({"tolerations": [{"key": MEMORY_PRESSURE_TAINT, "operator": "Exists"}]});
        let pods = [
            with(json!({})),
            with(tolerant),
            pod_requesting(json!({"cpu": "1"})),
            with(json!({"priority": 2_000_000_000})),
        ];
        let node = NodeInfo::example();
        let refused = |memory, disk, processes| {
            let state = NodeState { pressure: Pressure { memory, disk, processes }, ..NodeState::default() };
            pods.each_ref().map(|pod| rejection(pod, &[], &node, &state).is_some())
        };
        assert_eq!(refused(false, false, false), [false; 4]);
        assert_eq!(refused(true, false, false), [true, false, false, false]);
        assert_eq!(refused(false, true, false), [true, true, true, false]);
        assert_eq!(refused(true, false, true), [true, true, true, false]);
        let pressure = Pressure { memory: true, disk: true, processes: false };
        let rejected = under_pressure(&pods[0], pressure).expect("refused");
        let message = "The node had condition: [MemoryPressure DiskPressure]. ";
        assert_eq!((rejected.reason.as_str(), rejected.message.as_str()), ("Evicted", message));
    }

    #[test]
    fn a_forbidden_sysctl_rejects_the_pod() {
        let context = json!({"sysctls": [{"name": "kernel.sem", "value": "1"}]});
        let pod = crate::testing::pod(json!({"metadata": {}, "spec": {"containers": [], "securityContext": context}}));
        let rejected = rejection(&pod, &[], &NodeInfo::example(), &NodeState::default());
        assert_eq!(rejected.map(|rejection| rejection.reason).as_deref(), Some("SysctlForbidden"));
    }
}
