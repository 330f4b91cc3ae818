//! Cache of Services and EndpointSlices, reduced to the fields that the service rules and DNS need.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::net::Ipv4Addr;

use corten_api::api::core::v1::{Namespace, Node, Service as ApiService, ServicePort as ApiPort};
use corten_api::api::discovery::v1::{Endpoint as ApiEndpoint, EndpointSlice};
use corten_api::networks::{self, Member, Members};
use corten_api::well_known::{
    ALL_PORTS_ANNOTATION, COMPOSE_PROJECT_LABEL, EXCLUDE_FROM_BALANCERS_LABEL, POOL_ADDRESS_CONDITION as POOL_ADDRESS,
    REPLACED_PODS_ANNOTATION, TO_BE_DELETED_TAINT,
};
use corten_client::Key;
use serde::{Deserialize, Serialize};

use crate::services::forwarded;
use crate::services::listeners::Ports;
use crate::{Range, in_range};

/// Label that links an EndpointSlice to its Service.
const SERVICE_NAME: &str = "kubernetes.io/service-name";
/// Label that assigns a Service to another service proxy.
const PROXY_NAME: &str = "service.kubernetes.io/service-proxy-name";
/// Label that excludes a Service from proxying, even if it has a cluster IP.
const HEADLESS: &str = "service.kubernetes.io/headless";
/// Node label for the topology zone.
const ZONE: &str = "topology.kubernetes.io/zone";
/// Default timeout of `ClientIP` session affinity.
const DEFAULT_AFFINITY_SECONDS: i32 = 10_800;

/// All Services and their IPv4 EndpointSlices.
#[derive(Debug, Default)]
pub(crate) struct ServiceCache {
    services: BTreeMap<Key, Service>,
    /// Slices by service and name.
    slices: BTreeMap<Key, BTreeMap<String, Slice>>,
    by_address: HashMap<Ipv4Addr, Key>,
    /// This node's zone; empty if it has no zone label.
    zone: String,
    /// Services that changed since the DNS server was last updated.
    changed: BTreeSet<Key>,
    /// Services that changed since the rules were last planned.
    unplanned: BTreeSet<Key>,
    /// The networks that each namespace shares with others, if any.
    shared_networks: HashMap<String, Vec<String>>,
    /// The Services that are on a shared network.
    sharing: BTreeSet<Key>,
    /// The Services that name replaced pods.
    replacing: BTreeSet<Key>,
    /// The Services that have a pool address.
    pooled: BTreeSet<Key>,
    /// The nodes that may announce pool addresses, and whether each is Ready.
    balancer_nodes: BTreeMap<String, bool>,
    /// The ports that each node forwards to load balancers with the `Local` policy, by its internal address and name.
    node_addresses: BTreeMap<(Ipv4Addr, String), Ports>,
    /// The addresses and pod CIDRs of the nodes that do not respond.
    unreachable: Vec<Range>,
    /// Whether those are the majority of all nodes.
    is_in_minority: bool,
    /// Whether this node is about to be removed from the cluster.
    is_leaving: bool,
}

/// A Service with its EndpointSlices, as sent to the DNS server's cache.
#[derive(Serialize, Deserialize)]
pub(crate) struct Entry {
    namespace: String,
    name: String,
    service: Option<Service>,
    slices: Option<BTreeMap<String, Slice>>,
}

/// A service.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Service {
    /// Creation time, in seconds since the epoch.
    pub(crate) created: i64,
    pub(crate) cluster_ip: Option<Ipv4Addr>,
    /// Target of an ExternalName Service.
    pub(crate) external_name: Option<String>,
    pub(crate) external_ips: Vec<Ipv4Addr>,
    /// Load balancer ingress IPs that traffic is delivered to unchanged (`ipMode: VIP`).
    pub(crate) balancer_ips: Vec<Ipv4Addr>,
    /// The one of `balancer_ips` that is from the built-in controller's pool, and that a node must announce.
    pub(crate) pool_address: Option<Ipv4Addr>,
    /// `loadBalancerSourceRanges`; `None` if unrestricted.
    pub(crate) clients: Option<Vec<Range>>,
    pub(crate) ports: Vec<Port>,
    /// The cluster IP forwards all other ports too.
    #[serde(default)]
    pub(crate) all_ports: bool,
    /// Session affinity timeout in seconds.
    pub(crate) affinity: Option<u32>,
    /// `internalTrafficPolicy: Local`.
    pub(crate) internal_local: bool,
    /// `externalTrafficPolicy: Local`.
    pub(crate) external_local: bool,
    /// `healthCheckNodePort`.
    pub(crate) health_port: Option<u16>,
    /// `publishNotReadyAddresses`: DNS records include endpoints that are not ready.
    pub(crate) publish_not_ready: bool,
    /// Labelled as headless, or as handled by another service proxy.
    pub(crate) foreign: bool,
    /// Its names and addresses on networks.
    pub(crate) networks: Members,
    /// Those of the networks that its namespace shares with others.
    pub(crate) shared: Vec<String>,
    /// The pods that are about to stop, and whose successors get the new connections.
    pub(crate) replaced_pods: Vec<String>,
}

/// Transport protocol of a port. Each discriminant is the IP protocol number.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[repr(u8)]
pub enum Protocol {
    /// TCP.
    Tcp = 6,
    /// UDP.
    Udp = 17,
    /// SCTP.
    Sctp = 132,
}

impl Protocol {
    /// Parses `TCP`, `UDP` or `SCTP`. Defaults to TCP.
    #[must_use]
    pub fn parse(text: Option<&str>) -> Option<Self> {
        match text.unwrap_or("TCP") {
            "TCP" => Some(Self::Tcp),
            "UDP" => Some(Self::Udp),
            "SCTP" => Some(Self::Sctp),
            _ => None,
        }
    }

    /// Returns the lowercase name, as used in SRV record names.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Tcp => "tcp",
            Self::Udp => "udp",
            Self::Sctp => "sctp",
        }
    }
}

/// A port of a service.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Port {
    pub(crate) name: String,
    pub(crate) protocol: Protocol,
    pub(crate) port: u16,
    pub(crate) node_port: Option<u16>,
}

/// An endpoint slice.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Slice {
    pub(crate) ports: Vec<Port>,
    pub(crate) endpoints: Vec<Endpoint>,
}

/// An endpoint.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Endpoint {
    pub(crate) address: Ipv4Addr,
    pub(crate) hostname: Option<String>,
    /// The name of its pod, in a compose project.
    pub(crate) pod: Option<Box<str>>,
    pub(crate) node: Option<String>,
    pub(crate) ready: bool,
    /// Terminating but still serving. Used only if no endpoint is ready.
    pub(crate) last_resort: bool,
    /// Its node does not respond. Used only if no other endpoint is usable.
    pub(crate) is_unreachable: bool,
    /// Topology hints: the nodes and zones that should prefer this endpoint.
    pub(crate) for_nodes: Vec<String>,
    pub(crate) for_zones: Vec<String>,
}

impl ServiceCache {
    /// Applies a Service add, update or delete.
    pub(crate) fn set_service(&mut self, before: Option<&ApiService>, after: Option<&ApiService>) {
        if let Some(key) = after.or(before).map(Key::from_object) {
            let service = after.map(|service| self.with_shared(&key.namespace, Service::from_api(service)));
            let is_pooled = service.as_ref().is_some_and(|service| service.pool_address.is_some());
            _ = if is_pooled { self.pooled.insert(key.clone()) } else { self.pooled.remove(&key) };
            self.mark_changed(key.clone());
            self.replace_service(key, service);
        }
    }

    /// Applies a Namespace add, update or delete. Returns whether the networks that it shares have changed.
    pub(crate) fn set_namespace(&mut self, before: Option<&Namespace>, after: Option<&Namespace>) -> bool {
        let Some(name) = after.or(before).and_then(|namespace| namespace.metadata.name.as_ref()) else { return false };
        let labels = after.iter().flat_map(|namespace| namespace.metadata.labels.iter().flatten());
        let keys = labels
            .filter(|(_, value)| *value == "true")
            .filter_map(|(key, _)| key.strip_prefix(networks::LABEL_PREFIX));
        let shared: Vec<String> = keys.map(str::to_owned).collect();
        let is_changed = self.shared_networks.remove(name).unwrap_or_default() != shared;
        self.shared_networks.extend((!shared.is_empty()).then(|| (name.clone(), shared)));
        let affected = self.in_namespace(name).filter(|(_, service)| is_changed && !service.networks.is_empty());
        for (key, service) in affected.map(|(key, service)| (key.clone(), service.clone())).collect::<Vec<_>>() {
            self.changed.insert(key.clone());
            self.replace_service(key, Some(self.with_shared(name, service)));
        }
        is_changed
    }

    fn with_shared(&self, namespace: &str, mut service: Service) -> Service {
        let all = self.shared_networks.get(namespace).into_iter().flatten();
        service.shared = all.filter(|network| service.networks.contains_key(*network)).cloned().collect();
        service
    }

    fn in_namespace<'a>(&'a self, namespace: &'a str) -> impl Iterator<Item = (&'a Key, &'a Service)> {
        self.services.range(Key::new(namespace, "")..).take_while(move |(key, _)| key.namespace == namespace)
    }

    /// The Services that name replaced pods.
    pub(crate) fn replacing(&self) -> impl Iterator<Item = (&Key, &Service)> {
        self.replacing.iter().filter_map(|key| self.services.get_key_value(key))
    }

    /// Whether any Service is on a network.
    pub(crate) fn has_members(&self) -> bool {
        self.services.values().any(|service| !service.networks.is_empty())
    }

    /// Returns the members of these networks, each with its network, as a namespace sees them. Its own come first.
    pub(crate) fn members<'a>(
        &'a self,
        namespace: &'a str,
        networks: &'a [String],
    ) -> impl Iterator<Item = (&'a Key, &'a str, &'a Member)> {
        let others = self.sharing.iter().filter(move |key| key.namespace != namespace);
        let services = self.in_namespace(namespace).chain(others.filter_map(|key| self.services.get_key_value(key)));
        services.flat_map(move |(key, service)| {
            let visible = networks.iter().filter(move |it| key.namespace == namespace || service.shared.contains(it));
            visible.filter_map(move |network| Some((key, network.as_str(), service.networks.get(network)?)))
        })
    }

    fn mark_changed(&mut self, key: Key) {
        self.changed.insert(key.clone());
        self.unplanned.insert(key);
    }

    fn replace_service(&mut self, key: Key, service: Option<Service>) {
        // The cluster IP may already have been reassigned to another Service.
        if let Some(address) = self.services.remove(&key).and_then(|old| old.cluster_ip)
            && self.by_address.get(&address) == Some(&key)
        {
            self.by_address.remove(&address);
        }
        self.sharing.remove(&key);
        self.replacing.remove(&key);
        if let Some(service) = service {
            self.replacing.extend((!service.replaced_pods.is_empty()).then(|| key.clone()));
            self.sharing.extend((!service.shared.is_empty()).then(|| key.clone()));
            self.by_address.extend(service.cluster_ip.map(|address| (address, key.clone())));
            self.services.insert(key, service);
        }
    }

    /// Returns the Services whose rules, health checks or announcements may have changed since the last call.
    pub(crate) fn take_unplanned(&mut self) -> BTreeSet<Key> {
        std::mem::take(&mut self.unplanned)
    }

    /// Returns the Services whose DNS records may have changed since the last call.
    pub(crate) fn take_changed(&mut self) -> BTreeSet<Key> {
        std::mem::take(&mut self.changed)
    }

    /// Makes the next [`Self::take_changed`] return exactly the existing services.
    pub(crate) fn mark_all_changed(&mut self) {
        self.changed = self.services.keys().cloned().collect();
    }

    /// Exports a Service with its slices.
    pub(crate) fn entry(&self, key: Key) -> Entry {
        let (service, slices) = (self.services.get(&key).cloned(), self.slices.get(&key).cloned());
        Entry { namespace: key.namespace, name: key.name, service, slices }
    }

    /// Imports a Service with its slices.
    pub(crate) fn set_entry(&mut self, Entry { namespace, name, service, slices }: Entry) {
        let key = Key { namespace, name };
        self.slices.remove(&key);
        self.slices.extend(slices.map(|slices| (key.clone(), slices)));
        self.replace_service(key, service);
    }

    /// Applies an EndpointSlice add, update or delete.
    pub(crate) fn set_slice(&mut self, before: Option<&EndpointSlice>, after: Option<&EndpointSlice>) {
        [before, after].into_iter().flatten().filter_map(owner).for_each(|(key, _)| self.mark_changed(key));
        if let Some((key, name)) = before.and_then(owner)
            && let Some(slices) = self.slices.get_mut(&key)
        {
            slices.remove(&name);
            if slices.is_empty() {
                self.slices.remove(&key);
            }
        }
        if let Some(after) = after
            && let Some((key, name)) = owner(after)
            && after.address_type == "IPv4"
        {
            let mut slice = Slice::from_api(after);
            slice.mark_unreachable(&self.unreachable);
            self.slices.entry(key).or_default().insert(name, slice);
        }
    }

    /// Replaces the addresses and pod CIDRs of the nodes that do not respond.
    pub(crate) fn set_unreachable(&mut self, ranges: Vec<Range>) {
        for (key, slices) in &mut self.slices {
            for slice in slices.values_mut() {
                if slice.mark_unreachable(&ranges) {
                    self.changed.insert(key.clone());
                    self.unplanned.insert(key.clone());
                }
            }
        }
        self.unreachable = ranges;
    }

    /// The addresses and pod CIDRs of the nodes that do not respond.
    pub(crate) fn unreachable(&self) -> &[Range] {
        &self.unreachable
    }

    pub(crate) fn set_in_minority(&mut self, is_in_minority: bool) {
        self.is_in_minority = is_in_minority;
        self.unplanned.extend(self.pooled.iter().cloned());
    }

    /// Whether most nodes do not respond to this one.
    pub(crate) fn is_in_minority(&self) -> bool {
        self.is_in_minority
    }

    /// Applies a Node add, update or delete. Returns whether Services have to be planned again.
    pub(crate) fn set_node(&mut self, before: Option<&Node>, after: Option<&Node>, this_node: &str) -> bool {
        let Some(name) = after.or(before).and_then(|node| node.metadata.name.as_ref()) else { return false };
        let ports = after.map(forwarded::of).unwrap_or_default();
        let mut is_affected = self.move_node(name, before.and_then(node_address), after.and_then(node_address), ports);
        let readiness = after.and_then(balancer_readiness);
        if self.balancer_nodes.get(name) != readiness.as_ref() {
            self.balancer_nodes.remove(name);
            self.balancer_nodes.extend(readiness.map(|is_ready| (name.clone(), is_ready)));
            self.unplanned.extend(self.pooled.iter().cloned());
            is_affected |= !self.pooled.is_empty();
        }
        if name == this_node {
            let is_leaving = after.is_none_or(is_leaving);
            is_affected |= std::mem::replace(&mut self.is_leaving, is_leaving) != is_leaving;
        }
        if let Some(node) = after.filter(|_| name == this_node) {
            let zone = node.metadata.labels.as_ref().and_then(|labels| labels.get(ZONE)).map_or("", String::as_str);
            if self.zone != zone {
                zone.clone_into(&mut self.zone);
                self.unplanned.extend(self.services.keys().cloned());
                is_affected = true;
            }
        }
        is_affected
    }

    /// Records a node's address and forwarded ports. Returns whether a Service has the old or the new address.
    fn move_node(&mut self, name: &str, old: Option<Ipv4Addr>, new: Option<Ipv4Addr>, ports: Ports) -> bool {
        if old == new && new.is_none_or(|address| self.node_addresses.get(&(address, name.to_owned())) == Some(&ports))
        {
            return false;
        }
        if let Some(address) = old {
            self.node_addresses.remove(&(address, name.to_owned()));
        }
        self.node_addresses.extend(new.map(|address| ((address, name.to_owned()), ports)));
        let mut is_affected = false;
        for (key, service) in &self.services {
            if service.external_ips.iter().chain(&service.balancer_ips).any(|ip| [old, new].contains(&Some(*ip))) {
                self.unplanned.insert(key.clone());
                is_affected = true;
            }
        }
        is_affected
    }

    /// The ports that a node forwards to load balancers with the `Local` policy; `None` if no node has the address.
    pub(crate) fn forwarded_ports(&self, address: Ipv4Addr) -> Option<&Ports> {
        let ((found, _), ports) = self.node_addresses.range((address, String::new())..).next()?;
        (*found == address).then_some(ports)
    }

    /// The nodes that may announce pool addresses, and whether each is Ready.
    pub(crate) fn balancer_nodes(&self) -> &BTreeMap<String, bool> {
        &self.balancer_nodes
    }

    /// Whether this node is about to be removed from the cluster.
    pub(crate) fn is_leaving(&self) -> bool {
        self.is_leaving
    }

    /// The zone of this node; empty if it has none.
    pub(crate) fn zone(&self) -> &str {
        &self.zone
    }

    /// Looks up a Service by key.
    pub(crate) fn get(&self, key: &Key) -> Option<&Service> {
        self.services.get(key)
    }

    /// Looks up a Service by name.
    pub(crate) fn service(&self, namespace: &str, name: &str) -> Option<(&Key, &Service)> {
        self.services.get_key_value(&Key::new(namespace, name))
    }

    /// Whether a namespace has a service.
    pub(crate) fn has_namespace(&self, namespace: &str) -> bool {
        self.in_namespace(namespace).next().is_some()
    }

    /// Looks up a Service by cluster IP.
    pub(crate) fn by_address(&self, address: Ipv4Addr) -> Option<&Key> {
        self.by_address.get(&address)
    }

    /// The slices of a service.
    pub(crate) fn slices(&self, service: &Key) -> impl Iterator<Item = &Slice> {
        self.slices.get(service).into_iter().flat_map(BTreeMap::values)
    }

    /// All Services.
    pub(crate) fn services(&self) -> impl Iterator<Item = (&Key, &Service)> {
        self.services.iter()
    }

    /// All slices, and the services that they belong to.
    pub(crate) fn all_slices(&self) -> impl Iterator<Item = (&Key, &Slice)> {
        self.slices.iter().flat_map(|(key, slices)| slices.values().map(move |slice| (key, slice)))
    }
}

/// The service that a slice belongs to, and the slice's name.
fn owner(slice: &EndpointSlice) -> Option<(Key, String)> {
    let service = slice.metadata.labels.as_ref()?.get(SERVICE_NAME)?;
    let namespace = slice.metadata.namespace.as_deref().unwrap_or_default();
    Some((Key::new(namespace, service), slice.metadata.name.clone().unwrap_or_default()))
}

fn node_address(node: &Node) -> Option<Ipv4Addr> {
    let addresses = node.status.iter().flat_map(|status| status.addresses.iter().flatten());
    addresses.filter(|address| address.type_ == "InternalIP").find_map(|address| address.address.parse().ok())
}

fn is_leaving(node: &Node) -> bool {
    let mut taints = node.spec.iter().flat_map(|spec| spec.taints.iter().flatten());
    node.metadata.deletion_timestamp.is_some() || taints.any(|taint| taint.key == TO_BE_DELETED_TAINT)
}

/// Whether a node is Ready; `None` if it is excluded from load balancers.
fn balancer_readiness(node: &Node) -> Option<bool> {
    let is_excluded =
        node.metadata.labels.as_ref().is_some_and(|labels| labels.contains_key(EXCLUDE_FROM_BALANCERS_LABEL));
    let mut conditions = node.status.iter().flat_map(|status| status.conditions.iter().flatten());
    let is_ready = conditions.any(|condition| condition.type_ == "Ready" && condition.status == "True");
    (!is_excluded && node.metadata.deletion_timestamp.is_none()).then_some(is_ready)
}

/// The ingress address that the built-in controller took from its pool. Only the status can name it, because users who
/// may edit a Service may not edit that.
fn pool_address(service: &ApiService, ingress: &[Ipv4Addr]) -> Option<Ipv4Addr> {
    let spec = service.spec.as_ref()?;
    let is_ours = spec.type_.as_deref() == Some("LoadBalancer") && spec.load_balancer_class.is_none();
    let mut conditions = service.status.as_ref()?.conditions.iter().flatten();
    let condition = conditions.find(|condition| condition.type_ == POOL_ADDRESS && condition.status == "True")?;
    condition.message.parse().ok().filter(|address| is_ours && ingress.contains(address))
}

/// Parses external IPs. Skips unspecified, loopback, link-local and multicast addresses, whose rules would capture the
/// node's own traffic.
fn parse_external_ips<'a>(ips: impl Iterator<Item = &'a String>) -> Vec<Ipv4Addr> {
    let is_reachable = |address: &Ipv4Addr| {
        !(address.is_unspecified() || address.is_loopback() || address.is_link_local() || address.is_multicast())
    };
    ips.filter_map(|ip| ip.parse().ok()).filter(is_reachable).collect()
}

/// Parses the IPv4 source ranges, dropping those contained in another. `None` if all sources are allowed.
fn parse_source_ranges(ranges: &[String]) -> Option<Vec<Range>> {
    let read = |range: &String| {
        let (address, length) = range.trim().split_once('/')?;
        let (address, length) =
            (address.parse::<Ipv4Addr>().ok()?, length.parse().ok().filter(|length| *length <= 32)?);
        let mask = u32::MAX.checked_shl(32 - u32::from(length)).unwrap_or(0);
        Some((Ipv4Addr::from(u32::from(address) & mask), length))
    };
    let mut all: Vec<Range> = ranges.iter().filter_map(read).collect();
    all.sort_by_key(|(_, length)| *length);
    let mut widest: Vec<Range> = Vec::new();
    for range in all {
        if !widest.iter().any(|wider| in_range(*wider, range.0)) {
            widest.push(range);
        }
    }
    let is_limited = !ranges.is_empty() && widest.iter().all(|(_, length)| *length > 0);
    is_limited.then_some(widest)
}

impl Service {
    fn from_api(service: &ApiService) -> Self {
        let Some(spec) = &service.spec else { return Self::default() };
        let is_external_name = spec.type_.as_deref() == Some("ExternalName");
        let ingress = service.status.iter().filter_map(|s| s.load_balancer.as_ref()?.ingress.as_ref()).flatten();
        // With `ipMode: Proxy` the load balancer sends to node ports or pods, and must not be bypassed.
        let balancer = ingress.filter(|ingress| ingress.ip_mode.as_deref() != Some("Proxy"));
        let affinity = (spec.session_affinity.as_deref() == Some("ClientIP")).then(|| {
            let client_ip = spec.session_affinity_config.as_ref().and_then(|config| config.client_ip.as_ref());
            client_ip.and_then(|client_ip| client_ip.timeout_seconds).unwrap_or(DEFAULT_AFFINITY_SECONDS)
        });
        let annotation = |key: &str| service.metadata.annotations.as_ref()?.get(key).map(String::as_str);
        let external_name = spec.external_name.clone().filter(|_| is_external_name);
        let balancer_ips = parse_external_ips(balancer.filter_map(|ingress| ingress.ip.as_ref()));
        Self {
            created: service.metadata.creation_timestamp.as_ref().map_or(0, |time| time.0.as_second()),
            cluster_ip: spec.cluster_ip.as_deref().filter(|_| !is_external_name).and_then(|ip| ip.parse().ok()),
            external_name: external_name.map(|name| name.trim_end_matches('.').to_ascii_lowercase()),
            external_ips: parse_external_ips(spec.external_ips.iter().flatten()),
            pool_address: pool_address(service, &balancer_ips),
            balancer_ips,
            clients: spec.load_balancer_source_ranges.as_deref().and_then(parse_source_ranges),
            ports: spec.ports.iter().flatten().filter_map(Port::from_api).collect(),
            all_ports: annotation(ALL_PORTS_ANNOTATION) == Some("true"),
            affinity: affinity.and_then(|seconds| u32::try_from(seconds).ok()),
            internal_local: spec.internal_traffic_policy.as_deref() == Some("Local"),
            external_local: spec.external_traffic_policy.as_deref() == Some("Local"),
            health_port: spec.health_check_node_port.and_then(|port| u16::try_from(port).ok()).filter(|port| *port > 0),
            publish_not_ready: spec.publish_not_ready_addresses == Some(true),
            foreign: service
                .metadata
                .labels
                .as_ref()
                .is_some_and(|labels| labels.contains_key(PROXY_NAME) || labels.contains_key(HEADLESS)),
            networks: annotation(networks::ANNOTATION).and_then(|text| networks::parse(text).ok()).unwrap_or_default(),
            shared: Vec::new(),
            replaced_pods: annotation(REPLACED_PODS_ANNOTATION)
                .unwrap_or_default()
                .split_terminator(',')
                .map(str::to_owned)
                .collect(),
        }
    }

    /// Whether the Service has no cluster IP, so that its name resolves to its endpoints.
    pub(crate) fn is_headless(&self) -> bool {
        self.cluster_ip.is_none() && self.external_name.is_none()
    }
}

impl Port {
    fn from_api(port: &ApiPort) -> Option<Self> {
        Some(Self {
            name: port.name.clone().unwrap_or_default(),
            protocol: Protocol::parse(port.protocol.as_deref())?,
            port: u16::try_from(port.port).ok()?,
            node_port: port.node_port.and_then(|port| u16::try_from(port).ok()).filter(|port| *port > 0),
        })
    }
}

impl Slice {
    /// Returns whether an endpoint changed.
    fn mark_unreachable(&mut self, ranges: &[Range]) -> bool {
        let mut is_changed = false;
        for endpoint in &mut self.endpoints {
            let is_unreachable = ranges.iter().any(|range| in_range(*range, endpoint.address));
            is_changed |= std::mem::replace(&mut endpoint.is_unreachable, is_unreachable) != is_unreachable;
        }
        is_changed
    }

    fn from_api(slice: &EndpointSlice) -> Self {
        let ports = slice.ports.iter().flatten().filter_map(|port| {
            Some(Port {
                name: port.name.clone().unwrap_or_default(),
                protocol: Protocol::parse(port.protocol.as_deref())?,
                port: u16::try_from(port.port?).ok()?,
                node_port: None,
            })
        });
        let names_pods =
            slice.metadata.labels.as_ref().is_some_and(|labels| labels.contains_key(COMPOSE_PROJECT_LABEL));
        let endpoints =
            slice.endpoints.iter().flatten().filter_map(|endpoint| Endpoint::from_api(endpoint, names_pods));
        Self { ports: ports.collect(), endpoints: endpoints.collect() }
    }
}

impl Endpoint {
    fn from_api(endpoint: &ApiEndpoint, names_pod: bool) -> Option<Self> {
        let is = |state: fn(&corten_api::api::discovery::v1::EndpointConditions) -> Option<bool>| {
            endpoint.conditions.as_ref().and_then(state)
        };
        let ready = is(|conditions| conditions.ready).unwrap_or(true);
        let hints = endpoint.hints.as_ref();
        let for_nodes = hints.and_then(|hints| hints.for_nodes.as_ref()).into_iter().flatten();
        let for_zones = hints.and_then(|hints| hints.for_zones.as_ref()).into_iter().flatten();
        Some(Self {
            address: endpoint.addresses.first()?.parse().ok()?,
            hostname: endpoint.hostname.clone().filter(|name| !name.is_empty()),
            pod: endpoint.target_ref.as_ref().filter(|_| names_pod).and_then(|pod| Some(pod.name.as_deref()?.into())),
            node: endpoint.node_name.clone(),
            ready,
            last_resort: is(|c| c.serving).unwrap_or(ready) && is(|c| c.terminating).unwrap_or(false),
            is_unreachable: false,
            for_nodes: for_nodes.map(|node| node.name.clone()).collect(),
            for_zones: for_zones.map(|zone| zone.name.clone()).collect(),
        })
    }
}

/// Builds a cache from Service, Node and EndpointSlice objects, for tests. This node is named `here`.
#[cfg(test)]
pub(crate) fn cache_of(objects: &[serde_json::Value]) -> ServiceCache {
    let mut cache = ServiceCache::default();
    for object in objects {
        let object = object.clone();
        match object["kind"].as_str() {
            Some("Service") => {
                cache.set_service(None, Some(&serde_json::from_value(object).expect("a service")));
            }
            Some("Node") => {
                cache.set_node(None, Some(&serde_json::from_value(object).expect("a node")), "here");
            }
            _ => cache.set_slice(None, Some(&serde_json::from_value(object).expect("a slice"))),
        }
    }
    cache
}
