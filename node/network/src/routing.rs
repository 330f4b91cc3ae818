//! rtnetlink messages for links, addresses, routes and neighbours.

use std::io;
use std::net::{IpAddr, Ipv4Addr};
use std::os::fd::{AsRawFd, BorrowedFd};

use crate::family::{from_octets, octets, single};
use crate::netlink::{Attributes, Batch, Message, Socket, attribute, text, u16_at, u32_at};
use crate::{IpFamily, Range};

/// Route protocol number that identifies corten's routes. No routing daemon uses it.
pub(crate) const ROUTE_PROTOCOL: u8 = 67;

/// A MAC address.
pub(crate) type Mac = [u8; 6];

pub(crate) const ACK: i32 = libc::NLM_F_REQUEST | libc::NLM_F_ACK;
pub(crate) const CREATE: i32 = ACK | libc::NLM_F_CREATE | libc::NLM_F_EXCL;
pub(crate) const REPLACE: i32 = ACK | libc::NLM_F_CREATE | libc::NLM_F_REPLACE;

/// A network link.
#[derive(Clone, Debug)]
pub(crate) struct Link {
    pub(crate) index: u32,
    pub(crate) name: String,
    pub(crate) alias: String,
    pub(crate) is_up: bool,
    /// Whether the kernel has seen its carrier, and passes packets.
    pub(crate) is_running: bool,
    pub(crate) has_arp: bool,
    pub(crate) is_loopback: bool,
    /// Index of its bridge; 0 for none.
    pub(crate) master: u32,
    pub(crate) mtu: u32,
    pub(crate) mac: Option<Mac>,
    /// The kind of link and its parameters: the attributes nested in `IFLA_LINKINFO`.
    pub(crate) info: Vec<u8>,
    /// Namespace ID and interface index of the veth peer.
    peer: Option<(u32, u32)>,
    /// The IPv4 settings, four bytes each.
    settings: Vec<u8>,
}

/// A setting under `net.ipv4.conf.LINK`, by its number in linux/ip.h.
#[derive(Clone, Copy)]
pub(crate) enum Setting {
    Forwarding = 1,
    ReversePathFilter = 8,
    ArpNotify = 22,
    RouteLocalnet = 26,
}

/// `RTM_F_FIB_MATCH`: asks for the matching route instead of the result of the lookup.
const FIB_MATCH: u32 = 0x2000;
/// `RTM_F_CLONED`: an entry that the kernel has derived from a route, as for a path MTU.
const CLONED: u32 = 0x200;
/// `RTA_VIA`: a gateway of the other family.
const VIA: u16 = 18;
const IPV4_SETTINGS: u16 = 1; // IFLA_INET_CONF
/// The route metric for the path MTU (`RTAX_MTU`).
pub(crate) const METRIC_MTU: u16 = 2;

impl Link {
    /// The value of a setting; `None` on a link without IPv4.
    pub(crate) fn setting(&self, setting: Setting) -> Option<bool> {
        self.number(setting).map(|value| value != 0)
    }

    /// The value of a setting that has more than two.
    pub(crate) fn number(&self, setting: Setting) -> Option<u32> {
        self.settings.chunks(4).nth(setting as usize - 1).map(|value| u32_at(value, 0))
    }

    /// The kind of a virtual link, such as `veth`.
    pub(crate) fn kind(&self) -> String {
        attribute(&self.info, libc::IFLA_INFO_KIND).map(text).unwrap_or_default()
    }
}

/// A route.
#[derive(Clone, Debug)]
pub(crate) struct Route {
    pub(crate) to: Range,
    /// Index of the output link; 0 for unreachable routes.
    pub(crate) link: u32,
    /// The preferred source address. The kernel deletes an IPv4 route with it.
    pub(crate) source: Option<IpAddr>,
    pub(crate) gateway: Option<IpAddr>,
    /// The path MTU, if the route overrides the MTU of its link.
    pub(crate) mtu: Option<u32>,
    pub(crate) table: u8,
    pub(crate) kind: u8,
    pub(crate) protocol: u8,
}

/// Encodes the `ifinfomsg` header of a link message.
pub(crate) fn link_header(index: u32, flags: i32) -> [u8; 16] {
    let mut header = [0; 16];
    header[4..8].copy_from_slice(&index.to_ne_bytes());
    header[8..12].copy_from_slice(&(flags as u32).to_ne_bytes());
    header[12..16].copy_from_slice(&(flags as u32).to_ne_bytes()); // which flags to change
    header
}

/// Creates a veth pair: `name` in the current namespace, `peer` in `netns`. `both` adds attributes to each end.
pub(crate) fn add_veth(
    batch: &mut Batch,
    (name, mac): (&str, Option<Mac>),
    (peer, peer_mac): (&str, Mac),
    netns: BorrowedFd<'_>,
    both: impl Fn(&mut Attributes<'_>),
) {
    const PEER: u16 = 1; // VETH_INFO_PEER
    let own = |a: &mut Attributes<'_>| {
        mac.iter().for_each(|mac| a.put(libc::IFLA_ADDRESS, mac));
        both(a);
    };
    add_link(batch, name, "veth", own, |a| {
        a.nest_after(PEER, &link_header(0, 0), |a| {
            a.text(libc::IFLA_IFNAME, peer);
            a.put(libc::IFLA_ADDRESS, &peer_mac);
            a.number(libc::IFLA_NET_NS_FD, netns.as_raw_fd() as u32);
            both(a);
        });
    });
}

/// Creates a link. `link` adds its general attributes, and `data` those of its kind.
pub(crate) fn add_link(
    batch: &mut Batch,
    name: &str,
    kind: &str,
    link: impl FnOnce(&mut Attributes<'_>),
    data: impl FnOnce(&mut Attributes<'_>),
) {
    batch.push(libc::RTM_NEWLINK, CREATE, &link_header(0, 0), |a| {
        a.text(libc::IFLA_IFNAME, name);
        link(a);
        a.nest(libc::IFLA_LINKINFO, |a| {
            a.put(libc::IFLA_INFO_KIND, kind.as_bytes());
            a.nest(libc::IFLA_INFO_DATA, data);
        });
    });
}

/// Brings a link up.
pub(crate) fn bring_up(batch: &mut Batch, index: u32) {
    batch.push(libc::RTM_SETLINK, ACK, &link_header(index, libc::IFF_UP), |_| {});
}

/// Sets the MTU of a link.
pub(crate) fn set_mtu(batch: &mut Batch, index: u32, mtu: u32) {
    batch.push(libc::RTM_SETLINK, ACK, &link_header(index, 0), |a| a.number(libc::IFLA_MTU, mtu));
}

/// Sets the alias of a link, which records the pod UID.
pub(crate) fn set_alias(batch: &mut Batch, index: u32, alias: &str) {
    batch.push(libc::RTM_SETLINK, ACK, &link_header(index, 0), |a| a.put(libc::IFLA_IFALIAS, alias.as_bytes()));
}

/// Disables IPv6 address generation on a link, so that it has no link-local address and sends no solicitations.
pub(crate) fn disable_ipv6_autoconf(batch: &mut Batch, index: u32) {
    const ADDRESS_GENERATION: u16 = 8; // IFLA_INET6_ADDR_GEN_MODE
    const NONE: u8 = 1;
    batch.push(libc::RTM_SETLINK, ACK, &link_header(index, 0), |a| {
        a.nest(libc::IFLA_AF_SPEC, |a| a.nest(libc::AF_INET6 as u16, |a| a.put(ADDRESS_GENERATION, &[NONE])));
    });
}

/// Changes an IPv4 setting of a link.
pub(crate) fn configure(batch: &mut Batch, index: u32, setting: Setting, value: impl Into<u32>) {
    batch.push(libc::RTM_SETLINK, ACK, &link_header(index, 0), |a| {
        a.nest(libc::IFLA_AF_SPEC, |a| {
            a.nest(libc::AF_INET as u16, |a| a.nest(IPV4_SETTINGS, |a| a.number(setting as u16, value.into())));
        });
    });
}

/// Removes a link, and with it its peer, addresses and routes.
pub(crate) fn delete_link(batch: &mut Batch, index: u32) {
    batch.push(libc::RTM_DELLINK, ACK, &link_header(index, 0), |_| {});
}

/// Adds an address to a link, without a subnet.
///
/// Host scope keeps the kernel from choosing it as a source. An IPv6 address has no scope of choice, and is marked as
/// deprecated instead. It is usable at once: addresses are allocated, so duplicates need no detection.
pub(crate) fn add_address(batch: &mut Batch, index: u32, address: impl Into<IpAddr>, scope: u8) {
    let address = address.into();
    batch.push(libc::RTM_NEWADDR, REPLACE, &address_header(index, single(address), scope), |a| {
        a.put(libc::IFA_LOCAL, &octets(address));
        a.put(libc::IFA_ADDRESS, &octets(address));
        if address.is_ipv6() && scope == libc::RT_SCOPE_HOST {
            // The preferred and the valid lifetime, and two timestamps.
            a.put(libc::IFA_CACHEINFO, &[0, u32::MAX, 0, 0].map(u32::to_ne_bytes).concat());
        }
    });
}

/// Removes an address that [`add_address`] has added.
pub(crate) fn delete_address(batch: &mut Batch, index: u32, address: IpAddr) {
    batch.push(libc::RTM_DELADDR, ACK, &address_header(index, single(address), 0), |a| {
        a.put(libc::IFA_LOCAL, &octets(address));
    });
}

pub(crate) fn address_header(index: u32, (address, prefix): Range, scope: u8) -> [u8; 8] {
    let family = IpFamily::of(address);
    let [a, b, c, d] = index.to_ne_bytes();
    [family as u8, prefix, family.select(0, libc::IFA_F_NODAD as u8), scope, a, b, c, d]
}

/// Adds a permanent neighbour entry, so that no ARP request or solicitation is needed.
pub(crate) fn add_neighbour(batch: &mut Batch, index: u32, address: IpAddr, mac: Mac) {
    write_neighbour(batch, true, IpFamily::of(address) as i32, index, address, mac);
}

/// Adds or deletes a permanent neighbour entry, or with `AF_BRIDGE` one of the forwarding database.
pub(crate) fn write_neighbour(batch: &mut Batch, add: bool, family: i32, link: u32, address: IpAddr, mac: Mac) {
    let mut header = neighbour_header(family, link, if family == libc::AF_BRIDGE { libc::NTF_SELF } else { 0 });
    header[8..10].copy_from_slice(&libc::NUD_PERMANENT.to_ne_bytes());
    let (kind, flags) = if add { (libc::RTM_NEWNEIGH, REPLACE) } else { (libc::RTM_DELNEIGH, ACK) };
    batch.push(kind, flags, &header, |a| {
        a.put(libc::NDA_DST, &octets(address));
        a.put(libc::NDA_LLADDR, &mac);
    });
}

/// Encodes the `ndmsg` header.
pub(crate) fn neighbour_header(family: i32, link: u32, flags: u8) -> [u8; 12] {
    let [a, b, c, d] = link.to_ne_bytes();
    [family as u8, 0, 0, 0, a, b, c, d, 0, 0, flags, 0]
}

/// Next hop of a route.
pub(crate) enum Via {
    /// Directly on a link, with an optional preferred source address.
    Link(u32, Option<IpAddr>),
    /// Through a gateway on a link.
    Gateway(u32, IpAddr),
    /// Unreachable: senders get an ICMP error.
    Unreachable,
}

pub(crate) fn route_header((to, prefix): Range, scope: u8, kind: u8) -> [u8; 12] {
    [IpFamily::of(to) as u8, prefix, 0, 0, libc::RT_TABLE_MAIN, ROUTE_PROTOCOL, scope, kind, 0, 0, 0, 0]
}

/// Adds or replaces a route.
pub(crate) fn add_route(batch: &mut Batch, to: Range, via: &Via) {
    let (scope, kind) = match via {
        Via::Link(..) => (libc::RT_SCOPE_LINK, libc::RTN_UNICAST),
        Via::Gateway(..) => (libc::RT_SCOPE_UNIVERSE, libc::RTN_UNICAST),
        Via::Unreachable => (libc::RT_SCOPE_UNIVERSE, libc::RTN_UNREACHABLE),
    };
    batch.push(libc::RTM_NEWROUTE, REPLACE, &route_header(to, scope, kind), |a| {
        if to.1 > 0 {
            a.put(libc::RTA_DST, &octets(to.0));
        }
        match via {
            Via::Link(link, source) => {
                a.number(libc::RTA_OIF, *link);
                if let Some(source) = source {
                    a.put(libc::RTA_PREFSRC, &octets(*source));
                }
            }
            Via::Gateway(link, router) => {
                a.number(libc::RTA_OIF, *link);
                put_gateway(a, to, *router);
            }
            Via::Unreachable => {}
        }
    });
}

/// Adds or replaces the default route of a gateway's family.
pub(crate) fn add_default_route(batch: &mut Batch, link: u32, gateway: IpAddr) {
    add_route(batch, (IpFamily::of(gateway).unspecified(), 0), &Via::Gateway(link, gateway));
}

/// Writes the gateway of a route. That of an IPv4 route can have an IPv6 address.
pub(crate) fn put_gateway(a: &mut Attributes<'_>, to: Range, gateway: IpAddr) {
    match IpFamily::of(gateway) {
        family if family.contains(to.0) => a.put(libc::RTA_GATEWAY, &octets(gateway)),
        family => a.put(VIA, &[&(family as u16).to_ne_bytes(), &octets(gateway)[..]].concat()),
    }
}

/// Adds or replaces the route to a local address, with the source address of its connections.
pub(crate) fn add_local_route(batch: &mut Batch, link: u32, to: Ipv4Addr, source: Ipv4Addr) {
    let mut header = route_header((to.into(), 32), libc::RT_SCOPE_HOST, libc::RTN_LOCAL);
    header[4] = libc::RT_TABLE_LOCAL;
    batch.push(libc::RTM_NEWROUTE, REPLACE, &header, |a| {
        a.put(libc::RTA_DST, &to.octets());
        a.number(libc::RTA_OIF, link);
        a.put(libc::RTA_PREFSRC, &source.octets());
    });
}

/// Removes one of corten's routes.
pub(crate) fn delete_route(batch: &mut Batch, route: &Route) {
    let mut header = route_header(route.to, libc::RT_SCOPE_NOWHERE, route.kind);
    header[4] = route.table;
    batch.push(libc::RTM_DELROUTE, ACK, &header, |a| a.put(libc::RTA_DST, &octets(route.to.0)));
}

/// Looks up a link by name.
pub(crate) fn find_link(socket: &Socket, name: &str) -> io::Result<Option<Link>> {
    get_link(socket, 0, |a| a.text(libc::IFLA_IFNAME, name))
}

/// Looks up a link by index.
pub(crate) fn link_by_index(socket: &Socket, index: u32) -> io::Result<Option<Link>> {
    get_link(socket, index, |_| {})
}

fn get_link(socket: &Socket, index: u32, fill: impl FnOnce(&mut Attributes<'_>)) -> io::Result<Option<Link>> {
    match socket.get(libc::RTM_GETLINK, &link_header(index, 0), fill) {
        Ok(message) => Ok(Some(read_link(&message))),
        Err(error) if error.raw_os_error() == Some(libc::ENODEV) => Ok(None),
        Err(error) => Err(error),
    }
}

/// All links.
pub(crate) fn links(socket: &Socket) -> io::Result<Vec<Link>> {
    Ok(socket.list(libc::RTM_GETLINK, &link_header(0, 0))?.iter().map(read_link).collect())
}

/// Decodes a link message.
pub(crate) fn read_link(message: &Message) -> Link {
    let body = message.body.get(16..).unwrap_or_default();
    let number = |kind| attribute(body, kind).map(|value| u32_at(value, 0));
    let settings = [libc::IFLA_AF_SPEC, libc::AF_INET as u16, IPV4_SETTINGS].into_iter().try_fold(body, attribute);
    Link {
        index: u32_at(&message.body, 4),
        name: attribute(body, libc::IFLA_IFNAME).map(text).unwrap_or_default(),
        alias: attribute(body, libc::IFLA_IFALIAS).map(text).unwrap_or_default(),
        is_up: u32_at(&message.body, 8) & libc::IFF_UP as u32 != 0,
        is_loopback: u32_at(&message.body, 8) & libc::IFF_LOOPBACK as u32 != 0,
        has_arp: u16_at(&message.body, 2) == libc::ARPHRD_ETHER
            && u32_at(&message.body, 8) & libc::IFF_NOARP as u32 == 0,
        is_running: u32_at(&message.body, 8) & libc::IFF_RUNNING as u32 != 0,
        master: number(libc::IFLA_MASTER).unwrap_or(0),
        mtu: number(libc::IFLA_MTU).unwrap_or(0),
        mac: attribute(body, libc::IFLA_ADDRESS).and_then(|mac| mac.try_into().ok()),
        info: attribute(body, libc::IFLA_LINKINFO).unwrap_or_default().to_vec(),
        peer: number(libc::IFLA_LINK_NETNSID).zip(number(libc::IFLA_LINK)),
        settings: settings.unwrap_or_default().to_vec(),
    }
}

/// Returns the MAC address of the veth peer; `None` if its namespace is gone.
pub(crate) fn peer_mac(socket: &Socket, link: &Link) -> Option<Mac> {
    let (namespace, index) = link.peer?;
    get_link(socket, index, |a| a.number(libc::IFLA_TARGET_NETNSID, namespace)).ok()??.mac
}

/// Lists objects of some families. The header of each kind starts with the family.
pub(crate) fn list(socket: &Socket, kind: u16, header_len: usize, families: &[IpFamily]) -> io::Result<Vec<Message>> {
    let mut all = Vec::new();
    for family in families {
        let mut header = vec![0; header_len];
        header[0] = *family as u8;
        // A kernel that lacks the family lists those of all others.
        socket.for_each(kind, &header, |it| all.extend((it.body.first() == Some(&header[0])).then_some(it)))?;
    }
    Ok(all)
}

/// All permanent neighbours: index of the link and address.
pub(crate) fn permanent_neighbours(socket: &Socket, families: &[IpFamily]) -> io::Result<Vec<(u32, IpAddr)>> {
    Ok(list(socket, libc::RTM_GETNEIGH, 12, families)?
        .iter()
        .filter(|message| u16_at(&message.body, 8) == libc::NUD_PERMANENT)
        .filter_map(read_neighbour)
        .collect())
}

/// Decodes a neighbour message.
pub(crate) fn read_neighbour(message: &Message) -> Option<(u32, IpAddr)> {
    Some((u32_at(&message.body, 4), from_octets(attribute(message.body.get(12..)?, libc::NDA_DST)?)?))
}

/// The routes of the main table.
pub(crate) fn routes(socket: &Socket, families: &[IpFamily]) -> io::Result<Vec<Route>> {
    Ok(all_routes(socket, families)?.into_iter().filter(|route| route.table == libc::RT_TABLE_MAIN).collect())
}

/// The routes of all tables.
pub(crate) fn all_routes(socket: &Socket, families: &[IpFamily]) -> io::Result<Vec<Route>> {
    let messages = list(socket, libc::RTM_GETROUTE, 12, families)?;
    Ok(messages.iter().filter(|it| u32_at(&it.body, 8) & CLONED == 0).filter_map(read_any_route).collect())
}

/// Returns the route that a packet would take, if there is one. That of several next hops has no link.
pub(crate) fn find_route(socket: &Socket, from: Option<IpAddr>, to: IpAddr) -> Option<Route> {
    let family = IpFamily::of(to);
    let mut header = [family as u8, family.bits(), family.bits(), 0, 0, 0, 0, 0, 0, 0, 0, 0];
    header[8..].copy_from_slice(&FIB_MATCH.to_ne_bytes());
    let route = socket.get(libc::RTM_GETROUTE, &header, |a| {
        a.put(libc::RTA_DST, &octets(to));
        a.put(libc::RTA_SRC, &octets(from.unwrap_or(family.unspecified())));
    });
    read_any_route(&route.ok()?)
}

/// Decodes a route message; `None` for other tables than the main one.
pub(crate) fn read_route(message: &Message) -> Option<Route> {
    read_any_route(message).filter(|route| route.table == libc::RT_TABLE_MAIN)
}

/// Decodes a route message of any table.
pub(crate) fn read_any_route(message: &Message) -> Option<Route> {
    let (header, body) = message.body.split_at_checked(12)?;
    let family = IpFamily::from_number(header[0])?;
    let link = attribute(body, libc::RTA_OIF).map_or(0, |value| u32_at(value, 0));
    let to = attribute(body, libc::RTA_DST).and_then(from_octets).unwrap_or(family.unspecified());
    let source = attribute(body, libc::RTA_PREFSRC).and_then(from_octets);
    let gateway = attribute(body, libc::RTA_GATEWAY).or_else(|| attribute(body, VIA)?.get(2..)).and_then(from_octets);
    let mtu = [libc::RTA_METRICS, METRIC_MTU].into_iter().try_fold(body, attribute).map(|value| u32_at(value, 0));
    let (protocol, kind) = (header[5], header[7]);
    Some(Route { to: (to, header[1]), table: header[4], link, source, gateway, mtu, kind, protocol })
}

/// The addresses that can be the source of a route, each with the index of its link.
pub(crate) fn addresses(socket: &Socket, families: &[IpFamily]) -> io::Result<Vec<(u32, IpAddr)>> {
    addresses_without(socket, families, 0)
}

/// Like [`addresses`], without the IPv6 addresses that have one of these `IFA_F_*` flags.
pub(crate) fn addresses_without(socket: &Socket, families: &[IpFamily], flags: u32) -> io::Result<Vec<(u32, IpAddr)>> {
    let read = |message: &Message| {
        let (header, body) = message.body.split_at_checked(8)?;
        // IPv6 has the former only on point-to-point links.
        let address = from_octets(attribute(body, libc::IFA_LOCAL).or_else(|| attribute(body, libc::IFA_ADDRESS))?)?;
        let is_usable =
            header[3] == libc::RT_SCOPE_UNIVERSE && u32::from(header[2]) & (flags | libc::IFA_F_TENTATIVE) == 0;
        (address.is_ipv4() || is_usable).then_some((u32_at(header, 4), address))
    };
    Ok(list(socket, libc::RTM_GETADDR, 8, families)?.iter().filter_map(read).collect())
}

/// Decodes an IPv4 address.
pub(crate) fn address(bytes: &[u8]) -> Option<Ipv4Addr> {
    <[u8; 4]>::try_from(bytes).ok().map(Ipv4Addr::from)
}
