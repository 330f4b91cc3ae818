//! The applied state of one process, which backends update and readers share.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::{Mutex, RwLock};
use tokio::sync::watch;

use crate::command::{Command, LogEntry, Payload};
use crate::error::RevisionError;
use crate::history::{History, Retention};
use crate::lease::Deadlines;
use crate::machine::{Applied, StateMachine};
use crate::model::{Entry, Event, Revision};
use crate::snapshot::Snapshot;
use crate::topics::Topics;

/// The state, its history, and the notifications of their changes.
#[derive(Debug)]
pub(crate) struct View {
    inner: RwLock<Inner>,
    /// Changed while `inner` is locked, so that a new watcher misses no commit.
    pub(crate) topics: Mutex<Topics>,
    /// Signals a new revision.
    advanced: watch::Sender<()>,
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
        let (applied, deadlines) = (watch::Sender::new(inner.machine.applied.index), Deadlines::default());
        deadlines.replace(&inner.machine);
        Arc::new(Self {
            inner: RwLock::new(inner),
            topics: Mutex::default(),
            advanced: watch::Sender::new(()),
            applied,
            deadlines,
        })
    }

    /// Runs `reader` under the read lock; it must return quickly.
    pub(crate) fn read<T>(&self, reader: impl FnOnce(&Inner) -> T) -> T {
        reader(&self.inner.read())
    }

    pub(crate) fn machine(&self) -> StateMachine {
        self.read(|inner| inner.machine.clone())
    }

    pub(crate) fn revision(&self) -> Revision {
        self.read(|inner| inner.machine.revision)
    }

    pub(crate) fn snapshot(&self) -> Snapshot {
        self.read(|inner| Snapshot::new(inner.machine.revision, inner.machine.keys.clone()))
    }

    pub(crate) fn snapshot_at(&self, requested: Revision) -> Result<Snapshot, RevisionError> {
        let rewind = self.read(|inner| match inner.machine.revision {
            current if requested > current => Err(RevisionError::Future { requested, current }),
            _ => inner.history.rewind(requested, &inner.machine.keys),
        })?;
        // Outside the lock, because it can take long.
        let keys = rewind.run();
        self.read(|inner| inner.history.remember(requested, keys.clone()));
        Ok(Snapshot::new(requested, keys))
    }

    pub(crate) async fn wait_for_revision(&self, revision: Revision) {
        let mut advanced = self.advanced.subscribe();
        while self.revision() < revision {
            // The sender lives in the view, so waiting cannot fail.
            let _ = advanced.changed().await;
        }
    }

    pub(crate) async fn wait_for_index(&self, index: u64) {
        let _ = self.applied.subscribe().wait_for(|&applied| applied >= index).await;
    }

    /// Applies a committed entry, and returns the results of its commands.
    pub(crate) fn apply(&self, entry: &LogEntry) -> Vec<Applied> {
        let results = self.update(|inner, commits| inner.apply(entry, commits));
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
        self.update(|Inner { machine, history }, commits| {
            let change = |(key, entry): (Bytes, Option<Entry>)| {
                let previous = match &entry {
                    Some(entry) => machine.keys.insert(key.clone(), entry.clone()),
                    None => machine.keys.remove(&key),
                };
                Event { key, entry, previous, revision }
            };
            let events = changes.into_iter().map(change).collect();
            machine.revision = revision;
            commits.extend(history.push(revision, events, &machine.keys, at_millis));
        });
    }

    /// Discards the history before `revision` in this process only.
    pub(crate) fn compact(&self, revision: Revision) {
        self.update(|inner, _| inner.history.compact(revision));
    }

    /// Jumps to a later state. The changes in between are unknown, so all watches from before it fail.
    pub(crate) fn replace(&self, machine: StateMachine) {
        self.deadlines.replace(&machine);
        let (revision, index) = (machine.revision, machine.applied.index);
        let mut inner = self.inner.write();
        let retention = inner.history.retention;
        let old = std::mem::replace(&mut *inner, Inner::new(machine, retention));
        self.topics.lock().reset(revision);
        drop(inner);
        self.advanced.send_replace(());
        self.applied.send_replace(index);
        drop(old);
    }

    /// Changes the state, then notifies watchers.
    fn update<T>(&self, change: impl FnOnce(&mut Inner, &mut Vec<Arc<[Event]>>) -> T) -> T {
        let mut inner = self.inner.write();
        let (before, mut commits) = (inner.machine.revision, Vec::new());
        let result = change(&mut inner, &mut commits);
        let changed = self.topics.lock().record(before, &commits);
        drop(inner);
        changed.iter().for_each(|topic| topic.changed.notify_waiters());
        self.advanced.send_replace(());
        result
    }
}

impl Inner {
    pub(crate) fn new(machine: StateMachine, retention: Retention) -> Self {
        Self { history: History::new(machine.revision, retention), machine }
    }

    /// Applies one entry and appends the events of each new revision to `commits`.
    pub(crate) fn apply(&mut self, entry: &LogEntry, commits: &mut Vec<Arc<[Event]>>) -> Vec<Applied> {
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
                    commits.extend(history.push(machine.revision, events, &machine.keys, batch.at_millis));
                    history.compact(machine.compacted);
                    result
                };
                batch.commands.iter().map(execute).collect()
            }
        }
    }
}
