//! The whole state as a sequence of small chunks, for checkpoints, backups and transfers between members.

use std::collections::BTreeSet;

use bytes::Bytes;
use imbl::OrdSet;
use serde::{Deserialize, Serialize};

use crate::command::{LogId, Membership};
use crate::machine::{Lease, StateMachine};
use crate::model::{Entry, LeaseId, Revision};

const CHUNK_BYTES: usize = 256 << 10;

/// Encoded with postcard, like log entries.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Chunk {
    Head {
        applied: LogId,
        revision: Revision,
        compacted: Revision,
        membership: (LogId, Membership),
        removed: BTreeSet<u64>,
        /// Each lease's TTL in milliseconds.
        leases: Vec<(LeaseId, u64)>,
    },
    Keys(Vec<(Bytes, Entry)>),
    End {
        keys: u64,
    },
}

/// Splits a state into chunks.
pub(crate) fn split(machine: &StateMachine) -> impl Iterator<Item = Chunk> + Send {
    let head = Chunk::Head {
        applied: machine.applied,
        revision: machine.revision,
        compacted: machine.compacted,
        membership: machine.membership.clone(),
        removed: machine.removed.clone(),
        leases: machine.leases.iter().map(|(id, lease)| (*id, lease.ttl_millis)).collect(),
    };
    let mut entries = machine.keys.iter();
    let keys = std::iter::from_fn(move || {
        let (mut chunk, mut bytes) = (Vec::new(), 0);
        while bytes < CHUNK_BYTES
            && let Some((key, entry)) = entries.next()
        {
            bytes += key.len() + entry.value.len();
            chunk.push((key.clone(), entry.clone()));
        }
        (!chunk.is_empty()).then_some(Chunk::Keys(chunk))
    });
    [head].into_iter().chain(keys).chain([Chunk::End { keys: machine.keys.len() as u64 }])
}

/// Rebuilds a state from its chunks.
#[derive(Default)]
pub(crate) struct Assembler {
    machine: Option<StateMachine>,
    is_complete: bool,
}

impl Assembler {
    pub(crate) fn push(&mut self, chunk: Chunk) {
        self.is_complete = false;
        match (chunk, &mut self.machine) {
            (Chunk::Head { applied, revision, compacted, membership, removed, leases }, _) => {
                let lease = |(id, ttl_millis): (LeaseId, u64)| (id, Lease { ttl_millis, keys: OrdSet::new() });
                let (leases, keys) = (leases.into_iter().map(lease).collect(), Default::default());
                self.machine = Some(StateMachine { revision, keys, leases, applied, compacted, membership, removed });
            }
            (Chunk::Keys(entries), Some(machine)) => {
                entries.into_iter().for_each(|(key, entry)| machine.load(key, entry));
            }
            (Chunk::End { keys }, Some(machine)) => self.is_complete = machine.keys.len() as u64 == keys,
            (_, None) => {}
        }
    }

    /// Returns the state, unless chunks are missing.
    pub(crate) fn finish(self) -> Option<StateMachine> {
        self.machine.filter(|_| self.is_complete)
    }
}
