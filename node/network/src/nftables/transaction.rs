//! A builder for transactions on small tables.

use std::io;

use super::expressions::Rule;
use super::{DELETE_TABLE, NEW_CHAIN, NEW_RULE, NEW_TABLE, begin, end, push};
use crate::IpFamily;
use crate::netlink::{Attributes, Batch, Socket};

const CREATE: i32 = libc::NLM_F_CREATE;

/// A transaction on one table.
pub(crate) struct Transaction {
    table: (u8, &'static str),
    batch: Batch,
}

impl Transaction {
    pub(crate) fn new(table: (u8, &'static str)) -> Self {
        Self { table, batch: begin() }
    }

    pub(crate) fn commit(self, socket: &Socket) -> io::Result<()> {
        socket.commit(&end(self.batch))
    }

    pub(crate) fn push(&mut self, kind: u16, flags: i32, fill: impl FnOnce(&mut Attributes<'_>)) {
        push(&mut self.batch, self.table, kind, flags, fill);
    }

    /// Deletes the table, if it exists.
    pub(crate) fn delete(&mut self) {
        self.push(NEW_TABLE, CREATE, |_| {}); // deleting a missing table would fail
        self.push(DELETE_TABLE, 0, |_| {});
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

    pub(crate) fn rule(&mut self, chain: &str, fill: impl FnOnce(&mut Rule<'_, '_>)) {
        let family = IpFamily::from_number(self.table.0).unwrap_or_default();
        self.push(NEW_RULE, CREATE | libc::NLM_F_APPEND, |a| {
            a.text(2, chain);
            a.nest(4, |a| fill(&mut Rule(a, family)));
        });
    }
}
