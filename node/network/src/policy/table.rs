//! Writes the policy table to the kernel. Blocks.

use std::io;

use super::cache::View;
use super::conntrack;
use super::encode::{self, STAND_IN, Skeleton, TABLE, Transaction};
use super::plan::{Changes, Plan};
use super::profile::MAX_GRANTS;
use crate::Problem;
use crate::netlink::{Message, Socket};
use crate::nftables::{self, GET_RULE, GET_TABLE, IP};

/// Keeps the nftables table in sync with snapshots of the cluster.
pub(super) struct Table {
    /// Kept open, because closing it after a transaction takes milliseconds.
    socket: Socket,
    skeleton: Skeleton,
    plan: Plan,
    pub(super) kernel: KernelState,
}

/// How the kernel's table relates to the plan.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum KernelState {
    Current,
    /// Notifications were lost, so another program may have changed it.
    Unverified,
    Outdated,
}

impl Table {
    /// Changes nothing yet: the rules of an earlier process stay until the first sync replaces them.
    pub(super) fn new(skeleton: Skeleton) -> io::Result<Self> {
        Ok(Self {
            socket: Socket::netfilter_unreported()?,
            skeleton,
            plan: Plan::default(),
            kernel: KernelState::Outdated,
        })
    }

    /// Identifies our own changes among the kernel's notifications.
    pub(super) fn port_id(&self) -> io::Result<u32> {
        self.socket.port_id()
    }

    /// Applies a snapshot in one transaction. Makes no system call if the rules stay the same.
    pub(super) fn sync(&mut self, view: View) -> io::Result<()> {
        let is_current = match std::mem::replace(&mut self.kernel, KernelState::Outdated) {
            KernelState::Current => true,
            KernelState::Unverified => self.has_all_rules().unwrap_or(false),
            KernelState::Outdated => false,
        };
        let changes = self.plan.update(view);
        let warn = |error: &io::Error| tracing::warn!(%error, "cannot update the network policy rules; replacing them");
        if !is_current || self.commit(&changes).inspect_err(warn).is_err() {
            drop(changes);
            self.replace()?;
        }
        self.kernel = KernelState::Current;
        if let Err(error) = conntrack::delete(&self.socket, &std::mem::take(&mut self.plan.vacated)) {
            tracing::warn!(%error, "cannot delete the conntrack entries of deleted pods");
        }
        Ok(())
    }

    /// Reports a pod whose rules exceed the size limit.
    pub(super) fn size_problem(&self) -> Option<Problem> {
        let (address, namespace) = self.plan.too_large()?;
        Some(Problem {
            reason: "NetworkPolicyTooLarge",
            message: format!(
                "the NetworkPolicies of pod {address} in namespace {namespace} need more than {MAX_GRANTS} \
                 combinations of peer and port, so they allow nothing"
            ),
            remedy: "list fewer peers or ports in them, or replace a selector of many pods with an ipBlock".to_owned(),
        })
    }

    fn commit(&self, changes: &Changes) -> io::Result<()> {
        if *changes == Changes::default() {
            return Ok(());
        }
        let mut transaction = Transaction::new(TABLE);
        transaction.apply(changes);
        self.socket.commit(&transaction.finish())
    }

    /// Replaces the whole table. A packet in flight may see neither the old nor the new one, so a copy covers the gap.
    fn replace(&self) -> io::Result<()> {
        let contents = self.plan.everything();
        let replaced = [STAND_IN, TABLE].into_iter().try_for_each(|table| {
            let mut transaction = Transaction::new(table);
            transaction.delete_table();
            transaction.create_skeleton(self.skeleton);
            transaction.apply(&contents);
            self.socket.commit(&transaction.finish())
        });
        replaced.and_then(|()| delete(&self.socket, STAND_IN))
    }

    /// Detects a flush. Notifications are mostly lost to a large transaction on another table. Replacing ours for that
    /// reason could overflow the queue of that table's loop in turn, without end.
    fn has_all_rules(&self) -> io::Result<bool> {
        let mut count = 0;
        self.socket.for_each(GET_RULE, &[IP, 0, 0, 0], |rule| count += usize::from(is_about_our_tables(&rule)))?;
        Ok(count == encode::rule_count(self.plan.shapes()))
    }
}

/// Whether an nftables message concerns the policy table or its stand-in.
pub(crate) fn is_about_our_tables(message: &Message) -> bool {
    let (family, name) = nftables::table_of(message);
    family == IP && [TABLE, STAND_IN].contains(&name.as_str())
}

/// Describes a failure to write or remove the table.
pub(super) fn problem(error: &io::Error) -> Problem {
    let remedy = if error.kind() == io::ErrorKind::PermissionDenied {
        format!("run corten as root, with CAP_NET_ADMIN, and stop any program that owns the table `ip {TABLE}`")
    } else {
        "run `modprobe -a nf_tables nft_ct nft_fib_ipv4`; after a kernel upgrade, reboot first".to_owned()
    };
    let message = format!("the kernel refuses the nftables rules for NetworkPolicies: {error}");
    Problem { reason: "PolicyRulesRefused", message, remedy }
}

/// Removes the table, and any stand-in left by a killed process.
pub(crate) fn purge() -> io::Result<()> {
    let socket = Socket::netfilter()?;
    // Without a transaction, the socket closes at once and no other loop is notified.
    if socket.list(GET_TABLE, &[IP, 0, 0, 0])?.iter().any(is_about_our_tables) {
        delete(&socket, STAND_IN)?;
        delete(&socket, TABLE)?;
    }
    Ok(())
}

fn delete(socket: &Socket, table: &'static str) -> io::Result<()> {
    let mut transaction = Transaction::new(table);
    transaction.delete_table();
    socket.commit(&transaction.finish())
}
