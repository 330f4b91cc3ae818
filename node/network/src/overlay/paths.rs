//! Decides where the tunnel's packets for each peer go. Pure.
//!
//! Only configuration counts: a path that fails is reported, and never replaced by one over another network.

use std::collections::BTreeSet;
use std::net::IpAddr;

use super::Overlay;
use super::nodes::Peer;
use super::wireguard::PublicKey;
use crate::IpFamily;

/// A node's place in the network.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Location {
    pub(super) site: String,
    /// Its node IP, and its address of the other family if it has one.
    pub(super) addresses: Vec<IpAddr>,
    /// Its addresses for the nodes of other sites; none behind NAT.
    pub(super) endpoints: Vec<IpAddr>,
    /// Whether it forwards traffic between nodes behind NAT.
    pub(super) is_relay: bool,
}

impl Location {
    fn has(&self, family: IpFamily) -> bool {
        family.find(self.addresses.iter().copied()).is_some()
    }

    /// Its address for another node of the same site: its node IP if theirs have one family, and otherwise IPv6 before
    /// IPv4, so that both choose alike.
    fn internal_address(&self, from: &Self) -> Option<IpAddr> {
        let preferred = from.addresses.first().map(|it| IpFamily::of(*it)).filter(|it| self.is_node_ip(*it));
        let common = preferred.into_iter().chain([IpFamily::V6, IpFamily::V4]).filter(|family| from.has(*family));
        common.filter_map(|family| family.find(self.addresses.iter().copied())).next()
    }

    fn is_node_ip(&self, family: IpFamily) -> bool {
        self.addresses.first().is_some_and(|address| family.contains(*address))
    }

    /// Its address for a node of another site.
    fn endpoint(&self, from: &Self) -> Option<IpAddr> {
        self.endpoints.iter().copied().find(|address| from.has(IpFamily::of(*address)))
    }

    /// The way from another node to this one that needs no third.
    fn direct_path(&self, from: &Self) -> Option<Path> {
        if self.site == from.site {
            return self.internal_address(from).map(Path::Internal);
        }
        self.endpoint(from).map(Path::External).or(from.endpoint(self).map(|_| Path::Inbound))
    }
}

/// The way to a peer.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Path {
    /// To this address, within a site.
    Internal(IpAddr),
    /// To this address at another site.
    External(IpAddr),
    /// To where its own packets come from.
    Inbound,
    /// Through the node with this name.
    Relayed(String),
    /// There is none, for this reason. Its packets are routed to the tunnel, which drops them.
    Missing(&'static str),
}

impl Peer {
    /// The destination of the tunnel's packets, if it is fixed.
    pub(super) fn endpoint(&self) -> Option<IpAddr> {
        match self.path {
            Path::Internal(address) | Path::External(address) => Some(address),
            Path::Inbound | Path::Relayed(_) | Path::Missing(_) => None,
        }
    }

    /// Whether it exchanges packets with this node from another site.
    pub(super) fn is_remote(&self) -> bool {
        matches!(self.path, Path::External(_) | Path::Inbound)
    }

    /// Its address, if it is at this node's site.
    pub(super) fn internal_endpoint(&self) -> Option<IpAddr> {
        self.endpoint().filter(|_| !self.is_remote())
    }

    /// Its addresses for a node of this site, outside of the tunnel.
    pub(super) fn addresses_from(&self, site: &str) -> &[IpAddr] {
        if self.location.site == site { &self.location.addresses } else { &self.location.endpoints }
    }
}

/// Sets the path of each peer. They are in the order of their age, and `silent` names those that do not respond.
pub(super) fn assign(
    mode: Overlay,
    local: &Location,
    local_key: Option<PublicKey>,
    peers: &mut [Peer],
    silent: &[String],
) {
    // WireGuard accepts a source address from one peer only, so both ends must choose the same relay.
    let mut relays = Vec::from_iter(peers.iter().filter(|peer| peer.location.is_relay && peer.key.is_some()).cloned());
    relays.sort_by_key(|peer| (silent.contains(&peer.name), !peer.is_ready));
    let mut keys = BTreeSet::from_iter(local_key);
    for peer in peers {
        let location = &peer.location;
        let has_same_family = local.is_node_ip(IpFamily::of(peer.address));
        let connects = |relay: &&Peer| [local, location].iter().all(|end| relay.location.direct_path(end).is_some());
        peer.path = match (mode, location.direct_path(local)) {
            (Overlay::HostGw, _) => Path::Internal(location.internal_address(local).unwrap_or(peer.address)),
            (Overlay::Wireguard, _) if peer.key.is_none() => Path::Missing("it has published no WireGuard key"),
            (Overlay::Wireguard, _) if peer.key.is_some_and(|key| !keys.insert(key)) => {
                Path::Missing("it has the key of another node; `corten node rotate-key` replaces it")
            }
            (Overlay::Vxlan, _) if !has_same_family => {
                Path::Missing("vxlan needs node IPs of one family; use wireguard")
            }
            (Overlay::Vxlan, Some(path @ Path::Internal(_))) | (Overlay::Wireguard, Some(path)) => path,
            (Overlay::Vxlan, Some(Path::External(address)))
                if local.is_node_ip(IpFamily::of(address)) && local.endpoint(location).is_some() =>
            {
                Path::External(address)
            }
            (Overlay::Vxlan, _) => Path::Missing("between sites, vxlan needs --node-external-ip at both ends"),
            (Overlay::Wireguard, None) => {
                let relay = relays.iter().find(connects);
                relay.map_or(Path::Missing("no server can relay"), |relay| Path::Relayed(relay.name.clone()))
            }
        };
    }
}

#[cfg(test)]
mod tests {
    use expect_test::expect;

    use super::*;

    /// Two servers, a worker beside them, two workers at home and one in an office.
    fn cluster() -> Vec<Peer> {
        let node = |(index, site): (u8, &str)| {
            let is_relay = index < 2;
            let endpoints = Vec::from_iter(is_relay.then_some([203, 0, 113, index].into()));
            let peer = Peer::for_tests(index);
            Peer { location: Location { site: site.to_owned(), endpoints, is_relay, ..peer.location.clone() }, ..peer }
        };
        (0..).zip(["", "", "", "home", "home", "office"]).map(node).collect()
    }

    fn paths(mode: Overlay, mut peers: Vec<Peer>, from: usize, silent: &[String]) -> Vec<Path> {
        let local = peers.remove(from);
        assign(mode, &local.location, local.key, &mut peers, silent);
        peers.into_iter().map(|peer| peer.path).collect()
    }

    #[test]
    fn only_nodes_without_an_address_in_common_are_relayed() {
        let rows = [0, 2, 3].map(|from| format!("{:?}\n", paths(Overlay::Wireguard, cluster(), from, &[])));
        expect![[r#"
            [Internal(192.0.2.1), Internal(192.0.2.2), Inbound, Inbound, Inbound]
            [Internal(192.0.2.0), Internal(192.0.2.1), Relayed("0"), Relayed("0"), Relayed("0")]
            [External(203.0.113.0), External(203.0.113.1), Relayed("0"), Internal(192.0.2.4), Relayed("0")]
        "#]]
        .assert_eq(&rows.concat());
        assert_eq!(paths(Overlay::Wireguard, cluster(), 3, &["0".into()])[4], Path::Relayed("1".into()));
        std::assert_matches!(paths(Overlay::Vxlan, cluster(), 3, &[])[0], Path::Missing(_));
    }

    #[test]
    fn nodes_use_a_family_that_both_have_or_a_server_that_has_both() {
        let node = |(index, families): (u8, &str)| {
            let address = |family| if family == '4' { format!("192.0.2.{index}") } else { format!("fd00::{index}") };
            let addresses: Vec<IpAddr> = families.chars().map(|family| address(family).parse().unwrap()).collect();
            let location = Location { is_relay: index < 2, addresses, ..Location::default() };
            Peer { address: location.addresses[0], location, ..Peer::for_tests(index) }
        };
        let cluster = || Vec::from_iter((0..).zip(["4", "46", "6", "64"]).map(node));
        let rows = [0, 1, 2, 3].map(|from| format!("{:?}\n", paths(Overlay::Wireguard, cluster(), from, &[])));
        expect![[r#"
            [Internal(192.0.2.1), Relayed("1"), Internal(192.0.2.3)]
            [Internal(192.0.2.0), Internal(fd00::2), Internal(fd00::3)]
            [Relayed("1"), Internal(fd00::1), Internal(fd00::3)]
            [Internal(192.0.2.0), Internal(fd00::1), Internal(fd00::2)]
        "#]]
        .assert_eq(&rows.concat());
        std::assert_matches!(paths(Overlay::Vxlan, cluster(), 2, &[])[..], [_, Path::Missing(_), Path::Internal(_)]);
    }

    #[test]
    fn a_copied_key_does_not_take_over_the_traffic_of_its_owner() {
        let mut peers = cluster();
        peers[2].key = peers[1].key;
        std::assert_matches!(paths(Overlay::Wireguard, peers, 0, &[])[..2], [Path::Internal(_), Path::Missing(_)]);
    }
}
