//! The batches that this process has proposed, until their outcome is known.
//!
//! A batch is proposed for one term, and only that term's leader appends it. Terms never decrease along the log, so a
//! batch that has not appeared before an entry of a later term never will, and can be proposed again.

use std::collections::BTreeMap;

use parking_lot::Mutex;
use tokio::sync::oneshot;

use crate::command::{LogEntry, Payload};
use crate::keyring::random_id;
use crate::machine::Applied;

/// The outcome of a batch.
#[derive(Debug)]
pub(super) enum BatchOutcome {
    /// The result of each command.
    Applied(Vec<Applied>),
    /// It will never be applied.
    Dropped,
    /// A snapshot replaced the entries among which it may have been.
    Unknown,
}

pub(super) struct Pending {
    /// Identifies this process's batches.
    pub(super) origin: u64,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    last_sequence: u64,
    applied_term: u64,
    /// By sequence number, with the term.
    batches: BTreeMap<u64, (u64, oneshot::Sender<BatchOutcome>)>,
}

impl Pending {
    pub(super) fn new() -> Self {
        Self { origin: random_id(), state: Mutex::default() }
    }

    /// Returns the sequence number for a batch of `term`, and its outcome; `None` if that term is over.
    pub(super) fn register(&self, term: u64) -> Option<(u64, oneshot::Receiver<BatchOutcome>)> {
        let (mut state, (sender, outcome)) = (self.state.lock(), oneshot::channel());
        if term < state.applied_term {
            return None;
        }
        state.batches.retain(|_, (_, sender)| !sender.is_closed());
        state.last_sequence += 1;
        let sequence = state.last_sequence;
        state.batches.insert(sequence, (term, sender));
        Some((sequence, outcome))
    }

    pub(super) fn applied(&self, entry: &LogEntry, results: Vec<Applied>) {
        let mut state = self.state.lock();
        if let Payload::Batch(batch) = &entry.payload
            && batch.origin == self.origin
            && let Some((_, sender)) = state.batches.remove(&batch.sequence)
        {
            let _ = sender.send(BatchOutcome::Applied(results));
        }
        if std::mem::replace(&mut state.applied_term, entry.id.term) < entry.id.term {
            state.resolve(entry.id.term - 1, || BatchOutcome::Dropped);
        }
    }

    /// Records that a snapshot replaced the entries up to one of `term`.
    pub(super) fn skipped_to(&self, term: u64) {
        let mut state = self.state.lock();
        state.applied_term = term;
        state.resolve(term, || BatchOutcome::Unknown);
    }
}

impl State {
    fn resolve(&mut self, last_term: u64, outcome: fn() -> BatchOutcome) {
        for (_, (_, sender)) in self.batches.extract_if(.., |_, (term, _)| *term <= last_term) {
            let _ = sender.send(outcome());
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::command::{Batch, LogId};

    #[test]
    fn a_batch_is_dropped_only_once_a_later_term_is_applied() {
        let pending = Pending::new();
        let apply = |term, origin, sequence| {
            let payload = Payload::Batch(Arc::new(Batch { origin, sequence, ..Batch::default() }));
            pending.applied(&LogEntry { id: LogId { term, index: 1 }, payload }, Vec::new());
        };
        let [mut first, mut second, mut third] = [2, 2, 3].map(|term| pending.register(term).unwrap().1);
        apply(2, pending.origin + 1, 2);
        apply(2, pending.origin, 1);
        std::assert_matches!((first.try_recv(), second.try_recv()), (Ok(BatchOutcome::Applied(_)), Err(_)));
        apply(3, 0, 0);
        std::assert_matches!((second.try_recv(), third.try_recv()), (Ok(BatchOutcome::Dropped), Err(_)));
        assert!(pending.register(2).is_none());
        pending.skipped_to(4);
        std::assert_matches!(third.try_recv(), Ok(BatchOutcome::Unknown));
    }
}
