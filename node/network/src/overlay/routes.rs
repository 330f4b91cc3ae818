//! The kernel's entries for each peer: routes, and with VXLAN a neighbour and a forwarding database (FDB) entry.

use std::collections::BTreeSet;
use std::io;
use std::net::IpAddr;

use rustix::io::Errno;

use crate::family::octets;
use crate::netlink::{Batch, Message, Socket, attribute, first_error, u16_at, u32_at};
use crate::routing::{self, ACK, METRIC_MTU, Mac, REPLACE, ROUTE_PROTOCOL, Route};
use crate::{IpFamily, Range, in_range};

/// The routing table for packets with [`super::NODE_MARK`].
pub(crate) const NODE_TABLE: u8 = 67;
/// Higher than that of any route that leads somewhere.
const BLACKHOLE_METRIC: u32 = 67_000_000;
/// Messages per request; their acknowledgements have to fit the socket's buffer.
const BATCH_SIZE: usize = 64;
/// `RTNH_F_ONLINK`: the gateway needs no route of its own.
const ON_LINK: u32 = 4;

/// The variants are in the order in which they are added, so that a route never leads to a missing entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Entry {
    /// Keeps pod traffic off the default route while its own route is missing.
    Blackhole {
        to: Range,
    },
    /// The node to which frames for a MAC address are sent.
    Forwarding {
        link: u32,
        mac: Mac,
        node: IpAddr,
    },
    Neighbour {
        link: u32,
        gateway: IpAddr,
        mac: Mac,
    },
    Route {
        table: u8,
        to: Range,
        link: u32,
        gateway: IpAddr,
        source: Option<IpAddr>,
        mtu: Option<u32>,
    },
}

/// Reads the entries. Of corten's routes, only the overlay's have a gateway or are blackholes.
pub(super) fn read(
    socket: &Socket,
    routes: &[Route],
    tunnel: Option<u32>,
    families: &[IpFamily],
) -> io::Result<BTreeSet<Entry>> {
    let ours = routes.iter().filter(|route| route.protocol == ROUTE_PROTOCOL);
    let mut entries: BTreeSet<Entry> = ours
        .filter_map(|&Route { to, link, gateway, source, mtu, table, kind, .. }| match kind {
            libc::RTN_BLACKHOLE => Some(Entry::Blackhole { to }),
            _ => Some(Entry::Route { table, to, link, gateway: gateway?, source, mtu }),
        })
        .collect();
    let Some(tunnel) = tunnel else { return Ok(entries) };
    for family in families.iter().map(|family| *family as i32).chain([libc::AF_BRIDGE]) {
        socket.for_each(libc::RTM_GETNEIGH, &routing::neighbour_header(family, 0, 0), |message| {
            entries.extend(read_neighbour(&message, tunnel));
        })?;
    }
    Ok(entries)
}

fn read_neighbour(message: &Message, tunnel: u32) -> Option<Entry> {
    let (link, address) = routing::read_neighbour(message).filter(|(link, _)| *link == tunnel)?;
    let mac = attribute(message.body.get(12..)?, libc::NDA_LLADDR)?.try_into().ok()?;
    if i32::from(message.body[0]) == libc::AF_BRIDGE {
        return Some(Entry::Forwarding { link, mac, node: address });
    }
    (u16_at(&message.body, 8) & libc::NUD_PERMANENT != 0).then_some(Entry::Neighbour { link, gateway: address, mac })
}

/// Whether a notification is about a neighbour or FDB entry of a link.
pub(super) fn is_neighbour_on(message: &Message, link: Option<u32>) -> bool {
    Some(u32_at(&message.body, 4)) == link
}

/// Whether a netconf notification is about a link.
pub(super) fn is_setting_of(message: &Message, link: Option<u32>) -> bool {
    const INDEX: u16 = 1; // NETCONFA_IFINDEX
    link.is_some() && attribute(message.body.get(4..).unwrap_or_default(), INDEX).map(|it| u32_at(it, 0)) == link
}

/// The link on which an address is reachable without a gateway. `direct` has the routes without one.
pub(super) fn on_link(direct: &[Route], address: IpAddr) -> Option<u32> {
    // The first of the longest prefixes has the lowest metric.
    let matching = direct.iter().filter(|route| in_range(route.to, address));
    matching.min_by_key(|route| std::cmp::Reverse(route.to.1)).map(|route| route.link)
}

/// Writes the differences. An entry that changes is replaced in place, so traffic has no gap. An entry that fails does
/// not hold up the others.
pub(super) fn write(socket: &Socket, present: &BTreeSet<Entry>, desired: &BTreeSet<Entry>) -> io::Result<()> {
    let added: Vec<&Entry> = desired.difference(present).collect();
    let replaced: BTreeSet<Entry> = added.iter().map(|entry| entry.key()).collect();
    let stale = present.difference(desired).filter(|entry| !replaced.contains(&entry.key()));
    let mut changes: Vec<(&Entry, bool)> = stale.map(|entry| (entry, false)).collect();
    changes.reverse();
    changes.extend(added.into_iter().map(|entry| (entry, true)));
    let mut results = Vec::new();
    for chunk in changes.chunks(BATCH_SIZE) {
        let mut batch = Batch::default();
        chunk.iter().for_each(|(entry, add)| entry.encode(&mut batch, *add));
        results.extend(socket.call(&batch)?);
    }
    first_error(results, &[Errno::NOENT, Errno::SRCH])
}

impl Entry {
    /// The entry without the fields that a replacement can change.
    fn key(self) -> Self {
        const NONE: IpAddr = IpAddr::V4(std::net::Ipv4Addr::UNSPECIFIED);
        match self {
            Self::Forwarding { link, mac, .. } => Self::Forwarding { link, mac, node: NONE },
            Self::Neighbour { link, gateway, .. } => Self::Neighbour { link, gateway, mac: [0; 6] },
            Self::Blackhole { .. } => self,
            Self::Route { table, to, .. } => Self::Route { table, to, link: 0, gateway: NONE, source: None, mtu: None },
        }
    }

    fn encode(self, batch: &mut Batch, add: bool) {
        let flags = if add { REPLACE } else { ACK };
        let mut neighbour =
            |family, link, address, mac| routing::write_neighbour(batch, add, family, link, address, mac);
        match self {
            Self::Forwarding { link, mac, node } => neighbour(libc::AF_BRIDGE, link, node, mac),
            Self::Neighbour { link, gateway, mac } => neighbour(IpFamily::of(gateway) as i32, link, gateway, mac),
            Self::Blackhole { to } => {
                let header = routing::route_header(to, libc::RT_SCOPE_UNIVERSE, libc::RTN_BLACKHOLE);
                batch.push(if add { libc::RTM_NEWROUTE } else { libc::RTM_DELROUTE }, flags, &header, |a| {
                    a.put(libc::RTA_DST, &octets(to.0));
                    a.number(libc::RTA_PRIORITY, BLACKHOLE_METRIC);
                });
            }
            Self::Route { table, to, link, gateway, source, mtu } => {
                let mut header = routing::route_header(to, libc::RT_SCOPE_UNIVERSE, libc::RTN_UNICAST);
                header[4] = table;
                header[8..12].copy_from_slice(&ON_LINK.to_ne_bytes());
                batch.push(if add { libc::RTM_NEWROUTE } else { libc::RTM_DELROUTE }, flags, &header, |a| {
                    a.put(libc::RTA_DST, &octets(to.0));
                    a.number(libc::RTA_OIF, link);
                    routing::put_gateway(a, to, gateway);
                    if let Some(source) = source {
                        a.put(libc::RTA_PREFSRC, &octets(source));
                    }
                    if let Some(mtu) = mtu {
                        a.nest(libc::RTA_METRICS, |a| a.number(METRIC_MTU, mtu));
                    }
                });
            }
        }
    }
}
