//! Deletes stale conntrack entries.
//!
//! NAT is decided on a flow's first packet. A UDP client with a fixed source port refreshes its entry indefinitely, so
//! it would keep an endpoint that is gone, or no endpoint at all if it started before the rule existed. A TCP
//! client would wait for an endpoint on a dead node for minutes. Without the entry, its next SYN goes to another endpoint,
//! and any other segment gets a reset.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::{IpAddr, Ipv4Addr};

use super::RuleConfig;
use super::planner::{Planner, Update};
use super::tables::{Element, Frontend, SetId, Tables, Target};
use crate::family::{from_octets, in_any, ipv4};
use crate::netlink::{Socket, attribute};
use crate::nftables::conntrack;
use crate::service_cache::Protocol;
use crate::{IpFamily, Range, in_range};

/// One direction of a connection.
pub(crate) struct Tuple {
    pub(crate) source: (IpAddr, u16),
    pub(crate) destination: (IpAddr, u16),
    protocol: u8,
}

/// The endpoints of each frontend of one protocol; none for an excluded address.
struct Redirects(BTreeMap<Frontend, BTreeSet<Target>>);

impl Redirects {
    fn from_tables(tables: &Tables, protocol: Protocol) -> Self {
        let mut all = Self(BTreeMap::new());
        for (frontend, target) in tables.slots().filter(|(it, _)| it.protocol == protocol || it.is_all_ports()) {
            all.0.entry(frontend).or_default().insert(target);
        }
        for (element, _) in tables.0.get(&SetId::Excluded).into_iter().flatten() {
            if let Element::Frontend(frontend) = element
                && frontend.protocol == protocol
            {
                all.0.entry(*frontend).or_default();
            }
        }
        all
    }

    /// Whether every flow that these redirects allow is still valid with `new`: at most, endpoints were added.
    fn stay_valid_with(&self, new: &Self) -> bool {
        let is_kept =
            |(old, new): (&BTreeSet<Target>, &BTreeSet<Target>)| old.is_empty() == new.is_empty() && old.is_subset(new);
        self.0.keys().eq(new.0.keys()) && self.0.values().zip(new.0.values()).all(is_kept)
    }
}

/// The endpoints that apply to a destination, given those of each frontend.
fn targets(
    of: impl Fn(Frontend) -> Option<BTreeSet<Target>>,
    frontend: Frontend,
    is_local: bool,
) -> Option<BTreeSet<Target>> {
    let any = || is_local.then(|| of(frontend.on_any_address()))?;
    let all_ports = || {
        let targets = of(Frontend::all_ports(frontend.address))?;
        Some(targets.into_iter().map(|target| Target { port: frontend.port, ..target }).collect())
    };
    of(frontend).or_else(all_ports).or_else(any).filter(|targets| !targets.is_empty())
}

/// Deletes the UDP entries that the new rules would not have created, and such TCP entries if their endpoint is
/// `unreachable`. Unless the whole table `was_replaced`, it reads the entries only if the update can have made some stale.
pub(super) fn delete_stale(
    socket: &Socket,
    update: &Update,
    was_replaced: bool,
    new: &Planner,
    ranges: &RuleConfig,
    unreachable: &[Range],
) -> io::Result<()> {
    for protocol in [Protocol::Udp].into_iter().chain((!unreachable.is_empty()).then_some(Protocol::Tcp)) {
        let old = Redirects::from_tables(&update.old, protocol);
        if !was_replaced && old.stay_valid_with(&Redirects::from_tables(&update.new, protocol)) {
            continue;
        }
        let change = Change { protocol, old, new, local: super::local_addresses(ranges.family())?, ranges };
        delete_entries(socket, ranges.family(), protocol, |original, reply| {
            let is_dead_endpoint = original.destination != reply.source && in_any(unreachable, reply.source.0);
            (protocol == Protocol::Udp || is_dead_endpoint) && change.is_stale(original, reply)
        })?;
    }
    Ok(())
}

/// Deletes the TCP entries of outside clients of load balancer addresses that return to this node. Their connections
/// ended elsewhere, and a client that uses its port again would get an endpoint that may be long gone.
pub(super) fn delete_outside_clients(addresses: &BTreeSet<Ipv4Addr>, cluster: Range) -> io::Result<()> {
    let local = super::local_addresses(IpFamily::V4)?;
    delete_entries(&Socket::netfilter()?, IpFamily::V4, Protocol::Tcp, |Tuple { source, destination, .. }, _| {
        ipv4(destination.0).is_some_and(|it| addresses.contains(&it))
            && !in_range(cluster, source.0)
            && !local.contains(&source.0)
    })
}

/// Deletes the entries of a protocol for whose original and reply directions `is_stale` holds.
pub(crate) fn delete_entries(
    socket: &Socket,
    family: IpFamily,
    protocol: Protocol,
    is_stale: impl Fn(&Tuple, &Tuple) -> bool,
) -> io::Result<()> {
    conntrack::delete(socket, family, |original, reply| {
        let tuples = read_tuple(original).zip(read_tuple(reply));
        tuples.is_some_and(|(original, reply)| original.protocol == protocol as u8 && is_stale(&original, &reply))
    })
}

struct Change<'a> {
    protocol: Protocol,
    /// Only the changed frontends.
    old: Redirects,
    new: &'a Planner,
    local: BTreeSet<IpAddr>,
    ranges: &'a RuleConfig,
}

impl Change<'_> {
    fn is_stale(&self, original: &Tuple, reply: &Tuple) -> bool {
        let (address, port) = original.destination;
        let frontend = Frontend { address, protocol: self.protocol, port };
        let target = Target { address: reply.source.0, port: reply.source.1 };
        let is_local = address.is_loopback() || self.local.contains(&address);
        let is_pod = |address| in_range(self.ranges.cluster, address);
        let old = |frontend| self.old.0.get(&frontend).cloned();
        match targets(|frontend| self.new.targets(frontend), frontend, is_local) {
            Some(targets) => !targets.contains(&target),
            // Redirected without a rule; other programs' DNAT entries stay.
            None if original.destination != reply.source => {
                is_pod(target.address)
                    || in_range(self.ranges.services, address)
                    || targets(old, frontend, is_local).is_some_and(|targets| targets.contains(&target))
            }
            // Left the cluster without masquerading, while the table was missing.
            None => is_pod(reply.destination.0) && !is_pod(address) && !is_local,
        }
    }
}

fn read_tuple(tuple: &[u8]) -> Option<Tuple> {
    let (addresses, protocol) = (attribute(tuple, 1)?, attribute(tuple, 2)?);
    // The attributes of IPv6 follow the two of IPv4.
    let address = |kind| from_octets(attribute(addresses, kind).or_else(|| attribute(addresses, kind + 2))?);
    let port = |kind| Some(u16::from_be_bytes(attribute(protocol, kind)?.try_into().ok()?));
    Some(Tuple {
        source: (address(1)?, port(2)?),
        destination: (address(2)?, port(3)?),
        protocol: *attribute(protocol, 1)?.first()?,
    })
}
