//! The applied state and the write path: propose → log → apply → publish → acknowledge.

use std::path::PathBuf;
use std::sync::Arc;

use futures::future::BoxFuture;
use parking_lot::RwLock;
use tokio::sync::watch;

use crate::command::{Command, LogEntry};
use crate::history::History;
use crate::machine::{Keys, StateMachine};
use crate::model::{Outcome, Revision, WriteError};
use crate::prefixes::{self, PrefixState, TouchedPrefixes, WatchedPrefixes};

/// Orders commands identically on all members and applies them in that order.
///
/// This trait hides the number of members from the layers above it.
pub(crate) trait Consensus: Send + Sync {
    /// Proposes a command; returns once it is durable on a majority and applied here.
    fn propose(&self, command: Command) -> BoxFuture<'static, Result<Outcome, WriteError>>;
    /// Returns once everything acknowledged before the call is applied here.
    fn read_barrier(&self) -> BoxFuture<'static, Result<(), WriteError>>;
    /// Rejects further proposals and waits for those in flight.
    fn close(&self) -> BoxFuture<'static, ()>;
}

/// The applied state of one member, shared with readers.
#[derive(Debug)]
pub(crate) struct View {
    inner: RwLock<Inner>,
    /// Watch state for the whole key space.
    all_keys: Arc<PrefixState>,
    prefixes: WatchedPrefixes,
}

#[derive(Debug)]
pub(crate) struct Inner {
    pub(crate) machine: StateMachine,
    pub(crate) history: History,
}

impl View {
    pub(crate) fn new(machine: StateMachine, history: History) -> Arc<Self> {
        let all_keys = PrefixState::new(machine.revision, history.oldest());
        Arc::new(Self {
            inner: RwLock::new(Inner { machine, history }),
            all_keys,
            prefixes: WatchedPrefixes::default(),
        })
    }

    /// Runs `reader` under the read lock; it must return quickly.
    pub(crate) fn read<T>(&self, reader: impl FnOnce(&Inner) -> T) -> T {
        reader(&self.inner.read())
    }

    pub(crate) fn keys(&self) -> (Revision, Keys) {
        self.read(|inner| (inner.machine.revision, inner.machine.keys.clone()))
    }

    pub(crate) fn revisions(&self) -> watch::Receiver<Revision> {
        self.all_keys.subscribe()
    }

    /// Returns the watch state that covers all keys with this prefix.
    pub(crate) fn prefix_state(&self, prefix: &[u8]) -> Arc<PrefixState> {
        match prefixes::resource_prefix(prefix) {
            // Hold the read lock while registering, so that no change is missed.
            Some(name) => self.read(|inner| self.prefixes.get(name, inner.machine.revision, inner.history.oldest())),
            None => Arc::clone(&self.all_keys),
        }
    }

    /// Applies entries in order, then notifies watchers.
    pub(crate) fn apply(&self, entries: &[LogEntry]) -> Vec<Outcome> {
        let mut inner = self.inner.write();
        let before = inner.machine.revision;
        let mut touched = TouchedPrefixes::default();
        let outcomes = entries.iter().map(|entry| inner.apply(entry, &mut touched)).collect();
        let revision = inner.machine.revision;
        let mut changed = self.prefixes.update(&touched, revision);
        self.all_keys.set_compacted(inner.history.oldest());
        if revision != before {
            self.all_keys.touch(revision);
            changed.push(Arc::clone(&self.all_keys));
        }
        drop(inner);
        changed.iter().for_each(|state| state.wake());
        outcomes
    }
}

impl Inner {
    /// Applies one entry and records the key prefixes that it touches.
    pub(crate) fn apply(&mut self, entry: &LogEntry, touched: &mut TouchedPrefixes) -> Outcome {
        let applied = self.machine.apply(entry);
        touched.record_changed(&applied.events);
        if !applied.events.is_empty() {
            self.history.push(applied.events, &self.machine.keys, entry.at_millis, touched);
        }
        self.history.compact(self.machine.compacted, touched);
        applied.outcome
    }
}

/// Directory, segment size and checkpoint threshold of a durable store.
#[derive(Clone, Debug)]
pub(crate) struct DiskOptions {
    pub(crate) dir: PathBuf,
    pub(crate) segment_bytes: u64,
    /// Bytes of log after which a checkpoint is written.
    pub(crate) checkpoint_bytes: u64,
}
