//! Decides where the tunnel's packets for each peer go. Pure.
//!
//! Only configuration counts: a path that fails is reported, and never replaced by one over another network.

use std::collections::BTreeSet;
use std::net::Ipv4Addr;

use super::Overlay;
use super::nodes::Peer;
use super::wireguard::PublicKey;

/// A node's place in the network.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Location {
    pub(super) site: String,
    /// Its address for the nodes of other sites; `None` behind NAT.
    pub(super) endpoint: Option<Ipv4Addr>,
    /// Whether it forwards traffic between nodes behind NAT.
    pub(super) is_relay: bool,
}

/// The way to a peer.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Path {
    /// To its node IP, within a site.
    Internal,
    /// To this address at another site.
    External(Ipv4Addr),
    /// To where its own packets come from.
    Inbound,
    /// Through the node with this name.
    Relayed(String),
    /// There is none, for this reason. Its packets are routed to the tunnel, which drops them.
    Missing(&'static str),
}

impl Peer {
    /// The destination of the tunnel's packets, if it is fixed.
    pub(super) fn endpoint(&self) -> Option<Ipv4Addr> {
        match self.path {
            Path::Internal => Some(self.address),
            Path::External(address) => Some(address),
            Path::Inbound | Path::Relayed(_) | Path::Missing(_) => None,
        }
    }

    /// Whether it exchanges packets with this node from another site.
    pub(super) fn is_remote(&self) -> bool {
        matches!(self.path, Path::External(_) | Path::Inbound)
    }

    /// Its address for a node of this site, outside of the tunnel.
    pub(super) fn address_from(&self, site: &str) -> Option<Ipv4Addr> {
        if self.location.site == site { Some(self.address) } else { self.location.endpoint }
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
    let relays = peers.iter().filter(|peer| peer.location.is_relay && peer.key.is_some());
    let relay = relays.min_by_key(|peer| (silent.contains(&peer.name), !peer.is_ready)).map(|peer| peer.name.clone());
    let mut keys = BTreeSet::from_iter(local_key);
    for peer in peers {
        peer.path = match (mode, peer.location.endpoint, local.endpoint) {
            (Overlay::HostGw, ..) => Path::Internal,
            (Overlay::Wireguard, ..) if peer.key.is_none() => Path::Missing("it has published no WireGuard key"),
            (Overlay::Wireguard, ..) if peer.key.is_some_and(|key| !keys.insert(key)) => {
                Path::Missing("it has the key of another node; `corten node rotate-key` replaces it")
            }
            _ if peer.location.site == local.site => Path::Internal,
            (Overlay::Vxlan, Some(address), Some(_)) | (Overlay::Wireguard, Some(address), _) => {
                Path::External(address)
            }
            (Overlay::Vxlan, ..) => Path::Missing("between sites, vxlan needs --node-external-ip at both ends"),
            (Overlay::Wireguard, None, Some(_)) => Path::Inbound,
            (Overlay::Wireguard, None, None) => {
                relay.clone().map_or(Path::Missing("no server can relay"), Path::Relayed)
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
            let endpoint = is_relay.then_some(Ipv4Addr::new(203, 0, 113, index));
            Peer { location: Location { site: site.to_owned(), endpoint, is_relay }, ..Peer::for_tests(index) }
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
            [Internal, Internal, Inbound, Inbound, Inbound]
            [Internal, Internal, Relayed("0"), Relayed("0"), Relayed("0")]
            [External(203.0.113.0), External(203.0.113.1), Relayed("0"), Internal, Relayed("0")]
        "#]]
        .assert_eq(&rows.concat());
        assert_eq!(paths(Overlay::Wireguard, cluster(), 3, &["0".into()])[4], Path::Relayed("1".into()));
        assert!(matches!(paths(Overlay::Vxlan, cluster(), 3, &[])[0], Path::Missing(_)));
    }

    #[test]
    fn a_copied_key_does_not_take_over_the_traffic_of_its_owner() {
        let mut peers = cluster();
        peers[2].key = peers[1].key;
        assert!(matches!(paths(Overlay::Wireguard, peers, 0, &[])[..2], [Path::Internal, Path::Missing(_)]));
    }
}
