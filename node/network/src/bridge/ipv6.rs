//! IPv6 on bridge networks: addresses, default routes, and the nftables table `ip6 corten-docker`.
//!
//! Forwarding is left as the host has it, unless the cluster has dual stack.

use std::fs::File;
use std::io;
use std::net::Ipv6Addr;

use rustix::io::Errno;

use super::table::{ESTABLISHED_OR_RELATED, NAME};
use super::{Bridge, Endpoint};
use crate::links::{disable_ipv6_autoconf, in_namespace};
use crate::netlink::{Batch, Socket, first_error};
use crate::nftables::expressions::{Meta, REGISTER, Rule, Verdict};
use crate::nftables::{IP6, NEW_TABLE, Transaction};
use crate::routing::{self, CREATE, Mac};
use crate::services::interface_name;
use crate::{Range, ipv6};

pub(super) const TABLE: (u8, &str) = (IP6, NAME);
const BRIDGE_LINK_LOCAL: Ipv6Addr = Ipv6Addr::new(0xfe80, 0, 0, 0, 0, 0, 0, 1);
const LINK_LOCAL_PREFIX: u8 = 64;

/// Gives a bridge that is up its IPv6 addresses, if it has any. Changes nothing if they are present.
pub(super) fn configure_bridge(socket: &Socket, bridge: &Bridge, index: u32) -> io::Result<()> {
    let Some((gateway, prefix)) = bridge.ipv6_gateway else { return Ok(()) };
    disable_ipv6_autoconf(socket, index)?;
    ipv6::enable(&bridge.name)?;
    let mut batch = Batch::default();
    add_address(&mut batch, index, gateway, prefix);
    // Neighbour solicitations for forwarded packets need it.
    add_address(&mut batch, index, BRIDGE_LINK_LOCAL, LINK_LOCAL_PREFIX);
    first_error(socket.call(&batch)?, &[Errno::EXIST])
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
        let header = address_header(index, prefix);
        batch.push(libc::RTM_DELADDR, routing::ACK, &header, |a| a.put(libc::IFA_LOCAL, &gateway.octets()));
    }
}

/// Replaces the table with the rules for these bridges, or deletes it if there are none.
pub(super) fn write_table(socket: &Socket, bridges: &[Bridge], pods: Option<Range>) -> io::Result<()> {
    let mut table = Transaction::new(TABLE);
    table.delete();
    if !bridges.is_empty() {
        table.push(NEW_TABLE, libc::NLM_F_CREATE, |_| {});
        isolation(&mut table, bridges, pods);
        source_nat(&mut table, bridges);
    }
    table.commit(socket)
}

fn isolation(table: &mut Transaction, bridges: &[Bridge], pods: Option<Range>) {
    table.chain("forward", "filter", libc::NF_INET_FORWARD, 0);
    for bridge in bridges {
        let mut forward = |sides: &[Meta], verdict| {
            table.rule("forward", |rule| {
                for side in sides {
                    is_bridge(rule, *side, bridge, true);
                }
                rule.verdict(verdict);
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
    table.rule("forward", |rule| {
        rule.has_state(ESTABLISHED_OR_RELATED);
        rule.verdict(Verdict::Accept);
    });
    for bridge in bridges {
        table.rule("forward", |rule| {
            is_bridge(rule, Meta::OutputName, bridge, true);
            rule.verdict(Verdict::Drop);
        });
    }
    // As with IPv4, containers reach pods only through Services.
    let Some(pods) = pods else { return };
    table.rule("forward", |rule| {
        rule.has_dnat_status();
        rule.verdict(Verdict::Accept);
    });
    for bridge in bridges {
        table.rule("forward", |rule| {
            is_bridge(rule, Meta::InputName, bridge, true);
            rule.destination_in(pods, true);
            rule.verdict(Verdict::Drop);
        });
    }
}

/// Ends the rule unless the input or output interface is (or is not) a bridge.
fn is_bridge(rule: &mut Rule<'_, '_>, side: Meta, bridge: &Bridge, is: bool) {
    rule.meta(side, REGISTER);
    rule.compare(REGISTER, is, &interface_name(&bridge.name));
}

fn source_nat(table: &mut Transaction, bridges: &[Bridge]) {
    table.chain("postrouting", "nat", libc::NF_INET_POST_ROUTING, 102);
    for bridge in bridges.iter().filter(|it| it.masquerade && !it.internal) {
        let Some((gateway, prefix)) = bridge.ipv6_gateway else { continue };
        table.rule("postrouting", |rule| {
            is_bridge(rule, Meta::OutputName, bridge, false);
            rule.source_in((gateway.into(), prefix), true);
            rule.masquerade();
        });
    }
}

/// Adds an address that is usable at once: addresses are allocated, so duplicates need no detection.
fn add_address(batch: &mut Batch, index: u32, address: Ipv6Addr, prefix: u8) {
    let header = address_header(index, prefix);
    batch.push(libc::RTM_NEWADDR, CREATE, &header, |a| a.put(libc::IFA_LOCAL, &address.octets()));
}

fn address_header(index: u32, prefix: u8) -> [u8; 8] {
    let [a, b, c, d] = index.to_ne_bytes();
    [libc::AF_INET6 as u8, prefix, libc::IFA_F_NODAD as u8, libc::RT_SCOPE_UNIVERSE, a, b, c, d]
}

/// The link-local address with the modified EUI-64 of a MAC address.
fn link_local(mac: Mac) -> Ipv6Addr {
    Ipv6Addr::from([0xfe, 0x80, 0, 0, 0, 0, 0, 0, mac[0] ^ 2, mac[1], mac[2], 0xff, 0xfe, mac[3], mac[4], mac[5]])
}
