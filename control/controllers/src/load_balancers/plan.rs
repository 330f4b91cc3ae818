//! Assigns node addresses to LoadBalancer Services. Pure.

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::fmt;
use std::net::IpAddr;
use std::sync::Arc;

use corten_api::api::core::v1::{Node, Pod, PortStatus, Service, ServicePort, ServiceSpec};
use corten_api::ip_family::IpFamily;
use corten_api::node_network;
use corten_api::well_known::TO_BE_DELETED_TAINT;
use corten_api::well_known::{EXCLUDE_FROM_BALANCERS_LABEL, ingress_ports};
use corten_client::Key;
use ipnet::IpNet;
use kube::ResourceExt;

use super::restrictions;
use crate::nodes::is_ready;
use crate::pods::is_terminal;

/// Always reserved: nodes do not publish their SSH port, and taking it over would lock administrators out.
const SSH: Port<'static> = ("TCP", 22);

/// Protocol and number.
type Port<'a> = (&'a str, i32);

/// Host ports by pod: node name, protocol and number.
pub(super) type PodPorts = BTreeMap<Key, Vec<(String, String, i32)>>;

/// Observed state for address assignment.
#[derive(Default)]
pub(super) struct View {
    /// All Services that need an address or use ports on nodes.
    pub(super) services: Vec<Arc<Service>>,
    pub(super) nodes: Vec<Arc<Node>>,
    pub(super) pod_ports: PodPorts,
    /// Ports that the API servers listen on.
    pub(super) api_ports: BTreeSet<i32>,
    pub(super) overlay_port: u16,
    pub(super) peer_port: u16,
    /// Nodes with ready endpoints, for each Service with `externalTrafficPolicy: Local`.
    pub(super) backends: BTreeMap<Key, BTreeSet<String>>,
    /// The UIDs of the Services that keep their addresses in spite of an unenforced restriction.
    pub(super) exempt: BTreeSet<String>,
}

/// The addresses of a service, or why it has none.
pub(super) type Outcome = Result<Vec<String>, PendingReason>;

/// The result of [`plan`].
#[derive(Default)]
pub(super) struct Plan<'a> {
    pub(super) outcomes: BTreeMap<Key, Outcome>,
    /// The Services that get addresses of only one of their two families, and why.
    pub(super) omissions: Vec<(&'a Service, String)>,
}

/// Why a Service has no address, as an event reason and message.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct PendingReason {
    pub(super) reason: &'static str,
    pub(super) message: String,
}

impl PendingReason {
    fn no_nodes(cause: &str) -> Self {
        let message = format!("There are no available nodes for LoadBalancer: {cause}");
        Self { reason: "UnAvailableLoadBalancer", message }
    }

    fn failed(cause: impl fmt::Display) -> Self {
        let message = format!("Error syncing load balancer: failed to ensure load balancer: {cause}");
        Self { reason: "SyncLoadBalancerFailed", message }
    }
}

/// Whether this controller should provide the Service's load balancer. A Service with a `loadBalancerClass` uses
/// another.
pub(super) fn needs_load_balancer(service: &Service) -> bool {
    let wants = |spec: &ServiceSpec| is_load_balancer(spec) && spec.load_balancer_class.is_none();
    service.metadata.deletion_timestamp.is_none() && service.spec.as_ref().is_some_and(wants)
}

pub(super) fn is_load_balancer(spec: &ServiceSpec) -> bool {
    spec.type_.as_deref() == Some("LoadBalancer")
}

/// Whether external traffic goes only to endpoints on the node that received it.
pub(super) fn is_local(service: &Service) -> bool {
    service.spec.as_ref().is_some_and(|spec| spec.external_traffic_policy.as_deref() == Some("Local"))
}

/// Plans the addresses of every Service that needs a load balancer: those that have one first, then the oldest.
///
/// `pooled` has the IPv4 addresses, if those are from a pool.
pub(super) fn plan<'a>(view: &'a View, pooled: &BTreeMap<Key, Outcome>) -> Plan<'a> {
    let targets: Vec<NodeTarget<'_>> = view.nodes.iter().flat_map(|node| node_targets(node)).collect();
    let mut taken = UsedPorts::initial(view, &targets);
    let mut plan = Plan::default();
    for service in view.services.iter().filter(|service| needs_load_balancer(service)) {
        // Another controller that has assigned an address is expected to implement the restriction.
        if let Some(message) = refusal(service, view).filter(|_| !restrictions::has_foreign_address(service, view)) {
            let pending = PendingReason { reason: "LoadBalancerRestricted", message };
            plan.outcomes.insert(Key::from_object(&**service), Err(pending));
        }
    }
    let mut services = oldest_first(view);
    services.sort_by_key(|service| held_ports(service).next().is_none());
    for service in services {
        let key = Key::from_object(service);
        let (outcome, omission) = assign_families(service, view, &targets, pooled.get(&key), &mut taken);
        plan.outcomes.insert(key, outcome);
        plan.omissions.extend(omission.map(|why| (service, why)));
    }
    plan
}

/// Returns the ports for a Service's status, which tell those that it was assigned from those that it asks for later.
pub(super) fn port_statuses(service: &Service) -> Vec<PortStatus> {
    ports(service)
        .map(|port| PortStatus { port: port.port, protocol: protocol(port).to_owned(), error: None })
        .collect()
}

/// Returns the addresses and ports that a Service was assigned and still asks for.
fn held_ports(service: &Service) -> impl Iterator<Item = (&str, Port<'_>)> {
    let wanted: HashSet<Port<'_>> = ports(service).map(service_port).collect();
    let balancer = service.status.iter().filter_map(|status| status.load_balancer.as_ref());
    let assigned = balancer.flat_map(|balancer| balancer.ingress.iter().flatten()).flat_map(|ingress| {
        ingress.ports.iter().flatten().filter_map(|port| Some((ingress.ip.as_deref()?, (&*port.protocol, port.port))))
    });
    assigned.filter(move |(_, port)| wanted.contains(port))
}

/// Returns the Services with an external IP that is in one of the cluster's ranges or has a port in use, and why.
pub(super) fn external_ip_conflicts<'a>(view: &'a View, ranges: &[IpNet]) -> Vec<(&'a Service, String)> {
    if view.services.iter().all(|service| external_ips(service).next().is_none()) {
        return Vec::new();
    }
    let targets: Vec<NodeTarget<'_>> = view.nodes.iter().flat_map(|node| node_targets(node)).collect();
    let taken = UsedPorts::initial(view, &targets);
    let conflict = |service: &'a Service, address: &'a str| {
        let parsed: IpAddr = address.parse().ok()?;
        if let Some(range) = ranges.iter().find(|range| range.contains(&parsed)) {
            return Some(format!("external IP {address} is in the cluster's range {range}; choose another address"));
        }
        let target = targets.iter().find(|target| target.has(address))?;
        let key = Key::from_object(service);
        ports(service).map(service_port).find_map(|(protocol, port)| {
            let holder = taken.other_owner(target.address, (protocol, port), &key)?;
            Some(format!(
                "port {port}/{protocol} of external IP {address} conflicts with {holder}; choose another port"
            ))
        })
    };
    let first =
        |service: &'a Arc<Service>| Some((&**service, external_ips(service).find_map(|ip| conflict(service, ip))?));
    view.services.iter().filter_map(first).collect()
}

/// Returns why a Service must not get an address.
fn refusal(service: &Service, view: &View) -> Option<String> {
    restrictions::unenforced(service)
        .filter(|_| service.metadata.uid.as_ref().is_none_or(|uid| !view.exempt.contains(uid)))
}

/// Returns the Services that need a load balancer and may have one, oldest first.
pub(super) fn oldest_first(view: &View) -> Vec<&Service> {
    let mut services: Vec<&Service> = view.services.iter().map(|service| &**service).collect();
    services.retain(|service| needs_load_balancer(service) && refusal(service, view).is_none());
    services.sort_by_cached_key(|service| {
        (service.metadata.creation_timestamp.as_ref().map(|time| time.0), Key::from_object(*service))
    });
    services
}

/// Returns `spec.loadBalancerIP`, unless it is for the Service's other family.
pub(super) fn requested_ip(service: &Service, family: IpFamily) -> Option<&str> {
    let requested = service.spec.as_ref()?.load_balancer_ip.as_deref().filter(|ip| !ip.is_empty());
    requested.filter(|ip| IpFamily::of_text(ip) == family || IpFamily::of_service(service).len() == 1)
}

/// Assigns the addresses of each of the Service's families. The first family in which a node has an address decides
/// whether the Service is pending, so that one which gains a family never loses its addresses. Also returns why
/// the second family has none, although nodes have it.
fn assign_families<'a>(
    service: &'a Service,
    view: &'a View,
    targets: &[NodeTarget<'a>],
    pooled: Option<&Outcome>,
    taken: &mut UsedPorts<'a>,
) -> (Outcome, Option<String>) {
    let families = IpFamily::of_service(service);
    let mut addresses = Vec::new();
    for &family in families {
        let is_absent = || targets.iter().all(|target| target.family != family);
        let outcome = match pooled {
            Some(pooled) if family == IpFamily::V4 => pooled.clone(),
            _ if !targets.is_empty() && is_absent() => continue,
            _ => assign(service, family, view, targets, taken),
        };
        match outcome {
            Ok(assigned) => addresses.extend(assigned),
            Err(reason) if addresses.is_empty() => return (Err(reason), None),
            Err(reason) => return (Ok(addresses), Some(format!("No {family} address: {}", reason.message))),
        }
    }
    if addresses.is_empty() {
        return (Err(PendingReason::no_nodes(&format!("no eligible node has an {} address", families[0]))), None);
    }
    (Ok(addresses), None)
}

/// Assigns the addresses of the eligible nodes on which all of the Service's ports are free.
fn assign<'a>(
    service: &'a Service,
    family: IpFamily,
    view: &'a View,
    targets: &[NodeTarget<'a>],
    taken: &mut UsedPorts<'a>,
) -> Outcome {
    let (key, eligible) = (Key::from_object(service), eligible_targets(service, family, view, targets)?);
    let ports: Vec<Port<'a>> = ports(service).map(service_port).collect();
    let (mut free, mut conflict) = (Vec::new(), String::new());
    for NodeTarget { address, .. } in eligible {
        let holder = |port: &Port<'a>| taken.other_owner(address, *port, &key).map(|holder| (*port, holder));
        match ports.iter().find_map(holder) {
            // Nodes behind one NAT share their external address.
            None if free.contains(&address) => {}
            None => free.push(address),
            Some(((protocol, port), holder)) if conflict.is_empty() => {
                conflict = format!("no node has port {port}/{protocol} free: at {address} it is taken by {holder}");
            }
            Some(_) => {}
        }
    }
    if free.is_empty() {
        return Err(PendingReason::failed(conflict));
    }
    for address in &free {
        ports.iter().for_each(|port| taken.reserve(Some(address), *port, PortOwner::Service(key.clone())));
    }
    Ok(free.into_iter().map(str::to_owned).collect())
}

/// Returns the nodes that can serve a Service; never an empty list.
fn eligible_targets<'a>(
    service: &Service,
    family: IpFamily,
    view: &View,
    targets: &[NodeTarget<'a>],
) -> Result<Vec<NodeTarget<'a>>, PendingReason> {
    let targets = targets.iter().copied().filter(|target| target.family == family);
    let mut eligible: Vec<NodeTarget<'a>> = targets.clone().filter(|target| target.is_ready).collect();
    if eligible.is_empty() {
        // No node is ready, for example after a power outage. Keep the current addresses, which will probably work
        // again soon.
        eligible = targets.filter(|target| ingress_ips(service).any(|ip| target.has(ip))).collect();
    }
    if eligible.is_empty() {
        return Err(PendingReason::no_nodes("no eligible node is Ready"));
    }
    if is_local(service) {
        let nodes = view.backends.get(&Key::from_object(service));
        if eligible.iter().any(|target| nodes.is_some_and(|nodes| nodes.contains(target.name))) {
            eligible.retain(|target| nodes.is_some_and(|nodes| nodes.contains(target.name)));
        } else {
            // Keep the current addresses, for example while the only pod is replaced.
            eligible.retain(|target| ingress_ips(service).any(|ip| target.has(ip)));
        }
        if eligible.is_empty() {
            return Err(PendingReason::no_nodes("externalTrafficPolicy is Local, and none has a ready endpoint"));
        }
    }
    if let Some(requested) = requested_ip(service, family) {
        eligible.retain(|target| target.has(requested));
        if eligible.is_empty() {
            let message = format!("spec.loadBalancerIP {requested} is not the address of a node that can serve it");
            return Err(PendingReason::failed(message));
        }
    }
    if eligible.iter().any(|target| !target.is_behind_nat) {
        eligible.retain(|target| !target.is_behind_nat);
    }
    Ok(eligible)
}

/// Returns a Service's current ingress addresses.
pub(super) fn ingress_ips(service: &Service) -> impl Iterator<Item = &str> {
    let balancer = service.status.iter().filter_map(|status| status.load_balancer.as_ref());
    balancer.flat_map(|balancer| balancer.ingress.iter().flatten()).filter_map(|ingress| ingress.ip.as_deref())
}

fn external_ips(service: &Service) -> impl Iterator<Item = &str> {
    service.spec.iter().flat_map(|spec| spec.external_ips.iter().flatten()).map(String::as_str)
}

fn ports(service: &Service) -> impl Iterator<Item = &ServicePort> {
    service.spec.iter().flat_map(|spec| spec.ports.iter().flatten())
}

fn protocol(port: &ServicePort) -> &str {
    port.protocol.as_deref().unwrap_or("TCP")
}

fn service_port(port: &ServicePort) -> Port<'_> {
    (protocol(port), port.port)
}

/// A node as a load balancer target for one family.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct NodeTarget<'a> {
    name: &'a str,
    family: IpFamily,
    /// The address in a Service's status: the external one, if the node has one.
    address: &'a str,
    internal_address: &'a str,
    /// The kubelet's port.
    kubelet_port: Option<i32>,
    is_ready: bool,
    /// Whether only the clients at its own site reach it.
    is_behind_nat: bool,
}

impl NodeTarget<'_> {
    fn has(&self, address: &str) -> bool {
        [self.address, self.internal_address].contains(&address)
    }
}

/// Returns a node as a target for each of its families, unless it is excluded. As upstream, a cordoned node stays one.
pub(super) fn node_targets(node: &Node) -> impl Iterator<Item = NodeTarget<'_>> {
    IpFamily::ALL.into_iter().filter_map(|family| node_target(node, family))
}

fn node_target(node: &Node, family: IpFamily) -> Option<NodeTarget<'_>> {
    let is_excluded =
        node.labels().contains_key(EXCLUDE_FROM_BALANCERS_LABEL) || node.metadata.deletion_timestamp.is_some();
    let to_be_deleted =
        node.spec.iter().flat_map(|spec| spec.taints.iter().flatten()).any(|taint| taint.key == TO_BE_DELETED_TAINT);
    let status = node.status.as_ref().filter(|_| !is_excluded && !to_be_deleted)?;
    let is_of_family = |address: &&str| address.parse().is_ok_and(|address| family.contains(address));
    let internal = status.addresses.iter().flatten().filter(|address| address.type_ == "InternalIP");
    let internal_address = internal.map(|address| address.address.as_str()).find(is_of_family)?;
    let external_address = node_network::annotation(node, node_network::EXTERNAL_IP_ANNOTATION).filter(is_of_family);
    let kubelet = status.daemon_endpoints.as_ref().and_then(|endpoints| endpoints.kubelet_endpoint.as_ref());
    let is_public = external_address.is_some() || internal_address.parse::<IpAddr>().is_ok_and(node_network::is_public);
    Some(NodeTarget {
        name: node.metadata.name.as_deref()?,
        family,
        address: external_address.unwrap_or(internal_address),
        internal_address,
        is_behind_nat: !node_network::site(node).is_empty() && !is_public,
        kubelet_port: kubelet.map(|endpoint| endpoint.port),
        is_ready: is_ready(node),
    })
}

/// Returns a pod's host ports, except those bound to loopback, which cannot conflict.
pub(super) fn pod_ports(pod: &Pod) -> Vec<(String, String, i32)> {
    let Some(spec) = pod.spec.as_ref().filter(|_| !is_terminal(pod)) else { return Vec::new() };
    let Some(node) = spec.node_name.as_ref().filter(|node| !node.is_empty()) else { return Vec::new() };
    let containers = spec.containers.iter().chain(spec.init_containers.iter().flatten());
    let open = containers.flat_map(|container| container.ports.iter().flatten()).filter(|port| {
        let address = port.host_ip.as_deref().and_then(|ip| ip.parse::<IpAddr>().ok());
        address.is_none_or(|address| !address.is_loopback())
    });
    open.filter_map(|port| {
        let number = port.host_port.filter(|number| *number > 0)?;
        Some((node.clone(), port.protocol.clone().unwrap_or_else(|| "TCP".to_owned()), number))
    })
    .collect()
}

/// The user of a port.
#[derive(Clone, Debug, PartialEq, Eq)]
enum PortOwner {
    Node(&'static str),
    Pod(Key),
    Service(Key),
}

impl fmt::Display for PortOwner {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Node(component) => write!(f, "the node's {component}"),
            Self::Pod(key) => write!(f, "pod {key}"),
            Self::Service(key) => write!(f, "service {key}"),
        }
    }
}

/// Ports in use, at one address or on all nodes.
#[derive(Default)]
struct UsedPorts<'a>(HashMap<(Option<&'a str>, Port<'a>), PortOwner>);

impl<'a> UsedPorts<'a> {
    /// Collects the ports in use before any Service is assigned an address.
    fn initial(view: &'a View, targets: &[NodeTarget<'a>]) -> Self {
        let mut taken = Self::default();
        taken.reserve(None, SSH, PortOwner::Node("ssh"));
        taken.reserve(None, ("TCP", view.peer_port.into()), PortOwner::Node("store replication"));
        taken.reserve(None, ("UDP", view.overlay_port.into()), PortOwner::Node("overlay"));
        view.api_ports.iter().for_each(|port| taken.reserve(None, ("TCP", *port), PortOwner::Node("API server")));
        for target in targets {
            let kubelet = target.kubelet_port.into_iter();
            kubelet.for_each(|port| taken.reserve(Some(target.address), ("TCP", port), PortOwner::Node("kubelet")));
        }
        for (node, target) in view.nodes.iter().flat_map(|node| node_targets(node).map(move |target| (node, target))) {
            for port in ingress_ports(node).map(|number| ("TCP", number.into())) {
                taken.reserve(Some(target.address), port, PortOwner::Node("ingress proxy"));
            }
        }
        let addresses: BTreeMap<_, _> = targets.iter().map(|it| ((it.name, it.family), it.address)).collect();
        for (pod, ports) in &view.pod_ports {
            for (node, protocol, number) in ports {
                for address in IpFamily::ALL.iter().filter_map(|family| addresses.get(&(&**node, *family))) {
                    taken.reserve(Some(address), (protocol, *number), PortOwner::Pod(pod.clone()));
                }
            }
        }
        // The internal and the external address of a node lead to the same ports.
        let published: HashMap<&str, &str> = targets.iter().map(|it| (it.internal_address, it.address)).collect();
        let published = |address: &'a str| published.get(address).copied().unwrap_or(address);
        let mut assigned = HashSet::new();
        for service in &view.services {
            for port in ports(service) {
                if let Some(number) = port.node_port.filter(|number| *number > 0) {
                    taken.reserve(None, (protocol(port), number), PortOwner::Service(Key::from_object(&**service)));
                }
                assigned.extend(ingress_ips(service).map(|address| (published(address), service_port(port))));
            }
        }
        for service in oldest_first(view) {
            for (address, port) in held_ports(service) {
                taken.reserve(Some(published(address)), port, PortOwner::Service(Key::from_object(service)));
            }
        }
        let node_addresses: HashSet<&str> = addresses.into_values().collect();
        for service in &view.services {
            for address in external_ips(service).map(published).filter(|address| node_addresses.contains(address)) {
                // An external IP does not displace a load balancer.
                for port in ports(service).map(service_port).filter(|port| !assigned.contains(&(address, *port))) {
                    taken.reserve(Some(address), port, PortOwner::Service(Key::from_object(&**service)));
                }
            }
        }
        taken
    }

    /// Reserves a port; the first owner keeps it.
    fn reserve(&mut self, address: Option<&'a str>, port: Port<'a>, owner: PortOwner) {
        self.0.entry((address, port)).or_insert(owner);
    }

    /// Returns the owner of a port at an address, unless it is `service` itself.
    fn other_owner(&self, address: &'a str, port: Port<'a>, service: &Key) -> Option<&PortOwner> {
        let holders = [None, Some(address)].into_iter().filter_map(|address| self.0.get(&(address, port)));
        holders.into_iter().find(|holder| !matches!(holder, PortOwner::Service(key) if key == service))
    }
}

#[cfg(test)]
#[path = "plan_tests.rs"]
mod tests;
