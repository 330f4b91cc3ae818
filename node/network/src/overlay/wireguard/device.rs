//! The configuration of a WireGuard link, for either implementation. Pure.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;

use serde::{Deserialize, Serialize};

use super::PublicKey;
use crate::Range;
use crate::family::single;
use crate::overlay::entries::Addresses;
use crate::overlay::nodes;
use crate::overlay::paths::Path;

/// Shorter than the time for which NAT routers remember a UDP flow.
const KEEPALIVE_SECONDS: u16 = 20;

/// Everything but the private key.
#[derive(Clone, Default, Serialize, Deserialize)]
pub(crate) struct Device {
    pub(super) key: PublicKey,
    pub(super) port: u16,
    pub(super) peers: Vec<Peer>,
}

#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Peer {
    pub(super) key: PublicKey,
    /// WireGuard replaces it by the source of the peer's latest packet.
    pub(super) endpoint: Option<SocketAddr>,
    /// The destinations that are sent to it, and the sources that are accepted from it. No two ranges overlap.
    pub(super) allowed: BTreeSet<Range>,
    /// In seconds; 0 for none.
    pub(super) keepalive: u16,
}

impl Device {
    pub(super) fn plan(key: PublicKey, port: u16, nodes: &[nodes::Peer], addresses: &Addresses) -> Self {
        let mut peers = BTreeMap::new();
        for node in nodes.iter().filter(|node| matches!(node.path, Path::Internal(_)) || node.is_remote()) {
            let endpoint = node.endpoint().map(|address| SocketAddr::new(address, port));
            let keepalive = if matches!(node.path, Path::External(_)) { KEEPALIVE_SECONDS } else { 0 };
            peers.extend(node.key.map(|key| (&node.name, Peer { key, endpoint, keepalive, allowed: BTreeSet::new() })));
        }
        for node in nodes {
            let next_hop = if let Path::Relayed(relay) = &node.path { relay } else { &node.name };
            if let Some(peer) = peers.get_mut(next_hop) {
                peer.allowed.extend(node.ranges());
                peer.allowed.extend(addresses.of(node).map(|(address, _)| single(address)));
            }
        }
        Self { key, port, peers: peers.into_values().collect() }
    }

    /// Takes over the addresses and ports that NAT has given the peers, also across a change of their key.
    pub(super) fn keep_endpoints(&mut self, before: &Self) {
        let by_key = before.by_key();
        let current: BTreeSet<PublicKey> = self.by_key().into_keys().collect();
        let replaced: Vec<&Peer> = before.peers.iter().filter(|old| !current.contains(&old.key)).collect();
        for peer in self.peers.iter_mut().filter(|_| before.port == self.port) {
            let old =
                by_key.get(&peer.key).or_else(|| replaced.iter().find(|old| !old.allowed.is_disjoint(&peer.allowed)));
            let learned = old.and_then(|old| old.endpoint);
            peer.endpoint =
                learned.filter(|it| peer.endpoint.is_none_or(|given| given.ip() == it.ip())).or(peer.endpoint);
        }
    }

    pub(super) fn by_key(&self) -> BTreeMap<PublicKey, &Peer> {
        self.peers.iter().map(|peer| (peer.key, peer)).collect()
    }
}
