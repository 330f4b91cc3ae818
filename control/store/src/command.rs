//! The contents of log entries.
//!
//! These types are encoded with postcard, on disk and between members. The encoding is positional: reordering or adding
//! a field, or reordering variants, changes the format.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::members::Peer;
use crate::model::{Keys, LeaseId, OVERHEAD_BYTES, Op, Revision, Txn};
use crate::script::Script;

/// On a full disk, a larger update is refused.
const MAX_SMALL_UPDATE_BYTES: usize = 64 << 10;
/// The prefix of revocations, which a full disk admits.
pub const REVOCATIONS_PREFIX: &str = "/registry/corten-access/v1/revocations/";
/// Deleting a namespace creates keys with this prefix, so a full disk admits them too.
const ORPHANED_IMAGES_PREFIX: &str = "/registry/corten-images/orphans/";

/// A state machine command.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Command {
    Txn(Txn),
    Grant { id: LeaseId, ttl_millis: u64 },
    Revoke { id: LeaseId },
    Compact { revision: Revision },
    Script(Script),
}

impl Command {
    /// Estimates the memory that the command occupies.
    pub(crate) fn size(&self) -> usize {
        let op = |op: &Op| match op {
            Op::Put { key, value, .. } => OVERHEAD_BYTES + key.len() + value.len(),
            Op::Delete { key } => OVERHEAD_BYTES + key.len(),
        };
        OVERHEAD_BYTES
            + match self {
                Self::Txn(txn) => txn.then.iter().map(op).sum(),
                Self::Script(script) => script.size(),
                Self::Grant { .. } | Self::Revoke { .. } | Self::Compact { .. } => 0,
            }
    }

    /// Whether a full disk refuses the command. The reserve is kept for what it takes to free space: deletions, and the
    /// updates that lead to them. A revocation may be needed to stop the user who fills the disk.
    pub(crate) fn needs_space(&self, keys: &Keys) -> bool {
        let exempt = [REVOCATIONS_PREFIX, ORPHANED_IMAGES_PREFIX].map(str::as_bytes);
        let is_exempt = |key: &[u8]| exempt.iter().any(|prefix| key.starts_with(prefix));
        let creates = |op: &Op| matches!(op, Op::Put { key, .. } if !keys.contains_key(key) && !is_exempt(key));
        match self {
            Self::Txn(txn) => txn.then.iter().any(creates) || self.size() > MAX_SMALL_UPDATE_BYTES,
            Self::Script(script) => script.any(&|step| matches!(step, Script::Put { .. })),
            Self::Grant { .. } | Self::Revoke { .. } | Self::Compact { .. } => false,
        }
    }
}

/// Commands that were proposed together.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Batch {
    /// A random number of the proposing process. With `sequence`, it lets that process recognize the batch.
    pub(crate) origin: u64,
    pub(crate) sequence: u64,
    /// Proposal time in Unix milliseconds, used to expire history. The state machine does not read it.
    pub(crate) at_millis: i64,
    pub(crate) commands: Vec<Command>,
}

impl fmt::Display for Batch {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{} commands", self.commands.len())
    }
}

/// The position of a log entry. Indexes start at 1 and have no gaps.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct LogId {
    /// Term of the leader that appended the entry.
    pub(crate) term: u64,
    pub(crate) index: u64,
}

/// An entry of the log.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct LogEntry {
    pub(crate) id: LogId,
    pub(crate) payload: Payload,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Payload {
    /// The first entry of a leader.
    Blank,
    Batch(Arc<Batch>),
    Membership(Membership),
}

impl LogEntry {
    pub(crate) fn commands(&self) -> &[Command] {
        match &self.payload {
            Payload::Batch(batch) => &batch.commands,
            Payload::Blank | Payload::Membership(_) => &[],
        }
    }

    /// Estimates the memory that the entry occupies.
    pub(crate) fn size(&self) -> usize {
        OVERHEAD_BYTES + self.commands().iter().map(Command::size).sum::<usize>()
    }
}

/// The members of a cluster; empty until a second one is invited.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Membership {
    /// One set of voters, or two while the set changes.
    pub(crate) voters: Vec<BTreeSet<u64>>,
    /// Voters and learners.
    pub(crate) members: BTreeMap<u64, Peer>,
}

impl Membership {
    pub(crate) fn is_voter(&self, id: u64) -> bool {
        self.voters.iter().any(|voters| voters.contains(&id))
    }

    /// Whether a member is among the voters from before the change that is under way, if there is one. Until then, the
    /// cluster does not yet tolerate the failures that the new member is for.
    pub(crate) fn is_promoted(&self, id: u64) -> bool {
        self.voters.first().is_some_and(|voters| voters.contains(&id))
    }
}

/// A member's vote in an election.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Vote {
    pub(crate) term: u64,
    pub(crate) candidate: u64,
    /// Whether the candidate is known to have won.
    pub(crate) is_committed: bool,
}
