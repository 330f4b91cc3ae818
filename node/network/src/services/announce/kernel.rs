//! The kernel state of announced addresses, and the links on which they are announced.
//!
//! An address is never assigned to an interface, so the host's own ports are not reachable on it. The announcer has a
//! route for it to the service link, where the rules reject other ports; the route also tells the next process which
//! addresses to resume. A proxy neighbour entry makes the kernel answer while no process runs.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::{IpAddr, Ipv4Addr};

use rustix::io::Errno;

use crate::family::{ipv4, single};
use crate::netlink::{Batch, Message, Socket, attribute, u32_at};
use crate::routing::{self, ACK, Mac, ROUTE_PROTOCOL, Via};
use crate::services::SERVICE_LINK;
use crate::{Config, IpFamily, in_range};

const NEIGHBOUR_PROTOCOL: u16 = 12; // NDA_PROTOCOL

/// The link on which an address is announced.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Uplink {
    pub(super) index: u32,
    pub(super) mac: Mac,
    /// The node's address on the link.
    pub(super) address: Ipv4Addr,
}

/// The announced addresses. Those that the kernel answers for have the index of their link.
pub(super) type Announced = BTreeMap<Ipv4Addr, Option<u32>>;

/// A snapshot of the node's links and addresses.
pub(super) struct Host {
    links: Vec<routing::Link>,
    /// Link index, address and prefix length.
    addresses: Vec<(u32, Ipv4Addr, u8)>,
}

impl Host {
    pub(super) fn read(socket: &Socket) -> io::Result<Self> {
        let addresses = socket.list(libc::RTM_GETADDR, &[libc::AF_INET as u8, 0, 0, 0, 0, 0, 0, 0])?;
        let read = |message: &Message| {
            let address = routing::address(attribute(message.body.get(8..)?, libc::IFA_LOCAL)?)?;
            Some((u32_at(&message.body, 4), address, message.body[1]))
        };
        let addresses = addresses.iter().filter_map(read).collect();
        Ok(Self { links: routing::links(socket)?, addresses })
    }

    /// Returns the link whose subnet contains the address, or else the one with the node's address; `None` while it is
    /// down. An error is the reason why the address cannot be announced.
    pub(super) fn uplink(&self, address: Ipv4Addr, config: &Config) -> Result<Option<Uplink>, String> {
        if config.is_internal(address.into()) {
            return Err("it is in the pod or Service range".to_owned());
        }
        if self.addresses.iter().any(|(_, own, _)| *own == address) {
            return Err("it is an address of this node".to_owned());
        }
        let is_primary = |own: Ipv4Addr| Some(IpAddr::V4(own)) == config.address(IpFamily::V4);
        let on_link = self.addresses.iter().filter(|(_, own, length)| in_range((*own, *length), address));
        let on_link = on_link.max_by_key(|(_, own, length)| (*length, is_primary(*own)));
        let Some(&(index, own, _)) = on_link.or_else(|| self.addresses.iter().find(|(_, own, _)| is_primary(*own)))
        else {
            return Ok(None);
        };
        let Some(link) = self.links.iter().find(|link| link.index == index) else { return Ok(None) };
        let mac = link.mac.filter(|_| link.has_arp).ok_or_else(|| format!("link {} does not use ARP", link.name))?;
        Ok(link.is_running.then_some(Uplink { index, mac, address: own }))
    }
}

/// Returns the addresses that have a route to the service link.
pub(super) fn routed(socket: &Socket) -> io::Result<BTreeSet<Ipv4Addr>> {
    let Some(link) = routing::find_link(socket, SERVICE_LINK)? else { return Ok(BTreeSet::new()) };
    let routes = routing::routes(socket, &[IpFamily::V4])?.into_iter();
    let ours = routes.filter(|route| (route.link, route.to.1, route.protocol) == (link.index, 32, ROUTE_PROTOCOL));
    Ok(ours.filter_map(|route| ipv4(route.to.0)).collect())
}

/// Makes the routes and proxy entries match `announced`. Writes only differences.
pub(super) fn reconcile(socket: &Socket, announced: &Announced) -> io::Result<()> {
    let (routed, proxied) = (routed(socket)?, proxied(socket)?);
    let desired: BTreeSet<_> = announced.iter().filter_map(|(address, link)| Some(((*link)?, *address))).collect();
    // One request each, because the acknowledgements of a large batch would overflow the socket.
    let send = |fill: &dyn Fn(&mut Batch)| {
        // A link that is down or gone is repaired separately, and that is followed by another reconcile.
        socket.apply(&[Errno::NOENT, Errno::SRCH, Errno::NODEV, Errno::NETDOWN], fill)
    };
    for entry in proxied.difference(&desired) {
        send(&|batch| proxy_entry(batch, libc::RTM_DELNEIGH, ACK, *entry))?;
    }
    if let Some(link) = routing::find_link(socket, SERVICE_LINK)? {
        for address in routed.iter().filter(|address| !announced.contains_key(address)) {
            send(&|batch| delete_route(batch, link.index, *address))?;
        }
        for address in announced.keys().filter(|address| !routed.contains(address)) {
            send(&|batch| routing::add_route(batch, single(*address), &Via::Link(link.index, None)))?;
        }
    }
    for entry in desired.difference(&proxied) {
        send(&|batch| proxy_entry(batch, libc::RTM_NEWNEIGH, ACK | libc::NLM_F_CREATE, *entry))?;
    }
    Ok(())
}

/// Lists our proxy neighbour entries: link index and address.
fn proxied(socket: &Socket) -> io::Result<BTreeSet<(u32, Ipv4Addr)>> {
    let is_ours = |message: &&Message| {
        message.body.get(12..).and_then(|body| attribute(body, NEIGHBOUR_PROTOCOL)) == Some(&[ROUTE_PROTOCOL])
    };
    let entries = socket.list(libc::RTM_GETNEIGH, &routing::neighbour_header(libc::AF_INET, 0, libc::NTF_PROXY))?;
    let ours = entries.iter().filter(is_ours).filter_map(routing::read_neighbour);
    Ok(ours.filter_map(|(link, address)| Some((link, ipv4(address)?))).collect())
}

fn proxy_entry(batch: &mut Batch, kind: u16, flags: i32, (link, address): (u32, Ipv4Addr)) {
    batch.push(kind, flags, &routing::neighbour_header(libc::AF_INET, link, libc::NTF_PROXY), |a| {
        a.put(libc::NDA_DST, &address.octets());
        a.put(NEIGHBOUR_PROTOCOL, &[ROUTE_PROTOCOL]);
    });
}

fn delete_route(batch: &mut Batch, link: u32, address: Ipv4Addr) {
    let header = routing::route_header(single(address), libc::RT_SCOPE_LINK, libc::RTN_UNICAST);
    batch.push(libc::RTM_DELROUTE, ACK, &header, |a| {
        a.put(libc::RTA_DST, &address.octets());
        a.number(libc::RTA_OIF, link);
    });
}
