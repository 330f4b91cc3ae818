//! The accept rules that pods and other nodes need. Pure.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use super::model::{self, Chain, Chains, Hook, Rule, Side, Traffic};
use crate::family::{parse_range, single};
use crate::links::PREFIX;
use crate::{IpFamily, Protocol, Range};

/// The traffic with other nodes that the firewall must accept.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct PeerAccess {
    /// Whether pod packets travel on the uplink as they are.
    pub(crate) is_routed: bool,
    /// Ports of this node, each with a node that connects to it.
    pub(crate) inbound: Vec<NodePort>,
    /// Ports of other nodes.
    pub(crate) outbound: Vec<NodePort>,
}

/// The address of another node, and a destination port.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct NodePort {
    /// Unspecified for nodes behind NAT, which can have any address.
    pub(crate) address: IpAddr,
    pub(crate) protocol: Protocol,
    pub(crate) port: u16,
}

/// The desired state of the firewall.
pub(super) struct Needs {
    /// The pod CIDR of each family.
    pub(super) pods: Vec<Range>,
    /// `None` while the nodes are unknown.
    pub(super) peers: Option<Arc<PeerAccess>>,
}

/// A rule that accepts packets.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Accept {
    hook: Hook,
    pub(super) selector: Selector,
    /// The sides of a packet that must match the selector.
    pub(super) sides: &'static [Side],
    pub(super) connections: Connections,
    /// Part of the comment.
    label: &'static str,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Selector {
    /// The links of pods, and the tunnel.
    Links,
    Pods(Range),
    Node(NodePort),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Connections {
    All,
    Established,
    /// Redirected by DNAT: Services, host ports and DNS.
    Redirected,
}

type Template = (Hook, &'static [Side], Connections, &'static str);

const FROM: &[Side] = &[Side::Source];
const TO: &[Side] = &[Side::Destination];
const BETWEEN: &[Side] = &[Side::Source, Side::Destination];

/// No rule accepts a connection from outside to a pod's own address.
const LINK_RULES: &[Template] = &[
    (Hook::Input, FROM, Connections::Redirected, "pods to services on the node"),
    (Hook::Input, FROM, Connections::All, "pods to the node"),
    (Hook::Forward, FROM, Connections::All, "from pods"),
    (Hook::Forward, TO, Connections::Established, "replies to pods"),
    (Hook::Forward, TO, Connections::Redirected, "services to pods"),
    (Hook::Output, TO, Connections::All, "the node to pods"),
];
const ROUTED_RULES: &[Template] = &[
    (Hook::Input, BETWEEN, Connections::All, "remote pods to the node"),
    (Hook::Input, FROM, Connections::Established, "replies of remote pods to the node"),
    (Hook::Forward, BETWEEN, Connections::All, "from remote pods"),
    (Hook::Forward, FROM, Connections::Established, "replies of remote pods"),
    (Hook::Forward, TO, Connections::Redirected, "services to remote pods"),
    (Hook::Output, TO, Connections::All, "the node to remote pods"),
];
const NODE_RULES: &[Template] =
    &[(Hook::Input, FROM, Connections::All, "from node"), (Hook::Output, TO, Connections::All, "to node")];

impl Needs {
    pub(super) fn families(&self) -> Vec<IpFamily> {
        self.pods.iter().map(|range| IpFamily::of(range.0)).collect()
    }

    /// The pod CIDRs whose packets travel on the uplink as they are.
    pub(super) fn routed(&self) -> &[Range] {
        if self.peers.as_ref().is_some_and(|peers| peers.is_routed) { &self.pods } else { &[] }
    }

    /// The part that concerns a table of this nftables family.
    pub(super) fn of_table(&self, family: u8) -> Self {
        let is_seen = |range: &&Range| IpFamily::from_number(family).is_none_or(|family| family.contains(range.0));
        Self { pods: self.pods.iter().filter(is_seen).copied().collect(), peers: self.peers.clone() }
    }

    /// The first place at which a chain blocks a class of traffic in any family.
    pub(super) fn blocked_at(&self, chains: &Chains, chain: &Chain, traffic: Traffic) -> Option<usize> {
        self.pods.iter().filter_map(|pods| model::blocked_at(chains, chain, *pods, traffic)).min()
    }

    /// The rules for one class of traffic in a chain that blocks it; `None` if they are not known yet.
    pub(super) fn rules(&self, chain: &Chain, traffic: Traffic) -> Option<Vec<Accept>> {
        let selectors = match (traffic, &self.peers) {
            (Traffic::Links, _) => vec![Selector::Links],
            (_, None) => return None,
            (Traffic::Routed, Some(_)) => self.routed().iter().copied().map(Selector::Pods).collect(),
            (Traffic::Nodes, Some(peers)) => {
                let ports = if chain.hook == Some(Hook::Input) { &peers.inbound } else { &peers.outbound };
                let families = self.families();
                ports
                    .iter()
                    .filter(|it| families.contains(&IpFamily::of(it.address)))
                    .copied()
                    .map(Selector::Node)
                    .collect()
            }
        };
        Some(selectors.into_iter().flat_map(Selector::rules).filter(|rule| Some(rule.hook) == chain.hook).collect())
    }

    /// All of corten's rules for a chain, each with the index to insert it before, ascending. `None` if the chain needs
    /// no change.
    pub(super) fn plan(&self, chains: &Chains, chain: &Chain) -> Option<Vec<(usize, Accept)>> {
        chain.hook?;
        let (mut rules, mut changed) = (Accept::present(chain), false);
        for traffic in [Traffic::Links, Traffic::Routed, Traffic::Nodes] {
            let Some(wanted) = self.rules(chain, traffic) else { continue };
            let is_other = |accept: &Accept| accept.selector.traffic() != traffic;
            let (comments, count): (BTreeSet<String>, _) = (wanted.iter().map(Accept::comment).collect(), rules.len());
            rules.retain(|(_, accept)| is_other(accept) || comments.contains(&accept.comment()));
            changed |= rules.len() < count;
            let Some(deny) = self.blocked_at(chains, chain, traffic) else { continue };
            // The model does not evaluate ports, so the rules for nodes are checked by their position.
            let effective = rules.iter().filter(|(index, accept)| !is_other(accept) && *index < deny);
            if wanted.is_empty() || (traffic == Traffic::Nodes && effective.count() == wanted.len()) {
                continue;
            }
            rules.retain(|(_, accept)| is_other(accept));
            rules.extend(wanted.into_iter().map(|accept| (if accept.goes_first() { 0 } else { deny }, accept)));
            changed = true;
        }
        rules.sort_by_key(|(index, accept)| (*index, !accept.goes_first()));
        changed.then_some(rules)
    }
}

impl Selector {
    /// The addresses that it selects; `None` if it selects by interface.
    pub(super) fn range(self) -> Option<Range> {
        match self {
            Self::Links => None,
            Self::Pods(range) => Some(range),
            Self::Node(node) if node.address.is_unspecified() => Some((node.address, 0)),
            Self::Node(node) => Some(single(node.address)),
        }
    }

    fn traffic(self) -> Traffic {
        match self {
            Self::Links => Traffic::Links,
            Self::Pods(_) => Traffic::Routed,
            Self::Node(_) => Traffic::Nodes,
        }
    }

    fn rules(self) -> impl Iterator<Item = Accept> {
        let templates = match self {
            Self::Links => LINK_RULES,
            Self::Pods(_) => ROUTED_RULES,
            Self::Node(_) => NODE_RULES,
        };
        templates.iter().map(move |&(hook, sides, connections, label)| Accept {
            hook,
            selector: self,
            sides,
            connections,
            label,
        })
    }

    /// Parses the last word of a comment.
    fn parse(word: &str) -> Option<Self> {
        let (address, suffix) = word.split_once('/')?;
        let Ok(address) = address.parse::<SocketAddr>() else { return parse_range(word).map(Self::Pods) };
        let protocol = [Protocol::Tcp, Protocol::Udp].into_iter().find(|it| it.name() == suffix)?;
        Some(Self::Node(NodePort { address: address.ip(), protocol, port: address.port() }))
    }
}

impl Accept {
    /// Returns the rules for an input chain that does not start with the rule for Services on the node: that rule,
    /// followed by corten's existing rules in the chain.
    pub(super) fn plan_services(chain: &Chain) -> Option<Vec<(usize, Self)>> {
        let first = Selector::Links.rules().find(|accept| accept.goes_first() && Some(accept.hook) == chain.hook)?;
        let present = Self::present(chain).into_iter();
        let is_done = present.clone().any(|(index, accept)| index == 0 && accept.goes_first());
        (!is_done).then(|| [(0, first)].into_iter().chain(present.filter(|(_, accept)| !accept.goes_first())).collect())
    }

    /// Corten's rules in a chain, with their indexes.
    fn present(chain: &Chain) -> Vec<(usize, Self)> {
        chain.rules.iter().enumerate().filter_map(|(index, rule)| Some((index, Self::from_rule(rule)?))).collect()
    }

    /// Recognizes a rule that was added earlier.
    pub(super) fn from_rule(rule: &Rule) -> Option<Self> {
        let last_word = rule.comment.strip_prefix("corten: ")?.rsplit(' ').next()?;
        Selector::parse(last_word).unwrap_or(Selector::Links).rules().find(|accept| accept.comment() == rule.comment)
    }

    /// Identifies the rule, also for later versions.
    pub(super) fn comment(&self) -> String {
        let label = self.label;
        match self.selector {
            Selector::Links => format!("corten: {label}"),
            Selector::Pods((network, length)) => format!("corten: {label} {network}/{length}"),
            Selector::Node(NodePort { address, protocol, port }) => {
                format!("corten: {label} {}/{}", SocketAddr::new(address, port), protocol.name())
            }
        }
    }

    /// Closing a port to the world, as in `ufw deny 6443`, must not cut pods off from the `kubernetes` Service.
    fn goes_first(&self) -> bool {
        (self.hook, self.connections) == (Hook::Input, Connections::Redirected)
    }

    /// The rule in the syntax of iptables.
    pub(super) fn iptables(&self) -> String {
        let ends = self.sides.iter().map(|side| match (self.selector.range(), side) {
            (None, Side::Source) => format!("-i {PREFIX}+"),
            (None, Side::Destination) => format!("-o {PREFIX}+"),
            (Some((network, length)), Side::Source) => format!("-s {network}/{length}"),
            (Some((network, length)), Side::Destination) => format!("-d {network}/{length}"),
        });
        let details = match (self.selector, self.connections) {
            (Selector::Node(node), _) => format!(" -p {} --dport {}", node.protocol.name(), node.port),
            (_, Connections::All) => String::new(),
            (_, Connections::Established) => " -m conntrack --ctstate RELATED,ESTABLISHED".to_owned(),
            (_, Connections::Redirected) => " -m conntrack --ctstate DNAT".to_owned(),
        };
        format!("{}{details} -j ACCEPT", ends.collect::<Vec<_>>().join(" "))
    }

    /// The rule in the syntax of nft.
    pub(super) fn nft(&self) -> String {
        let ends = self.sides.iter().map(|side| match (self.selector.range(), side) {
            (None, Side::Source) => format!("iifname \"{PREFIX}*\""),
            (None, Side::Destination) => format!("oifname \"{PREFIX}*\""),
            (Some((network, length)), Side::Source) => {
                format!("{} saddr {network}/{length}", IpFamily::of(network).select("ip", "ip6"))
            }
            (Some((network, length)), Side::Destination) => {
                format!("{} daddr {network}/{length}", IpFamily::of(network).select("ip", "ip6"))
            }
        });
        let details = match (self.selector, self.connections) {
            (Selector::Node(node), _) => format!(" {} dport {}", node.protocol.name(), node.port),
            (_, Connections::All) => String::new(),
            (_, Connections::Established) => " ct state established,related".to_owned(),
            (_, Connections::Redirected) => " ct status dnat".to_owned(),
        };
        format!("{}{details} accept", ends.collect::<Vec<_>>().join(" "))
    }
}
