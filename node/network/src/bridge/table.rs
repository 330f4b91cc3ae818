//! The nftables table `ip corten-docker`. Its rules are constant; networks and published ports are set elements.

use std::collections::BTreeSet;
use std::io;
use std::net::SocketAddrV4;

use super::links::BRIDGE_PREFIX;
use super::{Bridge, Desired, Subnet, conntrack, ipv6};
use crate::netlink::{Attributes, Message, Socket};
use crate::nftables::expressions::{ESTABLISHED_OR_RELATED, Meta, REGISTER, Rule, Verdict, interface_name};
use crate::nftables::{self, DELETE_ELEMENT, Field, NEW_ELEMENT, Transaction};
use crate::{IpFamily, Protocol, Range};

pub(super) const NAME: &str = "corten-docker";
/// After the service rules, so that a published port 53 does not capture the cluster's DNS.
const DNAT_PRIORITY: i32 = -98;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Set {
    Bridges,
    /// Input and output interface of the traffic within a network.
    Local,
    /// The bridges of internal networks.
    Internal,
    Subnets,
    Masqueraded,
    /// Host address, protocol and port → container address and port. Address 0 stands for any.
    Ports,
}

impl Set {
    const ALL: [Self; 6] = [Self::Bridges, Self::Local, Self::Internal, Self::Subnets, Self::Masqueraded, Self::Ports];

    fn name(self) -> &'static str {
        match self {
            Self::Bridges => "bridges",
            Self::Local => "local",
            Self::Internal => "internal",
            Self::Subnets => "subnets",
            Self::Masqueraded => "masqueraded",
            Self::Ports => "ports",
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Element {
    Interface(String),
    SameInterface(String),
    Subnet(Subnet),
    Port(Forward),
}

/// A published IPv4 port.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Forward {
    pub(super) protocol: Protocol,
    pub(super) from: SocketAddrV4,
    pub(super) to: SocketAddrV4,
}

/// The elements of all sets.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Contents(BTreeSet<(Set, Element)>);

impl Contents {
    pub(super) fn new(desired: &Desired) -> Self {
        let mut all = BTreeSet::new();
        for bridge in desired.bridges.values().map(|link| &link.bridge) {
            all.insert((Set::Bridges, Element::Interface(bridge.name.clone())));
            all.insert((Set::Subnets, Element::Subnet(bridge.subnet)));
            all.extend((!bridge.isolated).then(|| (Set::Local, Element::SameInterface(bridge.name.clone()))));
            all.extend(bridge.internal.then(|| (Set::Internal, Element::Interface(bridge.name.clone()))));
            let is_masqueraded = bridge.masquerade && !bridge.internal;
            all.extend(is_masqueraded.then_some((Set::Masqueraded, Element::Subnet(bridge.subnet))));
        }
        for (target, reservations) in desired.ports.values() {
            all.extend(reservations.iter().filter_map(|reservation| {
                let port = reservation.port;
                let (from, to) = (SocketAddrV4::new(port.ipv4()?, port.port), SocketAddrV4::new(*target, port.target));
                Some((Set::Ports, Element::Port(Forward { protocol: port.protocol, from, to })))
            }));
        }
        Self(all)
    }

    pub(super) fn udp_ports(&self) -> impl Iterator<Item = Forward> {
        self.0.iter().filter_map(|(_, element)| match element {
            Element::Port(forward) if forward.protocol == Protocol::Udp => Some(*forward),
            _ => None,
        })
    }

    pub(super) fn subnets(&self) -> impl Iterator<Item = Subnet> {
        self.ranges(Set::Subnets)
    }

    pub(super) fn masqueraded(&self) -> impl Iterator<Item = Subnet> {
        self.ranges(Set::Masqueraded)
    }

    fn ranges(&self, wanted: Set) -> impl Iterator<Item = Subnet> {
        self.0.iter().filter_map(move |(set, element)| match element {
            Element::Subnet(range) if *set == wanted => Some(*range),
            _ => None,
        })
    }
}

/// The writer of the table.
pub(super) struct Table {
    /// Kept open, because closing it waits for the kernel to free what a transaction removed.
    socket: Socket,
    /// The cluster's pod CIDRs.
    pods: Vec<Range>,
    /// `None` while the kernel's state is unknown.
    written: Option<Contents>,
    /// The bridges in the IPv6 table; `None` while the kernel's state is unknown.
    written_ipv6: Option<Vec<Bridge>>,
}

impl Table {
    pub(super) fn new(pods: Vec<Range>) -> io::Result<Self> {
        Ok(Self { socket: Socket::netfilter()?, pods, written: None, written_ipv6: None })
    }

    pub(super) fn port_id(&self) -> io::Result<u32> {
        self.socket.port_id()
    }

    /// Makes the next write rewrite the whole table.
    pub(super) fn invalidate(&mut self) {
        (self.written, self.written_ipv6) = (None, None);
    }

    /// Brings the IPv6 table up to date. It exists only while a bridge has IPv6.
    pub(super) fn write_ipv6(&mut self, bridges: Vec<Bridge>) -> io::Result<()> {
        let is_current = match self.written_ipv6.take() {
            Some(old) => old == bridges,
            None => bridges.is_empty() && nftables::find_tables(&[IpFamily::V6], &[NAME])?.is_empty(),
        };
        if !is_current {
            ipv6::write_table(&self.socket, &bridges, self.pods.get(1).copied())?;
        }
        self.written_ipv6 = Some(bridges);
        Ok(())
    }

    /// Writes the changes in one transaction, and deletes the UDP conntrack entries that they make stale.
    pub(super) fn write(&mut self, new: Contents) -> io::Result<()> {
        let may_be_stale = match self.written.take() {
            Some(old) if old == new => false,
            Some(old) if self.update(&old, &new).is_ok() => old.udp_ports().ne(new.udp_ports()),
            _ => {
                self.rewrite(&new, false).or_else(|_| self.rewrite(&new, true))?;
                true
            }
        };
        if may_be_stale && let Err(error) = conntrack::delete_stale(&self.socket, &new) {
            tracing::warn!(%error, "cannot delete stale UDP conntrack entries");
        }
        self.written = Some(new);
        Ok(())
    }

    fn update(&self, old: &Contents, new: &Contents) -> io::Result<()> {
        let mut table = Transaction::new(IpFamily::V4, NAME);
        elements(&mut table, DELETE_ELEMENT, old.0.difference(&new.0));
        elements(&mut table, NEW_ELEMENT, new.0.difference(&old.0));
        table.commit(&self.socket)
    }

    /// Writes the whole table. See [`Transaction::rewriting`] for `replace`.
    fn rewrite(&self, contents: &Contents, replace: bool) -> io::Result<()> {
        let mut table = Transaction::rewriting(IpFamily::V4, NAME, replace);
        Set::ALL.into_iter().for_each(|set| empty_set(&mut table, set));
        elements(&mut table, NEW_ELEMENT, contents.0.iter());
        destination_nat(&mut table);
        source_nat(&mut table);
        isolation(&mut table, self.pods[0]);
        table.commit(&self.socket)
    }
}

fn destination_nat(table: &mut Transaction) {
    // Bridges with published ports have `route_localnet`. Replies pass: they get their loopback address later.
    table.chain("loopback-guard", "filter", libc::NF_INET_PRE_ROUTING, -300);
    table.decide("loopback-guard", Verdict::Drop, |rule| {
        is_bridge(rule, Meta::InputName, true);
        rule.destination_in(IpFamily::V4.loopback(), true);
    });
    table.decide("loopback-guard", Verdict::Drop, |rule| {
        is_bridge(rule, Meta::InputName, true);
        rule.source_in(IpFamily::V4.loopback(), true);
    });
    table.chain("prerouting", "nat", libc::NF_INET_PRE_ROUTING, DNAT_PRIORITY);
    table.chain("output", "nat", libc::NF_INET_LOCAL_OUT, DNAT_PRIORITY);
    // DNAT comes before routing, which would discard such a packet from another machine.
    table.decide("prerouting", Verdict::Return, |rule| rule.destination_in(IpFamily::V4.loopback(), true));
    for (chain, any_address) in [("prerouting", false), ("prerouting", true), ("output", false), ("output", true)] {
        table.rule(chain, |rule| {
            rule.destination_is_local(true);
            rule.destination_address(REGISTER);
            if any_address {
                rule.mask(REGISTER, 0);
            }
            rule.meta(Meta::Protocol, REGISTER + 1);
            rule.destination_port(REGISTER + 2);
            rule.look_up(Set::Ports.name(), REGISTER, REGISTER + 4);
            rule.dnat(REGISTER + 4, REGISTER + 5);
        });
    }
}

fn source_nat(table: &mut Transaction) {
    table.chain("postrouting", "nat", libc::NF_INET_POST_ROUTING, 102);
    table.rule("postrouting", |rule| {
        is_bridge(rule, Meta::OutputName, false);
        rule.source_address(REGISTER);
        rule.in_set(Set::Masqueraded.name(), REGISTER);
        rule.masquerade();
    });
    // A container on the same network would reply directly, and the reply would keep its address.
    table.rule("postrouting", |rule| {
        is_bridge(rule, Meta::OutputName, true);
        rule.has_dnat_status();
        rule.source_address(REGISTER);
        rule.in_set(Set::Subnets.name(), REGISTER);
        rule.masquerade();
    });
    table.rule("postrouting", |rule| {
        is_bridge(rule, Meta::OutputName, true);
        rule.source_in(IpFamily::V4.loopback(), true);
        rule.masquerade();
    });
}

fn isolation(table: &mut Transaction, pods: Range) {
    // The overlay recognizes forged packets of containers by the name of their link, which a named bridge lacks.
    table.chain("input", "filter", libc::NF_INET_LOCAL_IN, 0);
    table.decide("input", Verdict::Drop, |rule| {
        is_bridge(rule, Meta::InputName, true);
        rule.compare(REGISTER, false, BRIDGE_PREFIX.as_bytes());
        rule.source_address(REGISTER);
        rule.not_in_set(Set::Subnets.name(), REGISTER);
    });
    table.chain("forward", "filter", libc::NF_INET_FORWARD, 0);
    // Bridged packets pass here too if br_netfilter is loaded. A name fills four registers.
    table.decide("forward", Verdict::Accept, |rule| {
        rule.meta(Meta::InputName, REGISTER);
        rule.meta(Meta::OutputName, REGISTER + 4);
        rule.in_set(Set::Local.name(), REGISTER);
    });
    for side in [Meta::InputName, Meta::OutputName] {
        table.decide("forward", Verdict::Drop, |rule| {
            rule.meta(side, REGISTER);
            rule.in_set(Set::Internal.name(), REGISTER);
        });
    }
    table.decide("forward", Verdict::Accept, |rule| rule.has_state(ESTABLISHED_OR_RELATED));
    table.decide("forward", Verdict::Accept, |rule| rule.has_dnat_status());
    table.decide("forward", Verdict::Drop, |rule| is_bridge(rule, Meta::OutputName, true));
    table.decide("forward", Verdict::Drop, |rule| {
        is_bridge(rule, Meta::InputName, true);
        rule.destination_in(pods, true);
    });
}

/// Ends the rule unless the input or output interface is (or is not) one of our bridges.
fn is_bridge(rule: &mut Rule<'_, '_>, side: Meta, is: bool) {
    rule.meta(side, REGISTER);
    if is {
        rule.in_set(Set::Bridges.name(), REGISTER);
    } else {
        rule.not_in_set(Set::Bridges.name(), REGISTER);
    }
}

/// Creates a set if it is missing, and deletes its elements.
fn empty_set(table: &mut Transaction, set: Set) {
    use Field::{Address, Interface, Port};
    match set {
        Set::Local => table.set(set.name(), 0, &[Interface, Interface], &[]),
        Set::Bridges | Set::Internal => table.set(set.name(), 0, &[Interface], &[]),
        Set::Subnets | Set::Masqueraded => table.set(set.name(), libc::NFT_SET_INTERVAL, &[Address], &[]),
        Set::Ports => table.set(set.name(), 0, &[Address, Field::Protocol, Port], &[Address, Port]),
    }
    table.empty_set(set.name());
}

/// Adds or deletes elements, which are sorted by set.
fn elements<'a>(table: &mut Transaction, kind: u16, all: impl Iterator<Item = &'a (Set, Element)>) {
    for set in Vec::from_iter(all).chunk_by(|a, b| a.0 == b.0) {
        table.elements(kind, set[0].0.name(), set, |list, (_, it)| put_element(list, it, kind == NEW_ELEMENT));
    }
}

fn put_element(list: &mut Attributes<'_>, element: &Element, with_value: bool) {
    let mut put = |key: &[u8], value: Option<&[u8]>, ends_interval: bool| {
        list.nest(1, |a| {
            a.nest(1, |a| a.put(1, key));
            if let Some(value) = value.filter(|_| with_value) {
                a.nest(2, |a| a.put(1, value));
            }
            if ends_interval {
                a.number_be(3, libc::NFT_SET_ELEM_INTERVAL_END as u32);
            }
        });
    };
    // Each field is padded to four bytes.
    let port = |address: &SocketAddrV4| (u32::from(address.port()) << 16).to_be_bytes();
    match element {
        Element::Interface(name) => put(&interface_name(name), None, false),
        Element::SameInterface(name) => put(&interface_name(name).repeat(2), None, false),
        Element::Subnet((network, prefix)) => {
            let last = u32::from(*network) | u32::MAX.checked_shr((*prefix).into()).unwrap_or(0);
            put(&network.octets(), None, false);
            put(&last.wrapping_add(1).to_be_bytes(), None, true);
        }
        Element::Port(Forward { protocol, from, to }) => {
            let key = [from.ip().octets(), [*protocol as u8, 0, 0, 0], port(from)];
            put(key.as_flattened(), Some([to.ip().octets(), port(to)].as_flattened()), false);
        }
    }
}

/// Whether an nftables message concerns the IPv4 or the IPv6 table.
pub(super) fn is_about_table(message: &Message) -> bool {
    nftables::is_about(message, &[NAME])
}

/// Removes the tables that exist.
pub(super) fn remove() -> io::Result<()> {
    nftables::delete_tables(&[IpFamily::V4, IpFamily::V6], &[NAME])
}
