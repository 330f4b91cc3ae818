//! The nftables netlink protocol, shared by the service rules and the firewall rules.
//!
//! Numbers are those of linux/netfilter/nf_tables.h.

pub(crate) mod expressions;
mod transaction;

pub(crate) use self::transaction::Transaction;
use crate::netlink::{Attributes, Batch, Message, attribute, text};

const SUBSYSTEM: u16 = (libc::NFNL_SUBSYS_NFTABLES as u16) << 8;
pub(crate) const NEW_TABLE: u16 = SUBSYSTEM;
pub(crate) const GET_TABLE: u16 = SUBSYSTEM | 1;
pub(crate) const DELETE_TABLE: u16 = SUBSYSTEM | 2;
pub(crate) const NEW_CHAIN: u16 = SUBSYSTEM | 3;
pub(crate) const GET_CHAIN: u16 = SUBSYSTEM | 4;
pub(crate) const DELETE_CHAIN: u16 = SUBSYSTEM | 5;
pub(crate) const NEW_RULE: u16 = SUBSYSTEM | 6;
pub(crate) const GET_RULE: u16 = SUBSYSTEM | 7;
pub(crate) const DELETE_RULE: u16 = SUBSYSTEM | 8;
pub(crate) const NEW_SET: u16 = SUBSYSTEM | 9;
pub(crate) const DELETE_SET: u16 = SUBSYSTEM | 11;
pub(crate) const NEW_ELEMENT: u16 = SUBSYSTEM | 12;
pub(crate) const DELETE_ELEMENT: u16 = SUBSYSTEM | 14;

/// The `ip` address family.
pub(crate) const IP: u8 = libc::NFPROTO_IPV4 as u8;
/// The `inet` address family.
pub(crate) const INET: u8 = libc::NFPROTO_INET as u8;

const BATCH_HEADER: [u8; 4] = [0, 0, 0, libc::NFNL_SUBSYS_NFTABLES as u8];

/// Starts a transaction.
pub(crate) fn begin() -> Batch {
    let mut batch = Batch::default();
    batch.push(libc::NFNL_MSG_BATCH_BEGIN as u16, libc::NLM_F_REQUEST, &BATCH_HEADER, |_| {});
    batch
}

/// Adds a message about a table, given by family and name.
pub(crate) fn push(
    batch: &mut Batch,
    table: (u8, &str),
    kind: u16,
    flags: i32,
    fill: impl FnOnce(&mut Attributes<'_>),
) {
    batch.push(kind, libc::NLM_F_REQUEST | flags, &[table.0, 0, 0, 0], |a| {
        a.text(1, table.1);
        fill(a);
    });
}

/// Ends a transaction. Without this the kernel validates it and rolls it back.
pub(crate) fn end(mut batch: Batch) -> Batch {
    batch.acknowledge_last();
    batch.push(libc::NFNL_MSG_BATCH_END as u16, libc::NLM_F_REQUEST, &BATCH_HEADER, |_| {});
    batch
}

/// The attributes of a received message.
pub(crate) fn body(message: &Message) -> &[u8] {
    message.body.get(4..).unwrap_or_default()
}

/// Family and name of the table that a received message is about.
pub(crate) fn table_of(message: &Message) -> (u8, String) {
    (message.body.first().copied().unwrap_or(0), text(attribute(body(message), 1).unwrap_or_default()))
}
