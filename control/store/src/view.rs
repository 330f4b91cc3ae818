//! The applied state of one process, which backends update and readers share.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::RwLock;
use tokio::sync::watch;

use crate::command::{Command, LogEntry, Payload};
use crate::error::RevisionError;
use crate::history::{History, Retention};
use crate::lease::Deadlines;
use crate::machine::{Applied, StateMachine};
use crate::model::{Entry, Event, Revision};
use crate::prefixes::{self, PrefixState, TouchedPrefixes, WatchedPrefixes};
use crate::snapshot::Snapshot;

/// The state, its history, and the notifications of their changes.
#[derive(Debug)]
pub(crate) struct View {
    inner: RwLock<Inner>,
    /// Watch state for the whole key space.
    all_keys: Arc<PrefixState>,
    prefixes: WatchedPrefixes,
    /// Index of the last entry applied.
    applied: watch::Sender<u64>,
    pub(crate) deadlines: Deadlines,
}

#[derive(Debug)]
pub(crate) struct Inner {
    pub(crate) machine: StateMachine,
    pub(crate) history: History,
}

impl View {
    pub(crate) fn new(inner: Inner) -> Arc<Self> {
        let all_keys = PrefixState::new(inner.machine.revision, inner.history.oldest());
        let (applied, deadlines) = (watch::Sender::new(inner.machine.applied.index), Deadlines::default());
        deadlines.replace(&inner.machine);
        Arc::new(Self { inner: RwLock::new(inner), all_keys, prefixes: WatchedPrefixes::default(), applied, deadlines })
    }

    /// Runs `reader` under the read lock; it must return quickly.
    pub(crate) fn read<T>(&self, reader: impl FnOnce(&Inner) -> T) -> T {
        reader(&self.inner.read())
    }

    pub(crate) fn machine(&self) -> StateMachine {
        self.read(|inner| inner.machine.clone())
    }

    pub(crate) fn revision(&self) -> Revision {
        self.all_keys.last()
    }

    pub(crate) fn snapshot(&self) -> Snapshot {
        self.read(|inner| Snapshot::new(inner.machine.revision, inner.machine.keys.clone()))
    }

    pub(crate) fn snapshot_at(&self, requested: Revision) -> Result<Snapshot, RevisionError> {
        self.read(|inner| match inner.machine.revision {
            current if requested > current => Err(RevisionError::Future { requested, current }),
            current if requested == current => Ok(Snapshot::new(current, inner.machine.keys.clone())),
            _ => Ok(Snapshot::new(requested, inner.history.keys_at(requested)?)),
        })
    }

    pub(crate) async fn wait_for_revision(&self, revision: Revision) {
        // The sender lives in the view, so waiting cannot fail.
        let _ = self.all_keys.subscribe().wait_for(|&current| current >= revision).await;
    }

    pub(crate) async fn wait_for_index(&self, index: u64) {
        let _ = self.applied.subscribe().wait_for(|&applied| applied >= index).await;
    }

    /// Returns the watch state that covers all keys with this prefix.
    pub(crate) fn prefix_state(&self, prefix: &[u8]) -> Arc<PrefixState> {
        match prefixes::resource_prefix(prefix) {
            // Hold the read lock while registering, so that no change is missed.
            Some(name) => self.read(|inner| self.prefixes.get(name, inner.machine.revision, inner.history.oldest())),
            None => Arc::clone(&self.all_keys),
        }
    }

    /// Applies a committed entry, and returns the results of its commands.
    pub(crate) fn apply(&self, entry: &LogEntry) -> Vec<Applied> {
        let results = self.update(|inner, touched| inner.apply(entry, touched));
        for (command, _) in entry.commands().iter().zip(&results).filter(|(_, result)| result.is_ok()) {
            match command {
                Command::Grant { id, ttl_millis } => self.deadlines.set(*id, Duration::from_millis(*ttl_millis)),
                Command::Revoke { id } => self.deadlines.remove(*id),
                _ => {}
            }
        }
        self.applied.send_replace(entry.id.index);
        results
    }

    /// Applies a revision of an external etcd. `None` deletes a key.
    pub(crate) fn mirror(&self, revision: Revision, changes: Vec<(Bytes, Option<Entry>)>, at_millis: i64) {
        self.update(|Inner { machine, history }, touched| {
            let change = |(key, entry): (Bytes, Option<Entry>)| {
                let previous = match &entry {
                    Some(entry) => machine.keys.insert(key.clone(), entry.clone()),
                    None => machine.keys.remove(&key),
                };
                Event { key, entry, previous, revision }
            };
            let events = changes.into_iter().map(change).collect();
            machine.revision = revision;
            history.push(revision, events, &machine.keys, at_millis, touched);
        });
    }

    /// Discards the history before `revision` in this process only.
    pub(crate) fn compact(&self, revision: Revision) {
        self.update(|inner, touched| inner.history.compact(revision, touched));
    }

    /// Jumps to a later state. The changes in between are unknown, so all watches from before it fail.
    pub(crate) fn replace(&self, machine: StateMachine) {
        self.deadlines.replace(&machine);
        let (revision, index) = (machine.revision, machine.applied.index);
        let mut inner = self.inner.write();
        let retention = inner.history.retention;
        let old = std::mem::replace(&mut *inner, Inner::new(machine, retention));
        let states: Vec<Arc<PrefixState>> = self.prefixes.all().into_iter().chain([self.all_keys.clone()]).collect();
        for state in &states {
            state.set_compacted(revision);
            state.touch(revision);
        }
        drop(inner);
        states.iter().for_each(|state| state.wake());
        self.applied.send_replace(index);
        drop(old);
    }

    /// Changes the state, then notifies watchers.
    fn update<T>(&self, change: impl FnOnce(&mut Inner, &mut TouchedPrefixes) -> T) -> T {
        let mut inner = self.inner.write();
        let (before, mut touched) = (inner.machine.revision, TouchedPrefixes::default());
        let result = change(&mut inner, &mut touched);
        let revision = inner.machine.revision;
        let mut changed = self.prefixes.update(&touched, revision);
        self.all_keys.set_compacted(inner.history.oldest());
        if revision != before {
            self.all_keys.touch(revision);
            changed.push(Arc::clone(&self.all_keys));
        }
        drop(inner);
        changed.iter().for_each(|state| state.wake());
        result
    }
}

impl Inner {
    pub(crate) fn new(machine: StateMachine, retention: Retention) -> Self {
        Self { history: History::new(machine.revision, machine.keys.clone(), retention), machine }
    }

    /// Applies one entry and records the key prefixes that it touches.
    pub(crate) fn apply(&mut self, entry: &LogEntry, touched: &mut TouchedPrefixes) -> Vec<Applied> {
        let Self { machine, history } = self;
        machine.applied = entry.id;
        match &entry.payload {
            Payload::Blank => Vec::new(),
            Payload::Membership(membership) => {
                machine.set_membership(entry.id, membership);
                Vec::new()
            }
            Payload::Batch(batch) => {
                let execute = |command: &Command| {
                    let mut events = Vec::new();
                    let result = machine.execute(command, &mut events);
                    history.push(machine.revision, events, &machine.keys, batch.at_millis, touched);
                    history.compact(machine.compacted, touched);
                    result
                };
                batch.commands.iter().map(execute).collect()
            }
        }
    }
}
