//! A container in memory: its record, locks, waiters and pending clients.

use std::path::PathBuf;
use std::sync::Arc;

use corten_base::try_blocking;
use parking_lot::Mutex;
use tokio::sync::{RwLock, oneshot};
use tokio_util::sync::CancellationToken;

use super::record::{self, Record, Status};
use super::streams::Client;
use crate::error::{Error, Result};
use crate::events::Events;
use crate::records;

pub(super) struct Container {
    pub(super) id: String,
    pub(super) dir: PathBuf,
    pub(super) record: Mutex<Record>,
    /// Serializes state changes. It is not held while waiting for an exit.
    pub(super) operation: tokio::sync::Mutex<()>,
    /// Exclusive for whoever mounts or deletes the writable layer; shared by users of a running container's mount.
    pub(super) files: Arc<RwLock<()>>,
    /// The current or last run.
    pub(super) run: Mutex<Run>,
    /// Clients that attached before the start.
    pub(super) pending: Mutex<Vec<Client>>,
    waiters: Mutex<Vec<(Condition, oneshot::Sender<i32>)>>,
}

/// The in-memory state of one run.
#[derive(Clone, Default)]
pub(super) struct Run {
    /// Its private network namespace.
    pub(super) netns: Option<PathBuf>,
    /// Fires when the exit has been recorded.
    pub(super) exited: CancellationToken,
    /// Shared by attach sessions, so that the shim stays until they have read all output.
    pub(super) sessions: Arc<RwLock<()>>,
    /// Set by `docker restart`, whose stop must not remove the container.
    pub(super) keep_after_exit: bool,
}

/// The `condition` of a wait request.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Condition {
    NotRunning,
    NextExit,
    Removed,
}

impl Container {
    pub(super) fn new(record: Record, dir: PathBuf) -> Arc<Self> {
        Arc::new(Self {
            id: record.id.clone(),
            dir,
            record: Mutex::new(record),
            operation: tokio::sync::Mutex::default(),
            files: Arc::default(),
            run: Mutex::default(),
            pending: Mutex::default(),
            waiters: Mutex::default(),
        })
    }

    pub(super) fn snapshot(&self) -> Record {
        self.record.lock().clone()
    }

    pub(super) fn status(&self) -> Status {
        self.record.lock().state.status.clone()
    }

    /// Returns the ID of the current run, or a conflict error.
    pub(super) fn require_running(&self) -> Result<String> {
        match self.status() {
            Status::Running { run, .. } => Ok(run),
            Status::Restarting => Err(Error::conflict(format!(
                "Container {} is restarting, wait until the container is running",
                self.id
            ))),
            _ => Err(Error::conflict(format!("container {} is not running", self.id))),
        }
    }

    /// Takes the operation lock, unless the container was removed meanwhile.
    pub(super) async fn lock(&self) -> Result<tokio::sync::MutexGuard<'_, ()>> {
        let guard = self.operation.lock().await;
        if self.status() == Status::Removing {
            return Err(Error::not_found(format!("No such container: {}", self.id)));
        }
        Ok(guard)
    }

    /// Writes the record. The caller holds the operation lock.
    pub(super) async fn save(&self) -> Result<()> {
        let (record, path) = (self.snapshot(), self.dir.join(record::FILE));
        try_blocking(move || records::save(&path, &record, record.is_durable())).await
    }

    /// Like [`Self::save`], for changes that have happened whether or not they can be recorded.
    pub(super) async fn save_or_log(&self) {
        if let Err(error) = self.save().await {
            tracing::warn!(container = self.id, %error, "cannot save the state of a container");
        }
    }

    pub(super) fn emit(&self, events: &Events, action: &str, extra: &[(&str, &str)]) {
        let attributes = self.record.lock().event_attributes(extra);
        events.emit("container", action, &self.id, attributes);
    }

    /// Returns a receiver for the exit code once the condition holds.
    pub(super) fn wait(&self, condition: Condition) -> oneshot::Receiver<i32> {
        let (sender, receiver) = oneshot::channel();
        let (mut waiters, record) = (self.waiters.lock(), self.record.lock());
        if condition == Condition::NotRunning && !record.state.status.is_active() {
            let _ = sender.send(record.state.exit_code);
        } else {
            waiters.retain(|(_, sender)| !sender.is_closed());
            waiters.push((condition, sender));
        }
        receiver
    }

    /// Wakes the waiters after an exit or, with `is_removed`, after the removal.
    pub(super) fn notify(&self, is_removed: bool) {
        let (mut waiters, record) = (self.waiters.lock(), self.record.lock());
        for (_, sender) in waiters.extract_if(.., |(condition, _)| is_removed || *condition != Condition::Removed) {
            let _ = sender.send(record.state.exit_code);
        }
    }
}
