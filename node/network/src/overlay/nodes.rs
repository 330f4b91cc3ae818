//! Node objects, reduced to the fields that the overlay needs. Pure.

use std::collections::BTreeMap;
use std::net::IpAddr;

use corten_api::api::core::v1::Node;
use corten_api::node_network::{self, annotation, internal_ips, is_link_local, is_unicast};
use corten_api::well_known::{HOLLOW_NODE_LABEL, SERVER_LABEL};
use corten_base::Timestamp;

use super::cut_off::MAX_REPORTED;
use super::paths::{Location, Path};
use super::wireguard::PublicKey;
use crate::ipam::pod_range;
use crate::{IpFamily, Range};

/// The nodes of the cluster.
#[derive(Default)]
pub(super) struct Nodes {
    /// This node as last seen with a pod CIDR. It outlasts the Node object, as the node's pods do.
    pub(super) local: Option<Local>,
    /// The other nodes that have a pod CIDR and an address, by name.
    pub(super) others: BTreeMap<String, Peer>,
}

/// This node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Local {
    pub(super) range: Range,
    pub(super) ipv6_range: Option<Range>,
    pub(super) kubelet_port: Option<u16>,
    pub(super) created: Option<Timestamp>,
    pub(super) location: Location,
    /// The key that the other nodes know.
    pub(super) key: Option<PublicKey>,
    pub(super) retired_key: Option<PublicKey>,
}

/// Another node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Peer {
    pub(super) name: String,
    /// Its node IP.
    pub(super) address: IpAddr,
    pub(super) range: Range,
    pub(super) ipv6_range: Option<Range>,
    pub(super) kubelet_port: Option<u16>,
    pub(super) is_ready: bool,
    pub(super) created: Option<Timestamp>,
    pub(super) location: Location,
    pub(super) key: Option<PublicKey>,
    /// The nodes that it reports as unreachable.
    pub(super) unreachable_peers: Vec<String>,
    /// Set by the plan.
    pub(super) path: Path,
}

impl Peer {
    pub(super) fn ranges(&self) -> impl Iterator<Item = Range> + use<> {
        [self.range].into_iter().chain(self.ipv6_range)
    }

    #[cfg(test)]
    pub(super) fn for_tests(index: u8) -> Self {
        let address = [192, 0, 2, index].into();
        Self {
            name: index.to_string(),
            address,
            range: ([10, 42, index, 0].into(), 24),
            ipv6_range: None,
            kubelet_port: None,
            is_ready: true,
            created: None,
            location: Location { addresses: vec![address], ..Location::default() },
            key: Some(PublicKey([index; 32])),
            unreachable_peers: Vec::new(),
            path: Path::Internal(address),
        }
    }
}

impl Nodes {
    /// Applies a watch event. Returns whether anything relevant changed, which a heartbeat does not.
    pub(super) fn update(&mut self, local_name: &str, before: Option<&Node>, after: Option<&Node>) -> bool {
        let Some(name) = after.or(before).and_then(|node| node.metadata.name.as_deref()) else { return false };
        if name == local_name {
            let local = after.and_then(local);
            return local.is_some() && std::mem::replace(&mut self.local, local.clone()) != local;
        }
        match after.and_then(|node| peer(name, node)) {
            Some(peer) => self.others.insert(name.to_owned(), peer.clone()) != Some(peer),
            None => self.others.remove(name).is_some(),
        }
    }
}

fn local(node: &Node) -> Option<Local> {
    Some(Local {
        range: pod_range(node, IpFamily::V4)?,
        ipv6_range: pod_range(node, IpFamily::V6),
        kubelet_port: kubelet_port(node),
        created: created(node),
        location: location(node),
        key: annotation(node, node_network::PUBLIC_KEY_ANNOTATION).and_then(PublicKey::parse),
        retired_key: annotation(node, node_network::RETIRED_KEY_ANNOTATION).and_then(PublicKey::parse),
    })
}

fn peer(name: &str, node: &Node) -> Option<Peer> {
    if node.metadata.labels.as_ref().is_some_and(|labels| labels.contains_key(HOLLOW_NODE_LABEL)) {
        return None;
    }
    let status = node.status.as_ref()?;
    let location = location(node);
    let address = *location.addresses.first()?;
    let unreachable = annotation(node, node_network::UNREACHABLE_PEERS_ANNOTATION).unwrap_or_default();
    Some(Peer {
        name: name.to_owned(),
        address,
        range: pod_range(node, IpFamily::V4)?,
        ipv6_range: pod_range(node, IpFamily::V6),
        kubelet_port: kubelet_port(node),
        is_ready: status.conditions.iter().flatten().any(|it| it.type_ == "Ready" && it.status == "True"),
        created: created(node),
        location,
        key: annotation(node, node_network::PUBLIC_KEY_ANNOTATION).and_then(PublicKey::parse),
        unreachable_peers: unreachable.split_terminator(',').take(MAX_REPORTED).map(str::to_owned).collect(),
        path: Path::Internal(address),
    })
}

fn created(node: &Node) -> Option<Timestamp> {
    node.metadata.creation_timestamp.as_ref().map(|time| time.0)
}

fn location(node: &Node) -> Location {
    let is_relay = node.metadata.labels.as_ref().is_some_and(|labels| labels.contains_key(SERVER_LABEL));
    let usable = || internal_ips(node).filter(|it| is_unicast(*it) && (it.is_ipv4() || !is_link_local(*it)));
    let first = usable().next();
    let addresses = Vec::from_iter(
        first.into_iter().chain(usable().find(|it| Some(it.is_ipv4()) != first.map(|first| first.is_ipv4()))),
    );
    let mut endpoints = Vec::from_iter(node_network::public_ip(node).filter(|it| is_unicast(*it)));
    // Every worker reaches the servers, so one without a public address is reached at its private one.
    for address in addresses.iter().filter(|_| is_relay) {
        if IpFamily::of(*address).find(endpoints.clone()).is_none() {
            endpoints.push(*address);
        }
    }
    Location { site: node_network::site(node).to_owned(), addresses, endpoints, is_relay }
}

fn kubelet_port(node: &Node) -> Option<u16> {
    let port = node.status.as_ref()?.daemon_endpoints.as_ref()?.kubelet_endpoint.as_ref()?.port;
    u16::try_from(port).ok().filter(|port| *port > 0)
}
