//! The link that holds the node's gateway address: the VXLAN tunnel, or a dummy link with direct routes. Blocks.

use std::io;
use std::net::Ipv4Addr;

use rustix::io::Errno;

use super::Overlay;
use super::plan::{Mesh, gateway};
use crate::netlink::{Batch, Socket, attribute, first_error};
use crate::routing::{self, CREATE, Link, Mac, Setting};
use crate::{Config, host, links};

/// The VXLAN network identifier. It differs from the defaults of other pod networks, which may share the port.
pub(super) const VNI: u32 = 67;

/// The name of a mode's link. It has the prefix of pod links, so the firewall rules for those cover the tunnel.
fn name(mode: Overlay) -> &'static str {
    match mode {
        Overlay::Vxlan => "corten-vxlan",
        Overlay::HostGw => "corten-gw",
    }
}

/// Derives the MAC address of a node's tunnel from its gateway address. It must never change between releases.
pub(super) fn tunnel_mac(gateway: Ipv4Addr) -> Mac {
    let [a, b, c, d] = gateway.octets();
    [0x0a, 0x59, a, b, c, d]
}

/// Removes the links that do not match the configuration or the node's addresses, and returns the one that does.
pub(super) fn remove_outdated(socket: &Socket, config: &Config, mesh: &Mesh) -> io::Result<Option<Link>> {
    let (addresses, gateway) = (routing::addresses(socket)?, gateway(mesh.range));
    let is_current = |link: &Link| {
        let data = attribute(&link.info, libc::IFLA_INFO_DATA).unwrap_or_default();
        let is_tunnel = link.mac == Some(tunnel_mac(gateway))
            && parameters(config, mesh).iter().all(|(kind, value)| attribute(data, *kind) == Some(value));
        link.name == name(config.overlay)
            && (is_tunnel || config.overlay == Overlay::HostGw)
            && addresses.iter().all(|(index, address)| *index != link.index || *address == gateway)
    };
    let (mut current, outdated): (Vec<_>, Vec<_>) = find_all(socket)?.into_iter().partition(is_current);
    links::remove(socket, &outdated)?;
    Ok(current.pop())
}

/// Creates the link unless it is `existing`, and configures it. Writes only differences. Returns its index.
pub(super) fn ensure(
    socket: &Socket,
    config: &Config,
    mesh: &Mesh,
    existing: Option<Link>,
    mtu: Option<u32>,
) -> io::Result<u32> {
    let link = existing.map_or_else(|| create(socket, config, mesh), Ok)?;
    let (mut batch, address) = (Batch::default(), gateway(mesh.range));
    if let Some(mtu) = mtu.filter(|mtu| config.overlay == Overlay::Vxlan && *mtu != link.mtu) {
        routing::set_mtu(&mut batch, link.index, mtu);
    }
    if link.setting(Setting::Forwarding) == Some(false) {
        routing::configure(&mut batch, link.index, Setting::Forwarding, true);
    }
    if !routing::addresses(socket)?.contains(&(link.index, address)) {
        // Host scope keeps the kernel from choosing this address as the source for other destinations.
        routing::add_address(&mut batch, link.index, address, libc::RT_SCOPE_HOST);
    }
    if !link.is_up {
        routing::bring_up(&mut batch, link.index); // opens the UDP port
    }
    first_error(socket.call(&batch)?, &[])?;
    Ok(link.index)
}

fn create(socket: &Socket, config: &Config, mesh: &Mesh) -> io::Result<Link> {
    let name = name(config.overlay);
    if config.overlay == Overlay::HostGw {
        host::add_dummy_link(socket, name)?;
    } else {
        let mut batch = Batch::default();
        batch.push(libc::RTM_NEWLINK, CREATE, &routing::link_header(0, 0), |a| {
            a.text(libc::IFLA_IFNAME, name);
            a.put(libc::IFLA_ADDRESS, &tunnel_mac(gateway(mesh.range)));
            a.nest(libc::IFLA_LINKINFO, |a| {
                a.put(libc::IFLA_INFO_KIND, b"vxlan");
                a.nest(libc::IFLA_INFO_DATA, |a| {
                    parameters(config, mesh).iter().for_each(|(kind, value)| a.put(*kind, value));
                });
            });
        });
        first_error(socket.call(&batch)?, &[])?;
    }
    let link = routing::find_link(socket, name)?.ok_or(io::ErrorKind::NotFound)?;
    let mut batch = Batch::default();
    routing::disable_ipv6_autoconf(&mut batch, link.index);
    first_error(socket.call(&batch)?, &[Errno::AFNOSUPPORT, Errno::OPNOTSUPP])?;
    Ok(link)
}

/// The tunnel's `IFLA_VXLAN_*` attributes. It is bound to no lower link, so each peer is reached by the host's routes.
fn parameters(config: &Config, mesh: &Mesh) -> [(u16, Vec<u8>); 5] {
    const ID: u16 = 1;
    const LOCAL: u16 = 4;
    const LEARNING: u16 = 7;
    const PORT: u16 = 15;
    const UDP_CHECKSUM: u16 = 18;
    [
        (ID, VNI.to_ne_bytes().into()),
        (LOCAL, mesh.address.octets().into()),
        (LEARNING, vec![0]),
        (PORT, config.overlay_port.to_be_bytes().into()),
        // From a verified outer checksum the receiver derives the inner one, which GRO needs.
        (UDP_CHECKSUM, vec![1]),
    ]
}

/// Removes the link of either mode, and with it the routes, neighbours and forwarding entries.
pub(super) fn remove_all() -> io::Result<()> {
    let socket = Socket::route()?;
    links::remove(&socket, &find_all(&socket)?)
}

fn find_all(socket: &Socket) -> io::Result<Vec<Link>> {
    let modes = [Overlay::Vxlan, Overlay::HostGw].into_iter();
    modes.filter_map(|mode| routing::find_link(socket, name(mode)).transpose()).collect()
}
