//! Decides on the routes to the peers' pods and to their own addresses. Pure.

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;

use corten_api::node_network::is_private;

use super::check::Target;
use super::kernel::{Applied, PathMtus};
use super::nodes::Peer;
use super::plan::{Mesh, gateway};
use super::routes::{self, Entry, NODE_TABLE};
use super::underlay::is_default;
use super::{Overlay, link, problems};
use crate::routing::{ROUTE_PROTOCOL, Route};
use crate::{Config, Range, in_range};

/// The node IPs that are routed through the tunnel, each with the name of its node and a routing table.
#[derive(Default)]
pub(super) struct Addresses(BTreeMap<Ipv4Addr, (String, u8)>);

impl Addresses {
    /// All traffic for the private address of a node at another site takes the tunnel, so logs, images and `hostNetwork`
    /// endpoints need no other path. With WireGuard, so does the traffic of pods for the other nodes. Also returns the
    /// peers whose address means something else here.
    pub(super) fn plan<'a>(config: &Config, mesh: &'a Mesh, host: &[Route]) -> (Self, Vec<&'a Peer>) {
        let is_direct = |peer: &Peer| peer.address_from(&mesh.site) == Some(peer.address);
        let mut routed = BTreeMap::new();
        for peer in mesh.peers.iter().filter(|peer| config.overlay == Overlay::Wireguard && is_direct(peer)) {
            routed.entry(peer.address).or_insert((peer.name.clone(), NODE_TABLE));
        }
        let mut overlapping = Vec::new();
        for peer in
            mesh.peers.iter().filter(|it| config.overlay.is_tunnel() && !is_direct(it) && is_private(it.address))
        {
            let address = peer.address;
            let uses =
                |route: &Route| route.gateway == Some(address) || !is_default(route) && in_range(route.to, address);
            let is_taken = routed.contains_key(&address)
                || in_range(config.service_range, address)
                || config.servers.iter().any(|server| server.address == Some(address))
                || mesh.peers.iter().any(|other| other.address_from(&mesh.site) == Some(address))
                || host.iter().any(|route| route.protocol != ROUTE_PROTOCOL && uses(route));
            if is_taken {
                overlapping.push(peer);
            } else {
                routed.insert(address, (peer.name.clone(), libc::RT_TABLE_MAIN));
            }
        }
        (Self(routed), overlapping)
    }

    /// The table that routes a peer's address through the tunnel.
    pub(super) fn table(&self, peer: &Peer) -> Option<u8> {
        self.0.get(&peer.address).filter(|(name, _)| *name == peer.name).map(|(_, table)| *table)
    }

    pub(super) fn all(&self) -> BTreeSet<Ipv4Addr> {
        self.0.keys().copied().collect()
    }
}

/// The state of the host from which the entries derive.
pub(super) struct Host<'a> {
    pub(super) tunnel: Option<u32>,
    /// The node IP; `None` if no link has it.
    pub(super) address: Option<Ipv4Addr>,
    pub(super) routes: &'a [Route],
    /// The MTU of local pods.
    pub(super) mtu: u32,
    pub(super) path_mtus: &'a PathMtus,
}

/// Returns the desired entries for all peers.
pub(super) fn plan(config: &Config, mesh: &Mesh, addresses: Addresses, host: &Host<'_>) -> (BTreeSet<Entry>, Applied) {
    let local = gateway(mesh.range);
    let main = host.routes.iter().filter(|route| route.table == libc::RT_TABLE_MAIN);
    let by_range: BTreeMap<Range, &Route> = main.clone().rev().map(|route| (route.to, route)).collect();
    let direct: Vec<Route> = main.filter(|route| route.scope == libc::RT_SCOPE_LINK).cloned().collect();
    let (mut entries, mut targets, mut shadowed, mut off_link) = (BTreeSet::new(), Vec::new(), Vec::new(), Vec::new());
    let mut routed = Mesh { peers: Vec::new(), site: mesh.site.clone(), ..*mesh };
    for peer @ &Peer { address, range, key, .. } in &mesh.peers {
        let (existing, remote) = (by_range.get(&range), gateway(range));
        // The whole range also covers nodes that this one does not know yet.
        entries.insert(Entry::Blackhole {
            to: if config.overlay == Overlay::Wireguard { config.cluster_range } else { range },
        });
        if existing.is_some_and(|route| route.protocol == libc::RTPROT_KERNEL) {
            shadowed.push(peer);
            continue;
        }
        let next_hop = host.tunnel.map(|link| (link, remote));
        let Some((link, gateway)) = next_hop.or_else(|| Some((routes::on_link(&direct, address)?, address))) else {
            off_link.push(peer);
            continue;
        };
        if config.overlay == Overlay::Vxlan {
            let mac = link::tunnel_mac(remote);
            entries.extend(peer.endpoint().map(|node| Entry::Forwarding { link, mac, node }));
            entries.insert(Entry::Neighbour { link, gateway, mac });
        }
        let target = Target {
            name: peer.name.clone(),
            address,
            gateway: remote,
            source: local,
            path: peer.path.clone(),
            key: key.filter(|_| config.overlay == Overlay::Wireguard),
            mtu: host.mtu,
            is_unreachable: false,
        };
        // An earlier measurement, possibly by an earlier process, holds until the next one.
        let mtu = host.path_mtus.get(&target).copied().or_else(|| existing?.mtu).filter(|mtu| *mtu < host.mtu);
        let route = |table, to, source| Entry::Route { table, to, link, gateway, source: Some(source), mtu };
        entries.insert(route(libc::RT_TABLE_MAIN, range, local));
        entries.extend(addresses.table(peer).map(|table| route(table, (address, 32), local)));
        if config.overlay == Overlay::Wireguard || peer.is_remote() {
            // Requests for the node IP come from the peer's gateway address, and a UDP server that listens on all
            // addresses replies from the source of this route.
            entries.extend(host.address.map(|source| route(libc::RT_TABLE_MAIN, (remote, 32), source)));
        }
        targets.extend(peer.is_ready.then_some(target));
        routed.peers.push(peer.clone());
    }
    let problems = problems::local_network(&shadowed).into_iter().chain(problems::not_on_link(&off_link)).collect();
    (entries, Applied { mesh: Some(routed), addresses, targets, problems, ..Applied::default() })
}
