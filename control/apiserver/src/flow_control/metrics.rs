//! API Priority and Fairness metrics. Names: k8s.io/apiserver/pkg/util/flowcontrol/metrics.

use std::collections::BTreeMap;
use std::fmt::Write;
use std::sync::atomic::Ordering;

use super::{Flow, Flows, WAIT_BUCKETS};
use crate::metrics::text::{histogram, write_header};

/// In the order of `RejectReason`.
const REASONS: [&str; 3] = ["concurrency-limit", "queue-full", "time-out"];

pub(crate) fn write(out: &mut String, flows: &Flows) {
    let flows = flows.list();
    let labels = |flow: &Flow| format!("flow_schema=\"{}\",priority_level=\"{}\"", flow.schema, flow.level);
    let mut each = |name: &str, kind: &str, help: &str, number: fn(&Flow) -> i128| {
        write_header(out, name, kind, help);
        for flow in &flows {
            let _ = writeln!(out, "{name}{{{}}} {}", labels(flow), number(flow));
        }
    };
    each("apiserver_flowcontrol_dispatched_requests_total", "counter", "Number of dispatched requests", |flow| {
        flow.stats.dispatched.load(Ordering::Relaxed).into()
    });
    each("apiserver_flowcontrol_current_executing_requests", "gauge", "Number of executing requests", |flow| {
        flow.stats.running.load(Ordering::Relaxed).into()
    });
    each("apiserver_flowcontrol_current_inqueue_requests", "gauge", "Number of queued requests", |flow| {
        flow.stats.waiting.load(Ordering::Relaxed).into()
    });
    let name = "apiserver_flowcontrol_rejected_requests_total";
    write_header(out, name, "counter", "Number of requests rejected with 429");
    for flow in &flows {
        for (reason, count) in REASONS.iter().zip(&flow.stats.rejected) {
            let count = count.load(Ordering::Relaxed);
            if count > 0 {
                let _ = writeln!(out, "{name}{{{},reason=\"{reason}\"}} {count}", labels(flow));
            }
        }
    }
    let name = "apiserver_flowcontrol_request_wait_duration_seconds";
    write_header(out, name, "histogram", "Time that queued requests waited for a seat");
    for flow in &flows {
        let waits = flow.stats.waits.lock().clone();
        histogram(out, name, &labels(flow), &WAIT_BUCKETS, &waits);
    }
    // Several flows share a level, whose load may change in between.
    let mut limited = BTreeMap::new();
    for flow in &flows {
        if let (running, _, Some(seats)) = flow.level_load() {
            limited.entry(flow.level.as_str()).or_insert((seats, running));
        }
    }
    for (name, help) in [
        ("apiserver_flowcontrol_nominal_limit_seats", "Nominal number of seats of a priority level"),
        ("apiserver_flowcontrol_current_executing_seats", "Number of occupied seats of a priority level"),
    ] {
        write_header(out, name, "gauge", help);
        for (level, (seats, running)) in &limited {
            let number = if name.contains("nominal") { seats } else { running };
            let _ = writeln!(out, "{name}{{priority_level=\"{level}\"}} {number}");
        }
    }
}
