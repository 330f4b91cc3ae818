//! The thread that writes to the disk. It takes all pending work, writes it as one frame and syncs once (group commit).

use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use corten_base::Clock;
use tokio::sync::{OwnedSemaphorePermit, mpsc, oneshot};
use tokio_util::sync::CancellationToken;

use super::log::{self, Record};
use super::pace::SyncPacer;
use super::{Disk, DiskHealth, priority};
use crate::command::{Batch, Command, Payload};
use crate::error::StoreError;
use crate::machine::Applied;
use crate::model::OVERHEAD_BYTES;
use crate::proposal::{Budget, MAX_BATCH_BYTES, MAX_BATCH_COMMANDS, Proposal, Responder};

/// How often a replicated write that found the disk full is tried again.
const FULL_DISK_RETRY: Duration = Duration::from_millis(250);

type Callback = Box<dyn FnOnce(io::Result<()>) + Send>;

enum Job {
    /// A command of a standalone store.
    Propose(Proposal),
    /// Records of a replicated store.
    Append(Vec<Record>, Callback, OwnedSemaphorePermit),
    Run(Box<dyn FnOnce(&mut Disk) + Send>),
    Stop,
}

/// A handle to the thread, which ends with the last handle. Jobs run in order.
#[derive(Clone)]
pub(crate) struct Writer {
    /// Bounded by `budget`.
    jobs: mpsc::UnboundedSender<Job>,
    budget: Budget,
    pub(crate) health: Arc<DiskHealth>,
    closing: CancellationToken,
    closed: CancellationToken,
}

impl Writer {
    pub(crate) fn start(disk: Disk, clock: Clock) -> io::Result<Self> {
        let (sender, jobs) = mpsc::unbounded_channel();
        let (health, closing, closed) = (Arc::clone(&disk.health), CancellationToken::new(), CancellationToken::new());
        let (thread, guard) = (Thread { disk, clock, closing: closing.clone() }, closed.clone().drop_guard());
        std::thread::Builder::new().name("store-log".to_owned()).spawn(move || {
            priority::set_realtime_priority();
            thread.run(jobs);
            drop(guard);
        })?;
        Ok(Self { jobs: sender, budget: Budget::default(), health, closing, closed })
    }

    /// Commits and applies a command of a standalone store.
    pub(crate) async fn propose(&self, command: Command) -> Applied {
        self.budget.propose(command, |proposal| self.jobs.send(Job::Propose(proposal)).is_ok()).await
    }

    /// Queues records; `done` is called when they are durable. If the disk is full, they wait for free space.
    pub(crate) async fn append(
        &self,
        records: Vec<Record>,
        done: impl FnOnce(io::Result<()>) + Send + 'static,
    ) -> io::Result<()> {
        let size = |record: &Record| if let Record::Entry(entry) = record { entry.size() } else { OVERHEAD_BYTES };
        let permit = self.budget.reserve(records.iter().map(size).sum()).await.map_err(io::Error::other)?;
        self.jobs.send(Job::Append(records, Box::new(done), permit)).map_err(|_| closed())
    }

    /// Appends a record and waits until it is durable.
    pub(crate) async fn save(&self, record: Record) -> io::Result<()> {
        let (sender, result) = oneshot::channel();
        self.append(vec![record], move |result| drop(sender.send(result))).await?;
        result.await.map_err(|_| closed())?
    }

    /// Runs `job` on the thread.
    pub(crate) async fn run<T: Send + 'static>(
        &self,
        job: impl FnOnce(&mut Disk) -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        let (permit, (sender, result)) = (self.budget.reserve(OVERHEAD_BYTES).await, oneshot::channel());
        let job = move |disk: &mut Disk| drop((sender.send(job(disk)), permit));
        self.jobs.send(Job::Run(Box::new(job))).map_err(|_| closed())?;
        result.await.map_err(|_| closed())?
    }

    /// Whether the disk is full, after checking for freed space.
    pub(crate) async fn is_full(&self) -> bool {
        let is_full = || self.health.is_full.load(Ordering::Relaxed);
        if is_full() && !self.health.is_stalled.load(Ordering::Relaxed) {
            let replenish = self.run(|disk| {
                disk.replenish_reserve();
                Ok(())
            });
            let _ = tokio::time::timeout(FULL_DISK_RETRY, replenish).await;
        }
        is_full()
    }

    /// Finishes the queued work, and unlocks the directory.
    pub(crate) async fn close(&self) {
        self.closing.cancel();
        let _ = self.jobs.send(Job::Stop);
        self.closed.cancelled().await;
    }
}

fn closed() -> io::Error {
    io::Error::other(StoreError::Closed)
}

struct Thread {
    disk: Disk,
    clock: Clock,
    closing: CancellationToken,
}

/// The contents of the next frame.
#[derive(Default)]
struct Group {
    commands: Vec<Command>,
    responders: Vec<Responder>,
    records: Vec<Record>,
    callbacks: Vec<(Callback, OwnedSemaphorePermit)>,
    bytes: usize,
}

impl Thread {
    fn run(mut self, mut receiver: mpsc::UnboundedReceiver<Job>) {
        let (mut jobs, mut pacer) = (Vec::new(), SyncPacer::new(Instant::now()));
        self.disk.checkpoint_if_due();
        while receiver.blocking_recv_many(&mut jobs, MAX_BATCH_COMMANDS) > 0 {
            if let Some(Job::Propose(_)) = jobs.first() {
                let wait = pacer.wait(Instant::now());
                if !wait.is_zero() {
                    std::thread::sleep(wait);
                    jobs.extend(std::iter::from_fn(|| receiver.try_recv().ok()).take(MAX_BATCH_COMMANDS));
                }
                pacer.record_batch(Instant::now(), jobs.len());
            }
            let mut group = Group::default();
            for job in jobs.drain(..) {
                match job {
                    Job::Propose(Proposal { command, responder }) => {
                        group.bytes += responder.bytes();
                        group.commands.push(command);
                        group.responders.push(responder);
                    }
                    Job::Append(records, done, permit) => {
                        group.bytes += permit.num_permits();
                        group.records.extend(records);
                        group.callbacks.push((done, permit));
                    }
                    Job::Run(job) => {
                        self.flush(std::mem::take(&mut group));
                        job(&mut self.disk);
                    }
                    Job::Stop => receiver.close(),
                }
                if group.bytes >= MAX_BATCH_BYTES {
                    self.flush(std::mem::take(&mut group));
                }
            }
            self.flush(group);
            self.disk.checkpoint_if_due();
        }
        self.disk.close();
    }

    fn flush(&mut self, Group { commands, responders, records, callbacks, .. }: Group) {
        if !commands.is_empty() {
            let batch = Batch { at_millis: self.clock.now().as_millisecond(), commands, ..Batch::default() };
            match self.disk.commit(Payload::Batch(Arc::new(batch))).map_err(StoreError::from) {
                Ok(results) => {
                    responders.into_iter().zip(results).for_each(|(responder, result)| responder.send(result));
                }
                Err(error) => {
                    tracing::error!(error = corten_base::chain(&error), "cannot append to the write-ahead log");
                    responders.into_iter().for_each(|responder| responder.send(Err(error.clone())));
                }
            }
        }
        if !records.is_empty() {
            let result = self.append_replicated(records);
            for (done, _permit) in callbacks {
                done(result.as_ref().copied().map_err(|error| io::Error::new(error.kind(), error.to_string())));
            }
        }
    }

    /// Raft cannot take back an entry, so a full disk stalls this member instead of failing it.
    fn append_replicated(&mut self, mut records: Vec<Record>) -> io::Result<()> {
        records.push(Record::Commit(self.disk.committed()));
        loop {
            let result = self.disk.append(&records);
            let must_wait = result.as_ref().is_err_and(log::is_disk_full) && !self.closing.is_cancelled();
            if self.disk.health.is_stalled.swap(must_wait, Ordering::Relaxed) != must_wait && must_wait {
                tracing::error!("the disk of the data directory is full; this member stops until space is freed");
            }
            if !must_wait {
                // After a failure, no later record may be written.
                let failure = result.as_ref().err().map(|error| format!("the write-ahead log failed ({error})"));
                *self.disk.health.failure.lock() = failure;
                return result;
            }
            std::thread::sleep(FULL_DISK_RETRY);
        }
    }
}
