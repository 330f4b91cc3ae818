//! Single-member consensus: the local log defines the order.
//!
//! In memory, a proposal is applied inline. On disk, one thread takes all pending proposals, writes them as one frame,
//! syncs once, then applies and acknowledges them (group commit).

use std::path::Path;
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::Instant;

use corten_base::Clock;
use futures::FutureExt;
use futures::future::BoxFuture;
use parking_lot::Mutex;
use thread_priority::unix::{
    NormalThreadSchedulePolicy, RealtimeThreadSchedulePolicy, ThreadSchedulePolicy, set_thread_priority_and_policy,
    thread_native_id,
};
use thread_priority::{ThreadPriority, ThreadPriorityValue};
use tokio::sync::{mpsc, oneshot};

use crate::checkpoint;
use crate::command::{Command, LogEntry};
use crate::engine::{Consensus, DiskOptions, View};
use crate::log::{self, Log};
use crate::machine::StateMachine;
use crate::model::{Outcome, WriteError};
use crate::pace::SyncPacer;

/// The only term of a single-member cluster.
const TERM: u64 = 1;
/// Capacity of the proposal queue; proposers wait when it is full.
const QUEUE_CAPACITY: usize = 4096;
/// Maximum number of entries in one group commit.
const MAX_BATCH: usize = 1024;

type Responder = oneshot::Sender<Result<Outcome, WriteError>>;

/// Consensus for an in-memory store.
#[derive(Debug)]
pub(crate) struct InMemory {
    view: Arc<View>,
    clock: Clock,
    /// Index of the next entry; `None` once closed. The lock is held while applying, which serializes proposals.
    next: Mutex<Option<u64>>,
}

impl InMemory {
    pub(crate) fn new(view: Arc<View>, clock: Clock) -> Self {
        Self { view, clock, next: Mutex::new(Some(1)) }
    }
}

impl Consensus for InMemory {
    fn propose(&self, command: Command) -> BoxFuture<'static, Result<Outcome, WriteError>> {
        let mut next = self.next.lock();
        let result = match next.as_mut() {
            None => Err(WriteError::Closed),
            Some(index) => {
                let entry =
                    LogEntry { index: *index, term: TERM, at_millis: self.clock.now().as_millisecond(), command };
                *index += 1;
                self.view.apply(&[entry]).pop().ok_or(WriteError::Closed)
            }
        };
        std::future::ready(result).boxed()
    }

    fn read_barrier(&self) -> BoxFuture<'static, Result<(), WriteError>> {
        std::future::ready(Ok(())).boxed()
    }

    fn close(&self) -> BoxFuture<'static, ()> {
        *self.next.lock() = None;
        std::future::ready(()).boxed()
    }
}

/// Consensus for a durable store.
#[derive(Debug)]
pub(crate) struct OnDisk {
    proposals: Mutex<Option<mpsc::Sender<(Command, Responder)>>>,
    /// Closed when the writer thread exits.
    done: tokio::sync::watch::Receiver<()>,
}

impl OnDisk {
    /// Starts the writer thread.
    pub(crate) fn start(
        view: Arc<View>,
        clock: Clock,
        disk: DiskOptions,
        log: Log,
        log_bytes: u64,
    ) -> std::io::Result<Self> {
        let (sender, proposals) = mpsc::channel(QUEUE_CAPACITY);
        let (ended, done) = tokio::sync::watch::channel(());
        let next = view.read(|inner| inner.machine.applied) + 1;
        let mut writer = Writer {
            view,
            clock,
            disk,
            log,
            next,
            since_checkpoint: log_bytes,
            checkpoint_size: 0,
            checkpoint_thread: None,
        };
        std::thread::Builder::new().name("store-log".to_owned()).spawn(move || {
            set_realtime_priority();
            writer.run(proposals);
            drop(ended);
        })?;
        Ok(Self { proposals: Mutex::new(Some(sender)), done })
    }
}

impl Consensus for OnDisk {
    fn propose(&self, command: Command) -> BoxFuture<'static, Result<Outcome, WriteError>> {
        let sender = self.proposals.lock().clone();
        async move {
            let (responder, outcome) = oneshot::channel();
            let sender = sender.ok_or(WriteError::Closed)?;
            sender.send((command, responder)).await.map_err(|_| WriteError::Closed)?;
            drop(sender);
            outcome.await.map_err(|_| WriteError::Closed)?
        }
        .boxed()
    }

    fn read_barrier(&self) -> BoxFuture<'static, Result<(), WriteError>> {
        // Acknowledged means applied here, and there is no other member.
        std::future::ready(Ok(())).boxed()
    }

    fn close(&self) -> BoxFuture<'static, ()> {
        self.proposals.lock().take();
        let mut done = self.done.clone();
        async move {
            // An error means that the sender was dropped: the writer thread has exited.
            while done.changed().await.is_ok() {}
        }
        .boxed()
    }
}

struct Writer {
    view: Arc<View>,
    clock: Clock,
    disk: DiskOptions,
    log: Log,
    /// Index of the next entry.
    next: u64,
    /// Log bytes written since the last checkpoint started.
    since_checkpoint: u64,
    /// Size of the last checkpoint.
    checkpoint_size: u64,
    /// The checkpoint in progress.
    checkpoint_thread: Option<JoinHandle<std::io::Result<u64>>>,
}

impl Writer {
    fn run(&mut self, mut proposals: mpsc::Receiver<(Command, Responder)>) {
        let mut group = Vec::with_capacity(MAX_BATCH);
        let mut pacer = SyncPacer::new(Instant::now());
        while proposals.blocking_recv_many(&mut group, MAX_BATCH) > 0 {
            let wait = pacer.wait(Instant::now());
            if !wait.is_zero() {
                std::thread::sleep(wait);
                while group.len() < MAX_BATCH
                    && let Ok(proposal) = proposals.try_recv()
                {
                    group.push(proposal);
                }
            }
            pacer.record_batch(Instant::now(), group.len());
            self.commit(&mut group);
            // Checkpoint a large state less often, so that checkpoint I/O stays proportional to log I/O.
            if self.since_checkpoint > self.disk.checkpoint_bytes.max(self.checkpoint_size) {
                self.checkpoint();
            }
        }
        self.join_checkpoint();
    }

    fn commit(&mut self, group: &mut Vec<(Command, Responder)>) {
        let at_millis = self.clock.now().as_millisecond();
        let (commands, responders): (Vec<Command>, Vec<Responder>) = group.drain(..).unzip();
        let entries: Vec<LogEntry> = commands
            .into_iter()
            .zip(self.next..)
            .map(|(command, index)| LogEntry { index, term: TERM, at_millis, command })
            .collect();
        match self.log.append(&entries) {
            Ok(bytes) => {
                self.next += entries.len() as u64;
                self.since_checkpoint += bytes;
                let outcomes = self.view.apply(&entries);
                for (responder, outcome) in responders.into_iter().zip(outcomes) {
                    // The write is committed even if the proposer has stopped waiting.
                    let _ = responder.send(Ok(outcome));
                }
            }
            Err(error) => {
                tracing::error!(%error, writes = responders.len(), "cannot append to the write-ahead log; rejecting writes");
                let error = Arc::new(error);
                for responder in responders {
                    let _ = responder.send(Err(WriteError::Log(Arc::clone(&error))));
                }
            }
        }
    }

    /// Starts a background checkpoint unless one is in progress. Commits continue meanwhile.
    fn checkpoint(&mut self) {
        if self.checkpoint_thread.as_ref().is_some_and(|writing| !writing.is_finished()) {
            return;
        }
        self.join_checkpoint();
        self.since_checkpoint = 0;
        let machine = self.view.read(|inner| inner.machine.clone());
        let dir = self.disk.dir.clone();
        let thread = std::thread::Builder::new().name("store-checkpoint".to_owned());
        let write = move || {
            set_normal_priority();
            checkpoint_and_trim(&dir, &machine)
        };
        match thread.spawn(write) {
            Ok(writing) => self.checkpoint_thread = Some(writing),
            Err(error) => log_checkpoint_error(&error),
        }
    }

    /// Waits for the checkpoint in progress.
    fn join_checkpoint(&mut self) {
        match self.checkpoint_thread.take().map(JoinHandle::join) {
            Some(Ok(Ok(size))) => self.checkpoint_size = size,
            Some(Ok(Err(error))) => log_checkpoint_error(&error),
            Some(Err(_)) => log_checkpoint_error(&std::io::Error::other("checkpoint thread panicked")),
            None => {}
        }
    }
}

/// Gives this thread real-time priority. All writers wait for it and it mostly sleeps; under normal scheduling on a
/// busy host it wakes a tick late (4 ms measured) after each sync. Without permission for this, commits are slower
/// under load.
fn set_realtime_priority() {
    let priority = ThreadPriorityValue::try_from(1).map(ThreadPriority::Crossplatform).unwrap_or(ThreadPriority::Min);
    let policy = ThreadSchedulePolicy::Realtime(RealtimeThreadSchedulePolicy::RoundRobin);
    if let Err(error) = set_thread_priority_and_policy(thread_native_id(), priority, policy) {
        tracing::debug!(?error, "cannot set real-time priority for the write-ahead log thread");
    }
}

/// Resets this thread to normal scheduling; it inherits the real-time policy of its parent.
fn set_normal_priority() {
    let policy = ThreadSchedulePolicy::Normal(NormalThreadSchedulePolicy::Other);
    if let Err(error) = set_thread_priority_and_policy(thread_native_id(), ThreadPriority::Min, policy) {
        tracing::debug!(?error, "cannot reset the scheduling policy of the checkpoint thread");
    }
    // `ThreadPriority::Min` is the lowest priority of that policy; restore the default nice value for this thread only.
    if let Err(error) = rustix::process::setpriority_process(None, 0) {
        tracing::debug!(?error, "cannot reset the nice value of the checkpoint thread");
    }
}

fn log_checkpoint_error(error: &std::io::Error) {
    tracing::warn!(%error, "cannot write store checkpoint; the write-ahead log grows until one succeeds");
}

/// Writes a checkpoint and deletes everything older than the previous one. History since the previous checkpoint
/// survives a restart.
fn checkpoint_and_trim(dir: &Path, machine: &StateMachine) -> std::io::Result<u64> {
    let size = checkpoint::write(dir, machine)?;
    let all = checkpoint::list(dir).map_err(std::io::Error::other)?;
    let Some(superseded) = all.len().checked_sub(2) else { return Ok(size) };
    all[..superseded].iter().try_for_each(|&index| checkpoint::remove(dir, index))?;
    log::remove_before(dir, all[superseded] + 1)?;
    Ok(size)
}
