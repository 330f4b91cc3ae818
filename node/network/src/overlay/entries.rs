//! Decides on the routes to the peers' pods and to their own addresses. Pure.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use corten_api::node_network::is_private;

use super::check::Target;
use super::kernel::{Applied, PathMtus};
use super::nodes::Peer;
use super::plan::{Mesh, gateway, ipv4_gateway};
use super::routes::{self, Entry, NODE_TABLE};
use super::underlay::is_default;
use super::{Overlay, link, problems};
use crate::family::{in_any, single};
use crate::routing::{ROUTE_PROTOCOL, Route};
use crate::uplink::Uplink;
use crate::{Config, IpFamily, Range, in_range, ipv6};

/// The nodes' addresses that are routed through the tunnel, each with the name of its node and a routing table.
#[derive(Default)]
pub(super) struct Addresses(BTreeMap<IpAddr, (String, u8)>);

impl Addresses {
    /// All traffic for the private address of a node at another site takes the tunnel, so logs, images and `hostNetwork`
    /// endpoints need no other path, as does that for an address of a family that this node lacks. With WireGuard, so
    /// does the traffic of pods for the other nodes. Also returns the peers whose address means something else here.
    pub(super) fn plan<'a>(config: &Config, mesh: &'a Mesh, host: &[Route]) -> (Self, Vec<&'a Peer>) {
        let has_family = |address| config.address(IpFamily::of(address)).is_some();
        let is_direct =
            |peer: &Peer, address| has_family(address) && peer.addresses_from(&mesh.site).contains(&address);
        let all = mesh.peers.iter().flat_map(|peer| peer.location.addresses.iter().map(move |it| (peer, *it)));
        let all = all.filter(|(peer, address)| IpFamily::of(*address).find_range(peer.ranges()).is_some());
        let (needs_tunnel, others): (Vec<_>, Vec<_>) =
            all.partition(|&(peer, address)| !has_family(address) || !is_direct(peer, address) && is_private(address));
        let mut routed = BTreeMap::new();
        for (peer, address) in others.into_iter().filter(|_| config.overlay == Overlay::Wireguard) {
            routed.entry(address).or_insert((peer.name.clone(), NODE_TABLE));
        }
        let mut overlapping = Vec::new();
        for (peer, address) in needs_tunnel.into_iter().filter(|_| config.overlay.is_tunnel()) {
            let uses =
                |route: &Route| route.gateway == Some(address) || !is_default(route) && in_range(route.to, address);
            let is_taken = routed.contains_key(&address)
                || in_any(&config.service_ranges, address)
                || has_family(address) && config.servers.iter().any(|server| server.address == Some(address))
                || mesh.peers.iter().any(|other| is_direct(other, address))
                || host.iter().any(|route| route.protocol != ROUTE_PROTOCOL && uses(route));
            if !is_taken {
                routed.insert(address, (peer.name.clone(), libc::RT_TABLE_MAIN));
            } else if address == peer.address {
                overlapping.push(peer);
            }
        }
        (Self(routed), overlapping)
    }

    /// The addresses of a peer that are routed through the tunnel, each with its table.
    pub(super) fn of<'a>(&'a self, peer: &'a Peer) -> impl Iterator<Item = (IpAddr, u8)> {
        let entries = peer.location.addresses.iter().filter_map(|address| self.0.get_key_value(address));
        entries.filter(|(_, (name, _))| *name == peer.name).map(|(address, (_, table))| (*address, *table))
    }

    pub(super) fn all(&self) -> impl Iterator<Item = IpAddr> {
        self.0.keys().copied()
    }
}

/// The state of the host from which the entries derive.
pub(super) struct Host<'a> {
    pub(super) tunnel: Option<u32>,
    pub(super) uplink: Uplink,
    pub(super) routes: &'a [Route],
    pub(super) path_mtus: &'a PathMtus,
}

/// Returns the desired entries for all peers.
pub(super) fn plan(config: &Config, mesh: &Mesh, addresses: Addresses, host: &Host<'_>) -> (BTreeSet<Entry>, Applied) {
    let main = host.routes.iter().filter(|route| route.table == libc::RT_TABLE_MAIN);
    let by_range: BTreeMap<Range, &Route> = main.clone().rev().map(|route| (route.to, route)).collect();
    let is_direct = |route: &&Route| route.kind == libc::RTN_UNICAST && route.gateway.is_none() && route.link != 0;
    let direct: Vec<Route> = main.filter(is_direct).cloned().collect();
    let is_local_network = |range| by_range.get(&range).is_some_and(|route| route.protocol == libc::RTPROT_KERNEL);
    let pod_mtu = host.uplink.pod_mtu;
    let (mut entries, mut targets, mut shadowed, mut off_link) = (BTreeSet::new(), Vec::new(), Vec::new(), Vec::new());
    let mut routed = Mesh { peers: Vec::new(), site: mesh.site.clone(), ..*mesh };
    for peer in &mesh.peers {
        // The whole range also covers nodes that this one does not know yet.
        let blocked =
            if config.overlay == Overlay::Wireguard { config.cluster_ranges.clone() } else { peer.ranges().collect() };
        entries.extend(blocked.into_iter().map(|to| Entry::Blackhole { to }));
        shadowed.extend(peer.ranges().filter(|range| is_local_network(*range)).map(|range| (&*peer.name, range)));
        if is_local_network(peer.range) {
            continue;
        }
        let next_hop = |family| next_hop(peer, family, host.tunnel, &direct);
        if next_hop(IpFamily::V4).is_none() {
            off_link.push(peer);
            continue;
        }
        let target = Target {
            name: peer.name.clone(),
            address: peer.address,
            gateway: ipv4_gateway(peer.range),
            ipv6_gateway: peer.ipv6_range.map(gateway),
            source: ipv4_gateway(mesh.range),
            path: peer.path.clone(),
            key: peer.key.filter(|_| config.overlay == Overlay::Wireguard),
            mtu: pod_mtu,
            is_unreachable: false,
        };
        // An earlier measurement, possibly by an earlier process, holds until the next one.
        let path_mtu = host.path_mtus.get(&target).copied().or_else(|| by_range.get(&peer.range)?.mtu);
        for (range, local) in peer.ranges().zip(mesh.ranges().map(gateway)).filter(|(it, _)| !is_local_network(*it)) {
            let family = IpFamily::of(local);
            let Some((link, via)) = next_hop(family) else { continue };
            if config.overlay == Overlay::Vxlan {
                let mac = link::tunnel_mac(target.gateway);
                entries.extend(peer.endpoint().map(|node| Entry::Forwarding { link, mac, node }));
                entries.insert(Entry::Neighbour { link, gateway: via, mac });
            }
            let mtu = path_mtu.map(|mtu| mtu.max(family.select(0, ipv6::MIN_MTU))).filter(|mtu| *mtu < pod_mtu);
            let route = |table, to, source| Entry::Route { table, to, link, gateway: via, source: Some(source), mtu };
            entries.insert(route(libc::RT_TABLE_MAIN, range, local));
            let tunnelled = addresses.of(peer).filter(|(address, _)| family.contains(*address));
            entries.extend(tunnelled.map(|(address, table)| route(table, single(address), local)));
            let lacks_family = host.tunnel.is_some() && family.find(peer.location.addresses.clone()).is_none();
            if config.overlay == Overlay::Wireguard || peer.is_remote() || lacks_family {
                // Requests for the node's address come from the peer's gateway address, and a UDP server that listens
                // on all addresses replies from the source of this route.
                let source = host.uplink.source(family).filter(|source| *source != local);
                entries.extend(source.map(|source| route(libc::RT_TABLE_MAIN, single(gateway(range)), source)));
            }
        }
        targets.extend(peer.is_ready.then_some(target));
        routed.peers.push(peer.clone());
    }
    let problems = problems::local_network(&shadowed).into_iter().chain(problems::not_on_link(&off_link)).collect();
    (entries, Applied { mesh: Some(routed), addresses, targets, problems, ..Applied::default() })
}

/// Returns the link and the gateway of the routes to a peer. `direct` has the routes without a gateway.
fn next_hop(peer: &Peer, family: IpFamily, tunnel: Option<u32>, direct: &[Route]) -> Option<(u32, IpAddr)> {
    if let Some(link) = tunnel {
        let gateway = ipv4_gateway(peer.range);
        return Some((link, family.select(gateway.into(), link_local(gateway))));
    }
    // IPv4 can be routed to a neighbour's IPv6 address, but not the other way round.
    let usable = [family, IpFamily::V6].into_iter().filter_map(|family| family.find(peer.location.addresses.clone()));
    usable.filter_map(|address| Some((routes::on_link(direct, address)?, address))).next()
}

/// A gateway in the tunnel need not exist. The kernel accepts a link-local one whatever the other routes are.
fn link_local(gateway: Ipv4Addr) -> IpAddr {
    Ipv6Addr::from_bits(0xfe80 << 112 | u128::from(gateway.to_bits())).into()
}
