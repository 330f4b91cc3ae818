//! Profiles: the union of the rules that apply to a pod in one direction, as elements of hash sets. Pure.
//!
//! Pods with the same policies share a profile. A profile never changes, except for the pods that its rules select.

use std::collections::{BTreeSet, HashMap};
use std::net::IpAddr;
use std::sync::Arc;

use super::blocks;
use super::cache::{NamedPort, Peer};
use super::spec::{Direction, Policy, Rule};
use crate::{IpFamily, Protocol, dns};

/// A new profile with more grants than this allows nothing, so that one namespace cannot exhaust the node's memory.
pub(super) const MAX_GRANTS: usize = 1_000_000;

/// The key format of a set. A profile has one set, and needs one lookup, for each shape that it uses.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Shape {
    /// Prefix length of the peer's address; `None` for the addresses of pods, which come and go.
    pub(super) network: Option<u8>,
    /// Prefix length of the destination port; `None` for every protocol and port.
    pub(super) port: Option<u8>,
}

/// The permission to connect from or to a block of addresses, on a block of ports.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Grant {
    pub(super) shape: Shape,
    pub(super) address: IpAddr,
    pub(super) protocol: u8,
    pub(super) port: u16,
}

/// An aligned block of ports. The default stands for every protocol and port.
#[derive(Clone, Copy, Default)]
struct Ports {
    prefix: Option<u8>,
    protocol: u8,
    first: u16,
}

impl Ports {
    fn named(port: &NamedPort) -> Self {
        Self { prefix: Some(16), protocol: port.protocol as u8, first: port.port }
    }

    fn contains(self, protocol: Protocol, port: u16) -> bool {
        self.prefix
            .is_none_or(|prefix| (self.protocol, self.first) == (protocol as u8, port & blocks::port_mask(prefix)))
    }

    fn grant(self, address: IpAddr, network: Option<u8>) -> Grant {
        Grant { shape: Shape { network, port: self.prefix }, address, protocol: self.protocol, port: self.first }
    }
}

/// The inputs of a profile.
pub(super) struct Selection {
    pub(super) direction: Direction,
    pub(super) policies: Vec<Arc<Policy>>,
    /// For ingress, the pod's own ports that the rules refer to by name.
    ports: Vec<NamedPort>,
}

/// Identifies a [`Selection`] for as long as it exists.
pub(super) type SelectionKey = (Direction, Vec<usize>, Vec<NamedPort>);

impl Selection {
    pub(super) fn new(direction: Direction, policies: Vec<Arc<Policy>>, own_ports: &[NamedPort]) -> Self {
        let mut selection = Self { direction, policies, ports: Vec::new() };
        if direction == Direction::Ingress {
            let used: BTreeSet<_> = selection.rules().flat_map(|rule| rule.resolve(own_ports)).cloned().collect();
            selection.ports = used.into_iter().collect();
        }
        selection
    }

    pub(super) fn key(&self) -> SelectionKey {
        (self.direction, self.policies.iter().map(|policy| Arc::as_ptr(policy).addr()).collect(), self.ports.clone())
    }

    fn rules(&self) -> impl Iterator<Item = &Arc<Rule>> {
        self.policies.iter().filter_map(|policy| policy.rules(self.direction)).flatten()
    }
}

/// The connections that the pods of one [`Selection`] may accept or open.
pub(super) struct Profile {
    family: IpFamily,
    selection: Selection,
    /// Each rule with those of its ports that do not depend on the peer.
    rules: Vec<(Arc<Rule>, Vec<Ports>)>,
    /// Whether the rules were discarded because of [`MAX_GRANTS`].
    pub(super) is_too_large: bool,
}

impl Profile {
    pub(super) fn new(family: IpFamily, selection: Selection, peers: &HashMap<IpAddr, Peer>) -> Self {
        let (mut rules, mut size) = (Vec::new(), 0_usize);
        for rule in selection.rules() {
            let mut ports: Vec<_> = rule.resolve(&selection.ports).map(Ports::named).collect();
            ports.extend(rule.all_ports.then(Ports::default));
            for (protocol, range) in &rule.ports {
                let blocks = blocks::split(&(u128::from(*range.start())..=u128::from(*range.end())), 16).into_iter();
                let protocol = *protocol as u8;
                ports.extend(blocks.map(|(first, prefix)| Ports {
                    prefix: Some(prefix),
                    protocol,
                    first: first as u16,
                }));
            }
            let pods = if rule.selectors.is_empty() { 0 } else { peers.values().filter(|p| rule.selects(p)).count() };
            size = size.saturating_add((pods + networks(rule, family).count()).max(1).saturating_mul(ports.len()));
            if size > MAX_GRANTS {
                rules.clear();
                break;
            }
            rules.push((Arc::clone(rule), ports));
        }
        Self { family, selection, rules, is_too_large: size > MAX_GRANTS }
    }

    /// The shapes of all grants that the profile can ever have.
    pub(super) fn shapes(&self) -> BTreeSet<Shape> {
        let mut shapes = BTreeSet::new();
        for (rule, ports) in &self.rules {
            let mut lengths: BTreeSet<_> = networks(rule, self.family).map(|(_, prefix)| Some(prefix)).collect();
            lengths.extend((!rule.selectors.is_empty()).then_some(None));
            for network in lengths {
                shapes.extend(ports.iter().map(|ports| Shape { network, port: ports.prefix }));
            }
            if self.resolves_peer_ports(rule) {
                shapes.insert(Shape { network: None, port: Some(16) });
            }
        }
        shapes
    }

    /// The grants that do not depend on pods.
    pub(super) fn network_grants(&self) -> BTreeSet<Grant> {
        let mut grants = BTreeSet::new();
        for (rule, ports) in &self.rules {
            for (address, prefix) in networks(rule, self.family) {
                grants.extend(ports.iter().map(|ports| ports.grant(address, Some(prefix))));
            }
        }
        grants
    }

    /// The grants for one pod.
    pub(super) fn pod_grants(&self, address: IpAddr, peer: &Peer) -> BTreeSet<Grant> {
        let mut grants = BTreeSet::new();
        // Egress to that address would reach every port of the node.
        if self.selection.direction == Direction::Egress && peer.pod.is_ingress_proxy() {
            return grants;
        }
        for (rule, ports) in &self.rules {
            let is_selected = rule.selects(peer);
            if is_selected {
                grants.extend(ports.iter().map(|ports| ports.grant(address, None)));
            }
            if self.resolves_peer_ports(rule) && (is_selected || rule.contains(address)) {
                grants.extend(rule.resolve(&peer.pod.ports).map(|port| Ports::named(port).grant(address, None)));
            }
        }
        grants
    }

    /// Whether an egress profile allows queries to the DNS server.
    pub(super) fn allows_dns(&self, address: IpAddr, server: &Peer, protocol: Protocol) -> bool {
        self.rules.iter().filter(|(rule, _)| rule.selects(server) || rule.contains(address)).any(|(rule, ports)| {
            let named = rule.resolve(&server.pod.ports).map(Ports::named);
            ports.iter().copied().chain(named).any(|ports| ports.contains(protocol, dns::PORT))
        })
    }

    /// Whether a rule has port names that refer to the peer's ports.
    fn resolves_peer_ports(&self, rule: &Rule) -> bool {
        self.selection.direction == Direction::Egress && !rule.named_ports.is_empty()
    }
}

fn networks(rule: &Rule, family: IpFamily) -> impl Iterator<Item = (IpAddr, u8)> {
    let ranges = rule.addresses.iter().filter(move |(found, _)| *found == family);
    let blocks = ranges.flat_map(move |(_, range)| blocks::split(range, family.bits()));
    blocks.map(move |(first, prefix)| (family.address(first), prefix))
}
