//! NetworkPolicies, parsed. Pure. A part that cannot be parsed, which API validation rules out, allows nothing.

use std::fmt;
use std::net::IpAddr;
use std::ops::RangeInclusive;
use std::sync::Arc;

use corten_api::IntOrString;
use corten_api::api::networking::v1::{IPBlock, NetworkPolicy, NetworkPolicyPeer, NetworkPolicyPort};
use corten_api::meta::LabelSelector;
use corten_api::selector::Labels;

use super::blocks;
use super::cache::{NamedPort, Peer};
use crate::family::{last_address, parse_range, to_number};
use crate::{IpFamily, Protocol, Range};

/// The direction of a connection, seen from the selected pod.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) enum Direction {
    Ingress,
    Egress,
}

impl Direction {
    pub(super) const BOTH: [Self; 2] = [Self::Ingress, Self::Egress];

    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Ingress => "ingress",
            Self::Egress => "egress",
        }
    }
}

impl fmt::Display for Direction {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

/// A NetworkPolicy.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Policy {
    /// Selects pods in the policy's namespace.
    pub(super) selector: Labels,
    /// By direction; `None` if it is not among the `policyTypes`.
    rules: [Option<Vec<Arc<Rule>>>; 2],
}

/// An ingress or egress rule. It allows a connection that matches one of its peers and one of its ports.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Rule {
    pub(super) selectors: Vec<PeerSelector>,
    /// The `ipBlock`s without their exceptions; every address if the rule lists no peer.
    pub(super) addresses: Vec<(IpFamily, RangeInclusive<u128>)>,
    /// Whether the rule lists no port, and so allows every protocol.
    pub(super) all_ports: bool,
    pub(super) ports: Vec<(Protocol, RangeInclusive<u16>)>,
    pub(super) named_ports: Vec<(Protocol, String)>,
}

/// A peer that is given by selectors.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct PeerSelector {
    namespaces: Namespaces,
    pods: Labels,
}

#[derive(Debug, PartialEq, Eq)]
enum Namespaces {
    Named(String),
    Selected(Labels),
}

impl Policy {
    pub(super) fn parse(policy: &NetworkPolicy) -> Self {
        let (namespace, default) = (policy.metadata.namespace.as_deref().unwrap_or_default(), Default::default());
        let spec = policy.spec.as_ref().unwrap_or(&default);
        let rule = |peers: &Option<Vec<_>>, ports: &Option<Vec<_>>| {
            Arc::new(Rule::parse(namespace, peers.as_deref().unwrap_or_default(), ports.as_deref().unwrap_or_default()))
        };
        let ingress: Vec<_> = spec.ingress.iter().flatten().map(|each| rule(&each.from, &each.ports)).collect();
        let egress: Vec<_> = spec.egress.iter().flatten().map(|each| rule(&each.to, &each.ports)).collect();
        // The API server fills in `policyTypes`.
        let has_type = |name: &str| spec.policy_types.iter().flatten().any(|kind| kind == name);
        let rules = [has_type("Ingress").then_some(ingress), has_type("Egress").then_some(egress)];
        match spec.pod_selector.as_ref().map(Labels::from_selector).transpose() {
            Ok(selector) => Self { selector: selector.unwrap_or_default(), rules },
            Err(error) => {
                let name = policy.metadata.name.as_deref();
                tracing::warn!(namespace, name, %error, "invalid podSelector; the policy isolates its whole namespace");
                Self { selector: Labels::default(), rules: rules.map(|rules| rules.map(|_| Vec::new())) }
            }
        }
    }

    /// The rules of one direction; `None` if the policy does not isolate pods in that direction.
    pub(super) fn rules(&self, direction: Direction) -> Option<&[Arc<Rule>]> {
        self.rules[direction as usize].as_deref()
    }
}

impl Rule {
    fn parse(namespace: &str, peers: &[NetworkPolicyPeer], ports: &[NetworkPolicyPort]) -> Self {
        let mut rule = Self { all_ports: ports.is_empty(), ..Self::default() };
        if peers.is_empty() {
            rule.addresses.extend(IpFamily::ALL.iter().map(|family| (*family, numbers((family.unspecified(), 0)))));
        }
        let parse = |selector: &LabelSelector| Labels::from_selector(selector).unwrap_or_else(|_| Labels::nothing());
        for peer in peers {
            let (pods, namespaces) =
                (peer.pod_selector.as_ref().map(parse), peer.namespace_selector.as_ref().map(parse));
            if let Some(block) = &peer.ip_block {
                rule.addresses.extend(parse_block(block).into_iter().flatten());
            } else if pods.is_some() || namespaces.is_some() {
                let namespaces =
                    namespaces.map_or_else(|| Namespaces::Named(namespace.to_owned()), Namespaces::Selected);
                rule.selectors.push(PeerSelector { namespaces, pods: pods.unwrap_or_default() });
            }
        }
        for port in ports {
            let Some(protocol) = Protocol::parse(port.protocol.as_deref()) else { continue };
            match &port.port {
                None => rule.ports.push((protocol, 0..=u16::MAX)),
                Some(IntOrString::String(name)) => rule.named_ports.push((protocol, name.clone())),
                Some(IntOrString::Int(first)) => {
                    if let (Ok(first), Ok(last)) = ((*first).try_into(), port.end_port.unwrap_or(*first).try_into()) {
                        rule.ports.push((protocol, first..=last));
                    }
                }
            }
        }
        rule
    }

    /// Whether one of the rule's selectors matches a pod.
    pub(super) fn selects(&self, peer: &Peer) -> bool {
        self.selectors.iter().any(|selector| {
            let in_namespace = match &selector.namespaces {
                Namespaces::Named(name) => *name == *peer.pod.namespace,
                Namespaces::Selected(selector) => {
                    peer.namespace.as_ref().is_some_and(|labels| labels.match_by(selector))
                }
            };
            in_namespace && peer.pod.labels.match_by(&selector.pods)
        })
    }

    /// Whether the rule matches an address regardless of its pod.
    pub(super) fn contains(&self, address: IpAddr) -> bool {
        self.addresses.iter().any(|(family, range)| family.contains(address) && range.contains(&to_number(address)))
    }

    /// The ports of a destination pod that the rule refers to by name.
    pub(super) fn resolve<'a>(&'a self, ports: &'a [NamedPort]) -> impl Iterator<Item = &'a NamedPort> {
        ports.iter().filter(|port| {
            self.named_ports.iter().any(|(protocol, name)| *protocol == port.protocol && *name == *port.name)
        })
    }
}

fn parse_block(block: &IPBlock) -> Option<Vec<(IpFamily, RangeInclusive<u128>)>> {
    let range = parse_range(&block.cidr)?;
    let family = IpFamily::of(range.0);
    let hole = |cidr: &String| parse_range(cidr).filter(|hole| family.contains(hole.0)).map(numbers);
    let holes = block.except.iter().flatten().map(hole).collect::<Option<_>>()?;
    Some(blocks::subtract(&numbers(range), holes).into_iter().map(|part| (family, part)).collect())
}

fn numbers(range: Range) -> RangeInclusive<u128> {
    to_number(range.0)..=to_number(last_address(range))
}
