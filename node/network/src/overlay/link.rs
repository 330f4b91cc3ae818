//! The link that holds the node's gateway addresses: a tunnel, or a dummy link with direct routes. Blocks.

use std::io;
use std::net::{IpAddr, Ipv4Addr};

use rustix::io::Errno;

use super::Overlay;
use super::nodes::Peer;
use super::plan::{Mesh, gateway, ipv4_gateway};
use super::wireguard::{self, Backend};
use crate::family::octets;
use crate::netlink::{Attributes, Batch, Socket, attribute, first_error};
use crate::routing::{self, Link, Mac, Setting};
use crate::{Config, IpFamily, host, ipv6, links};

/// The VXLAN network identifier. It differs from the defaults of other pod networks, which may share the port.
pub(super) const VNI: u32 = 67;
/// The value of `rp_filter` that accepts any routable source.
const LOOSE: u32 = 2;

/// Derives the MAC address of a node's tunnel from its gateway address. It must never change between releases.
pub(super) fn tunnel_mac(gateway: Ipv4Addr) -> Mac {
    let [a, b, c, d] = gateway.octets();
    [0x0a, 0x59, a, b, c, d]
}

/// Removes the links that do not match the configuration or the node's addresses, and returns the one that does.
pub(super) fn remove_outdated(socket: &Socket, config: &Config, mesh: &Mesh) -> io::Result<Option<Link>> {
    let addresses = routing::addresses(socket, config.families())?;
    let gateways = Vec::from_iter(mesh.ranges().map(gateway));
    let is_current = |link: &Link| {
        let data = attribute(&link.info, libc::IFLA_INFO_DATA).unwrap_or_default();
        // The kernel omits an unspecified address.
        let has = |(kind, value): &(u16, Vec<u8>)| attribute(data, *kind).unwrap_or(&[0; 4]) == value;
        let is_usable = match config.overlay {
            Overlay::Vxlan => {
                link.mac == Some(tunnel_mac(ipv4_gateway(mesh.range)))
                    && parameters(config, mesh, &addresses).iter().all(has)
            }
            Overlay::HostGw => true,
            Overlay::Wireguard => Backend::of(link).is_some(),
        };
        link.name == config.overlay.link()
            && is_usable
            && addresses.iter().all(|(index, address)| *index != link.index || gateways.contains(address))
    };
    let (mut current, outdated): (Vec<_>, Vec<_>) = find(socket, &Overlay::ALL)?.into_iter().partition(is_current);
    links::remove(socket, &outdated)?;
    Ok(current.pop())
}

/// Creates the link unless it is `existing`, and configures it. Writes only differences.
pub(super) fn ensure(
    socket: &Socket,
    config: &Config,
    mesh: &Mesh,
    existing: Option<Link>,
    mtu: Option<u32>,
) -> io::Result<Link> {
    let link = existing.map_or_else(|| create(socket, config, mesh), Ok)?;
    let mut batch = Batch::default();
    if let Some(mtu) = mtu.filter(|mtu| config.overlay.is_tunnel() && *mtu != link.mtu) {
        links::set_mtu(socket, &link, mtu)?;
    }
    if mesh.ipv6_range.is_some() {
        // A link whose MTU was too small has lost its IPv6 settings.
        if link.mtu < ipv6::MIN_MTU {
            links::disable_ipv6_autoconf(socket, link.index)?;
        }
        ipv6::enable(&link.name)?;
    }
    if link.setting(Setting::Forwarding) == Some(false) {
        routing::configure(&mut batch, link.index, Setting::Forwarding, true);
    }
    // Replies from a node's own address arrive here, although its route leads elsewhere. WireGuard checks the source.
    if config.overlay == Overlay::Wireguard && link.number(Setting::ReversePathFilter) != Some(LOOSE) {
        routing::configure(&mut batch, link.index, Setting::ReversePathFilter, LOOSE);
    }
    let present = routing::addresses(socket, config.families())?;
    for address in mesh.ranges().map(gateway).filter(|address| !present.contains(&(link.index, *address))) {
        // Host scope keeps the kernel from choosing this address as the source for other destinations.
        routing::add_address(&mut batch, link.index, address, libc::RT_SCOPE_HOST);
    }
    if !link.is_up {
        routing::bring_up(&mut batch, link.index); // opens the UDP port
    }
    first_error(socket.call(&batch)?, &[])?;
    Ok(link)
}

fn create(socket: &Socket, config: &Config, mesh: &Mesh) -> io::Result<Link> {
    let name = config.overlay.link();
    match config.overlay {
        Overlay::Vxlan => add_vxlan(socket, config, mesh)?,
        Overlay::HostGw => host::add_dummy_link(socket, name)?,
        Overlay::Wireguard => wireguard::add_link(socket)?,
    }
    let link = routing::find_link(socket, name)?.ok_or(io::ErrorKind::NotFound)?;
    socket.apply(&[Errno::AFNOSUPPORT, Errno::OPNOTSUPP], |batch| routing::disable_ipv6_autoconf(batch, link.index))?;
    Ok(link)
}

fn add_vxlan(socket: &Socket, config: &Config, mesh: &Mesh) -> io::Result<()> {
    let parameters = parameters(config, mesh, &routing::addresses(socket, config.families())?);
    let mac = |a: &mut Attributes<'_>| a.put(libc::IFLA_ADDRESS, &tunnel_mac(ipv4_gateway(mesh.range)));
    let data = |a: &mut Attributes<'_>| parameters.iter().for_each(|(kind, value)| a.put(*kind, value));
    socket.apply(&[], |batch| routing::add_link(batch, Overlay::Vxlan.link(), "vxlan", mac, data))
}

/// The tunnel's `IFLA_VXLAN_*` attributes. It is bound to no lower link, so each peer is reached by the host's routes.
fn parameters(config: &Config, mesh: &Mesh, addresses: &[(u32, IpAddr)]) -> [(u16, Vec<u8>); 5] {
    const ID: u16 = 1;
    const LOCAL: u16 = 4;
    const LEARNING: u16 = 7;
    const PORT: u16 = 15;
    const LOCAL_IPV6: u16 = 17;
    const UDP_CHECKSUM: u16 = 18;
    let needs_external_ip = config.node_ip.is_ipv4() && mesh.peers.iter().any(Peer::is_remote);
    let external_ip = config.external_ip.filter(|ip| needs_external_ip && *ip != config.node_ip);
    // With a public interface for other sites and a private one, the route to each peer must choose the source.
    let has_two_sources = external_ip.is_some_and(|ip| addresses.iter().any(|(_, it)| *it == ip));
    let is_behind_nat = external_ip.is_some() && !has_two_sources;
    let family = IpFamily::of(config.node_ip);
    let source = if has_two_sources { family.unspecified() } else { config.node_ip };
    [
        (ID, VNI.to_ne_bytes().into()),
        (family.select(LOCAL, LOCAL_IPV6), octets(source)),
        (LEARNING, vec![0]),
        (PORT, config.overlay_port.to_be_bytes().into()),
        // From a verified outer checksum the receiver derives the inner one, which GRO needs. But NAT in the same kernel,
        // as on the host of a container, corrupts the outer one while the inner one is offloaded.
        (UDP_CHECKSUM, vec![u8::from(!is_behind_nat)]),
    ]
}

/// Removes the links of these modes, and with them their routes, neighbours and forwarding entries.
pub(super) fn remove(socket: &Socket, modes: &[Overlay]) -> io::Result<()> {
    links::remove(socket, &find(socket, modes)?)
}

fn find(socket: &Socket, modes: &[Overlay]) -> io::Result<Vec<Link>> {
    modes.iter().filter_map(|mode| routing::find_link(socket, mode.link()).transpose()).collect()
}
