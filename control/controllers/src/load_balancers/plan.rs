//! Assigns node addresses to LoadBalancer Services. Pure.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::fmt;
use std::net::Ipv4Addr;
use std::sync::Arc;

use corten_api::api::core::v1::{Node, Pod, Service, ServicePort, ServiceSpec};
use corten_client::Key;
use kube::ResourceExt;

use crate::nodes::is_ready;
use crate::pods::has_ended;

/// Label that excludes a node from load balancers.
const EXCLUDED: &str = "node.kubernetes.io/exclude-from-external-load-balancers";
/// Taint of a node that the cluster autoscaler is about to remove.
const LEAVES: &str = "ToBeDeletedByClusterAutoscaler";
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
    /// Nodes with ready endpoints, for each Service with `externalTrafficPolicy: Local`.
    pub(super) backends: BTreeMap<Key, BTreeSet<String>>,
}

/// The addresses of a service, or why it has none.
pub(super) type Outcome = Result<Vec<String>, Refusal>;

/// Why a Service has no address, as an event reason and message.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Refusal {
    pub(super) reason: &'static str,
    pub(super) message: String,
}

impl Refusal {
    fn no_nodes(why: &str) -> Self {
        let message = format!("There are no available nodes for LoadBalancer: {why}");
        Self { reason: "UnAvailableLoadBalancer", message }
    }

    fn failed(why: impl fmt::Display) -> Self {
        let message = format!("Error syncing load balancer: failed to ensure load balancer: {why}");
        Self { reason: "SyncLoadBalancerFailed", message }
    }
}

/// Whether this controller should provide the Service's load balancer. A Service with a `loadBalancerClass` uses
/// another.
pub(super) fn is_wanted(service: &Service) -> bool {
    let wants = |spec: &ServiceSpec| is_balanced(spec) && spec.load_balancer_class.is_none();
    service.metadata.deletion_timestamp.is_none() && service.spec.as_ref().is_some_and(wants)
}

pub(super) fn is_balanced(spec: &ServiceSpec) -> bool {
    spec.type_.as_deref() == Some("LoadBalancer")
}

/// Whether external traffic goes only to endpoints on the node that received it.
pub(super) fn is_local(service: &Service) -> bool {
    service.spec.as_ref().is_some_and(|spec| spec.external_traffic_policy.as_deref() == Some("Local"))
}

/// Plans the addresses of every Service that needs a load balancer, oldest first.
pub(super) fn plan(view: &View) -> BTreeMap<Key, Outcome> {
    let places: Vec<Place<'_>> = view.nodes.iter().filter_map(|node| place(node)).collect();
    let mut taken = Taken::before(view, &places);
    let mut waiting: Vec<&Service> = view.services.iter().map(|service| &**service).filter(|s| is_wanted(s)).collect();
    waiting.sort_by_key(|service| (service.metadata.creation_timestamp.as_ref().map(|time| time.0), Key::of(*service)));
    let give = |service| (Key::of(service), give(service, view, &places, &mut taken));
    waiting.into_iter().map(give).collect()
}

/// Assigns the addresses of the eligible nodes on which all of the Service's ports are free.
fn give<'a>(service: &'a Service, view: &'a View, places: &[Place<'a>], taken: &mut Taken<'a>) -> Outcome {
    let (key, able) = (Key::of(service), able(service, view, places)?);
    let ports: Vec<Port<'a>> = ports(service).map(front).collect();
    let (mut free, mut clash) = (Vec::new(), String::new());
    for Place { address, .. } in able {
        let holder = |port: &Port<'a>| taken.holder(address, *port, &key).map(|holder| (*port, holder));
        match ports.iter().find_map(holder) {
            None => free.push(address),
            Some(((protocol, port), holder)) if clash.is_empty() => {
                clash = format!("no node has port {port}/{protocol} free: at {address} it is taken by {holder}");
            }
            Some(_) => {}
        }
    }
    if free.is_empty() {
        return Err(Refusal::failed(clash));
    }
    for address in &free {
        ports.iter().for_each(|port| taken.take(Some(address), *port, Holder::Service(key.clone())));
    }
    Ok(free.into_iter().map(str::to_owned).collect())
}

/// Returns the nodes that can serve a Service; never an empty list.
fn able<'a>(service: &Service, view: &View, places: &[Place<'a>]) -> Result<Vec<Place<'a>>, Refusal> {
    let mut able: Vec<Place<'a>> = places.iter().copied().filter(|place| place.is_ready).collect();
    if able.is_empty() {
        // No node is ready, for example after a power outage. Keep the current addresses, which will probably work
        // again soon.
        able = places.iter().copied().filter(|place| given(service).any(|ip| ip == place.address)).collect();
    }
    if able.is_empty() {
        return Err(Refusal::no_nodes("no eligible node is Ready"));
    }
    if is_local(service) {
        let nodes = view.backends.get(&Key::of(service));
        if able.iter().any(|place| nodes.is_some_and(|nodes| nodes.contains(place.name))) {
            able.retain(|place| nodes.is_some_and(|nodes| nodes.contains(place.name)));
        } else {
            // Keep the current addresses, for example while the only pod is replaced.
            able.retain(|place| given(service).any(|ip| ip == place.address));
        }
        if able.is_empty() {
            return Err(Refusal::no_nodes("externalTrafficPolicy is Local, and none has a ready endpoint"));
        }
    }
    let asked = service.spec.as_ref().and_then(|spec| spec.load_balancer_ip.as_deref()).filter(|ip| !ip.is_empty());
    if let Some(asked) = asked {
        able.retain(|place| place.address == asked);
        if able.is_empty() {
            let why = format!("spec.loadBalancerIP {asked} is not the address of a node that can serve it");
            return Err(Refusal::failed(why));
        }
    }
    Ok(able)
}

/// Returns a Service's current ingress addresses.
pub(super) fn given(service: &Service) -> impl Iterator<Item = &str> {
    let balancer = service.status.iter().filter_map(|status| status.load_balancer.as_ref());
    balancer.flat_map(|balancer| balancer.ingress.iter().flatten()).filter_map(|ingress| ingress.ip.as_deref())
}

fn ports(service: &Service) -> impl Iterator<Item = &ServicePort> {
    service.spec.iter().flat_map(|spec| spec.ports.iter().flatten())
}

fn protocol(port: &ServicePort) -> &str {
    port.protocol.as_deref().unwrap_or("TCP")
}

fn front(port: &ServicePort) -> Port<'_> {
    (protocol(port), port.port)
}

/// A node as a load balancer target.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Place<'a> {
    name: &'a str,
    address: &'a str,
    /// The kubelet's port.
    kubelet: Option<i32>,
    is_ready: bool,
}

/// Returns a node as a target; `None` if it is excluded. As upstream, a cordoned node stays a target.
pub(super) fn place(node: &Node) -> Option<Place<'_>> {
    let is_left_out = node.labels().contains_key(EXCLUDED) || node.metadata.deletion_timestamp.is_some();
    let leaves = node.spec.iter().flat_map(|spec| spec.taints.iter().flatten()).any(|taint| taint.key == LEAVES);
    let status = node.status.as_ref().filter(|_| !is_left_out && !leaves)?;
    let mut addresses = status.addresses.iter().flatten().filter(|address| address.type_ == "InternalIP");
    // Only the node's internal IPv4 address is usable for Services.
    let address = addresses.find(|address| address.address.parse::<Ipv4Addr>().is_ok())?;
    let kubelet = status.daemon_endpoints.as_ref().and_then(|endpoints| endpoints.kubelet_endpoint.as_ref());
    Some(Place {
        name: node.metadata.name.as_deref()?,
        address: &address.address,
        kubelet: kubelet.map(|endpoint| endpoint.port),
        is_ready: is_ready(node),
    })
}

/// Returns a pod's host ports, except those bound to loopback, which cannot conflict.
pub(super) fn pod_ports(pod: &Pod) -> Vec<(String, String, i32)> {
    let Some(spec) = pod.spec.as_ref().filter(|_| !has_ended(pod)) else { return Vec::new() };
    let Some(node) = spec.node_name.as_ref().filter(|node| !node.is_empty()) else { return Vec::new() };
    let containers = spec.containers.iter().chain(spec.init_containers.iter().flatten());
    let open = containers.flat_map(|container| container.ports.iter().flatten()).filter(|port| {
        let address = port.host_ip.as_deref().and_then(|ip| ip.parse::<Ipv4Addr>().ok());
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
enum Holder {
    Node(&'static str),
    Pod(Key),
    Service(Key),
}

impl fmt::Display for Holder {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Node(what) => write!(f, "the node's {what}"),
            Self::Pod(key) => write!(f, "pod {key}"),
            Self::Service(key) => write!(f, "service {key}"),
        }
    }
}

/// Ports in use, at one address or on all nodes.
#[derive(Default)]
struct Taken<'a>(HashMap<(Option<&'a str>, Port<'a>), Holder>);

impl<'a> Taken<'a> {
    /// Collects the ports in use before any Service is assigned an address.
    fn before(view: &'a View, places: &[Place<'a>]) -> Self {
        let mut taken = Self::default();
        taken.take(None, SSH, Holder::Node("ssh"));
        view.api_ports.iter().for_each(|port| taken.take(None, ("TCP", *port), Holder::Node("API server")));
        for place in places {
            let kubelet = place.kubelet.into_iter();
            kubelet.for_each(|port| taken.take(Some(place.address), ("TCP", port), Holder::Node("kubelet")));
        }
        let addresses: HashMap<&str, &str> = places.iter().map(|place| (place.name, place.address)).collect();
        for (pod, ports) in &view.pod_ports {
            for (node, protocol, number) in ports {
                let Some(address) = addresses.get(&**node) else { continue };
                taken.take(Some(address), (protocol, *number), Holder::Pod(pod.clone()));
            }
        }
        for service in &view.services {
            let holder = || Holder::Service(Key::of(&**service));
            for port in ports(service) {
                let node_port = port.node_port.filter(|number| *number > 0).into_iter();
                node_port.for_each(|number| taken.take(None, (protocol(port), number), holder()));
                let addresses = service.spec.iter().flat_map(|spec| spec.external_ips.iter().flatten());
                addresses.for_each(|address| taken.take(Some(address), front(port), holder()));
            }
        }
        taken
    }

    /// Reserves a port; the first owner keeps it.
    fn take(&mut self, address: Option<&'a str>, port: Port<'a>, holder: Holder) {
        self.0.entry((address, port)).or_insert(holder);
    }

    /// Returns the owner of a port at an address, unless it is `service` itself.
    fn holder(&self, address: &'a str, port: Port<'a>, own: &Key) -> Option<&Holder> {
        let holders = [None, Some(address)].into_iter().filter_map(|address| self.0.get(&(address, port)));
        holders.into_iter().find(|holder| !matches!(holder, Holder::Service(key) if key == own))
    }
}

#[cfg(test)]
#[path = "plan_tests.rs"]
mod tests;
