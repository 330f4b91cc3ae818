//! A builder for transactions on one table.

use std::io;

use super::expressions::{Rule, Verdict};
use super::{
    DELETE_ELEMENT, DELETE_RULE, DELETE_TABLE, Field, NEW_CHAIN, NEW_ELEMENT, NEW_RULE, NEW_SET, NEW_TABLE, begin, end,
    push,
};
use crate::IpFamily;
use crate::netlink::{Attributes, Batch, Socket};

const CREATE: i32 = libc::NLM_F_CREATE;
/// An attribute's length has 16 bits.
const MAX_ELEMENTS_PER_MESSAGE: usize = 400;
/// The flag of a set of concatenated intervals (`NFT_SET_CONCAT`).
pub(crate) const CONCATENATED: i32 = 0x80;

/// An atomic change of one table.
pub(crate) struct Transaction {
    pub(crate) family: IpFamily,
    pub(crate) name: &'static str,
    /// The number of rules that it adds.
    pub(crate) rules: usize,
    pub(crate) batch: Batch,
}

impl Transaction {
    pub(crate) fn new(family: IpFamily, name: &'static str) -> Self {
        Self { family, name, rules: 0, batch: begin() }
    }

    /// Starts with the deletion of the table, if it exists.
    pub(crate) fn deleting(family: IpFamily, name: &'static str) -> Self {
        let mut table = Self::new(family, name);
        table.create(); // deleting a missing table would fail
        table.push(DELETE_TABLE, 0, |_| {});
        table
    }

    /// Starts with a table that has no rules. Existing chains are reused, unless `replace` is set, because a packet in
    /// flight can miss both a deleted chain and its replacement.
    pub(crate) fn rewriting(family: IpFamily, name: &'static str, replace: bool) -> Self {
        let mut table = if replace { Self::deleting(family, name) } else { Self::new(family, name) };
        table.push(NEW_TABLE, CREATE, |a| a.number_be(2, 0)); // no flags, such as dormant
        table.push(DELETE_RULE, 0, |_| {});
        table
    }

    pub(crate) fn commit(self, socket: &Socket) -> io::Result<()> {
        socket.commit(&end(self.batch))
    }

    /// Has the kernel validate the transaction and roll it back.
    pub(crate) fn dry_run(mut self, socket: &Socket) -> io::Result<()> {
        self.batch.acknowledge_last();
        socket.commit(&self.batch)
    }

    pub(crate) fn push(&mut self, kind: u16, flags: i32, fill: impl FnOnce(&mut Attributes<'_>)) {
        push(&mut self.batch, (self.family as u8, self.name), kind, flags, fill);
    }

    /// Creates the table, if it is missing.
    pub(crate) fn create(&mut self) {
        self.push(NEW_TABLE, CREATE, |_| {});
    }

    /// Creates a base chain that accepts by default, if it is missing.
    pub(crate) fn chain(&mut self, name: &str, kind: &str, hook: i32, priority: i32) {
        self.push(NEW_CHAIN, CREATE, |a| {
            a.text(3, name);
            a.nest(4, |a| {
                a.number_be(1, hook as u32);
                a.number_be(2, priority as u32);
            });
            a.number_be(5, libc::NF_ACCEPT as u32);
            a.text(7, kind);
        });
    }

    /// Creates a chain without a hook, if it is missing.
    pub(crate) fn regular_chain(&mut self, name: &str) {
        self.push(NEW_CHAIN, CREATE, |a| a.text(3, name));
    }

    /// Appends a rule.
    pub(crate) fn rule(&mut self, chain: &str, fill: impl FnOnce(&mut Rule<'_, '_>)) {
        self.add_rule(chain, CREATE | libc::NLM_F_APPEND, fill);
    }

    /// Appends a rule that issues a verdict for the packets that pass `matches`.
    pub(crate) fn decide(&mut self, chain: &str, verdict: Verdict, matches: impl FnOnce(&mut Rule<'_, '_>)) {
        self.rule(chain, |rule| {
            matches(rule);
            rule.verdict(verdict);
        });
    }

    pub(crate) fn prepend_rule(&mut self, chain: &str, fill: impl FnOnce(&mut Rule<'_, '_>)) {
        self.add_rule(chain, CREATE, fill);
    }

    fn add_rule(&mut self, chain: &str, flags: i32, fill: impl FnOnce(&mut Rule<'_, '_>)) {
        self.rules += 1;
        let family = self.family;
        self.push(NEW_RULE, flags, |a| {
            a.text(2, chain);
            a.nest(4, |a| fill(&mut Rule(a, family)));
        });
    }

    /// Creates a set, or a map if `value` is not empty, if it is missing.
    pub(crate) fn set(&mut self, name: &str, flags: i32, key: &[Field], value: &[Field]) {
        let family = self.family;
        let describe = |a: &mut Attributes<'_>, attribute: u16, fields: &[Field]| {
            let (kind, length) = Field::concatenate(fields, family);
            a.number_be(attribute, kind);
            a.number_be(attribute + 1, length);
        };
        let flags = if value.is_empty() { flags } else { flags | libc::NFT_SET_MAP };
        // The kernel requires a set ID for references within a transaction, although the rules use names.
        let identifier = self.batch.len();
        self.push(NEW_SET, CREATE, |a| {
            a.text(2, name);
            a.number_be(3, flags as u32);
            describe(a, 4, key);
            if !value.is_empty() {
                describe(a, 6, value);
            }
            if flags & CONCATENATED != 0 {
                // Concatenated intervals need the length of each field.
                a.nest(9, |a| {
                    a.nest(2, |a| key.iter().for_each(|part| a.nest(1, |a| a.number_be(1, part.length(family)))));
                });
            }
            a.number_be(10, identifier);
            if key == [Field::Interface] {
                // User data that tells `nft` that the key is in host byte order.
                a.put(13, &[&[0, 4][..], &1_u32.to_ne_bytes()].concat());
            }
        });
    }

    /// Deletes all elements of a set.
    pub(crate) fn empty_set(&mut self, name: &str) {
        self.push(DELETE_ELEMENT, 0, |a| a.text(2, name));
    }

    /// Adds or deletes elements of a set. `put` appends one to the list of a message.
    pub(crate) fn elements<T>(&mut self, kind: u16, set: &str, all: &[T], put: impl Fn(&mut Attributes<'_>, &T)) {
        for chunk in all.chunks(MAX_ELEMENTS_PER_MESSAGE) {
            self.push(kind, if kind == NEW_ELEMENT { CREATE } else { 0 }, |a| {
                a.text(2, set);
                a.nest(3, |list| chunk.iter().for_each(|element| put(list, element)));
            });
        }
    }
}
