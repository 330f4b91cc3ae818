//! Collects the request, storage and process metrics for a scrape.

use std::sync::atomic::Ordering;

use corten_base::metrics::MetricType::{Counter, Gauge, Histogram};
use corten_base::metrics::{Exposition, process_metrics};

use super::{DURATION_BUCKETS, Labels, Metrics, SIZE_BUCKETS, SLI_BUCKETS, Series};
use crate::storage::{self, Storage};
use crate::version::{self, KUBERNETES_VERSION};

pub(crate) fn collect(out: &mut Exposition, metrics: &Metrics, storage: &Storage) {
    metrics.retain_served(&storage.kinds());
    let mut series: Vec<(Labels, Series)> = metrics.series.lock().clone().into_iter().collect();
    series.sort_by(|(left, _), (right, _)| left.cmp(right));
    requests(out, &series);

    out.family("apiserver_current_inflight_requests", Gauge, "Number of requests in flight");
    for (kind, number) in [("mutating", &metrics.mutating), ("readOnly", &metrics.reading)] {
        out.count(&[("request_kind", kind)], number.load(Ordering::Relaxed).max(0));
    }
    out.family("apiserver_watch_events_total", Counter, "Number of watch events sent");
    let mut events: Vec<_> = metrics
        .watch_events
        .lock()
        .iter()
        .map(|(names, count)| (names.clone(), count.load(Ordering::Relaxed)))
        .collect();
    events.sort_unstable();
    for (resource, count) in events {
        let [group, version, resource] = resource.parts();
        out.count(&[("group", group), ("resource", resource), ("version", version)], count);
    }
    objects(out, storage);
    out.family("kubernetes_build_info", Gauge, "The version that is served");
    let platform = version::platform();
    out.count(&[("git_version", KUBERNETES_VERSION), ("major", "1"), ("minor", "36"), ("platform", &platform)], 1);
    metrics.sources.lock().iter().for_each(|source| source(out));
    process_metrics(out);
}

fn requests(out: &mut Exposition, series: &[(Labels, Series)]) {
    let completed = || series.iter().filter(|(_, series)| !series.seconds.is_empty());
    out.family("apiserver_request_total", Counter, "Number of requests by verb, resource and response code");
    for (labels, series) in completed() {
        for (code, count) in &series.codes {
            out.count(&[&[("code", code.to_string().as_str()), dry_run(labels)], &common(labels)[..]].concat(), *count);
        }
    }
    let help = "Time from the request headers to the end of the response";
    out.family("apiserver_request_duration_seconds", Histogram, help);
    for (labels, series) in completed() {
        out.histogram(&[&[dry_run(labels)], &common(labels)[..]].concat(), &DURATION_BUCKETS, &series.seconds);
    }
    out.family("apiserver_request_sli_duration_seconds", Histogram, "Request duration without webhooks and queueing");
    for (labels, series) in series.iter().filter(|(_, series)| !series.sli_seconds.is_empty()) {
        out.histogram(&common(labels), &SLI_BUCKETS, &series.sli_seconds);
    }
    out.family("apiserver_request_terminations_total", Counter, "Number of requests ended by flow control or timeout");
    for (labels, series) in series {
        for (code, count) in &series.terminations {
            out.count(&[&[("code", code.to_string().as_str())], &common(labels)[..]].concat(), *count);
        }
    }
    out.family("apiserver_response_sizes", Histogram, "Size in bytes of non-streaming responses");
    for (labels, series) in series.iter().filter(|(_, series)| !series.bytes.is_empty()) {
        out.histogram(&common(labels), &SIZE_BUCKETS, &series.bytes);
    }
    out.family("apiserver_longrunning_requests", Gauge, "Number of open watches and streams");
    for (labels, series) in series.iter().filter(|(labels, _)| labels.is_long_running()) {
        out.count(&common(labels), series.running);
    }
}

fn common(labels: &Labels) -> [(&'static str, &str); 7] {
    let [group, version, resource] = labels.resource.parts();
    [
        ("component", "apiserver"),
        ("group", group),
        ("resource", resource),
        ("scope", labels.scope),
        ("subresource", labels.subresource),
        ("verb", labels.verb),
        ("version", version),
    ]
}

fn dry_run(labels: &Labels) -> (&'static str, &'static str) {
    ("dry_run", if labels.dry_run { "All" } else { "" })
}

/// Counts stored objects at scrape time, so that writes pay nothing.
fn objects(out: &mut Exposition, storage: &Storage) {
    out.family("apiserver_storage_objects", Gauge, "Stored objects, by kind");
    let snapshot = storage.snapshot();
    for kind in storage.kinds().stored() {
        let count = snapshot.prefix(&storage::prefix(kind.storage(), None)).count();
        out.count(&[("resource", &kind.names().qualified_resource())], count);
    }
}
