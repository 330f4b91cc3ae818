//! API Priority and Fairness metrics. Names: k8s.io/apiserver/pkg/util/flowcontrol/metrics.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;

use corten_base::metrics::Exposition;
use corten_base::metrics::MetricType::{Counter, Gauge, Histogram};

use super::{Flow, Flows, WAIT_BUCKETS};

/// In the order of `RejectReason`.
const REASONS: [&str; 3] = ["concurrency-limit", "queue-full", "time-out"];

pub(crate) fn collect(out: &mut Exposition, flows: &Flows) {
    let flows = flows.list();
    out.family("apiserver_flowcontrol_dispatched_requests_total", Counter, "Number of dispatched requests");
    for flow in &flows {
        out.count(&labels(flow), flow.stats.dispatched.load(Ordering::Relaxed));
    }
    out.family("apiserver_flowcontrol_current_executing_requests", Gauge, "Number of executing requests");
    for flow in &flows {
        out.count(&labels(flow), flow.stats.running.load(Ordering::Relaxed));
    }
    out.family("apiserver_flowcontrol_current_inqueue_requests", Gauge, "Number of queued requests");
    for flow in &flows {
        out.count(&labels(flow), flow.stats.waiting.load(Ordering::Relaxed));
    }
    out.family("apiserver_flowcontrol_rejected_requests_total", Counter, "Number of requests rejected with 429");
    for flow in &flows {
        let [schema, level] = labels(flow);
        let counts = flow.stats.rejected.iter().map(|count| count.load(Ordering::Relaxed));
        for (reason, count) in REASONS.into_iter().zip(counts).filter(|(_, count)| *count > 0) {
            out.count(&[schema, level, ("reason", reason)], count);
        }
    }
    let help = "Time that queued requests waited for a seat";
    out.family("apiserver_flowcontrol_request_wait_duration_seconds", Histogram, help);
    for flow in &flows {
        out.histogram(&labels(flow), &WAIT_BUCKETS, &flow.stats.waits.lock());
    }

    // Several flows share a level, whose load may change in between.
    let mut limited = BTreeMap::new();
    for flow in &flows {
        if let (running, _, Some(seats)) = flow.seats.load() {
            limited.entry(flow.level.as_str()).or_insert((seats, running));
        }
    }
    out.family("apiserver_flowcontrol_nominal_limit_seats", Gauge, "Nominal number of seats of a priority level");
    for (level, (seats, _)) in &limited {
        out.count(&[("priority_level", level)], *seats);
    }
    out.family("apiserver_flowcontrol_current_executing_seats", Gauge, "Number of occupied seats of a priority level");
    for (level, (_, running)) in &limited {
        out.count(&[("priority_level", level)], *running);
    }
}

fn labels(flow: &Flow) -> [(&str, &str); 2] {
    [("flow_schema", &flow.schema), ("priority_level", &flow.level)]
}
