//! A simplified model of a firewall table, and the verdicts for typical pod packets. Pure.
//!
//! A condition that is not modelled, such as a port, never matches. A rule that denies particular traffic is therefore
//! left in force; only a default deny (a chain's policy or a catch-all rule) counts as blocking pods. The connectivity
//! probe detects what this misses.

use std::collections::{BTreeMap, BTreeSet};

use crate::family::from_octets;
use crate::{IpFamily, Range, in_range};

// Connection states, as bits of iptables' conntrack match. nftables has the same, except for DNAT.
pub(super) const ESTABLISHED: u16 = 2;
pub(super) const RELATED: u16 = 4;
pub(super) const NEW: u16 = 8;
pub(super) const DNAT: u16 = 128;

/// The kernel's limit on nested jumps in nftables.
const MAX_DEPTH: usize = 16;

/// The chains of a table, by name.
pub(super) type Chains = BTreeMap<String, Chain>;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Chain {
    /// Set for base chains that filter.
    pub(super) hook: Option<Hook>,
    pub(super) drops_by_default: bool,
    pub(super) rules: Vec<Rule>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Hook {
    Input = 1,
    Forward = 2,
    Output = 3,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Rule {
    /// Identifies an nftables rule.
    pub(super) handle: u64,
    /// Each condition, and whether it is negated.
    pub(super) conditions: Vec<(Condition, bool)>,
    pub(super) action: Action,
    pub(super) comment: String,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Side {
    Source,
    Destination,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Condition {
    /// An interface pattern that covers all pod links.
    PodLink(Side),
    Address(Side, Range),
    Family(u8),
    State(u16),
    Protocol(u8),
    ToHost,
    RateLimit,
    /// False for pod traffic, and so true when negated: another interface.
    Unrelated,
    /// False even when negated.
    Unknown,
}

impl Condition {
    /// Matches an interface name by prefix. An exact name includes its terminating zero.
    pub(super) fn interface(side: Side, prefix: &[u8]) -> Self {
        if crate::links::PREFIX.as_bytes().starts_with(prefix) { Self::PodLink(side) } else { Self::Unrelated }
    }

    /// Matches an address under a mask. Either may be cut off after the significant bytes.
    pub(super) fn address(side: Side, family: IpFamily, network: &[u8], mask: &[u8]) -> Self {
        let mut octets = network.to_vec();
        octets.resize(network.len().max(family.bytes() as usize), 0);
        let prefix: u32 = mask.iter().take(network.len()).map(|byte| byte.count_ones()).sum();
        from_octets(&octets).map_or(Self::Unknown, |network| Self::Address(side, (network, prefix as u8)))
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) enum Action {
    #[default]
    Continue,
    Log,
    Accept,
    /// Drop or reject.
    Deny,
    /// A verdict map, whose elements are not read.
    Map,
    Return,
    Jump(String),
    Goto(String),
}

/// A class of traffic that has its own accept rules.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Traffic {
    /// On corten's links: those of pods, and the tunnel.
    Links,
    /// To and from the pods of other nodes, routed over the uplink.
    Routed,
    /// To and from the ports of nodes.
    Nodes,
}

/// If a base chain blocks a class of traffic, the index at which accept rules belong: before the default deny and the
/// rule that logs for it, after everything else.
pub(super) fn blocked_at(chains: &Chains, chain: &Chain, pods: Range, traffic: Traffic) -> Option<usize> {
    use Peer::{Host, HostGateway, Outside, Pod, RemotePod};
    let flows: &[_] = match (traffic, chain.hook?) {
        (Traffic::Links, Hook::Input) => &[(Pod, Host, NEW)],
        (Traffic::Links, Hook::Forward) => {
            &[(Pod, Pod, NEW), (Pod, Outside, NEW), (Outside, Pod, NEW | DNAT), (Outside, Pod, ESTABLISHED)]
        }
        (Traffic::Links, Hook::Output) => &[(Host, Pod, NEW)],
        (Traffic::Routed, Hook::Input) => &[(RemotePod, HostGateway, NEW), (RemotePod, Host, ESTABLISHED)],
        (Traffic::Routed, Hook::Forward) => {
            &[(RemotePod, Pod, NEW), (Outside, RemotePod, NEW | DNAT), (RemotePod, Outside, ESTABLISHED)]
        }
        (Traffic::Routed, Hook::Output) => &[(Host, RemotePod, NEW)],
        (Traffic::Nodes, Hook::Input) => &[(Outside, Host, NEW)],
        (Traffic::Nodes, Hook::Forward) => &[],
        (Traffic::Nodes, Hook::Output) => &[(Host, Outside, NEW)],
    };
    let packets = flows.iter().flat_map(|&(from, to, state)| {
        [libc::IPPROTO_TCP as u8, libc::IPPROTO_UDP as u8].map(|protocol| Packet { from, to, state, protocol, pods })
    });
    let denied = packets.filter_map(|packet| {
        let Outcome { accepted, ended_at, logged_at } = packet.traverse(chains, chain, 0);
        (!accepted.unwrap_or(!chain.drops_by_default)).then(|| logged_at.unwrap_or(ended_at))
    });
    denied.min()
}

/// Whether a base chain may deny any packet at all, whatever the conditions of its rules.
pub(super) fn can_deny(chains: &Chains, chain: &Chain) -> bool {
    let (mut pending, mut seen) = (vec![chain], BTreeSet::new());
    while let Some(next) = pending.pop() {
        for rule in &next.rules {
            match &rule.action {
                Action::Deny | Action::Map => return true,
                Action::Jump(name) | Action::Goto(name) if seen.insert(name) => pending.extend(chains.get(name)),
                _ => {}
            }
        }
    }
    chain.drops_by_default
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Peer {
    Pod,
    /// Has a pod address, but is not behind one of corten's links.
    RemotePod,
    Host,
    /// The host, at the gateway address of its pod CIDR.
    HostGateway,
    Outside,
}

struct Packet {
    from: Peer,
    to: Peer,
    state: u16,
    protocol: u8,
    pods: Range,
}

struct Outcome {
    /// `None` if the chain returned without a verdict.
    accepted: Option<bool>,
    ended_at: usize,
    logged_at: Option<usize>,
}

impl Packet {
    fn traverse(&self, chains: &Chains, chain: &Chain, depth: usize) -> Outcome {
        let mut logged_at = None;
        for (index, rule) in chain.rules.iter().enumerate().filter(|(_, rule)| self.matches(rule)) {
            let accepted = match &rule.action {
                Action::Continue => continue,
                Action::Log => {
                    logged_at = Some(index);
                    continue;
                }
                Action::Accept | Action::Map => Some(true),
                Action::Deny if self.is_isolated_by(rule) => continue,
                Action::Deny => Some(false),
                Action::Return => None,
                Action::Jump(target) | Action::Goto(target) => {
                    let Some(target) = chains.get(target).filter(|_| depth < MAX_DEPTH) else { continue };
                    let inner = self.traverse(chains, target, depth + 1);
                    logged_at = inner.logged_at.map(|_| index).or(logged_at);
                    if inner.accepted.is_none() && matches!(rule.action, Action::Jump(_)) {
                        continue;
                    }
                    inner.accepted
                }
            };
            return Outcome { accepted, ended_at: index, logged_at };
        }
        Outcome { accepted: None, ended_at: chain.rules.len(), logged_at }
    }

    fn matches(&self, rule: &Rule) -> bool {
        let peer = |side| if side == Side::Source { self.from } else { self.to };
        let has_pod_address = |side| matches!(peer(side), Peer::Pod | Peer::RemotePod | Peer::HostGateway);
        rule.conditions.iter().all(|&(condition, negated)| {
            let holds = match condition {
                Condition::PodLink(side) => peer(side) == Peer::Pod,
                Condition::Address(side, range) => {
                    range.1 == 0 || (has_pod_address(side) && range.1 <= self.pods.1 && in_range(range, self.pods.0))
                }
                Condition::Family(family) => IpFamily::of(self.pods.0) as u8 == family,
                Condition::State(states) => self.state & states != 0,
                Condition::Protocol(protocol) => self.protocol == protocol,
                Condition::ToHost => matches!(self.to, Peer::Host | Peer::HostGateway),
                Condition::RateLimit => rule.action == Action::Log,
                Condition::Unrelated => false,
                Condition::Unknown => return false,
            };
            holds != negated
        })
    }

    /// Whether a deny rule names the pods to isolate them from external hosts. That is the administrator's decision.
    fn is_isolated_by(&self, rule: &Rule) -> bool {
        let names_pods = |(condition, _): &(Condition, bool)| match condition {
            Condition::PodLink(_) => true,
            Condition::Address(_, range) => *range == self.pods,
            _ => false,
        };
        [self.from, self.to].contains(&Peer::Outside) && rule.conditions.iter().any(names_pods)
    }
}
