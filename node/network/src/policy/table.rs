//! Writes the policy tables, one for each family, to the kernel. Blocks.

use std::io;

use super::cache::View;
use super::conntrack;
use super::encode::{self, STAND_IN, Skeleton, TABLE};
use super::plan::{Changes, Plan};
use super::profile::MAX_GRANTS;
use crate::netlink::{Message, Socket};
use crate::nftables::{self, GET_RULE, Transaction};
use crate::{Config, IpFamily, Problem};

/// Keeps the nftables tables in sync with snapshots of the cluster.
pub(super) struct Table {
    /// Kept open, because closing it after a transaction takes milliseconds.
    socket: Socket,
    /// By family.
    plans: Vec<(Skeleton, Plan)>,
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
    pub(super) fn new(config: &Config) -> io::Result<Self> {
        Ok(Self {
            socket: Socket::netfilter_unreported()?,
            plans: config.families().iter().map(|family| (Skeleton::new(config, *family), Plan::default())).collect(),
            kernel: KernelState::Outdated,
        })
    }

    /// Identifies our own changes among the kernel's notifications.
    pub(super) fn port_id(&self) -> io::Result<u32> {
        self.socket.port_id()
    }

    /// Applies the snapshot of each family in one transaction. Makes no system call if the rules stay the same.
    pub(super) fn sync(&mut self, views: Vec<View>) -> io::Result<()> {
        let is_current = match std::mem::replace(&mut self.kernel, KernelState::Outdated) {
            KernelState::Current => true,
            KernelState::Unverified => self.has_all_rules().unwrap_or(false),
            KernelState::Outdated => false,
        };
        let warn = |error: &io::Error| tracing::warn!(%error, "cannot update the network policy rules; replacing them");
        for ((skeleton, plan), view) in self.plans.iter_mut().zip(views) {
            let changes = plan.update(view);
            if !is_current || commit(&self.socket, skeleton.family(), &changes).inspect_err(warn).is_err() {
                drop(changes);
                replace(&self.socket, *skeleton, plan)?;
            }
            if let Err(error) = conntrack::delete(&self.socket, skeleton.family(), &std::mem::take(&mut plan.vacated)) {
                tracing::warn!(%error, "cannot delete the conntrack entries of deleted pods");
            }
        }
        self.kernel = KernelState::Current;
        Ok(())
    }

    /// Reports a pod whose rules exceed the size limit.
    pub(super) fn size_problem(&self) -> Option<Problem> {
        let (address, namespace) = self.plans.iter().find_map(|(_, plan)| plan.too_large())?;
        Some(Problem {
            reason: "NetworkPolicyTooLarge",
            message: format!(
                "the NetworkPolicies of pod {address} in namespace {namespace} need more than {MAX_GRANTS} \
                 combinations of peer and port, so they allow nothing"
            ),
            remedy: "list fewer peers or ports in them, or replace a selector of many pods with an ipBlock".to_owned(),
        })
    }

    /// Detects a flush. Notifications are mostly lost to a large transaction on another table. Replacing ours for that
    /// reason could overflow the queue of that table's loop in turn, without end.
    fn has_all_rules(&self) -> io::Result<bool> {
        let mut count = 0;
        self.socket.for_each(GET_RULE, &[0; 4], |rule| count += usize::from(is_about_our_tables(&rule)))?;
        Ok(count
            == self.plans.iter().map(|(skeleton, plan)| encode::rule_count(*skeleton, plan.shapes())).sum::<usize>())
    }
}

fn commit(socket: &Socket, family: IpFamily, changes: &Changes) -> io::Result<()> {
    if *changes == Changes::default() {
        return Ok(());
    }
    let mut transaction = Transaction::new(family, TABLE);
    encode::apply(&mut transaction, changes);
    transaction.commit(socket)
}

/// Replaces a whole table. A packet in flight may see neither the old nor the new one, so a copy covers the gap.
fn replace(socket: &Socket, skeleton: Skeleton, plan: &Plan) -> io::Result<()> {
    let contents = plan.everything();
    for table in [STAND_IN, TABLE] {
        let mut transaction = Transaction::deleting(skeleton.family(), table);
        encode::create_skeleton(&mut transaction, skeleton);
        encode::apply(&mut transaction, &contents);
        transaction.commit(socket)?;
    }
    Transaction::deleting(skeleton.family(), STAND_IN).commit(socket)
}

/// Whether an nftables message concerns a policy table or its stand-in.
pub(crate) fn is_about_our_tables(message: &Message) -> bool {
    nftables::is_about(message, &[TABLE, STAND_IN])
}

/// Describes a failure to write or remove the table.
pub(super) fn problem(error: &io::Error) -> Problem {
    let remedy = if error.kind() == io::ErrorKind::PermissionDenied {
        format!("run corten as root, with CAP_NET_ADMIN, and stop any program that owns the table `ip {TABLE}`")
    } else {
        "run `modprobe -a nf_tables nft_ct nft_fib_ipv4 nft_fib_ipv6`; after a kernel upgrade, reboot first".to_owned()
    };
    let message = format!("the kernel refuses the nftables rules for NetworkPolicies: {error}");
    Problem { reason: "PolicyRulesRefused", message, remedy }
}

/// Removes the tables, and any stand-in left by a killed process.
pub(crate) fn remove_tables(families: &[IpFamily]) -> io::Result<()> {
    nftables::delete_tables(families, &[STAND_IN, TABLE])
}
