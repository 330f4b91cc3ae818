//! Computes the contents of the nftables sets and maps from Services and endpoints. Pure.
//!
//! Spec: <https://kubernetes.io/docs/reference/networking/virtual-ips/>

use std::collections::BTreeSet;
use std::net::Ipv4Addr;

use corten_client::Key;

use super::tables::{Element, Frontend, SetId, Tables, Target, TrafficClass};
use crate::Range;
use crate::service_cache::{Endpoint, Port, Protocol, Service, ServiceCache};

/// The node properties that the plan depends on.
#[derive(Clone, Debug)]
pub(crate) struct Node {
    pub(crate) name: String,
    /// Always routed to the built-in DNS server, regardless of its Service's endpoints.
    pub(crate) dns_address: Ipv4Addr,
}

/// Returns the desired contents of all sets and maps.
pub(crate) fn plan(cache: &ServiceCache, node: &Node) -> Tables {
    let mut tables = Tables::default();
    for (key, service) in cache.services() {
        if service.foreign || service.cluster_ip.is_none_or(|address| address == node.dns_address) {
            continue; // headless, without an address yet, another proxy's, or the DNS
        }
        for port in &service.ports {
            plan_port(&mut tables, &Targets::for_port(cache, key, port, node), service, port);
        }
    }
    tables
}

/// Sends DNS queries to the port on which the server listens.
pub(super) fn redirect_dns(tables: &mut Tables, address: Ipv4Addr, port: u16) {
    for protocol in [Protocol::Udp, Protocol::Tcp] {
        let frontend = Frontend { address, protocol, port: crate::dns::PORT };
        add_slots(tables, TrafficClass::Internal, frontend, &BTreeSet::from([Target { address, port }]), None);
    }
}

fn plan_port(tables: &mut Tables, targets: &Targets, service: &Service, port: &Port) {
    let frontend = |address, port_number| Frontend { address, protocol: port.protocol, port: port_number };
    let affinity = service.affinity;
    for target in targets.cluster.union(&targets.local) {
        tables.add(SetId::Hairpin, Element::Pair(target.address), None);
    }
    let internal = if service.internal_local { &targets.local } else { &targets.cluster };
    // Without endpoints nothing is added: traffic to the service CIDR that is not redirected is rejected.
    let cluster_ip = service.cluster_ip.map(|address| frontend(address, port.port));
    cluster_ip.iter().for_each(|frontend| add_slots(tables, TrafficClass::Internal, *frontend, internal, affinity));

    let node_port = port.node_port.map(|number| frontend(Ipv4Addr::UNSPECIFIED, number));
    let balancer = service.balancer_ips.iter().map(|address| frontend(*address, port.port));
    if let Some(clients) = &service.clients {
        balancer.clone().for_each(|frontend| restrict_sources(tables, frontend, clients));
    }
    let external = service.external_ips.iter().map(|address| frontend(*address, port.port));
    for frontend in external.chain(balancer).chain(node_port) {
        if targets.cluster.is_empty() {
            tables.add(SetId::Refused, Element::Frontend(frontend), None);
            continue;
        }
        add_slots(tables, TrafficClass::External, frontend, &targets.cluster, affinity);
        if service.external_local && targets.local.is_empty() {
            tables.add(SetId::Dropped, Element::Frontend(frontend), None);
        } else if service.external_local {
            add_slots(tables, TrafficClass::ExternalLocal, frontend, &targets.local, affinity);
        }
    }
}

/// Restricts a frontend to the given source ranges.
fn restrict_sources(tables: &mut Tables, frontend: Frontend, clients: &[Range]) {
    let guarded = tables.0.entry(SetId::Guarded).or_default();
    // The kernel rejects overlapping intervals, which two Services with the same frontend could produce.
    if guarded.insert(Element::Frontend(frontend), None).is_none() {
        clients.iter().for_each(|range| tables.add(SetId::Allowed, Element::Clients(*range, frontend), None));
    }
}

pub(super) fn add_slots(
    tables: &mut Tables,
    class: TrafficClass,
    frontend: Frontend,
    targets: &BTreeSet<Target>,
    affinity: Option<u32>,
) {
    let count = targets.len() as u32;
    for (slot, target) in (0..).zip(targets) {
        let set = SetId::Slots { class, count, affinity };
        tables.add(set, Element::Slot(frontend, slot), Some(*target));
        if let Some(affinity) = affinity {
            tables.add(SetId::Sticky { class, affinity }, Element::Sticky(frontend, target.tag()), Some(*target));
        }
    }
}

/// The usable endpoints of one Service port.
struct Targets {
    /// Endpoints on all nodes, filtered by topology hints.
    cluster: BTreeSet<Target>,
    /// Endpoints on this node.
    local: BTreeSet<Target>,
}

impl Targets {
    fn for_port(cache: &ServiceCache, service: &Key, port: &Port, node: &Node) -> Self {
        let mut all = Vec::new();
        for slice in cache.slices(service) {
            let same = |candidate: &&Port| candidate.name == port.name && candidate.protocol == port.protocol;
            if let Some(port) = slice.ports.iter().find(same) {
                all.extend(slice.endpoints.iter().map(|endpoint| (endpoint, port.port)));
            }
        }
        let is_local = |endpoint: &Endpoint| endpoint.node.as_deref() == Some(&node.name);
        let topology_filter = topology_filter(&all, &node.name, cache.zone());
        let matches_topology =
            |endpoint: &Endpoint| topology_filter.is_none_or(|(hints, name)| hints_contain(hints(endpoint), name));
        Self { cluster: usable(&all, matches_topology), local: usable(&all, is_local) }
    }
}

/// Accessor for one kind of topology hint of an endpoint.
type Hints = fn(&Endpoint) -> &[String];

/// Returns the kind of topology hint to filter by and the name to match: this node, or else its zone. A kind applies
/// only if all ready endpoints have it and at least one matches.
fn topology_filter<'a>(endpoints: &[(&Endpoint, u16)], node: &'a str, zone: &'a str) -> Option<(Hints, &'a str)> {
    let kinds: [(Hints, &str); 2] =
        [(|endpoint| endpoint.for_nodes.as_slice(), node), (|endpoint| endpoint.for_zones.as_slice(), zone)];
    kinds.into_iter().find(|(hints, name)| {
        let mut ready = endpoints.iter().filter(|(endpoint, _)| endpoint.ready).map(|(endpoint, _)| hints(endpoint));
        ready.clone().all(|hints| !hints.is_empty()) && ready.any(|hints| hints_contain(hints, name))
    })
}

fn hints_contain(hints: &[String], name: &str) -> bool {
    hints.iter().any(|hint| hint == name)
}

/// Returns the ready endpoints that pass `include` or, if there are none, those that are terminating but still serving.
fn usable(endpoints: &[(&Endpoint, u16)], include: impl Fn(&Endpoint) -> bool) -> BTreeSet<Target> {
    let choose = |has_state: fn(&Endpoint) -> bool| -> BTreeSet<Target> {
        let chosen = endpoints.iter().filter(|(endpoint, _)| include(endpoint) && has_state(endpoint));
        chosen.map(|(endpoint, port)| Target { address: endpoint.address, port: *port }).collect()
    };
    let ready = choose(|endpoint| endpoint.ready);
    if ready.is_empty() { choose(|endpoint| endpoint.last_resort) } else { ready }
}

#[cfg(test)]
#[path = "plan_tests.rs"]
mod tests;
