//! Bridges and the veth pairs of their endpoints.
//!
//! The name of a link records its kind, except that a bridge with a name of the user's choice has a fixed alias. The alias of a host end is the name of its bridge and the endpoint's ID.

use std::collections::BTreeSet;
use std::fs::File;
use std::io;
use std::net::{IpAddr, Ipv4Addr};
use std::os::fd::AsFd;
use std::time::{Duration, Instant};

use rustix::io::Errno;

use super::{Bridge, Desired, Endpoint, ipv6};
use crate::links::{disable_ipv6_autoconf, hashed_name, in_namespace};
use crate::netlink::{Attributes, Batch, Socket, first_error};
use crate::routing::{self, ACK, Link, Mac, REPLACE, Setting, link_header};
use crate::uplink::Uplink;
use crate::{Config, IpFamily};

pub(super) const BRIDGE_PREFIX: &str = "corten-b";
pub(super) const ENDPOINT_PREFIX: &str = "corten-e";
/// The bridge of the default network.
pub const DEFAULT_BRIDGE: &str = "corten-bridge";

const NAMED_BRIDGE_ALIAS: &str = "corten bridge";
const LOOPBACK_INDEX: u32 = 1;
const LINK_LOCAL_PREFIX: u8 = 16;
const MAX_DEFAULT_MTU: u32 = 1500;
const CARRIER_TIMEOUT: Duration = Duration::from_secs(2);

// Attributes of a bridge port (`IFLA_BRPORT_*`).
const PORT_STATE: u16 = 1;
const PORT_HAIRPIN: u16 = 4;
const PORT_FLUSH: u16 = 24;
const PORT_ISOLATED: u16 = 33;

/// The name of the bridge of a user-defined network.
#[must_use]
pub fn bridge_name(network_id: &str) -> String {
    BRIDGE_PREFIX.chars().chain(network_id.chars()).take(libc::IFNAMSIZ - 1).collect()
}

/// Whether a link is one of our bridges.
pub(super) fn is_bridge(link: &Link) -> bool {
    link.name.starts_with(BRIDGE_PREFIX) || link.alias == NAMED_BRIDGE_ALIAS
}

/// Whether the user has chosen a bridge's name.
pub(super) fn is_named(name: &str) -> bool {
    !name.starts_with(BRIDGE_PREFIX)
}

/// Returns the bridge with this name. Fails if another link has the name.
pub(super) fn find_bridge(socket: &Socket, name: &str) -> io::Result<Option<Link>> {
    match routing::find_link(socket, name)? {
        Some(link) if !is_bridge(&link) => Err(io::Error::other(format!(
            "the host already has an interface {name}; remove it, or choose another name"
        ))),
        found => Ok(found),
    }
}

pub(super) fn endpoint_name(id: &str) -> String {
    hashed_name(ENDPOINT_PREFIX, id)
}

/// A bridge that exists.
#[derive(Clone)]
pub(super) struct BridgeLink {
    pub(super) bridge: Bridge,
    pub(super) index: u32,
    mtu: u32,
    /// Whether a port has been published on it, which needs `route_localnet`.
    pub(super) serves_loopback: bool,
}

impl BridgeLink {
    /// Creates the bridge, or completes its configuration. Writes nothing if it is intact.
    pub(super) fn ensure(socket: &Socket, bridge: &Bridge, config: &Config) -> io::Result<Self> {
        let uplink_mtu = Uplink::find(socket, config)?.pod_mtu + config.overlay.overhead(IpFamily::of(config.node_ip));
        let mtu = bridge.mtu.unwrap_or(uplink_mtu.min(MAX_DEFAULT_MTU));
        let link = match find_bridge(socket, &bridge.name)? {
            Some(link) => link,
            None => create_bridge(socket, bridge, mtu)?,
        };
        let has_address = routing::addresses(socket, &[IpFamily::V4])?.contains(&(link.index, bridge.gateway.into()));
        if !link.is_up || !has_address || link.setting(Setting::Forwarding) != Some(true) {
            crate::ipv6::disable(&bridge.name);
            socket.apply(&[], |batch| {
                routing::configure(batch, link.index, Setting::Forwarding, true);
                address(batch, libc::RTM_NEWADDR, link.index, bridge.gateway, bridge.subnet.1);
                routing::bring_up(batch, link.index);
            })?;
        }
        ipv6::configure_bridge(socket, bridge, link.index)?;
        Ok(Self { bridge: bridge.clone(), index: link.index, mtu, serves_loopback: false })
    }

    /// Removes the gateway addresses and with them the routes, which is much faster than deleting the link.
    pub(super) fn remove_address(&self) -> io::Result<()> {
        Socket::route()?.apply(&[Errno::NODEV, Errno::ADDRNOTAVAIL], |batch| {
            address(batch, libc::RTM_DELADDR, self.index, self.bridge.gateway, self.bridge.subnet.1);
            ipv6::remove_gateway(batch, &self.bridge, self.index);
        })
    }
}

fn create_bridge(socket: &Socket, bridge: &Bridge, mtu: u32) -> io::Result<Link> {
    const MULTICAST_SNOOPING: u16 = 23;
    let [a, b, c, d] = bridge.gateway.octets();
    let general = |attributes: &mut Attributes<'_>| {
        // Without an address of its own, a bridge changes it with its ports.
        attributes.put(libc::IFLA_ADDRESS, &[0x02, 0x43, a, b, c, d]);
        attributes.number(libc::IFLA_MTU, mtu);
    };
    let data = |data: &mut Attributes<'_>| data.put(MULTICAST_SNOOPING, &[0]);
    socket.apply(&[], |batch| routing::add_link(batch, &bridge.name, "bridge", general, data))?;
    let link = find(socket, &bridge.name)?;
    if is_named(&bridge.name) {
        socket.apply(&[], |batch| routing::set_alias(batch, link.index, NAMED_BRIDGE_ALIAS))?;
    }
    Ok(link)
}

/// Creates and configures a veth pair. Returns once it carries traffic.
pub(super) fn connect(
    socket: &Socket,
    endpoint: &Endpoint,
    bridge: &BridgeLink,
    netns: &File,
    default_route: bool,
) -> io::Result<()> {
    let name = endpoint_name(&endpoint.id);
    socket.apply(&[], |batch| {
        routing::add_veth(batch, (&name, None), (&endpoint.interface, endpoint.mac), netns.as_fd(), |a| {
            a.number(libc::IFLA_MTU, bridge.mtu);
            // By default the kernel allocates a queue per CPU, and waits for a grace period to disable all but one.
            a.number(libc::IFLA_NUM_TX_QUEUES, 1);
            a.number(libc::IFLA_NUM_RX_QUEUES, 1);
        });
    })?;
    let configure = || {
        let index = find(socket, &name)?.index;
        disable_ipv6_autoconf(socket, index)?;
        socket.apply(&[], |batch| {
            routing::set_alias(batch, index, &format!("{} {}", bridge.bridge.name, endpoint.id));
            attach(batch, &name, bridge);
        })?;
        let inside = in_namespace(netns, Socket::route)?;
        let peer = configure_container_end(&inside, endpoint, default_route)?;
        wait_for_carrier(&[(socket, index), (socket, bridge.index), (&inside, peer)])?;
        ipv6::configure_endpoint(&inside, netns, endpoint, peer)?;
        // Sends a gratuitous ARP request: neighbours may know the address from an earlier container.
        inside.apply(&[], |batch| set_mac(batch, peer, endpoint.mac))
    };
    configure().inspect_err(|_| drop(delete(&name)))
}

/// Makes a host end a port of its bridge, and brings it up.
fn attach(batch: &mut Batch, name: &str, bridge: &BridgeLink) {
    batch.push(libc::RTM_SETLINK, ACK, &link_header(0, 0), |a| {
        a.text(libc::IFLA_IFNAME, name);
        a.number(libc::IFLA_MASTER, bridge.index);
    });
    if bridge.bridge.isolated {
        configure_port(batch, name, |a| a.put(PORT_ISOLATED, &[1]));
    }
    batch.push(libc::RTM_SETLINK, ACK, &link_header(0, libc::IFF_UP), |a| a.text(libc::IFLA_IFNAME, name));
}

/// Returns the index of the container's interface.
fn configure_container_end(socket: &Socket, endpoint: &Endpoint, default_route: bool) -> io::Result<u32> {
    let index = find(socket, &endpoint.interface)?.index;
    disable_ipv6_autoconf(socket, index)?;
    let mut batch = Batch::default();
    routing::bring_up(&mut batch, LOOPBACK_INDEX);
    routing::configure(&mut batch, index, Setting::ArpNotify, true);
    address(&mut batch, libc::RTM_NEWADDR, index, endpoint.address, endpoint.bridge.subnet.1);
    for extra in &endpoint.link_local {
        if let IpAddr::V4(extra) = extra {
            address(&mut batch, libc::RTM_NEWADDR, index, *extra, LINK_LOCAL_PREFIX);
        }
    }
    routing::bring_up(&mut batch, index);
    if default_route {
        routing::add_default_route(&mut batch, index, endpoint.bridge.gateway.into());
    }
    first_error(socket.call(&batch)?, &[]).map(|()| index)
}

/// Links drop packets until the kernel has processed their carrier events. A query makes recent kernels process them
/// first; older ones do so in a work queue, usually within microseconds.
fn wait_for_carrier(links: &[(&Socket, u32)]) -> io::Result<()> {
    let (start, mut pause) = (Instant::now(), Duration::from_micros(50));
    for (socket, index) in links {
        while !routing::link_by_index(socket, *index)?.ok_or(io::ErrorKind::NotFound)?.is_running {
            if start.elapsed() > CARRIER_TIMEOUT {
                return Ok(()); // the first packets may have to be retransmitted
            }
            std::thread::sleep(pause);
            pause = (pause * 2).min(Duration::from_millis(20));
        }
    }
    Ok(())
}

pub(super) fn set_default_route(netns: &File, gateway: IpAddr) -> io::Result<()> {
    in_namespace(netns, Socket::route)?.apply(&[], |batch| routing::add_default_route(batch, 0, gateway))
}

pub(super) fn enable_loopback(netns: &File) -> io::Result<()> {
    in_namespace(netns, Socket::route)?.apply(&[], |batch| routing::bring_up(batch, LOOPBACK_INDEX))
}

/// Lets localhost, and the container itself, reach an endpoint through a published port.
pub(super) fn prepare_for_ports(socket: &Socket, bridge: u32, endpoint_id: &str) -> io::Result<()> {
    // The link is missing if the container has just exited, and is no port if its bridge was deleted.
    socket.apply(&[Errno::NODEV, Errno::OPNOTSUPP], |batch| {
        routing::configure(batch, bridge, Setting::RouteLocalnet, true);
        configure_port(batch, &endpoint_name(endpoint_id), |a| a.put(PORT_HAIRPIN, &[1]));
    })
}

/// Cuts an endpoint off from its bridge. Unlike taking the link down, this waits for no grace period.
pub(super) fn disable_port(socket: &Socket, endpoint_id: &str) -> io::Result<()> {
    socket.apply(&[Errno::NODEV, Errno::OPNOTSUPP, Errno::NETDOWN], |batch| {
        configure_port(batch, &endpoint_name(endpoint_id), |a| {
            a.put(PORT_STATE, &[0]);
            a.put(PORT_FLUSH, &[]);
        });
    })
}

/// Returns endpoints to their bridges, after a bridge was recreated or a link was changed.
pub(super) fn reattach(socket: &Socket, desired: &Desired) -> io::Result<()> {
    let mut batch = Batch::default();
    for link in routing::links(socket)?.iter().filter(|link| link.name.starts_with(ENDPOINT_PREFIX)) {
        let Some(bridge) = link.alias.split_once(' ').and_then(|(name, _)| desired.bridges.get(name)) else { continue };
        if link.master != bridge.index || !link.is_up {
            attach(&mut batch, &link.name, bridge);
            if bridge.serves_loopback {
                routing::configure(&mut batch, bridge.index, Setting::RouteLocalnet, true);
                configure_port(&mut batch, &link.name, |a| a.put(PORT_HAIRPIN, &[1]));
            }
        }
    }
    first_error(socket.call(&batch)?, &[Errno::NODEV])
}

/// Deletes a link, if it exists.
pub(super) fn delete(name: &str) -> io::Result<()> {
    Socket::route()?.apply(&[Errno::NODEV], |batch| {
        batch.push(libc::RTM_DELLINK, ACK, &link_header(0, 0), |a| a.text(libc::IFLA_IFNAME, name));
    })
}

/// Deletes a bridge if it exists, but no other link of that name.
pub(super) fn delete_bridge(name: &str) -> io::Result<()> {
    if routing::find_link(&Socket::route()?, name)?.as_ref().is_some_and(is_bridge) { delete(name) } else { Ok(()) }
}

/// Deletes the bridges and endpoints that are not named in `keep`. Returns whether there were any, kept or not.
pub(super) fn retain(keep: &BTreeSet<String>) -> io::Result<bool> {
    let socket = Socket::route()?;
    let mut links = routing::links(&socket)?;
    links.retain(|link| is_bridge(link) || link.name.starts_with(ENDPOINT_PREFIX));
    let found_any = !links.is_empty();
    links.retain(|link| !keep.contains(&link.name));
    crate::links::remove(&socket, &links).map(|()| found_any)
}

fn find(socket: &Socket, name: &str) -> io::Result<Link> {
    routing::find_link(socket, name)?.ok_or_else(|| io::Error::other(format!("link {name} has disappeared")))
}

fn configure_port(batch: &mut Batch, name: &str, fill: impl FnOnce(&mut Attributes<'_>)) {
    batch.push(libc::RTM_NEWLINK, ACK, &link_header(0, 0), |a| {
        a.text(libc::IFLA_IFNAME, name);
        a.nest(libc::IFLA_LINKINFO, |a| a.nest(libc::IFLA_INFO_SLAVE_DATA, fill));
    });
}

fn set_mac(batch: &mut Batch, index: u32, mac: Mac) {
    batch.push(libc::RTM_SETLINK, ACK, &link_header(index, 0), |a| a.put(libc::IFLA_ADDRESS, &mac));
}

/// Adds or deletes an address with its subnet.
fn address(batch: &mut Batch, kind: u16, index: u32, address: Ipv4Addr, prefix: u8) {
    let header = routing::address_header(index, (address.into(), prefix), libc::RT_SCOPE_UNIVERSE);
    let broadcast = u32::from(address) | u32::MAX.checked_shr(prefix.into()).unwrap_or(0);
    batch.push(kind, if kind == libc::RTM_NEWADDR { REPLACE } else { ACK }, &header, |a| {
        a.put(libc::IFA_LOCAL, &address.octets());
        a.put(libc::IFA_ADDRESS, &address.octets());
        a.put(libc::IFA_BROADCAST, &broadcast.to_be_bytes());
    });
}
