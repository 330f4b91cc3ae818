//! The scheduler's I/O: informers, bindings, evictions, status updates and events.
//!
//! One task owns the core. Informers report which objects changed. API writes run in a bounded number of concurrent
//! tasks while scheduling continues.

mod bind;
mod evict;
mod feed;
mod inbox;
mod status;

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use corten_base::{Clock, Random};
use corten_client::{Client, Informers, Key, Recorder, shrink_if_sparse};
use futures::future::{BoxFuture, FutureExt};
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;

use crate::config::Config;
use crate::core::{Core, Placement, Step, UnschedulablePod};
use crate::metrics::Metrics;
use crate::model::PodInfo;

use feed::Feed;
use status::StatusUpdate;

/// Maximum number of concurrent API writes.
const MAX_WRITES: usize = 128;
/// Scheduling cycles between yields. After a single cycle, tokio would keep the spawned write on this worker thread and
/// leave the others idle.
const CYCLES_PER_YIELD: usize = 16;

/// Schedules until `cancel` fires.
pub fn run(client: Client, informers: Informers, config: Config, cancel: CancellationToken) -> BoxFuture<'static, ()> {
    async move {
        let feed = Feed::new(&informers.until(cancel.clone()));
        let recorders = config
            .profiles
            .iter()
            .map(|profile| (profile.name.clone(), Recorder::new(client.clone(), &profile.name, None)))
            .collect();
        let writer = Arc::new(Writer { client, clock: config.clock, recorders, feed });
        let shell = Shell {
            core: Core::new(config.profiles, config.decisions),
            random: config.random,
            metrics: config.metrics,
            writes: JoinSet::new(),
            volume_waits: 0,
            status_in_flight: HashMap::new(),
            writer,
        };
        cancel.run_until_cancelled(shell.run()).await;
    }
    .boxed()
}

/// State shared by the write tasks.
struct Writer {
    client: Client,
    clock: Clock,
    /// Event recorders by scheduler name.
    recorders: HashMap<String, Arc<Recorder>>,
    feed: Feed,
}

/// The result of a write task.
enum WriteResult {
    Bound(Placement, bool),
    StatusWritten(Key),
    Evicted(Arc<PodInfo>, bool),
}

/// Work that is queued behind a pod's in-flight status update.
#[derive(Default)]
struct PendingWrites {
    status: Option<StatusUpdate>,
    bind: Option<Placement>,
}

struct Shell {
    core: Core,
    random: Random,
    metrics: Metrics,
    writes: JoinSet<WriteResult>,
    /// Number of writes that wait for volumes. They may take minutes and do not count towards the limit.
    volume_waits: usize,
    /// Pods with a status update in flight, and the writes queued behind it to preserve their order.
    status_in_flight: HashMap<Key, PendingWrites>,
    writer: Arc<Writer>,
}

impl Shell {
    async fn run(mut self) {
        self.writer.feed.synced().await;
        loop {
            if (0..CYCLES_PER_YIELD).all(|_| self.schedule_one()) {
                tokio::task::yield_now().await;
                continue;
            }
            let now = self.writer.clock.now();
            let pause = self.core.queue.next_tick().map(|at| Duration::try_from(at.duration_since(now)));
            let pause = pause.map_or(Duration::MAX, Result::unwrap_or_default).max(Duration::from_millis(1));
            let feed = &self.writer.feed;
            tokio::select! {
                () = feed.inbox.changed() => {}
                Some(done) = self.writes.join_next() => self.finish(done),
                () = tokio::time::sleep(pause), if pause < Duration::MAX => {}
            }
        }
    }

    /// Schedules the next pod. Returns false if there is none or the write limit is reached.
    fn schedule_one(&mut self) -> bool {
        self.process_events();
        if self.writes.len() - self.volume_waits >= MAX_WRITES {
            return false;
        }
        let now = self.writer.clock.now();
        let Some(step) = self.core.next(now, self.random.below(usize::MAX)) else { return false };
        let duration = self.writer.clock.since(now);
        self.metrics.observe_algorithm(duration);
        match step {
            Step::Bind(placement) => match self.status_in_flight.get_mut(&placement.pod.key) {
                // An Unschedulable status must not be written after the binding.
                Some(next) => *next = PendingWrites { status: None, bind: Some(placement) },
                None => self.bind(placement),
            },
            Step::Reject(rejected) => {
                self.metrics.observe_attempt(&rejected.scheduler, "unschedulable", duration);
                self.reject(rejected);
            }
        }
        true
    }

    /// Processes finished writes and informer events.
    fn process_events(&mut self) {
        while let Some(done) = self.writes.try_join_next() {
            self.finish(done);
        }
        let writer = Arc::clone(&self.writer);
        for id in writer.feed.inbox.drain() {
            let now = writer.clock.now();
            writer.feed.apply(&mut self.core, &id, now);
            let inbox::Id::Pod(key) = id else { continue };
            if writer.feed.pods.by_key(&key).is_none() {
                self.core.decisions.pod_deleted(&key);
            } else if let Some(update) = writer.gated_status(&self.core, &key) {
                self.enqueue_status(key, update);
            }
        }
    }

    fn bind(&mut self, placement: Placement) {
        self.volume_waits += usize::from(!placement.claims.is_empty());
        let writer = Arc::clone(&self.writer);
        self.writes.spawn(async move {
            let bound = writer.bind(&placement).await;
            WriteResult::Bound(placement, bound)
        });
    }

    fn reject(&mut self, rejected: UnschedulablePod) {
        let writer = Arc::clone(&self.writer);
        let UnschedulablePod { pod, scheduler, message, nomination, victims, displaced } = rejected;
        writer.record_failed_scheduling(&pod.key, &scheduler, &message);
        for other in displaced {
            self.enqueue_status(other.key.clone(), StatusUpdate::clear_nomination());
        }
        self.enqueue_status(pod.key.clone(), StatusUpdate::unschedulable(message, nomination));
        if !victims.is_empty() {
            self.writes.spawn(async move {
                let evicted = writer.evict(&pod, &scheduler, &victims).await;
                WriteResult::Evicted(pod, evicted)
            });
        }
    }

    /// Updates a pod's status, after any update already in flight.
    fn enqueue_status(&mut self, key: Key, update: StatusUpdate) {
        match self.status_in_flight.get_mut(&key) {
            Some(next) => next.status = Some(update.merged_over(next.status.take())),
            None => {
                self.status_in_flight.insert(key.clone(), PendingWrites::default());
                let writer = Arc::clone(&self.writer);
                self.writes.spawn(async move {
                    writer.update_status(&key, &update).await;
                    WriteResult::StatusWritten(key)
                });
            }
        }
    }

    fn finish(&mut self, done: Result<WriteResult, tokio::task::JoinError>) {
        let now = self.writer.clock.now();
        match done {
            Ok(WriteResult::Bound(placement, bound)) => {
                self.volume_waits -= usize::from(!placement.claims.is_empty());
                let (clock, result) = (&self.writer.clock, if bound { "scheduled" } else { "error" });
                self.metrics.observe_attempt(&placement.scheduler, result, clock.since(placement.attempt_at));
                if bound {
                    self.metrics.observe_pod(placement.attempts, clock.since(placement.first_attempt_at));
                }
                let pod = if bound { None } else { self.writer.feed.pod(&placement.pod.key) };
                self.core.finish_binding(&placement, bound, pod, now);
            }
            Ok(WriteResult::StatusWritten(key)) => {
                let next = self.status_in_flight.remove(&key).unwrap_or_default();
                shrink_if_sparse(&mut self.status_in_flight);
                if let Some(placement) = next.bind {
                    self.bind(placement);
                } else if let Some(update) = next.status {
                    self.enqueue_status(key, update);
                }
            }
            Ok(WriteResult::Evicted(pod, all)) => self.core.finish_eviction(&pod, all, now),
            // Propagate the panic: the pod's state would otherwise be unknown.
            Err(error) if error.is_panic() => std::panic::resume_unwind(error.into_panic()),
            Err(_) => {}
        }
    }
}
