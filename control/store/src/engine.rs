//! The applied state and the write path: propose → log → apply → publish → acknowledge.

use std::path::PathBuf;
use std::sync::{Arc, PoisonError, RwLock};

use futures::future::BoxFuture;
use tokio::sync::watch;

use crate::command::{Command, LogEntry};
use crate::folders::{self, Folder, Folders, Touched};
use crate::history::History;
use crate::machine::{Keys, Machine};
use crate::model::{Outcome, Revision, WriteError};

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
    everything: Arc<Folder>,
    folders: Folders,
}

#[derive(Debug)]
pub(crate) struct Inner {
    pub(crate) machine: Machine,
    pub(crate) history: History,
}

impl View {
    pub(crate) fn new(machine: Machine, history: History) -> Arc<Self> {
        let everything = Folder::new(machine.revision, history.oldest());
        Arc::new(Self { inner: RwLock::new(Inner { machine, history }), everything, folders: Folders::default() })
    }

    /// Runs `reader` under the read lock; it must return quickly.
    pub(crate) fn read<T>(&self, look: impl FnOnce(&Inner) -> T) -> T {
        look(&self.inner.read().unwrap_or_else(PoisonError::into_inner))
    }

    pub(crate) fn keys(&self) -> (Revision, Keys) {
        self.read(|inner| (inner.machine.revision, inner.machine.keys.clone()))
    }

    pub(crate) fn revisions(&self) -> watch::Receiver<Revision> {
        self.everything.subscribe()
    }

    /// Returns the watch state that covers all keys with this prefix.
    pub(crate) fn folder(&self, prefix: &[u8]) -> Arc<Folder> {
        match folders::name(prefix) {
            // Hold the read lock while registering, so that no change is missed.
            Some(name) => self.read(|inner| self.folders.get(name, inner.machine.revision, inner.history.oldest())),
            None => Arc::clone(&self.everything),
        }
    }

    /// Applies entries in order, then notifies watchers.
    pub(crate) fn apply(&self, entries: &[LogEntry]) -> Vec<Outcome> {
        let mut inner = self.inner.write().unwrap_or_else(PoisonError::into_inner);
        let before = inner.machine.revision;
        let mut touched = Touched::default();
        let outcomes = entries.iter().map(|entry| inner.apply(entry, &mut touched)).collect();
        let revision = inner.machine.revision;
        let mut changed = self.folders.note(&touched, revision);
        self.everything.forget(inner.history.oldest());
        if revision != before {
            self.everything.touch(revision);
            changed.push(Arc::clone(&self.everything));
        }
        drop(inner);
        changed.iter().for_each(|folder| folder.wake());
        outcomes
    }
}

impl Inner {
    /// Applies one entry and records the key prefixes that it touches.
    pub(crate) fn apply(&mut self, entry: &LogEntry, touched: &mut Touched) -> Outcome {
        let applied = self.machine.apply(entry);
        touched.change(&applied.events);
        if !applied.events.is_empty() {
            self.history.push(applied.events, &self.machine.keys, entry.at_millis, touched);
        }
        self.history.compact(self.machine.compacted, touched);
        applied.outcome
    }
}

/// Directory, segment size and checkpoint threshold of a durable store.
#[derive(Clone, Debug)]
pub(crate) struct Place {
    pub(crate) dir: PathBuf,
    pub(crate) segment_bytes: u64,
    /// Bytes of log after which a checkpoint is written.
    pub(crate) checkpoint_bytes: u64,
}
