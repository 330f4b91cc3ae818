//! Cache of Services and EndpointSlices, with the nodes and namespaces that they depend on.

pub(crate) mod forwarded;
mod objects;

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::net::IpAddr;

use corten_api::api::core::v1::{Namespace, Node, Service as ApiService};
use corten_api::api::discovery::v1::EndpointSlice;
use corten_api::networks::{self, Member};
use corten_api::node_network::{external_ip, internal_ip, internal_ips};
use corten_api::well_known::{EXCLUDE_FROM_BALANCERS_LABEL, TO_BE_DELETED_TAINT};
use corten_client::Key;
use serde::{Deserialize, Serialize};

use crate::ipam::pod_range;
use crate::{IpFamily, Range, ipam};
pub use objects::Protocol;
pub(crate) use objects::{Endpoint, Port, Ports, Service, Slice};

/// Label that links an EndpointSlice to its Service.
const SERVICE_NAME: &str = "kubernetes.io/service-name";
/// Node label for the topology zone.
const ZONE: &str = "topology.kubernetes.io/zone";

/// All Services and their EndpointSlices.
#[derive(Debug, Default)]
pub(crate) struct ServiceCache {
    services: BTreeMap<Key, Service>,
    /// Slices by service and name.
    slices: BTreeMap<Key, BTreeMap<String, Slice>>,
    by_address: HashMap<IpAddr, Key>,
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
    /// The ports that each node forwards to load balancers with the `Local` policy, by each of its addresses and its name.
    node_addresses: BTreeMap<(IpAddr, String), Ports>,
    /// The IPv4 gateway address of each node whose node IP is IPv6, by that.
    gateways: HashMap<IpAddr, IpAddr>,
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
        for address in self.services.remove(&key).into_iter().flat_map(|old| old.cluster_ips) {
            if self.by_address.get(&address) == Some(&key) {
                self.by_address.remove(&address);
            }
        }
        self.sharing.remove(&key);
        self.replacing.remove(&key);
        if let Some(service) = service {
            self.replacing.extend((!service.replaced_pods.is_empty()).then(|| key.clone()));
            self.sharing.extend((!service.shared.is_empty()).then(|| key.clone()));
            self.by_address.extend(service.cluster_ips.iter().map(|address| (*address, key.clone())));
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
            && matches!(after.address_type.as_str(), "IPv4" | "IPv6")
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
        let mut is_affected = self.move_node(name, node_addresses(before), node_addresses(after), &ports);
        let [old, new] = [before, after].map(|node| ipv4_gateway(node?));
        if old != new {
            self.gateways.retain(|address, gateway| Some((*address, *gateway)) != old);
            self.gateways.extend(new);
            self.unplanned.insert(api_service());
            is_affected = true;
        }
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

    /// Records a node's addresses and forwarded ports. Returns whether a Service has an old or a new address.
    fn move_node(&mut self, name: &str, old: Vec<IpAddr>, new: Vec<IpAddr>, ports: &Ports) -> bool {
        if old == new && new.iter().all(|address| self.node_addresses.get(&(*address, name.to_owned())) == Some(ports))
        {
            return false;
        }
        for address in &old {
            self.node_addresses.remove(&(*address, name.to_owned()));
        }
        self.node_addresses.extend(new.iter().map(|address| ((*address, name.to_owned()), ports.clone())));
        let mut is_affected = false;
        for (key, service) in &self.services {
            if service.external_ips.iter().chain(&service.balancer_ips).any(|ip| old.contains(ip) || new.contains(ip)) {
                self.unplanned.insert(key.clone());
                is_affected = true;
            }
        }
        is_affected
    }

    /// The ports that a node forwards to load balancers with the `Local` policy; `None` if no node has the address.
    pub(crate) fn forwarded_ports(&self, address: IpAddr) -> Option<&Ports> {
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
    pub(crate) fn by_address(&self, address: IpAddr) -> Option<&Key> {
        self.by_address.get(&address)
    }

    /// The slices of a service.
    pub(crate) fn slices(&self, service: &Key) -> impl Iterator<Item = &Slice> {
        self.slices.get(service).into_iter().flat_map(BTreeMap::values)
    }

    /// The slices of a Service whose endpoints get its traffic.
    pub(crate) fn proxied_slices(&self, service: &Key) -> impl Iterator<Item = &Slice> {
        self.slices(service).filter(|slice| !slice.is_headless)
    }

    /// The proxied endpoints of a Service that have one family, each with the ports of its slice.
    ///
    /// The `kubernetes` Service is always IPv4, so a server whose node IP is not has its gateway address here.
    pub(crate) fn endpoints(&self, service: &Key, family: IpFamily) -> Vec<(Cow<'_, Endpoint>, &[Port])> {
        let is_api = !self.gateways.is_empty() && *service == api_service();
        let mut found = Vec::new();
        for slice in self.proxied_slices(service) {
            for endpoint in &slice.endpoints {
                let endpoint = match self.gateways.get(&endpoint.address).filter(|_| is_api) {
                    Some(gateway) => Cow::Owned(Endpoint { address: *gateway, ..endpoint.clone() }),
                    None => Cow::Borrowed(endpoint),
                };
                found.extend(family.contains(endpoint.address).then_some((endpoint, slice.ports.as_slice())));
            }
        }
        found
    }

    /// All Services.
    pub(crate) fn services(&self) -> impl Iterator<Item = (&Key, &Service)> {
        self.services.iter()
    }

    /// All slices, and the services that they belong to.
    pub(crate) fn all_slices(&self) -> impl Iterator<Item = (&Key, &Slice)> {
        self.slices.iter().flat_map(|(key, slices)| slices.values().map(move |slice| (key, slice)))
    }

    /// Returns the addresses of all endpoints.
    pub(crate) fn endpoint_addresses(&self) -> HashSet<IpAddr> {
        self.all_slices().flat_map(|(_, slice)| &slice.endpoints).map(|endpoint| endpoint.address).collect()
    }
}

/// The service that a slice belongs to, and the slice's name.
fn owner(slice: &EndpointSlice) -> Option<(Key, String)> {
    let service = slice.metadata.labels.as_ref()?.get(SERVICE_NAME)?;
    let namespace = slice.metadata.namespace.as_deref().unwrap_or_default();
    Some((Key::new(namespace, service), slice.metadata.name.clone().unwrap_or_default()))
}

fn node_addresses(node: Option<&Node>) -> Vec<IpAddr> {
    node.into_iter().flat_map(internal_ips).chain(node.and_then(external_ip).map(IpAddr::V4)).collect()
}

/// The node IP, if it is IPv6, with the IPv4 gateway address.
fn ipv4_gateway(node: &Node) -> Option<(IpAddr, IpAddr)> {
    Some((internal_ip(node).filter(IpAddr::is_ipv6)?, ipam::gateway(pod_range(node, IpFamily::V4)?)?))
}

fn api_service() -> Key {
    Key::new("default", "kubernetes")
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
