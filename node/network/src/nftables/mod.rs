//! The nftables netlink protocol, shared by the service rules and the firewall rules.
//!
//! Numbers are those of linux/netfilter/nf_tables.h.

pub(crate) mod conntrack;
pub(crate) mod expressions;
mod transaction;

use std::io;

pub(crate) use self::transaction::{CONCATENATED, Transaction};
use crate::IpFamily;
use crate::netlink::{Attributes, Batch, Message, Socket, attribute, text};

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
/// The `ip6` address family.
pub(crate) const IP6: u8 = libc::NFPROTO_IPV6 as u8;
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

/// IpFamily and name of the table that a received message is about.
pub(crate) fn table_of(message: &Message) -> (u8, String) {
    (message.body.first().copied().unwrap_or(0), text(attribute(body(message), 1).unwrap_or_default()))
}

/// Whether a received message is about an `ip` or `ip6` table with one of these names.
pub(crate) fn is_about(message: &Message, names: &[&str]) -> bool {
    let (family, name) = table_of(message);
    IpFamily::from_number(family).is_some() && names.contains(&name.as_str())
}

/// Lists those of these tables that exist.
pub(crate) fn find_tables(families: &[IpFamily], names: &[&'static str]) -> io::Result<Vec<(IpFamily, &'static str)>> {
    let existing: Vec<_> = Socket::netfilter()?.list(GET_TABLE, &[0; 4])?.iter().map(table_of).collect();
    let all = families.iter().flat_map(|family| names.iter().map(|name| (*family, *name)));
    Ok(all.filter(|(family, name)| existing.contains(&(*family as u8, (*name).to_owned()))).collect())
}

/// Deletes tables. If none exists, there is no transaction, which would take milliseconds and notify other loops.
pub(crate) fn delete_tables(families: &[IpFamily], names: &[&'static str]) -> io::Result<()> {
    let mut tables = find_tables(families, names)?.into_iter();
    tables.try_for_each(|(family, name)| Transaction::deleting(family, name).commit(&Socket::netfilter()?))
}

/// The type of a field in a set's keys or values.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Field {
    Address,
    Protocol,
    Port,
    Number,
    Interface,
    Verdict,
}

impl Field {
    /// Its length in bytes, before padding to four.
    fn length(self, family: IpFamily) -> u32 {
        match self {
            Self::Address => family.bytes(),
            Self::Protocol => 1,
            Self::Port => 2,
            Self::Number | Self::Verdict => 4,
            Self::Interface => 16,
        }
    }

    /// Returns the type of a concatenation, as numbered by `nft`, and its length.
    fn concatenate(fields: &[Self], family: IpFamily) -> (u32, u32) {
        let number = |field: &Self| match field {
            Self::Address => family.select(7, 8),
            Self::Protocol => 12,
            Self::Port => 13,
            Self::Number => 19,
            Self::Interface => 41,
            Self::Verdict => libc::NFT_DATA_VERDICT,
        };
        let length = fields.iter().map(|field| field.length(family).next_multiple_of(4)).sum();
        (fields.iter().fold(0, |all, field| all << 6 | number(field)), length)
    }
}
