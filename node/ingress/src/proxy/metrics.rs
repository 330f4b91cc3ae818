//! Request metrics by route and Service. No label comes from a request.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use corten_base::metrics::{Exposition, Histogram, MetricType};
use parking_lot::Mutex;

use super::Shared;

const BUCKETS: [f64; 12] = [0.001, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0];

#[derive(Default)]
pub(super) struct Metrics {
    /// Counts the requests that match no route.
    pub(super) unrouted: Arc<Series>,
    series: Mutex<BTreeMap<[String; 2], Arc<Series>>>,
}

#[derive(Default)]
pub(super) struct Series(Mutex<Counts>);

#[derive(Clone, Default)]
struct Counts {
    by_status: BTreeMap<u16, u64>,
    bytes: u64,
    durations: Histogram<12>,
}

impl Metrics {
    pub(super) fn series(&self, route: &str, service: &str) -> Arc<Series> {
        Arc::clone(self.series.lock().entry([route, service].map(str::to_owned)).or_default())
    }

    /// Drops the series of deleted routes.
    pub(super) fn forget_unused(&self) {
        self.series.lock().retain(|_, series| Arc::strong_count(series) > 1);
    }
}

impl Series {
    pub(super) fn record(&self, status: u16, bytes: u64, duration: Duration) {
        let mut counts = self.0.lock();
        *counts.by_status.entry(status).or_default() += 1;
        counts.bytes += bytes;
        counts.durations.observe(&BUCKETS, duration.as_secs_f64());
    }
}

pub(super) fn render(Shared { metrics, limiter, log, .. }: &Shared) -> String {
    use MetricType::{Counter, Gauge};
    let (series, no_labels, mut out) = (metrics.series.lock(), Default::default(), Exposition::default());
    let all = series.iter().chain([(&no_labels, &metrics.unrouted)]);
    let all = all.map(|([route, service], it)| ([("route", &**route), ("service", &**service)], it.0.lock().clone()));
    let all: Vec<_> = all.filter(|(_, counts)| !counts.durations.is_empty()).collect();
    out.family("corten_ingress_requests_total", Counter, "Completed requests.");
    for ([route, service], counts) in &all {
        for (status, count) in &counts.by_status {
            out.count(&[("code", &status.to_string()), *route, *service], *count);
        }
    }
    out.family("corten_ingress_request_duration_seconds", MetricType::Histogram, "Time until a response has ended.");
    all.iter().for_each(|(labels, counts)| out.histogram(labels, &BUCKETS, &counts.durations));
    out.family("corten_ingress_response_bytes_total", Counter, "Size of response bodies.");
    all.iter().for_each(|(labels, counts)| out.count(labels, counts.bytes));
    let ((taken, refused), dropped) = (limiter.counts(), log.as_ref().map_or(0, |log| log.dropped_lines()));
    for (name, kind, help, value) in [
        ("connections", Gauge, "Open connections and HTTP/2 streams.", taken as u64),
        ("connections_limit", Gauge, "Limit of connections and HTTP/2 streams.", limiter.capacity as u64),
        ("connections_refused_total", Counter, "Connections and HTTP/2 streams refused at the limit.", refused),
        ("access_log_dropped_total", Counter, "Lines lost to a slow or full disk.", dropped),
    ] {
        out.family(&format!("corten_ingress_{name}"), kind, help);
        out.count(&[], value);
    }
    out.finish()
}
