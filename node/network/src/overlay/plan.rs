//! Decides from the nodes which of them get a route, and which ports they need. Pure.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr};

use corten_api::node_network::is_unicast;

use super::nodes::{Local, Nodes, Peer};
use super::paths::{self, Location};
use super::{Overlay, problems};
use crate::family::{ipv4, last_address};
use crate::firewall::{NodePort, PeerAccess};
use crate::{Config, IpFamily, Problem, Protocol, Range, in_range, ipam};

pub(super) struct Plan {
    pub(super) desired: Desired,
    /// `None` leaves the firewall as it is.
    pub(super) access: Option<PeerAccess>,
    /// The names of the Ready nodes that this one must reach.
    pub(super) ready: Vec<String>,
    pub(super) problems: Vec<Problem>,
}

/// The desired state of the kernel.
#[derive(Debug)]
pub(super) enum Desired {
    /// There is no node to connect to.
    Alone,
    /// This node has no pod CIDR yet, so the state stays as it is.
    Unknown,
    Connected(Mesh),
}

/// This node and the nodes that get a route.
#[derive(Clone, Debug)]
pub(super) struct Mesh {
    pub(super) range: Range,
    pub(super) ipv6_range: Option<Range>,
    pub(super) site: String,
    /// In the order of their age.
    pub(super) peers: Vec<Peer>,
}

impl Mesh {
    pub(super) fn ranges(&self) -> impl Iterator<Item = Range> + use<> {
        [self.range].into_iter().chain(self.ipv6_range)
    }
}

/// The gateway address of a pod CIDR from [`Nodes`], all of which have one.
pub(super) fn gateway(range: Range) -> IpAddr {
    ipam::gateway(range).unwrap_or(range.0)
}

/// The gateway address of a node's first pod CIDR, which identifies it in the tunnel and in probes.
pub(super) fn ipv4_gateway(range: Range) -> Ipv4Addr {
    ipv4(gateway(range)).unwrap_or(Ipv4Addr::UNSPECIFIED)
}

/// `silent` names the nodes that do not respond.
pub(super) fn plan(config: &Config, nodes: &Nodes, silent: &[String]) -> Plan {
    // A Node with this machine's address is left over from a rename.
    let others: Vec<&Peer> = nodes.others.values().filter(|peer| peer.address != config.node_ip).collect();
    let alone =
        |problems| Plan { desired: Desired::Alone, access: Some(PeerAccess::default()), ready: Vec::new(), problems };
    if others.is_empty() {
        return alone(Vec::new());
    }
    if !is_unicast(config.node_ip) || !config.families().contains(&IpFamily::of(config.node_ip)) {
        return alone(vec![problems::local_address(config.node_ip)]);
    }
    let Some(local) = &nodes.local else {
        return Plan { desired: Desired::Unknown, access: None, ready: Vec::new(), problems: Vec::new() };
    };
    let (mut peers, mut problems) =
        select(config.cluster_range(IpFamily::V4), (&config.node_name, local.range), &others);
    let ipv6_range = select_ipv6(config, local, &mut peers, &mut problems);
    // The Node may not have this process's addresses yet.
    let location = Location { addresses: config.addresses().collect(), ..local.location.clone() };
    paths::assign(config.overlay, &location, local.key, &mut peers, silent);
    problems.extend(problems::unencrypted(config.overlay, &peers));
    let access = Some(access(config, local, &others, &peers));
    let range = local.range;
    let site = local.location.site.clone();
    let desired =
        if peers.is_empty() { Desired::Alone } else { Desired::Connected(Mesh { range, ipv6_range, site, peers }) };
    let ready = others.iter().filter(|peer| peer.is_ready).map(|peer| peer.name.clone()).collect();
    Plan { desired, access, ready, problems }
}

/// Returns the nodes that can be routed in the family of `cluster`, and the problems of the others. Of two overlapping
/// pod CIDRs, this node's wins, and otherwise that of the older node, so that a new node cannot take over the traffic
/// of running pods.
fn select(cluster: Range, local: (&str, Range), others: &[&Peer]) -> (Vec<Peer>, Vec<Problem>) {
    let mut others = others.to_vec();
    others.sort_by_key(|peer| (peer.created, &peer.name));
    let mut taken = BTreeMap::from([(local.1.0, local)]);
    let (mut peers, mut outside, mut overlapping, mut misplaced) = (Vec::new(), Vec::new(), Vec::new(), Vec::new());
    let is_inside = |range: Range| range.1 >= cluster.1 && in_range(cluster, range.0);
    if !is_inside(local.1) {
        return (peers, Vec::from_iter(problems::outside_cluster(cluster, &[local])));
    }
    for peer in others {
        let Some(range) = IpFamily::of(cluster.0).find_range(peer.ranges()) else { continue };
        let this = (peer.name.as_str(), range);
        // The taken ranges are disjoint, so only the last one that starts before the end of this one can overlap it.
        let previous = taken.range(..=last_address(range)).next_back().map(|(_, owner)| *owner);
        if !is_inside(range) {
            outside.push(this);
        } else if let Some(owner) = previous.filter(|(_, other)| last_address(*other) >= range.0) {
            overlapping.push([this, owner]);
        } else if peer.location.addresses.iter().any(|address| in_range(cluster, *address)) {
            misplaced.push(peer);
        } else {
            taken.insert(range.0, this);
            peers.push(peer.clone());
        }
    }
    let problems = [
        problems::outside_cluster(cluster, &outside),
        problems::overlapping(&overlapping),
        problems::address_in_cluster(cluster, &misplaced),
    ];
    (peers, problems.into_iter().flatten().collect())
}

/// Takes the IPv6 ranges that cannot be routed from the peers, which keep IPv4. Returns this node's.
fn select_ipv6(config: &Config, local: &Local, peers: &mut [Peer], problems: &mut Vec<Problem>) -> Option<Range> {
    let range = local.ipv6_range.filter(|_| config.is_dual_stack());
    let select =
        |range| select(config.cluster_range(IpFamily::V6), (&config.node_name, range), &Vec::from_iter(&*peers));
    let (routed, found) = range.map(select).unwrap_or_default();
    let routed = BTreeSet::from_iter(routed.into_iter().map(|peer| peer.name));
    peers.iter_mut().filter(|peer| !routed.contains(&peer.name)).for_each(|peer| peer.ipv6_range = None);
    problems.extend(found);
    range
}

/// The overlay port comes first, because each of its packets passes the firewall's rules.
fn access(config: &Config, local: &Local, others: &[&Peer], routed: &[Peer]) -> PeerAccess {
    let site = &local.location.site;
    let tunnelled = routed.iter().filter(|_| config.overlay.is_tunnel());
    let ports = |peer: &Peer, port: Option<u16>| {
        let usable = peer.addresses_from(site).iter().filter(|it| config.families().contains(&IpFamily::of(**it)));
        Vec::from_iter(usable.filter_map(|address| Some((*address, port?))))
    };
    let overlay = tunnelled.flat_map(|peer| ports(peer, Some(config.overlay_port))).collect();
    let any_address = config.addresses().map(|address| (IpFamily::of(address).unspecified(), config.overlay_port));
    let anywhere = accepts_any_source(config.overlay, routed).then(|| any_address.collect());
    let with_kubelet = |overlay: &BTreeSet<_>, port: &dyn Fn(&Peer) -> Option<u16>| {
        let kubelet: BTreeSet<_> = others.iter().flat_map(|peer| ports(peer, port(peer))).collect();
        let all = overlay.iter().map(|it| (Protocol::Udp, it)).chain(kubelet.iter().map(|it| (Protocol::Tcp, it)));
        all.map(|(protocol, &(address, port))| NodePort { address, protocol, port }).collect()
    };
    PeerAccess {
        is_routed: config.overlay == Overlay::HostGw && !routed.is_empty(),
        inbound: with_kubelet(anywhere.as_ref().unwrap_or(&overlay), &|_| local.kubelet_port),
        outbound: with_kubelet(&overlay, &|peer| peer.kubelet_port),
    }
}

/// Whether the tunnel's packets can come from an address that NAT has chosen. WireGuard authenticates them.
pub(super) fn accepts_any_source(mode: Overlay, peers: &[Peer]) -> bool {
    mode == Overlay::Wireguard && peers.iter().any(Peer::is_remote)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const CLUSTER: Range = (IpAddr::V4(Ipv4Addr::new(10, 42, 0, 0)), 16);

    proptest! {
        #[test]
        fn a_node_is_routed_unless_an_earlier_routed_range_overlaps(
            ranges in proptest::collection::vec((0u8..16, 21u8..26), 1..12),
        ) {
            let peer = |(index, (third, length)): (usize, (u8, u8))| Peer {
                name: format!("{index:02}"),
                address: [192, 168, 0, index as u8].into(),
                range: (crate::family::first_address(([10, 42, third, 0].into(), length)), length),
                ..Peer::for_tests(0)
            };
            let all: Vec<Peer> = ranges.into_iter().enumerate().map(peer).collect();
            let mut expected = vec![all[0].clone()];
            for peer in &all[1..] {
                if !expected.iter().any(|it| in_range(it.range, peer.range.0) || in_range(peer.range, it.range.0)) {
                    expected.push(peer.clone());
                }
            }
            let (routed, problems) = select(CLUSTER, ("local", all[0].range), &Vec::from_iter(all[1..].iter().rev()));
            prop_assert_eq!(&routed, &expected[1..]);
            prop_assert_eq!(problems.len(), usize::from(expected.len() < all.len()));
        }
    }
}
