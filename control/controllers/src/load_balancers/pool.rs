//! Assigns each LoadBalancer Service an address of its own from the pool. Pure.
//!
//! The statuses of the Services are the only record. Invariant: an address is assigned only while no status has it.

use std::collections::{BTreeMap, HashMap};
use std::net::Ipv4Addr;
use std::ops::RangeInclusive;

use corten_api::api::core::v1::{Node, Service};
use corten_api::ip_family::IpFamily;
use corten_client::Key;
use kube::ResourceExt;

use super::plan::{Outcome, PendingReason, View, ingress_ips, oldest_first, requested_ip};

/// Plans the IPv4 address of every Service that needs a load balancer. Services keep their addresses; then those that
/// request one are served, and then the others, each oldest first.
pub(super) fn plan(view: &View, ranges: &[RangeInclusive<Ipv4Addr>]) -> BTreeMap<Key, Outcome> {
    let mut pool = Pool { ranges, users: HashMap::new() };
    for node in &view.nodes {
        node_addresses(node).for_each(|address| pool.reserve(address, || format!("node {}", node.name_any())));
    }
    let (mut outcomes, mut waiting) = (BTreeMap::new(), Vec::new());
    for service in oldest_first(view).into_iter().filter(|it| IpFamily::of_service(it).contains(&IpFamily::V4)) {
        let is_acceptable = |ip: &&str| requested_ip(service, IpFamily::V4).is_none_or(|requested| requested == *ip);
        match ingress_ips(service).filter(is_acceptable).find_map(|ip| pool.take(ip, service).ok()) {
            Some(address) => _ = outcomes.insert(Key::from_object(service), Ok(vec![address.to_string()])),
            None => waiting.push(service),
        }
    }
    // Nodes route these addresses: to a Service that is being deleted or moved, or that another controller manages.
    for service in &view.services {
        let is_own_request = |ip: &&str| requested_ip(service, IpFamily::V4) == Some(ip);
        let external = service.spec.iter().flat_map(|spec| spec.external_ips.iter().flatten()).map(String::as_str);
        let used = ingress_ips(service).chain(external.filter(|ip| !is_own_request(ip)));
        used.filter_map(|ip| ip.parse().ok()).for_each(|address| pool.reserve(address, || describe(service)));
    }
    waiting.sort_by_key(|service| requested_ip(service, IpFamily::V4).is_none());
    // On most networks these two are the network and broadcast addresses.
    let mut unused = ranges.iter().cloned().flatten().filter(|address| !matches!(address.octets()[3], 0 | 255));
    for service in waiting {
        let address = match requested_ip(service, IpFamily::V4) {
            Some(ip) => pool.take(ip, service).map_err(|why| PendingReason {
                reason: "LoadBalancerIPUnavailable",
                message: format!("spec.loadBalancerIP {ip} {why}; choose another address or remove the field"),
            }),
            None => unused.find(|address| !pool.users.contains_key(address)).ok_or_else(|| PendingReason {
                reason: "LoadBalancerPoolExhausted",
                message: format!(
                    "the pool {pool} has no free address; delete a LoadBalancer Service or extend --load-balancer-pool"
                ),
            }),
        };
        address.iter().for_each(|address| pool.reserve(*address, || describe(service)));
        outcomes.insert(Key::from_object(service), address.map(|address| vec![address.to_string()]));
    }
    outcomes
}

/// The IPv4 addresses of a node, which are never assigned from the pool.
pub(super) fn node_addresses(node: &Node) -> impl Iterator<Item = Ipv4Addr> {
    let addresses = node.status.iter().flat_map(|status| status.addresses.iter().flatten());
    addresses.filter_map(|address| address.address.parse().ok())
}

fn describe(service: &Service) -> String {
    format!("service {}", Key::from_object(service))
}

struct Pool<'a> {
    ranges: &'a [RangeInclusive<Ipv4Addr>],
    /// The user of each address that is not free.
    users: HashMap<Ipv4Addr, String>,
}

impl Pool<'_> {
    /// Marks an address as used; the first user keeps it.
    fn reserve(&mut self, address: Ipv4Addr, user: impl FnOnce() -> String) {
        self.users.entry(address).or_insert_with(user);
    }

    /// Takes a specific address, or says why that is impossible.
    fn take(&mut self, ip: &str, service: &Service) -> Result<Ipv4Addr, String> {
        let address = ip.parse().ok().filter(|address| self.ranges.iter().any(|range| range.contains(address)));
        let address = address.ok_or_else(|| format!("is not in the pool {self}"))?;
        if let Some(user) = self.users.get(&address) {
            return Err(format!("is in use by {user}"));
        }
        self.reserve(address, || describe(service));
        Ok(address)
    }
}

impl std::fmt::Display for Pool<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let ranges: Vec<String> =
            self.ranges.iter().map(|range| format!("{}-{}", range.start(), range.end())).collect();
        f.write_str(&ranges.join(","))
    }
}
