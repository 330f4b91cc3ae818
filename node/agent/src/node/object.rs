//! Builds the Node object and its status. Pure.

use std::collections::BTreeMap;
use std::net::IpAddr;

use corten_api::api::core::v1::{
    ContainerImage, DaemonEndpoint, Node, NodeAddress, NodeCondition, NodeDaemonEndpoints, NodeFeatures,
    NodeRuntimeHandler, NodeRuntimeHandlerFeatures, NodeStatus, NodeSystemInfo,
};
use corten_api::k8s_openapi::apimachinery::pkg::api::resource::Quantity;
use corten_api::meta::Time;
use corten_api::node_network::{PROVIDED_IP_ANNOTATION, annotation};
use corten_api::node_registration::UNINITIALIZED_TAINT;
use corten_api::quantity::Quantity as Amount;
use corten_base::Timestamp;

use crate::allocatable::Allocatable;
use crate::config::Config;
use crate::devices::DeviceCounts;
use crate::disk_monitor::{DISK_FILLING, DiskFilling};
use crate::eviction::Pressure;
use crate::machine::Machine;
use crate::ports::{HANDLERS, Image};
use crate::resources::HUGE_PAGES;
use crate::volumes::local_path_dir;

/// Maximum number of images listed in the node status, as upstream.
const MAX_IMAGES: usize = 50;

/// Returns the Node to register.
pub(crate) fn object(config: &Config, machine: &Machine) -> Node {
    let mut node = config.registration.node(&config.node_name);
    node.metadata.labels.get_or_insert_default().extend(labels(config));
    let annotations = annotations(config).into_iter().filter_map(|(key, value)| Some((key.to_owned(), value?)));
    node.metadata.annotations.get_or_insert_default().extend(annotations);
    Node { status: Some(fixed_status(config, machine)), ..node }
}

/// Returns the configured and well-known node labels.
pub(crate) fn labels(config: &Config) -> BTreeMap<String, String> {
    let (os, arch) = ("linux", architecture());
    let well_known = [
        ("kubernetes.io/hostname", config.node_name.as_str()),
        ("kubernetes.io/os", os),
        ("kubernetes.io/arch", arch),
        ("beta.kubernetes.io/os", os),
        ("beta.kubernetes.io/arch", arch),
    ];
    let configured = config.labels.iter().map(|(key, value)| (key.clone(), value.clone()));
    configured.chain(well_known.map(|(key, value)| (key.to_owned(), value.to_owned()))).collect()
}

/// Returns the node annotations: the local volume directory, that this node records the state of its volumes, and the
/// addresses that a cloud controller manager must keep. `None` removes one.
pub(crate) fn annotations(config: &Config) -> BTreeMap<&'static str, Option<String>> {
    let dir = local_path_dir(&config.data_dir).to_string_lossy().into_owned();
    let addresses = Vec::from_iter(config.node_ips().iter().map(ToString::to_string)).join(",");
    BTreeMap::from([
        ("corten.dev/local-path", Some(dir)),
        ("corten.dev/local-path-state", Some("recorded".to_owned())),
        (PROVIDED_IP_ANNOTATION, config.registration.has_cloud_provider.then_some(addresses)),
    ])
}

/// Whether a cloud controller manager has taken over the addresses, and still lists the node IP among them.
pub(crate) fn has_cloud_addresses(node: &Node, node_ip: IpAddr) -> bool {
    let mut taints = node.spec.iter().flat_map(|spec| spec.taints.iter().flatten());
    let mut addresses = node.status.iter().flat_map(|status| status.addresses.iter().flatten());
    annotation(node, PROVIDED_IP_ANNOTATION).is_some()
        && taints.all(|taint| taint.key != UNINITIALIZED_TAINT)
        && addresses.any(|address| address.address.parse() == Ok(node_ip))
}

/// Go's name of the processor architecture, as Kubernetes uses it.
fn architecture() -> &'static str {
    match std::env::consts::ARCH {
        "x86_64" => "amd64",
        "aarch64" => "arm64",
        other => other,
    }
}

/// Returns the status fields that are constant while the agent runs.
pub(crate) fn fixed_status(config: &Config, machine: &Machine) -> NodeStatus {
    let amounts = |cpu: i64, memory: i64, storage: i64| {
        let native = [
            ("cpu".to_owned(), Quantity(Amount::from_millis(cpu).to_string())),
            ("memory".to_owned(), Quantity(format!("{}Ki", memory / 1024))),
            ("ephemeral-storage".to_owned(), Quantity(format!("{}Ki", storage / 1024))),
            ("pods".to_owned(), Quantity(config.node.max_pods.to_string())),
        ];
        let huge = machine.huge_pages.iter();
        let huge =
            huge.map(|(size, bytes)| (format!("{HUGE_PAGES}{size}"), Quantity(Amount::from_bytes(*bytes).to_string())));
        native.into_iter().chain(huge).collect()
    };
    let Allocatable { cpu_millis, memory_bytes, ephemeral_bytes, .. } =
        crate::reservations::allocatable(&config.node, machine);
    let address = |type_: &str, address: String| NodeAddress { type_: type_.to_owned(), address };
    let mut addresses = Vec::from_iter(config.node_ips().iter().map(|ip| address("InternalIP", ip.to_string())));
    addresses.extend(config.external_ip.map(|ip| address("ExternalIP", ip.to_string())));
    addresses.push(address("Hostname", config.node_name.clone()));
    NodeStatus {
        addresses: Some(addresses),
        allocatable: Some(amounts(cpu_millis, memory_bytes, ephemeral_bytes)),
        capacity: Some(amounts(machine.cpus * 1000, machine.memory, machine.storage)),
        daemon_endpoints: Some(NodeDaemonEndpoints {
            kubelet_endpoint: Some(DaemonEndpoint { port: i32::from(config.port) }),
        }),
        node_info: Some(NodeSystemInfo {
            architecture: architecture().to_owned(),
            boot_id: machine.boot_id.clone(),
            container_runtime_version: config.versions.runtime.clone(),
            kernel_version: machine.kernel.clone(),
            kube_proxy_version: String::new(),
            kubelet_version: config.versions.kubelet.clone(),
            machine_id: machine.machine_id.clone(),
            operating_system: "linux".to_owned(),
            os_image: machine.os_image.clone(),
            system_uuid: machine.system_uuid.clone(),
            ..NodeSystemInfo::default()
        }),
        features: Some(NodeFeatures { supplemental_groups_policy: Some(true) }),
        runtime_handlers: Some([""].into_iter().chain(HANDLERS).map(handler).collect()),
        ..NodeStatus::default()
    }
}

/// Returns the features of a runtime handler; an empty name is the default handler.
fn handler(name: &str) -> NodeRuntimeHandler {
    let features = NodeRuntimeHandlerFeatures { recursive_read_only_mounts: Some(true), user_namespaces: Some(true) };
    NodeRuntimeHandler { name: Some(name.to_owned()), features: Some(features) }
}

/// Native node resources, besides huge pages.
const NATIVE_RESOURCES: &[&str] = &["cpu", "memory", "ephemeral-storage", "pods"];

/// Returns the extended resources that others added to the node, excluding `devices`, which the agent reports itself.
pub(crate) fn external_resources(
    amounts: Option<&BTreeMap<String, Quantity>>,
    devices: &DeviceCounts,
) -> BTreeMap<String, Quantity> {
    let is_managed =
        |name: &str| NATIVE_RESOURCES.contains(&name) || name.starts_with(HUGE_PAGES) || devices.contains_key(name);
    let others = amounts.into_iter().flatten().filter(|(name, _)| !is_managed(name));
    others.map(|(name, amount)| (name.clone(), amount.clone())).collect()
}

/// Returns the changes that make allocatable match capacity for extended resources; `None` removes an entry.
pub(crate) fn extended_resource_changes(
    status: Option<&NodeStatus>,
    devices: &DeviceCounts,
) -> BTreeMap<String, Option<Quantity>> {
    let capacity = external_resources(status.and_then(|status| status.capacity.as_ref()), devices);
    let allocatable = external_resources(status.and_then(|status| status.allocatable.as_ref()), devices);
    let removed = allocatable.keys().filter(|name| !capacity.contains_key(*name)).map(|name| (name.clone(), None));
    let new = capacity.iter().filter(|(name, amount)| allocatable.get(*name) != Some(*amount));
    removed.chain(new.map(|(name, amount)| (name.clone(), Some(amount.clone())))).collect()
}

/// Whether another writer overwrote fields that the agent owns: `daemonEndpoints` and `nodeInfo`.
pub(crate) fn is_overwritten(status: Option<&NodeStatus>, expected: &NodeStatus) -> bool {
    status.is_some_and(|status| {
        status.daemon_endpoints != expected.daemon_endpoints || status.node_info != expected.node_info
    })
}

/// The current state of the node.
pub(crate) struct State<'a> {
    /// Why the node is NotReady, if it is.
    pub(crate) not_ready: Option<&'a str>,
    pub(crate) images: &'a [Image],
    pub(crate) pressure: Pressure,
    pub(crate) disk_filling: DiskFilling,
    pub(crate) now: Timestamp,
}

/// Builds the full status. Unchanged conditions keep their transition times from `before`.
pub(crate) fn status(config: &Config, machine: &Machine, before: &[NodeCondition], state: &State<'_>) -> NodeStatus {
    let now = Time(whole_second(state.now));
    let condition = |type_: &str, status: &str, reason: &str, message: &str| {
        let same = before.iter().find(|existing| existing.type_ == type_ && existing.status == status);
        NodeCondition {
            type_: type_.to_owned(),
            status: status.to_owned(),
            reason: Some(reason.to_owned()),
            message: Some(message.to_owned()),
            last_heartbeat_time: Some(now.clone()),
            last_transition_time: same
                .and_then(|existing| existing.last_transition_time.clone())
                .or_else(|| Some(now.clone())),
        }
    };
    let stated = |what: &str, status: &str, reason: &str, message: &str| {
        condition(&format!("{what}Pressure"), status, &format!("KubeletHas{reason}"), &format!("kubelet has {message}"))
    };
    let pressure = |what: &str, reason: &str, message: &str| stated(what, "True", reason, message);
    let none = |what: &str, reason: &str, message: &str| stated(what, "False", reason, message);
    let ready = match state.not_ready {
        None => condition("Ready", "True", "KubeletReady", "kubelet is posting ready status"),
        Some(why) => condition("Ready", "False", "KubeletNotReady", why),
    };
    let disk_filling = match &state.disk_filling {
        DiskFilling::True { reason, message } => Some(condition(DISK_FILLING, "True", reason, message)),
        DiskFilling::False if before.iter().any(|existing| existing.type_ == DISK_FILLING) => {
            Some(condition(DISK_FILLING, "False", "SufficientSpace", "the disk has enough free space"))
        }
        DiskFilling::False | DiskFilling::NotEvaluated => None,
    };
    let mut images: Vec<&Image> = state.images.iter().collect();
    images.sort_by(|a, b| (b.size, &a.id).cmp(&(a.size, &b.id)));
    let image = |image: &Image| ContainerImage {
        names: Some(image.digests.iter().chain(&image.tags).cloned().collect()),
        size_bytes: i64::try_from(image.size).ok(),
    };
    let pressures = [
        match state.pressure.memory {
            true => pressure("Memory", "InsufficientMemory", "insufficient memory available"),
            false => none("Memory", "SufficientMemory", "sufficient memory available"),
        },
        match state.pressure.disk {
            true => pressure("Disk", "DiskPressure", "disk pressure"),
            false => none("Disk", "NoDiskPressure", "no disk pressure"),
        },
        match state.pressure.processes {
            true => pressure("PID", "InsufficientPID", "insufficient PID available"),
            false => none("PID", "SufficientPID", "sufficient PID available"),
        },
    ];
    NodeStatus {
        conditions: Some(pressures.into_iter().chain(disk_filling).chain([ready]).collect()),
        images: Some(images.into_iter().take(MAX_IMAGES).map(image).collect()),
        ..fixed_status(config, machine)
    }
}

/// API timestamps have a precision of one second.
fn whole_second(time: Timestamp) -> Timestamp {
    Timestamp::from_second(time.as_second()).unwrap_or(time)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_initialized_node_keeps_its_ip_and_leaves_the_addresses_to_the_cloud_controller() {
        let node_ip: IpAddr = [203, 0, 113, 7].into();
        let mut node: Node = serde_json::from_value(serde_json::json!({
            "metadata": {"annotations": {PROVIDED_IP_ANNOTATION: "203.0.113.7"}},
            "spec": {"taints": [{"key": UNINITIALIZED_TAINT, "effect": "NoSchedule"}]},
            "status": {"addresses": [
                {"type": "ExternalIP", "address": "203.0.113.7"}, {"type": "InternalIP", "address": "10.0.0.7"},
            ]},
        }))
        .expect("a node");
        assert!(!has_cloud_addresses(&node, node_ip));
        node.spec = None;
        assert!(has_cloud_addresses(&node, node_ip));
        assert!(!has_cloud_addresses(&node, [203, 0, 113, 8].into()));
        assert_eq!(Vec::from_iter(corten_api::node_network::internal_ips(&node)), [node_ip]);
    }

    #[test]
    fn allocatable_follows_capacity_of_extended_resources() {
        let status: NodeStatus = serde_json::from_value(serde_json::json!({
            "capacity": {"cpu": "4", "example.com/new": "5", "example.com/same": "1", "example.com/device": "2"},
            "allocatable": {"cpu": "3", "example.com/same": "1", "example.com/old": "2", "example.com/device": "1"},
        }))
        .expect("a status");
        let devices = DeviceCounts::from([("example.com/device".to_owned(), (2, 1))]);
        let changes: Vec<_> = extended_resource_changes(Some(&status), &devices)
            .into_iter()
            .map(|(name, amount)| (name, amount.map(|quantity| quantity.0)))
            .collect();
        let expected = [("example.com/new", Some("5")), ("example.com/old", None)];
        assert_eq!(changes, expected.map(|(name, amount)| (name.to_owned(), amount.map(str::to_owned))));
        assert!(extended_resource_changes(None, &devices).is_empty());
    }
}
