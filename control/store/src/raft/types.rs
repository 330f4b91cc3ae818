//! Conversions between openraft's types and the store's, which fix the formats on disk and on the wire.

use std::sync::Arc;

use openraft::type_config::alias::{EntryOf, LogIdOf, SnapshotMetaOf, SnapshotOf, StoredMembershipOf, VoteOf};
use openraft::vote::leader_id_std::{CommittedLeaderId, LeaderId};
use openraft::{EntryPayload, StoredMembership};

use crate::command::{Batch, LogEntry, LogId, Membership, Payload, Vote};
use crate::machine::StateMachine;
use crate::members::Peer;

openraft::declare_raft_types!(
    /// The store's choices for openraft's type parameters.
    pub(crate) Types: D = Arc<Batch>, R = (), Node = Peer, LeaderId = LeaderId<u64, u64>,
);

pub(super) type RaftSnapshot = SnapshotOf<Types, StateMachine>;
type RaftMembership = openraft::Membership<u64, Peer>;

impl LogId {
    /// Index 0 stands for no entry.
    pub(super) fn to_raft(self) -> Option<LogIdOf<Types>> {
        (self.index > 0).then(|| self.to_raft_id())
    }

    fn to_raft_id(self) -> LogIdOf<Types> {
        openraft::LogId::new(CommittedLeaderId::new(self.term), self.index)
    }

    pub(super) fn from_raft(id: Option<&LogIdOf<Types>>) -> Self {
        id.map_or_else(Self::default, |id| Self { term: id.committed_leader_id().term, index: id.index() })
    }
}

impl Vote {
    pub(super) fn to_raft(self) -> VoteOf<Types> {
        openraft::Vote {
            leader_id: LeaderId { term: self.term, voted_for: self.candidate },
            committed: self.is_committed,
        }
    }

    pub(super) fn from_raft(vote: &VoteOf<Types>) -> Self {
        Self { term: vote.leader_id.term, candidate: vote.leader_id.voted_for, is_committed: vote.committed }
    }
}

impl Membership {
    fn to_raft(&self) -> RaftMembership {
        // Only a voter without an address is invalid, and openraft creates none.
        RaftMembership::new(self.voters.clone(), self.members.clone()).unwrap_or_default()
    }

    pub(super) fn from_raft(membership: &RaftMembership) -> Self {
        let members = membership.nodes().map(|(id, peer)| (*id, peer.clone())).collect();
        Self { voters: membership.get_joint_config().clone(), members }
    }
}

impl LogEntry {
    pub(super) fn to_raft(&self) -> EntryOf<Types> {
        let payload = match &self.payload {
            Payload::Blank => EntryPayload::Blank,
            Payload::Batch(batch) => EntryPayload::Normal(Arc::clone(batch)),
            Payload::Membership(membership) => EntryPayload::Membership(membership.to_raft()),
        };
        openraft::Entry { log_id: self.id.to_raft_id(), payload }
    }

    pub(super) fn from_raft(entry: EntryOf<Types>) -> Self {
        let payload = match entry.payload {
            EntryPayload::Blank => Payload::Blank,
            EntryPayload::Normal(batch) => Payload::Batch(batch),
            EntryPayload::Membership(membership) => Payload::Membership(Membership::from_raft(&membership)),
        };
        Self { id: LogId::from_raft(Some(&entry.log_id)), payload }
    }
}

pub(super) fn stored_membership(machine: &StateMachine) -> StoredMembershipOf<Types> {
    let (at, membership) = &machine.membership;
    at.to_raft().map_or_else(StoredMembership::default, |at| StoredMembership::new(Some(at), membership.to_raft()))
}

/// A snapshot is a clone of the state, which costs nothing until it is sent.
pub(super) fn snapshot(machine: StateMachine) -> RaftSnapshot {
    let meta = SnapshotMetaOf::<Types> {
        last_log_id: machine.applied.to_raft(),
        last_membership: stored_membership(&machine),
    };
    openraft::Snapshot { meta, snapshot: machine }
}
