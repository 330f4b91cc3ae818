//! IPv6 on bridge networks: addresses, default routes, and the nftables table `ip6 corten-docker`.
//!
//! Forwarding is left as the host has it, unless the cluster has dual stack.

use std::fs::File;
use std::io;
use std::net::Ipv6Addr;

use rustix::io::Errno;

use super::table::NAME;
use super::{Bridge, Endpoint};
use crate::links::{disable_ipv6_autoconf, in_namespace};
use crate::netlink::{Batch, Socket, first_error};
use crate::nftables::Transaction;
use crate::nftables::expressions::{ESTABLISHED_OR_RELATED, Meta, Verdict};
use crate::routing::{self, CREATE, Mac};
use crate::{IpFamily, Range, ipv6};

const BRIDGE_LINK_LOCAL: Ipv6Addr = Ipv6Addr::new(0xfe80, 0, 0, 0, 0, 0, 0, 1);
const LINK_LOCAL_PREFIX: u8 = 64;

/// Gives a bridge that is up its IPv6 addresses, if it has any. Changes nothing if they are present.
pub(super) fn configure_bridge(socket: &Socket, bridge: &Bridge, index: u32) -> io::Result<()> {
    let Some((gateway, prefix)) = bridge.ipv6_gateway else { return Ok(()) };
    disable_ipv6_autoconf(socket, index)?;
    ipv6::enable(&bridge.name)?;
    socket.apply(&[Errno::EXIST], |batch| {
        add_address(batch, index, gateway, prefix);
        // Neighbour solicitations for forwarded packets need it.
        add_address(batch, index, BRIDGE_LINK_LOCAL, LINK_LOCAL_PREFIX);
    })
}

/// Gives a container's interface its IPv6 addresses. `socket` is in the container's namespace.
pub(super) fn configure_endpoint(socket: &Socket, netns: &File, endpoint: &Endpoint, index: u32) -> io::Result<()> {
    let mut batch = Batch::default();
    let mut addresses = Vec::new();
    if let Some((address, (_, prefix))) = endpoint.ipv6_address.zip(endpoint.bridge.ipv6_gateway) {
        addresses.extend([(address, prefix), (link_local(endpoint.mac), LINK_LOCAL_PREFIX)]);
    }
    addresses.extend(endpoint.link_local.iter().filter_map(|address| match address {
        std::net::IpAddr::V6(address) => Some((*address, LINK_LOCAL_PREFIX)),
        std::net::IpAddr::V4(_) => None,
    }));
    if addresses.is_empty() {
        return Ok(());
    }
    // With `ndisc_notify`, neighbours that know an address from an earlier container learn its new MAC address.
    let settings = [("accept_ra", "0"), ("disable_ipv6", "0"), ("ndisc_notify", "1")];
    in_namespace(netns, || settings.iter().try_for_each(|(name, value)| ipv6::set(&endpoint.interface, name, value)))?;
    addresses.into_iter().for_each(|(address, prefix)| add_address(&mut batch, index, address, prefix));
    first_error(socket.call(&batch)?, &[Errno::EXIST])
}

pub(super) fn remove_gateway(batch: &mut Batch, bridge: &Bridge, index: u32) {
    if let Some((gateway, prefix)) = bridge.ipv6_gateway {
        let header = routing::address_header(index, (gateway.into(), prefix), libc::RT_SCOPE_UNIVERSE);
        batch.push(libc::RTM_DELADDR, routing::ACK, &header, |a| a.put(libc::IFA_LOCAL, &gateway.octets()));
    }
}

/// Replaces the table with the rules for these bridges, or deletes it if there are none.
pub(super) fn write_table(socket: &Socket, bridges: &[Bridge], pods: Option<Range>) -> io::Result<()> {
    let mut table = Transaction::deleting(IpFamily::V6, NAME);
    if !bridges.is_empty() {
        table.create();
        isolation(&mut table, bridges, pods);
        source_nat(&mut table, bridges);
    }
    table.commit(socket)
}

fn isolation(table: &mut Transaction, bridges: &[Bridge], pods: Option<Range>) {
    table.chain("forward", "filter", libc::NF_INET_FORWARD, 0);
    for bridge in bridges {
        let mut forward = |sides: &[Meta], verdict| {
            table.decide("forward", verdict, |rule| {
                sides.iter().for_each(|side| rule.name_is(*side, &bridge.name, true));
            });
        };
        // Bridged packets pass here too if br_netfilter is loaded.
        if !bridge.isolated {
            forward(&[Meta::InputName, Meta::OutputName], Verdict::Accept);
        }
        if bridge.internal {
            forward(&[Meta::InputName], Verdict::Drop);
            forward(&[Meta::OutputName], Verdict::Drop);
        }
    }
    table.decide("forward", Verdict::Accept, |rule| rule.has_state(ESTABLISHED_OR_RELATED));
    for bridge in bridges {
        table.decide("forward", Verdict::Drop, |rule| rule.name_is(Meta::OutputName, &bridge.name, true));
    }
    // As with IPv4, containers reach pods only through Services.
    let Some(pods) = pods else { return };
    table.decide("forward", Verdict::Accept, |rule| rule.has_dnat_status());
    for bridge in bridges {
        table.decide("forward", Verdict::Drop, |rule| {
            rule.name_is(Meta::InputName, &bridge.name, true);
            rule.destination_in(pods, true);
        });
    }
}

fn source_nat(table: &mut Transaction, bridges: &[Bridge]) {
    table.chain("postrouting", "nat", libc::NF_INET_POST_ROUTING, 102);
    for bridge in bridges.iter().filter(|it| it.masquerade && !it.internal) {
        let Some((gateway, prefix)) = bridge.ipv6_gateway else { continue };
        table.rule("postrouting", |rule| {
            rule.name_is(Meta::OutputName, &bridge.name, false);
            rule.source_in((gateway.into(), prefix), true);
            rule.masquerade();
        });
    }
}

/// Adds an address that is usable at once: addresses are allocated, so duplicates need no detection.
fn add_address(batch: &mut Batch, index: u32, address: Ipv6Addr, prefix: u8) {
    let header = routing::address_header(index, (address.into(), prefix), libc::RT_SCOPE_UNIVERSE);
    batch.push(libc::RTM_NEWADDR, CREATE, &header, |a| a.put(libc::IFA_LOCAL, &address.octets()));
}

/// The link-local address with the modified EUI-64 of a MAC address.
fn link_local(mac: Mac) -> Ipv6Addr {
    Ipv6Addr::from([0xfe, 0x80, 0, 0, 0, 0, 0, 0, mac[0] ^ 2, mac[1], mac[2], 0xff, 0xfe, mac[3], mac[4], mac[5]])
}
