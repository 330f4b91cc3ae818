//! The nftables table `ip corten-overlay`: source NAT to the node's gateway address, and the filter of the VXLAN port.

use std::collections::BTreeSet;
use std::io;
use std::net::Ipv4Addr;

use super::Overlay;
use super::link::VNI;
use super::plan::{Mesh, gateway};
use crate::netlink::{Message, Socket};
use crate::nftables::expressions::{Meta, REGISTER, Rule, Verdict};
use crate::nftables::{self, DELETE_ELEMENT, DELETE_RULE, GET_TABLE, IP, NEW_ELEMENT, NEW_SET, NEW_TABLE, Transaction};
use crate::services::MASQUERADE_MARK;
use crate::{Config, Range};

const TABLE: (u8, &str) = (IP, "corten-overlay");
/// The set of the other nodes' addresses.
const PEERS: &str = "peers";
/// An attribute's length has 16 bits.
const MAX_ELEMENTS_PER_MESSAGE: usize = 1000;
const CREATE: i32 = libc::NLM_F_CREATE;
/// Before connection tracking.
const RAW_PRIORITY: i32 = -300;
/// Before the masquerading of the service rules.
const NAT_PRIORITY: i32 = 90;

/// The contents of the table.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Contents {
    cluster: Range,
    local: Range,
    /// The node's address and the VXLAN port; `None` with direct routes.
    tunnel: Option<(Ipv4Addr, u16)>,
    peers: BTreeSet<Ipv4Addr>,
}

impl Contents {
    pub(super) fn new(config: &Config, mesh: &Mesh) -> Self {
        let tunnel = (config.overlay == Overlay::Vxlan).then_some((mesh.address, config.overlay_port));
        let peers = mesh.peers.iter().filter(|_| tunnel.is_some()).map(|peer| peer.address).collect();
        Self { cluster: config.cluster_range, local: mesh.range, tunnel, peers }
    }

    /// Writes the table in one transaction. Existing chains are reused, unless `replace` is set, because a packet in
    /// flight can miss both a deleted chain and its replacement.
    pub(super) fn write(&self, socket: &Socket, replace: bool) -> io::Result<()> {
        let mut table = Transaction::new(TABLE);
        if replace {
            table.delete();
        }
        table.push(NEW_TABLE, CREATE, |a| a.number_be(2, 0)); // no flags, such as dormant
        table.push(DELETE_RULE, 0, |_| {});
        self.source_nat(&mut table);
        if let Some((address, port)) = self.tunnel {
            peers(&mut table, &self.peers);
            filter(&mut table, address, port);
        }
        table.commit(socket)
    }

    /// Gives connections to remote pods the node's gateway address, unless they come from a pod and need no
    /// masquerading. With any other source, the reply would take another path and fail reverse path filtering.
    fn source_nat(&self, table: &mut Transaction) {
        let translate = |rule: &mut Rule<'_, '_>| {
            rule.destination_in(self.cluster, true);
            rule.destination_in(self.local, false);
            // The encapsulated packet would inherit the mark.
            rule.change_mark(MASQUERADE_MARK, false, REGISTER);
            snat(rule, gateway(self.local));
        };
        table.chain("postrouting", "nat", libc::NF_INET_POST_ROUTING, NAT_PRIORITY);
        table.rule("postrouting", |rule| {
            rule.has_mark(MASQUERADE_MARK);
            translate(rule);
        });
        table.rule("postrouting", |rule| {
            rule.source_in(self.cluster, false);
            translate(rule);
        });
    }
}

/// Accepts overlay packets only from other nodes, and exempts them from connection tracking and hence from NAT.
fn filter(table: &mut Transaction, address: Ipv4Addr, port: u16) {
    let is_overlay = |rule: &mut Rule<'_, '_>| {
        rule.meta(Meta::Protocol, REGISTER);
        rule.compare(REGISTER, true, &[libc::IPPROTO_UDP as u8]);
        rule.destination_port(REGISTER);
        rule.compare(REGISTER, true, &port.to_be_bytes());
        // Other VXLAN networks may share the port.
        rule.payload(libc::NFT_PAYLOAD_TRANSPORT_HEADER as u32, 12, 3, REGISTER);
        rule.compare(REGISTER, true, &VNI.to_be_bytes()[1..]);
    };
    let is_from_peer = |rule: &mut Rule<'_, '_>| {
        is_overlay(rule);
        rule.destination_in((address, 32), true);
        rule.source_address(REGISTER);
        rule.in_set(PEERS, REGISTER);
    };
    let is_to_peer = |rule: &mut Rule<'_, '_>| {
        is_overlay(rule);
        rule.destination_address(REGISTER);
        rule.in_set(PEERS, REGISTER);
    };
    let drop = |rule: &mut Rule<'_, '_>| {
        rule.count();
        rule.verdict(Verdict::Drop);
    };
    table.chain("prerouting", "filter", libc::NF_INET_PRE_ROUTING, RAW_PRIORITY);
    table.rule("prerouting", |rule| {
        is_from_peer(rule);
        rule.expression("notrack", |_| {});
    });
    table.chain("output", "filter", libc::NF_INET_LOCAL_OUT, RAW_PRIORITY);
    table.rule("output", |rule| {
        is_to_peer(rule);
        rule.expression("notrack", |_| {});
    });
    table.chain("input", "filter", libc::NF_INET_LOCAL_IN, 0);
    // A pod can forge its source address.
    table.rule("input", |rule| {
        is_overlay(rule);
        rule.is_pod_link(Meta::InputName);
        drop(rule);
    });
    table.rule("input", |rule| {
        is_from_peer(rule);
        rule.verdict(Verdict::Accept);
    });
    table.rule("input", |rule| {
        is_overlay(rule);
        drop(rule);
    });
    // Masquerading would give a forwarded packet this node's address, which the peer trusts.
    table.chain("forward", "filter", libc::NF_INET_FORWARD, 0);
    table.rule("forward", |rule| {
        is_to_peer(rule);
        drop(rule);
    });
}

fn snat(rule: &mut Rule<'_, '_>, address: Ipv4Addr) {
    rule.expression("immediate", |a| {
        a.number_be(1, REGISTER);
        a.nest(2, |a| a.put(1, &address.octets()));
    });
    rule.expression("nat", |a| {
        a.number_be(1, libc::NFT_NAT_SNAT as u32);
        a.number_be(2, IP.into());
        a.number_be(3, REGISTER);
    });
}

/// Whether an nftables message concerns the table.
pub(super) fn is_about_table(message: &Message) -> bool {
    let (family, name) = nftables::table_of(message);
    (family, name.as_str()) == TABLE
}

/// Removes the table, if it exists. Blocks.
pub(super) fn remove() -> io::Result<()> {
    let socket = Socket::netfilter()?;
    // A transaction would notify the other loops.
    if !socket.list(GET_TABLE, &[0; 4])?.iter().any(is_about_table) {
        return Ok(());
    }
    let mut table = Transaction::new(TABLE);
    table.delete();
    table.commit(&socket)
}

/// Creates the set of peers if it is missing, and replaces its elements.
fn peers(table: &mut Transaction, addresses: &BTreeSet<Ipv4Addr>) {
    const IPV4_ADDRESS_TYPE: u32 = 7;
    table.push(NEW_SET, CREATE, |a| {
        a.text(2, PEERS);
        a.number_be(4, IPV4_ADDRESS_TYPE);
        a.number_be(5, 4); // key length
        a.number_be(10, 1); // ID within the transaction
    });
    table.push(DELETE_ELEMENT, 0, |a| a.text(2, PEERS));
    for chunk in Vec::from_iter(addresses).chunks(MAX_ELEMENTS_PER_MESSAGE) {
        table.push(NEW_ELEMENT, CREATE, |a| {
            a.text(2, PEERS);
            a.nest(3, |a| chunk.iter().for_each(|it| a.nest(1, |a| a.nest(1, |a| a.put(1, &it.octets())))));
        });
    }
}
