//! Scheduling latencies. Names, labels and buckets: pkg/scheduler/metrics/metrics.go.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use corten_base::metrics::{Exposition, Histogram, MetricType};
use parking_lot::Mutex;

const ATTEMPT_BUCKETS: [f64; 15] = doubling(0.001);
const POD_BUCKETS: [f64; 20] = doubling(0.01);
/// Pods with more attempts share the series `15+`.
const MAX_ATTEMPTS: u32 = 15;

/// The scheduler's metrics. Clones share them.
#[derive(Clone, Default)]
pub struct Metrics(Arc<Mutex<Series>>);

#[derive(Default)]
struct Series {
    algorithm: Histogram<{ ATTEMPT_BUCKETS.len() }>,
    /// By profile and result.
    attempts: BTreeMap<(String, &'static str), Histogram<{ ATTEMPT_BUCKETS.len() }>>,
    /// By number of attempts.
    pods: BTreeMap<u32, Histogram<{ POD_BUCKETS.len() }>>,
}

impl Metrics {
    /// Appends the `scheduler_*` metrics.
    pub fn collect(&self, out: &mut Exposition) {
        let series = self.0.lock();
        out.family("scheduler_scheduling_algorithm_duration_seconds", MetricType::Histogram, "Time to select a node");
        out.histogram(&[], &ATTEMPT_BUCKETS, &series.algorithm);
        let help = "Duration of a scheduling attempt, including the binding";
        out.family("scheduler_scheduling_attempt_duration_seconds", MetricType::Histogram, help);
        for ((profile, result), seconds) in &series.attempts {
            out.histogram(&[("profile", profile), ("result", result)], &ATTEMPT_BUCKETS, seconds);
        }
        let help = "Time from a pod's first scheduling attempt to its binding";
        out.family("scheduler_pod_scheduling_sli_duration_seconds", MetricType::Histogram, help);
        for (attempts, seconds) in &series.pods {
            let label = format!("{attempts}{}", if *attempts == MAX_ATTEMPTS { "+" } else { "" });
            out.histogram(&[("attempts", &label)], &POD_BUCKETS, seconds);
        }
    }

    pub(crate) fn observe_algorithm(&self, duration: Duration) {
        self.0.lock().algorithm.observe(&ATTEMPT_BUCKETS, duration.as_secs_f64());
    }

    /// Records an attempt whose `result` is `scheduled`, `unschedulable` or `error`.
    pub(crate) fn observe_attempt(&self, profile: &str, result: &'static str, duration: Duration) {
        let key = (profile.to_owned(), result);
        self.0.lock().attempts.entry(key).or_default().observe(&ATTEMPT_BUCKETS, duration.as_secs_f64());
    }

    pub(crate) fn observe_pod(&self, attempts: u32, duration: Duration) {
        self.0.lock().pods.entry(attempts.min(MAX_ATTEMPTS)).or_default().observe(&POD_BUCKETS, duration.as_secs_f64());
    }
}

const fn doubling<const N: usize>(first: f64) -> [f64; N] {
    let (mut bounds, mut index) = ([first; N], 1);
    while index < N {
        bounds[index] = bounds[index - 1] * 2.0;
        index += 1;
    }
    bounds
}
