//! Encodes the policy table as netlink messages.
//!
//! Both directions are filtered in the prerouting hook, after DNAT. It sees every packet that a pod sends and every
//! packet that is forwarded to one, but not those that the node itself sends. Of these, the output hook filters the
//! ingress proxy's connections to Services outside of the Service range, because any route can name such an address.

use std::collections::BTreeSet;
use std::fmt;
use std::net::IpAddr;

use super::blocks::port_mask;
use super::plan::{Chain, Changes, Element};
use super::profile::Shape;
use super::spec::Direction;
use crate::family::octets;
use crate::netlink::Attributes;
use crate::nftables::Field::{self, Address, Port};
use crate::nftables::expressions::{ESTABLISHED_OR_RELATED, Meta, NEW, REGISTER, Rule, Verdict};
use crate::nftables::{DELETE_CHAIN, DELETE_ELEMENT, DELETE_RULE, DELETE_SET, NEW_ELEMENT, Transaction};
use crate::{Config, IpFamily, Protocol, Range, dns, links};

/// The main table.
pub(super) const TABLE: &str = "corten-policy";
/// Temporary copy of the main table, for packets that miss it while it is being replaced.
pub(super) const STAND_IN: &str = "corten-policy-stand-in";

/// Base chain that drops packets with a forged source, before conntrack sees them.
const SOURCE_CHECK: &str = "source-check";
/// Base chain that applies the policies.
const FILTER: &str = "filter";
/// Base chain that applies the policies to the ingress proxy.
const PROXY: &str = "ingress-proxy";
const DNS: &str = "dns";

/// A set or map.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Set {
    Grants(Chain, Shape),
    Dispatch(Direction),
    Isolated(Direction),
    Hairpin,
    Dns,
}

/// The inputs of the rules that do not depend on policies.
#[derive(Clone, Copy)]
pub(super) struct Skeleton {
    dns_address: Option<IpAddr>,
    service_range: Range,
    ingress_user: u32,
}

impl Skeleton {
    pub(super) fn new(config: &Config, family: IpFamily) -> Self {
        Self {
            dns_address: family.find([config.dns_address.into()]),
            service_range: config.service_range(family),
            ingress_user: config.ingress_user,
        }
    }

    pub(super) fn family(self) -> IpFamily {
        IpFamily::of(self.service_range.0)
    }
}

/// Returns the number of rules in a table whose profiles have these shapes.
pub(super) fn rule_count(skeleton: Skeleton, profiles: impl Iterator<Item = BTreeSet<Shape>>) -> usize {
    let mut transaction = Transaction::new(skeleton.family(), TABLE);
    create_skeleton(&mut transaction, skeleton);
    let chain = Chain { direction: Direction::Ingress, number: 0 };
    profiles.for_each(|shapes| create_profile(&mut transaction, chain, &shapes));
    transaction.rules
}

/// Creates the table with the chains, sets and rules that do not depend on policies.
pub(super) fn create_skeleton(
    table: &mut Transaction,
    Skeleton { dns_address, service_range, ingress_user }: Skeleton,
) {
    table.create();
    // The stand-in comes second, so that it sees the packets that have just missed the main table.
    let offset = i32::from(table.name == STAND_IN);
    table.chain(SOURCE_CHECK, "filter", libc::NF_INET_PRE_ROUTING, -300 + offset);
    table.chain(FILTER, "filter", libc::NF_INET_PRE_ROUTING, offset);
    table.chain(PROXY, "filter", libc::NF_INET_LOCAL_OUT, offset);
    create_set(table, Set::Hairpin);
    Direction::BOTH.into_iter().for_each(|direction| create_dispatch(table, direction));
    table.decide(SOURCE_CHECK, Verdict::Drop, |rule| {
        from_pod_link(rule);
        rule.fails_reverse_path_check();
    });
    table.decide(FILTER, Verdict::Accept, |rule| rule.has_state(ESTABLISHED_OR_RELATED));
    // The reverse path check lets broadcasts from these addresses pass, for DHCP.
    let unspecified = (table.family.unspecified(), table.family.select(8, 128));
    table.decide(FILTER, Verdict::Drop, |rule| {
        rule.source_in(unspecified, true);
        from_pod_link(rule);
    });
    table.decide(FILTER, Verdict::Accept, |rule| {
        rule.both_addresses();
        rule.in_set(&Set::Hairpin.to_string(), REGISTER);
    });
    dns_address.into_iter().for_each(|address| create_dns_chain(table, address));
    for direction in [Direction::Egress, Direction::Ingress] {
        table.rule(FILTER, |rule| rule.verdict(Verdict::Jump(direction.name())));
    }
    // A node port, host port, external IP, load balancer, or cluster IP of an additional ServiceCIDR.
    table.decide(PROXY, Verdict::Jump(Direction::Ingress.name()), |rule| {
        rule.has_state(NEW);
        rule.has_dnat_status();
        rule.meta(Meta::SocketUser, REGISTER);
        rule.compare(REGISTER, true, &ingress_user.to_ne_bytes());
        rule.original_destination_in(service_range, false);
    });
}

pub(super) fn apply(table: &mut Transaction, changes: &Changes) {
    changes.created.iter().for_each(|(chain, shapes)| create_profile(table, *chain, shapes));
    elements(table, DELETE_ELEMENT, &changes.removed);
    elements(table, NEW_ELEMENT, &changes.added);
    for (chain, shapes) in &changes.deleted {
        table.push(DELETE_RULE, 0, |a| a.text(2, &chain.to_string()));
        table.push(DELETE_CHAIN, 0, |a| a.text(3, &chain.to_string()));
        for shape in shapes {
            table.push(DELETE_SET, 0, |a| a.text(2, &Set::Grants(*chain, *shape).to_string()));
        }
    }
}

/// Decides on DNS queries, which were redirected to another port. The server's address is not among the grants for
/// pods, because every wildcard listener of the node answers there too.
fn create_dns_chain(table: &mut Transaction, address: IpAddr) {
    create_set(table, Set::Dns);
    table.regular_chain(DNS);
    for protocol in [Protocol::Udp, Protocol::Tcp] {
        table.decide(FILTER, Verdict::Jump(DNS), |rule| rule.original_destination_is(address, protocol, dns::PORT));
    }
    table.decide(DNS, Verdict::Accept, |rule| {
        rule.source_address(REGISTER);
        rule.meta(Meta::Protocol, rule.after_addresses(1));
        rule.in_set(&Set::Dns.to_string(), REGISTER);
    });
    table.rule(DNS, |rule| drop_if_isolated(rule, Direction::Egress));
}

/// Creates the chain that sends a connection to the profile of its local pod.
fn create_dispatch(table: &mut Transaction, direction: Direction) {
    create_set(table, Set::Dispatch(direction));
    create_set(table, Set::Isolated(direction));
    table.regular_chain(direction.name());
    table.rule(direction.name(), |rule| {
        load_pod_address(rule, direction);
        rule.look_up(&Set::Dispatch(direction).to_string(), REGISTER, libc::NFT_REG_VERDICT as u32);
    });
    // A lookup that coincides with the replacement of its element may find neither version.
    table.rule(direction.name(), |rule| drop_if_isolated(rule, direction));
}

/// Creates a chain that returns for an allowed connection and drops any other.
fn create_profile(table: &mut Transaction, chain: Chain, shapes: &BTreeSet<Shape>) {
    let name = chain.to_string();
    table.regular_chain(&name);
    for shape in shapes {
        let set = Set::Grants(chain, *shape);
        create_set(table, set);
        table.decide(&name, Verdict::Return, |rule| {
            match chain.direction {
                Direction::Ingress => rule.source_address(REGISTER),
                Direction::Egress => rule.destination_address(REGISTER),
            }
            if let Some(prefix) = shape.network.filter(|prefix| *prefix < rule.1.bits()) {
                rule.mask_address(REGISTER, prefix);
            }
            if let Some(prefix) = shape.port {
                let protocol = rule.after_addresses(1);
                rule.meta(Meta::Protocol, protocol);
                rule.destination_port(protocol + 1);
                if prefix < 16 {
                    rule.bitwise(protocol + 1, &port_mask(prefix).to_be_bytes(), &[0; 2]);
                }
            }
            rule.in_set(&set.to_string(), REGISTER);
        });
    }
    table.decide(&name, Verdict::Drop, |rule| rule.count());
}

fn create_set(table: &mut Transaction, set: Set) {
    let key: &[Field] = match set {
        Set::Grants(_, Shape { port: Some(_), .. }) => &[Address, Field::Protocol, Port],
        Set::Grants(..) | Set::Dispatch(_) | Set::Isolated(_) => &[Address],
        Set::Hairpin => &[Address, Address],
        Set::Dns => &[Address, Field::Protocol],
    };
    let value: &[Field] = if matches!(set, Set::Dispatch(_)) { &[Field::Verdict] } else { &[] };
    table.set(&set.to_string(), 0, key, value);
}

fn elements(table: &mut Transaction, kind: u16, elements: &[Element]) {
    for set in elements.chunk_by(|a, b| Set::of(a) == Set::of(b)) {
        table.elements(kind, &Set::of(&set[0]).to_string(), set, |list, it| list.nest(1, |a| put_element(a, kind, it)));
    }
}

fn put_element(a: &mut Attributes<'_>, kind: u16, element: &Element) {
    // Each field is padded to four bytes.
    let key = match *element {
        Element::Grant(_, grant) if grant.shape.port.is_some() => {
            let [high, low] = grant.port.to_be_bytes();
            [&octets(grant.address)[..], &[grant.protocol, 0, 0, 0, high, low, 0, 0]].concat()
        }
        Element::Grant(_, grant) => octets(grant.address),
        Element::Dispatch(_, address) | Element::Isolated(_, address) => octets(address),
        Element::Hairpin(address) => octets(address).repeat(2),
        Element::Dns(address, protocol) => [&octets(address)[..], &[protocol as u8, 0, 0, 0]].concat(),
    };
    a.nest(1, |a| a.put(1, &key));
    if let (NEW_ELEMENT, Element::Dispatch(chain, _)) = (kind, element) {
        a.nest(2, |a| {
            a.nest(2, |a| {
                a.number_be(1, libc::NFT_GOTO as u32);
                a.text(2, &chain.to_string());
            });
        });
    }
}

/// Ends the rule unless a pod sent the packet. Corten's other links have a dash after the prefix.
fn from_pod_link(rule: &mut Rule<'_, '_>) {
    rule.is_pod_link(Meta::InputName);
    rule.meta(Meta::InputName, REGISTER);
    rule.compare(REGISTER, false, format!("{}-", links::PREFIX).as_bytes());
}

fn load_pod_address(rule: &mut Rule<'_, '_>, direction: Direction) {
    match direction {
        Direction::Ingress => rule.destination_address(REGISTER),
        Direction::Egress => rule.source_address(REGISTER),
    }
}

fn drop_if_isolated(rule: &mut Rule<'_, '_>, direction: Direction) {
    load_pod_address(rule, direction);
    rule.in_set(&Set::Isolated(direction).to_string(), REGISTER);
    rule.count();
    rule.verdict(Verdict::Drop);
}

impl Set {
    fn of(element: &Element) -> Self {
        match *element {
            Element::Grant(chain, grant) => Self::Grants(chain, grant.shape),
            Element::Dispatch(chain, _) => Self::Dispatch(chain.direction),
            Element::Isolated(direction, _) => Self::Isolated(direction),
            Element::Hairpin(_) => Self::Hairpin,
            Element::Dns(..) => Self::Dns,
        }
    }
}

impl fmt::Display for Set {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Grants(chain, shape) => {
                match shape.network {
                    Some(prefix) => write!(f, "{chain}-net{prefix}")?,
                    None => write!(f, "{chain}-pods")?,
                }
                shape.port.map_or(Ok(()), |prefix| write!(f, "-port{prefix}"))
            }
            Self::Dispatch(direction) => write!(f, "{direction}-profiles"),
            Self::Isolated(direction) => write!(f, "{direction}-isolated"),
            Self::Hairpin => f.write_str("hairpin"),
            Self::Dns => f.write_str("dns-clients"),
        }
    }
}

impl fmt::Display for Chain {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{}", self.direction, self.number)
    }
}
