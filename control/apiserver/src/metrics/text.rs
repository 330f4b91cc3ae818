//! The Prometheus text format, version 0.0.4.

use std::fmt::Write;
use std::sync::atomic::Ordering;

use corten_kinds::KINDS;

use super::{DURATION_BUCKETS, Histogram, Labels, Metrics, SIZE_BUCKETS, Series};
use crate::storage::{self, Storage};
use crate::version::{self, KUBERNETES_VERSION};

/// Renders all metrics.
pub(crate) fn write(metrics: &Metrics, storage: &Storage) -> String {
    let series = metrics.series.lock().clone();
    let mut series: Vec<(Labels, Series)> = series.into_iter().collect();
    series.sort_by_key(|(labels, _)| *labels);
    let mut out = String::with_capacity(64 << 10);
    requests(&mut out, &series);

    write_header(&mut out, "apiserver_current_inflight_requests", "gauge", "Number of requests in flight");
    for (kind, number) in [("mutating", &metrics.mutating), ("readOnly", &metrics.reading)] {
        let number = number.load(Ordering::Relaxed).max(0);
        let _ = writeln!(out, "apiserver_current_inflight_requests{{request_kind=\"{kind}\"}} {number}");
    }
    write_header(&mut out, "apiserver_watch_events_total", "counter", "Number of watch events sent");
    let events = metrics.watch_events.lock();
    let mut events: Vec<_> = events.iter().map(|(names, count)| (*names, count.load(Ordering::Relaxed))).collect();
    events.sort_unstable();
    for ((group, version, resource), count) in events {
        let labels = format!("group=\"{group}\",resource=\"{resource}\",version=\"{version}\"");
        let _ = writeln!(out, "apiserver_watch_events_total{{{labels}}} {count}");
    }
    objects(&mut out, storage);
    write_header(&mut out, "kubernetes_build_info", "gauge", "The version that is served");
    let _ = writeln!(
        out,
        "kubernetes_build_info{{git_version=\"{KUBERNETES_VERSION}\",major=\"1\",minor=\"36\",platform=\"{}\"}} 1",
        version::platform()
    );
    corten_base::process_metrics(&mut out);
    out
}

pub(crate) fn write_header(out: &mut String, name: &str, kind: &str, help: &str) {
    let _ = writeln!(out, "# HELP {name} {help}\n# TYPE {name} {kind}");
}

fn requests(out: &mut String, series: &[(Labels, Series)]) {
    let completed = || series.iter().filter(|(_, series)| series.seconds.count > 0);
    write_header(out, "apiserver_request_total", "counter", "Number of requests by verb, resource and response code");
    for (labels, series) in completed() {
        for (code, count) in &series.codes {
            let (labels, dry_run) = (common(labels), dry_run(labels));
            let _ = writeln!(out, "apiserver_request_total{{code=\"{code}\",{dry_run},{labels}}} {count}");
        }
    }
    let name = "apiserver_request_duration_seconds";
    write_header(out, name, "histogram", "Time from the request headers to the end of the response");
    for (labels, series) in completed() {
        let labels = format!("{},{}", dry_run(labels), common(labels));
        histogram(out, name, &labels, &DURATION_BUCKETS, &series.seconds);
    }
    let name = "apiserver_response_sizes";
    write_header(out, name, "histogram", "Size in bytes of non-streaming responses");
    for (labels, series) in series.iter().filter(|(_, series)| series.bytes.count > 0) {
        histogram(out, name, &common(labels), &SIZE_BUCKETS, &series.bytes);
    }
    let name = "apiserver_longrunning_requests";
    write_header(out, name, "gauge", "Number of open watches and streams");
    for (labels, series) in series.iter().filter(|(labels, _)| labels.is_long_running()) {
        let _ = writeln!(out, "{name}{{{}}} {}", common(labels), series.running);
    }
}

fn common(labels: &Labels) -> String {
    let Labels { verb, group, version, resource, subresource, scope, .. } = labels;
    format!(
        "component=\"apiserver\",group=\"{group}\",resource=\"{resource}\",scope=\"{scope}\",subresource=\"{subresource}\",verb=\"{verb}\",version=\"{version}\""
    )
}

fn dry_run(labels: &Labels) -> &'static str {
    if labels.dry_run { "dry_run=\"All\"" } else { "dry_run=\"\"" }
}

pub(crate) fn histogram<const N: usize>(
    out: &mut String,
    name: &str,
    labels: &str,
    bounds: &[f64; N],
    of: &Histogram<N>,
) {
    let mut sum = 0;
    for (bound, count) in bounds.iter().zip(of.buckets) {
        sum += count;
        let _ = writeln!(out, "{name}_bucket{{{labels},le=\"{bound}\"}} {sum}");
    }
    let _ = writeln!(out, "{name}_bucket{{{labels},le=\"+Inf\"}} {}", of.count);
    let _ = writeln!(out, "{name}_sum{{{labels}}} {}", of.sum);
    let _ = writeln!(out, "{name}_count{{{labels}}} {}", of.count);
}

/// Counts stored objects at scrape time, so that writes pay nothing.
fn objects(out: &mut String, storage: &Storage) {
    write_header(out, "apiserver_storage_objects", "gauge", "Stored objects, by kind");
    let snapshot = storage.snapshot();
    for kind in KINDS.iter().filter(|kind| !kind.is_virtual() && !kind.is_view()) {
        let resource = kind.names().qualified_resource();
        let count = snapshot.prefix(&storage::prefix(kind.storage(), None)).count();
        let _ = writeln!(out, "apiserver_storage_objects{{resource=\"{resource}\"}} {count}");
    }
}
