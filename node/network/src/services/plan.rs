//! Computes the claims of a Service from its endpoints. Pure.
//!
//! Spec: <https://kubernetes.io/docs/reference/networking/virtual-ips/>

use std::collections::BTreeSet;
use std::net::IpAddr;

use corten_client::Key;

use super::claim::{Claim, Kind};
use super::tables::{Frontend, Target};
use crate::family::in_any;
use crate::service_cache::{Endpoint, Port, Protocol, Service, ServiceCache};
use crate::{Config, IpFamily, Range};

/// The node properties that the plan of one family depends on.
#[derive(Clone, Debug)]
pub(crate) struct Node {
    pub(crate) name: String,
    pub(crate) family: IpFamily,
    pub(crate) address: Option<IpAddr>,
    /// NAT delivers the packets for this address to `address`.
    pub(crate) external_address: Option<IpAddr>,
    /// Always routed to the built-in DNS server, regardless of its Service's endpoints.
    pub(crate) dns_address: IpAddr,
    /// The pod and Service CIDRs.
    pub(crate) internal_ranges: [Range; 2],
}

impl Node {
    pub(super) fn new(config: &Config, family: IpFamily) -> Self {
        Self {
            name: config.node_name.clone(),
            family,
            address: config.address(family),
            external_address: family.find(config.external_ip.map(IpAddr::V4)),
            dns_address: config.dns_address.into(),
            internal_ranges: [config.cluster_range(family), config.service_range(family)],
        }
    }

    /// Returns the part of a claim for which this node has rules.
    fn share(
        &self,
        cache: &ServiceCache,
        Frontend { address, protocol, port }: Frontend,
        claim: Claim,
    ) -> Option<Claim> {
        // Only the node that has an address knows which of its ports are free, so other traffic goes there unchanged.
        let other_node =
            cache.forwarded_ports(address).filter(|_| ![self.address, self.external_address].contains(&Some(address)));
        let is_internal = in_any(&self.internal_ranges, address);
        match (claim.kind, other_node) {
            (Kind::LoadBalancer, Some(ports)) => {
                let is_open = claim.local.is_some() && claim.clients.is_none() && ports.contains(&(protocol, port));
                is_open.then_some(Claim { kind: Kind::OtherNode, ..claim })
            }
            (Kind::ExternalIp, _) if is_internal || other_node.is_some() => None,
            _ => Some(claim),
        }
    }

    #[cfg(test)]
    pub(super) fn for_tests(address: IpAddr) -> Self {
        Self {
            name: "here".to_owned(),
            family: IpFamily::V4,
            address: Some(address),
            external_address: None,
            dns_address: [10, 43, 0, 10].into(),
            internal_ranges: [42, 43].map(|second| ([10, second, 0, 0].into(), 16)),
        }
    }
}

/// Returns the claims of a Service; none if it does not exist.
pub(super) fn claims(cache: &ServiceCache, key: &Key, node: &Node) -> Vec<(Frontend, Claim)> {
    let Some(service) = cache.get(key) else { return Vec::new() };
    let cluster_ip = service.cluster_ip(node.family);
    if service.foreign || cluster_ip.is_none_or(|address| address == node.dns_address) {
        return Vec::new(); // headless, without an address of this family, another proxy's, or the DNS
    }
    let endpoints = cache.endpoints(key, node.family);
    let listed = service.ports.iter().flat_map(|port| {
        let same = |candidate: &&Port| candidate.name == port.name && candidate.protocol == port.protocol;
        let serving = endpoints.iter().filter_map(|(it, ports)| Some((&**it, ports.iter().find(same)?.port)));
        port_claims(&Targets::select(&Vec::from_iter(serving), node, cache.zone()), service, port, node)
    });
    let others = cluster_ip.filter(|_| service.all_ports).map(|address| {
        let endpoints = Vec::from_iter(endpoints.iter().map(|(endpoint, _)| (&**endpoint, 0)));
        let Targets { cluster, local, .. } = Targets::select(&endpoints, node, cache.zone());
        let claim = Claim::new(Kind::ClusterIp, if service.internal_local { local } else { cluster });
        (Frontend::all_ports(address), Claim { created: service.created, ..claim })
    });
    listed.filter_map(|(frontend, claim)| Some((frontend, node.share(cache, frontend, claim)?))).chain(others).collect()
}

/// Returns the claims that send DNS queries to the port on which the server listens.
pub(super) fn dns_claims(address: IpAddr, port: u16) -> Vec<(Frontend, Claim)> {
    let claim = Claim::new(Kind::Dns, vec![Target { address, port }]);
    let frontend = |protocol| Frontend { address, protocol, port: crate::dns::PORT };
    vec![(frontend(Protocol::Udp), claim.clone()), (frontend(Protocol::Tcp), claim)]
}

fn port_claims(targets: &Targets, service: &Service, port: &Port, node: &Node) -> Vec<(Frontend, Claim)> {
    let frontend = |address, number| Frontend { address, protocol: port.protocol, port: number };
    let claim = |kind, targets: &[Target]| Claim {
        created: service.created,
        affinity: service.affinity,
        ..Claim::new(kind, targets.to_vec())
    };
    let external = |kind| Claim {
        local: service.external_local.then(|| targets.local.clone()),
        loopback: targets.loopback.clone(),
        clients: service.clients(node.family).filter(|_| kind == Kind::LoadBalancer),
        ..claim(kind, &targets.cluster)
    };
    let internal = if service.internal_local { &targets.local } else { &targets.cluster };
    let mut claims = Vec::new();
    claims.extend(
        service.cluster_ip(node.family).map(|address| (frontend(address, port.port), claim(Kind::ClusterIp, internal))),
    );
    claims.extend(port.node_port.map(|number| (frontend(node.family.unspecified(), number), external(Kind::NodePort))));
    for (kind, addresses) in [(Kind::LoadBalancer, &service.balancer_ips), (Kind::ExternalIp, &service.external_ips)] {
        let is_translated = node.external_address.is_some_and(|address| addresses.contains(&address));
        let translated = node.address.filter(|address| is_translated && !addresses.contains(address));
        let in_family = addresses.iter().filter(|address| node.family.contains(**address));
        claims.extend(in_family.chain(&translated).map(|address| (frontend(*address, port.port), external(kind))));
    }
    claims
}

/// The usable endpoints of one Service port.
struct Targets {
    /// Endpoints on all nodes, filtered by topology hints.
    cluster: Vec<Target>,
    /// Endpoints on this node.
    local: Vec<Target>,
    /// Endpoints that are not known to be on another node; `None` if all of `cluster` qualify.
    loopback: Option<Vec<Target>>,
}

impl Targets {
    fn select(all: &[(&Endpoint, u16)], node: &Node, zone: &str) -> Self {
        // A node that does not respond may still be running, so its endpoints stay if there are no others.
        let mut reachable = all.to_vec();
        reachable.retain(|(endpoint, _)| !endpoint.is_unreachable && (endpoint.ready || endpoint.last_resort));
        let all = if reachable.is_empty() { all } else { &reachable };
        let is_local = |endpoint: &Endpoint| endpoint.node.as_deref() == Some(&node.name);
        let topology_filter = topology_filter(all, &node.name, zone);
        let matches_topology =
            |endpoint: &Endpoint| topology_filter.is_none_or(|(hints, name)| hints_contain(hints(endpoint), name));
        let cluster = usable(all, matches_topology);
        let nearby = usable(all, |endpoint| endpoint.node.is_none() || is_local(endpoint));
        let has_remote = cluster.iter().any(|target| nearby.binary_search(target).is_err());
        Self { cluster, local: usable(all, is_local), loopback: has_remote.then_some(nearby) }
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
/// The result is sorted.
fn usable(endpoints: &[(&Endpoint, u16)], include: impl Fn(&Endpoint) -> bool) -> Vec<Target> {
    let choose = |has_state: fn(&Endpoint) -> bool| -> BTreeSet<Target> {
        let chosen = endpoints.iter().filter(|(endpoint, _)| include(endpoint) && has_state(endpoint));
        chosen.map(|(endpoint, port)| Target { address: endpoint.address, port: *port }).collect()
    };
    let ready = choose(|endpoint| endpoint.ready);
    Vec::from_iter(if ready.is_empty() { choose(|endpoint| endpoint.last_resort) } else { ready })
}

#[cfg(test)]
#[path = "plan_tests.rs"]
mod tests;
