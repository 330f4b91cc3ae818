//! Rate-limited work queue and controller workers.

mod metrics;

use std::collections::hash_map::Entry;
use std::collections::{HashMap, HashSet, VecDeque};
use std::fmt::Display;
use std::future::Future;
use std::hash::BuildHasher;
use std::sync::Arc;
use std::time::Duration;

use futures::future::{BoxFuture, FutureExt, TryFutureExt};
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;

use crate::{Key, shrink_if_sparse};
pub use metrics::queue_metrics;
use metrics::{Counters, Registration};

/// Backoff after the first failure; doubles with each further failure, as in client-go.
const BASE_BACKOFF: Duration = Duration::from_millis(5);
/// Cap on a requeue delay: user-supplied times could overflow `Instant`.
const MAX_REQUEUE_DELAY: Duration = Duration::from_secs(30 * 86_400);
/// An empty queue keeps room for this many keys.
const IDLE_CAPACITY: usize = 64;
const MAX_BACKOFF: Duration = Duration::from_secs(1000);
/// Maximum reconciles of one key per [`THROTTLE_PERIOD`], even if they succeed: two controllers that undo each other's
/// changes never fail.
const MAX_RECONCILES_PER_PERIOD: u32 = 25;
const THROTTLE_PERIOD: Duration = Duration::from_millis(100);

/// A work queue of unique keys. A key added while it is being processed is processed again afterwards, never
/// concurrently. Clones share the queue.
#[derive(Clone, Debug, Default)]
pub struct Queue(Arc<Shared>);

#[derive(Debug, Default)]
struct Shared {
    state: Mutex<State>,
    added: Notify,
}

#[derive(Debug, Default)]
struct State {
    waiting: VecDeque<Key>,
    /// When each queued key was added.
    queued: HashMap<Key, Instant>,
    processing: HashSet<Key>,
    failures: HashMap<Key, u32>,
    /// Deadlines and timers of delayed keys.
    delayed: HashMap<Key, (Instant, AbortOnDropHandle<()>)>,
    /// End of the current throttle period, and the reconcile count of each key in it, by hash.
    throttle: Option<(Instant, HashMap<u64, u32>)>,
    counters: Counters,
}

impl Queue {
    /// Adds a key unless it is already queued.
    pub fn add(&self, key: Key) {
        let mut state = self.state();
        let Entry::Vacant(entry) = state.queued.entry(key.clone()) else { return };
        entry.insert(Instant::now());
        state.counters.adds += 1;
        if state.processing.contains(&key) {
            return;
        }
        state.waiting.push_back(key);
        drop(state);
        self.0.added.notify_one();
    }

    /// Adds a key after a delay, unless it is already due sooner; that reconcile then requeues it as needed. A key
    /// therefore has at most one deadline.
    pub fn add_after(&self, key: Key, delay: Duration) {
        if delay.is_zero() {
            return self.add(key);
        }
        // With a longer delay the key is reconciled early and requeued again.
        let at = Instant::now() + delay.min(MAX_REQUEUE_DELAY);
        let mut state = self.state();
        if state.delayed.get(&key).is_some_and(|(sooner, _)| *sooner <= at) {
            return;
        }
        let (queue, due) = (self.clone(), key.clone());
        let timer = tokio::spawn(async move {
            tokio::time::sleep_until(at).await;
            queue.add_now(due);
        });
        state.delayed.insert(key, (at, AbortOnDropHandle::new(timer)));
    }

    /// Adds a key and cancels its deadline, such as when its object is deleted.
    pub fn add_now(&self, key: Key) {
        let mut state = self.state();
        state.delayed.remove(&key);
        shrink_if_sparse(&mut state.delayed);
        drop(state);
        self.add(key);
    }

    fn state(&self) -> parking_lot::MutexGuard<'_, State> {
        self.0.state.lock()
    }

    async fn take(&self) -> Key {
        loop {
            let taken = {
                let mut state = self.state();
                let key = state.waiting.pop_front();
                if let Some(key) = &key {
                    if let Some(added) = state.queued.remove(key) {
                        state.counters.observe_wait(added.elapsed());
                    }
                    state.processing.insert(key.clone());
                }
                let more = !state.waiting.is_empty();
                if key.is_none() {
                    state.waiting.shrink_to(IDLE_CAPACITY);
                    state.queued.shrink_to(IDLE_CAPACITY);
                }
                drop(state);
                // One notification may cover several keys.
                if key.is_some() && more {
                    self.0.added.notify_one();
                }
                key
            };
            match taken {
                Some(key) => return key,
                None => self.0.added.notified().await,
            }
        }
    }

    fn done(&self, key: &Key) {
        let mut state = self.state();
        state.processing.remove(key);
        if state.queued.contains_key(key) {
            state.waiting.push_back(key.clone());
            drop(state);
            self.0.added.notify_one();
        }
    }

    /// Counts a reconcile of a key and returns how long to throttle it.
    fn record_reconcile(&self, key: &Key) -> Duration {
        let (mut state, now) = (self.state(), Instant::now());
        state.throttle.take_if(|(end, _)| *end <= now);
        let (end, counts) = state.throttle.get_or_insert_with(|| (now + THROTTLE_PERIOD, HashMap::new()));
        let count = counts.entry(counts.hasher().hash_one(key)).or_default();
        *count += 1;
        if *count < MAX_RECONCILES_PER_PERIOD { Duration::ZERO } else { *end - now }
    }

    /// Records a failure and returns the backoff.
    fn next_backoff(&self, key: &Key) -> Duration {
        let mut state = self.state();
        let failures = state.failures.entry(key.clone()).or_default();
        let delay = BASE_BACKOFF.saturating_mul(1_u32.checked_shl(*failures).unwrap_or(u32::MAX)).min(MAX_BACKOFF);
        *failures += 1;
        delay
    }

    fn reset_backoff(&self, key: &Key) {
        let failures = &mut self.state().failures;
        failures.remove(key);
        shrink_if_sparse(failures);
    }
}

/// Result of a reconcile: whether to requeue the key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Next {
    /// Wait for the next change.
    Wait,
    /// Requeue after this delay, even without a change.
    RequeueAfter(Duration),
}

/// Reconciles the keys of a queue with `workers` tasks until `cancel` fires. Failures are logged and retried with
/// exponential backoff.
pub async fn run_controller<F, R, E>(
    name: &'static str,
    queue: Queue,
    workers: usize,
    cancel: CancellationToken,
    reconcile: F,
) where
    F: Fn(Key) -> R + Send + Sync + 'static,
    R: Future<Output = Result<Next, E>> + Send + 'static,
    E: Display + Send,
{
    let reconcile = move |key| reconcile(key).map_err(|error| error.to_string()).boxed();
    run_workers(name, queue, workers, cancel, Arc::new(reconcile)).await;
}

/// Reconcile function. An error causes a retry.
type ReconcileFn = dyn Fn(Key) -> BoxFuture<'static, Result<Next, String>> + Send + Sync;

/// Type-erased and boxed, so that it is compiled once and not per controller.
fn run_workers(
    name: &'static str,
    queue: Queue,
    workers: usize,
    cancel: CancellationToken,
    reconcile: Arc<ReconcileFn>,
) -> BoxFuture<'static, ()> {
    Box::pin(async move {
        let _registration = Registration::new(name, &queue);
        let mut tasks = tokio::task::JoinSet::new();
        for _ in 0..workers {
            tasks.spawn(run_worker(name, queue.clone(), cancel.clone(), Arc::clone(&reconcile)));
        }
        while let Some(result) = tasks.join_next().await {
            if let Err(error) = result
                && error.is_panic()
            {
                tracing::error!(controller = name, "a worker panicked");
                std::panic::resume_unwind(error.into_panic());
            }
        }
    })
}

/// Returns how long to throttle a key whose reconcile used `busy` CPU time. Scanning 10,000 pods on every pod change
/// would starve other work; a short pause batches the changes.
fn throttle_delay(busy: Duration) -> Duration {
    // On a shared CPU, even a short reconcile can be preempted for this long.
    const THRESHOLD: Duration = Duration::from_millis(20);
    const MAX_THROTTLE: Duration = Duration::from_secs(2);
    if busy <= THRESHOLD { Duration::ZERO } else { (busy * 3).min(MAX_THROTTLE) }
}

async fn run_worker(name: &'static str, queue: Queue, cancel: CancellationToken, reconcile: Arc<ReconcileFn>) {
    loop {
        let key = tokio::select! {
            () = cancel.cancelled() => return,
            key = queue.take() => key,
        };
        let span = tracing::debug_span!("reconcile", controller = name, %key);
        let (mut working, mut busy) = (reconcile(key.clone()), Duration::ZERO);
        let counted = std::future::poll_fn(|context| {
            let start = Instant::now();
            let result = span.in_scope(|| working.poll_unpin(context));
            busy += start.elapsed();
            result
        });
        let result = tokio::select! {
            () = cancel.cancelled() => return,
            result = counted => result,
        };
        drop(working);
        match throttle_delay(busy).max(queue.record_reconcile(&key)) {
            Duration::ZERO => queue.done(&key),
            delay => {
                let (queue, key) = (queue.clone(), key.clone());
                tokio::spawn(async move {
                    tokio::time::sleep(delay).await;
                    queue.done(&key);
                });
            }
        }
        match result {
            Ok(next) => {
                tracing::debug!(parent: &span, ?busy, "reconciled");
                queue.reset_backoff(&key);
                if let Next::RequeueAfter(delay) = next {
                    queue.add_after(key, delay);
                }
            }
            Err(error) => {
                let delay = queue.next_backoff(&key);
                tracing::debug!(parent: &span, error, ?delay, "reconcile failed; retrying");
                queue.add_after(key, delay);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicU32, Ordering};

    use super::*;

    #[test]
    fn slow_reconciles_are_throttled() {
        for (busy, delay) in [(0, 0), (20, 0), (30, 90), (300, 900), (5000, 2000)] {
            assert_eq!(throttle_delay(Duration::from_millis(busy)), Duration::from_millis(delay), "{busy}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn self_requeuing_key_is_throttled() {
        let (queue, runs) = (Queue::default(), Arc::new(Mutex::new(0)));
        queue.add(Key::default());
        let (again, counted) = (queue.clone(), Arc::clone(&runs));
        let work = move |key| {
            let mut runs = counted.lock();
            *runs += 1;
            assert!(*runs < 10_000, "hot loop");
            again.add(key);
            async { Ok::<_, String>(Next::Wait) }
        };
        let _ = tokio::time::timeout(
            THROTTLE_PERIOD * 5 / 2,
            run_controller("test", queue, 1, CancellationToken::new(), work),
        )
        .await;
        assert_eq!(*runs.lock(), 3 * MAX_RECONCILES_PER_PERIOD);
    }

    #[tokio::test(start_paused = true)]
    async fn huge_delay_is_capped() {
        let queue = Queue::default();
        queue.add_after(Key::new("a", "b"), Duration::MAX);
        let start = Instant::now();
        assert_eq!(queue.take().await, Key::new("a", "b"));
        assert!(start.elapsed() >= MAX_REQUEUE_DELAY);
    }

    #[tokio::test(start_paused = true)]
    async fn key_added_during_processing_runs_again_but_not_concurrently() {
        let (queue, cancel) = (Queue::default(), CancellationToken::new());
        let (runs, inside) = (Arc::new(AtomicU32::new(0)), Arc::new(AtomicU32::new(0)));
        let (counted, entered) = (Arc::clone(&runs), Arc::clone(&inside));
        let work = move |_key| {
            let (runs, inside) = (Arc::clone(&counted), Arc::clone(&entered));
            async move {
                assert_eq!(inside.fetch_add(1, Ordering::SeqCst), 0);
                tokio::time::sleep(Duration::from_millis(10)).await;
                inside.fetch_sub(1, Ordering::SeqCst);
                runs.fetch_add(1, Ordering::SeqCst);
                Ok::<_, String>(Next::Wait)
            }
        };
        tokio::spawn(run_controller("test", queue.clone(), 4, cancel.clone(), work));
        let key = Key::new("a", "b");
        queue.add(key.clone());
        tokio::time::sleep(Duration::from_millis(5)).await;
        (0..3).for_each(|_| queue.add(key.clone()));
        tokio::time::sleep(Duration::from_millis(100)).await;
        assert_eq!(runs.load(Ordering::SeqCst), 2, "added while worked on: once more");
        cancel.cancel();
    }

    #[tokio::test(start_paused = true)]
    async fn only_the_earliest_deadline_of_a_key_applies() {
        let (queue, key) = (Queue::default(), Key::new("a", "b"));
        let start = Instant::now();
        for seconds in [60, 90, 10, 30] {
            queue.add_after(key.clone(), Duration::from_secs(seconds));
        }
        assert_eq!(queue.take().await, key);
        assert_eq!(start.elapsed().as_secs(), 10);
        queue.done(&key);
        let again = tokio::time::timeout(Duration::from_secs(300), queue.take()).await;
        assert!(again.is_err(), "later deadlines are dropped");
    }

    #[tokio::test(start_paused = true)]
    async fn backoff_grows_exponentially() {
        let queue = Queue::default();
        let key = Key::new("a", "b");
        let delays: Vec<u128> = (0..4).map(|_| queue.next_backoff(&key).as_millis()).collect();
        assert_eq!(delays, [5, 10, 20, 40]);
        for _ in 0..30 {
            queue.next_backoff(&key);
        }
        assert_eq!(queue.next_backoff(&key), MAX_BACKOFF);
        queue.reset_backoff(&key);
        assert_eq!(queue.next_backoff(&key).as_millis(), 5);
    }
}
