//! Counters and histograms of the agent's own work, for `/metrics`.
//!
//! Names, labels and buckets: pkg/kubelet/metrics/metrics.go.

mod lifecycle;
mod runtime;

use std::collections::BTreeMap;
use std::time::Duration;

use corten_base::metrics::{Exposition, Histogram, MetricType};
use parking_lot::Mutex;

use lifecycle::Lifecycle;
pub(crate) use runtime::InstrumentedRuntime;

const OPERATION_BUCKETS: [f64; 14] = {
    let (mut bounds, mut index) = ([0.005; 14], 1);
    while index < bounds.len() {
        bounds[index] = bounds[index - 1] * 2.5;
        index += 1;
    }
    bounds
};
const SYNC_BUCKETS: [f64; 11] = [0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0];
const START_BUCKETS: [f64; 25] = [
    0.5, 1.0, 2.0, 3.0, 4.0, 5.0, 6.0, 8.0, 10.0, 20.0, 30.0, 45.0, 60.0, 120.0, 180.0, 240.0, 300.0, 360.0, 480.0,
    600.0, 900.0, 1200.0, 1800.0, 2700.0, 3600.0,
];

/// The metrics of one agent.
#[derive(Default)]
pub(crate) struct Metrics(Mutex<Series>);

#[derive(Default)]
struct Series {
    operations: BTreeMap<&'static str, Operation>,
    syncs: BTreeMap<&'static str, Histogram<{ SYNC_BUCKETS.len() }>>,
    starts: Histogram<{ START_BUCKETS.len() }>,
    evictions: BTreeMap<&'static str, u64>,
    lifecycle: Lifecycle,
    disk: Option<DiskForecast>,
}

/// The forecast for the disk of the data directory.
#[derive(Clone, Copy)]
pub(crate) struct DiskForecast {
    /// Free bytes above the eviction threshold.
    pub(crate) headroom: u64,
    /// Sustained growth in bytes per second.
    pub(crate) growth: f64,
}

impl DiskForecast {
    pub(crate) fn seconds_left(self) -> Option<f64> {
        (self.growth > 0.0).then(|| self.headroom as f64 / self.growth)
    }

    fn collect(self, out: &mut Exposition) {
        for (name, help, value) in [
            ("headroom_bytes", "Free space above the eviction threshold", Some(self.headroom as f64)),
            ("growth_bytes_per_second", "Sustained growth of the used space", Some(self.growth)),
            ("eviction_forecast_seconds", "Time until growth reaches the eviction threshold", self.seconds_left()),
        ] {
            let Some(value) = value else { continue };
            out.family(&format!("corten_disk_{name}"), MetricType::Gauge, help);
            out.sample(&[], value, None);
        }
    }
}

#[derive(Default)]
struct Operation {
    calls: u64,
    errors: u64,
    seconds: Histogram<{ OPERATION_BUCKETS.len() }>,
}

impl Metrics {
    /// Records a pass of a pod worker: `create`, `sync` or `kill`.
    pub(crate) fn observe_sync(&self, operation: &'static str, duration: Duration) {
        self.0.lock().syncs.entry(operation).or_default().observe(&SYNC_BUCKETS, duration.as_secs_f64());
    }

    /// Records the time from first seeing a pod to its running.
    pub(crate) fn observe_pod_start(&self, duration: Duration) {
        self.0.lock().starts.observe(&START_BUCKETS, duration.as_secs_f64());
    }

    pub(crate) fn count_eviction(&self, signal: &'static str) {
        *self.0.lock().evictions.entry(signal).or_default() += 1;
    }

    pub(crate) fn set_disk_forecast(&self, forecast: DiskForecast) {
        self.0.lock().disk = Some(forecast);
    }

    /// Awaits a runtime operation, and records it.
    async fn measure<T, E>(&self, name: &'static str, call: impl Future<Output = Result<T, E>>) -> Result<T, E> {
        let began = tokio::time::Instant::now();
        let result = call.await;
        let mut series = self.0.lock();
        let operation = series.operations.entry(name).or_default();
        operation.calls += 1;
        operation.errors += u64::from(result.is_err());
        operation.seconds.observe(&OPERATION_BUCKETS, began.elapsed().as_secs_f64());
        result
    }

    pub(crate) fn collect(&self, out: &mut Exposition) {
        let series = self.0.lock();
        let operations = || series.operations.iter().map(|(name, operation)| ([("operation_type", *name)], operation));
        out.family("kubelet_runtime_operations_total", MetricType::Counter, "Number of runtime operations");
        operations().for_each(|(labels, operation)| out.count(&labels, operation.calls));
        out.family("kubelet_runtime_operations_errors_total", MetricType::Counter, "Number of failed operations");
        operations().for_each(|(labels, operation)| out.count(&labels, operation.errors));
        out.family("kubelet_runtime_operations_duration_seconds", MetricType::Histogram, "Duration of an operation");
        operations().for_each(|(labels, operation)| out.histogram(&labels, &OPERATION_BUCKETS, &operation.seconds));
        out.family("kubelet_pod_worker_duration_seconds", MetricType::Histogram, "Duration of syncing one pod");
        for (operation, seconds) in &series.syncs {
            out.histogram(&[("operation_type", operation)], &SYNC_BUCKETS, seconds);
        }
        out.family("kubelet_pod_start_duration_seconds", MetricType::Histogram, "Time from seeing a pod to running it");
        out.histogram(&[], &START_BUCKETS, &series.starts);
        out.family("kubelet_evictions", MetricType::Counter, "Number of pod evictions by signal");
        for (signal, count) in &series.evictions {
            out.count(&[("eviction_signal", signal)], *count);
        }
        series.lifecycle.collect(out);
        if let Some(disk) = series.disk {
            disk.collect(out);
        }
    }
}
