//! Work queue metrics. Names and buckets: k8s.io/component-base/metrics/prometheus/workqueue.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use corten_base::metrics::{Exposition, Histogram, MetricType};
use parking_lot::Mutex;

use super::Queue;

const BUCKETS: [f64; 10] = [1e-8, 1e-7, 1e-6, 1e-5, 1e-4, 1e-3, 1e-2, 1e-1, 1.0, 10.0];

/// The queues of this process that have workers, by name.
static RUNNING: Mutex<BTreeMap<&'static str, Queue>> = Mutex::new(BTreeMap::new());

/// The counters of a queue, which are updated under its lock.
#[derive(Clone, Debug, Default)]
pub(super) struct Counters {
    pub(super) adds: u64,
    waits: Histogram<{ BUCKETS.len() }>,
}

impl Counters {
    /// Records how long a key was queued.
    pub(super) fn observe_wait(&mut self, wait: Duration) {
        self.waits.observe(&BUCKETS, wait.as_secs_f64());
    }
}

/// Exports the metrics of a queue until dropped.
pub(super) struct Registration(&'static str, Queue);

impl Registration {
    pub(super) fn new(name: &'static str, queue: &Queue) -> Self {
        RUNNING.lock().insert(name, queue.clone());
        Self(name, queue.clone())
    }
}

impl Drop for Registration {
    fn drop(&mut self) {
        let Self(name, queue) = self;
        let mut running = RUNNING.lock();
        // The workers of a new leadership term may have registered already.
        if running.get(name).is_some_and(|registered| Arc::ptr_eq(&registered.0, &queue.0)) {
            running.remove(name);
        }
    }
}

/// Appends the `workqueue_*` metrics of the controllers that run in this process.
pub fn queue_metrics(out: &mut Exposition) {
    let read = |(name, queue): (&&'static str, &Queue)| {
        let state = queue.state();
        ([("name", *name)], state.queued.len(), state.counters.clone())
    };
    let queues: Vec<_> = RUNNING.lock().iter().map(read).collect();
    out.family("workqueue_adds_total", MetricType::Counter, "Number of keys added to a work queue");
    for (labels, _, counters) in &queues {
        out.count(labels, counters.adds);
    }
    out.family("workqueue_depth", MetricType::Gauge, "Number of keys that wait in a work queue");
    for (labels, depth, _) in &queues {
        out.count(labels, *depth);
    }
    out.family("workqueue_queue_duration_seconds", MetricType::Histogram, "Time that a key waited in a work queue");
    for (labels, _, counters) in &queues {
        out.histogram(labels, &BUCKETS, &counters.waits);
    }
}
