//! Webhook metrics. Names and labels: k8s.io/apiserver/pkg/admission/metrics.

use std::collections::BTreeMap;
use std::time::Duration;

use corten_base::metrics::{Exposition, Histogram, MetricType};
use parking_lot::Mutex;

use crate::admission::AdmissionOperation;

/// Bucket upper bounds of call durations, in seconds.
const BUCKETS: [f64; 8] = [0.005, 0.025, 0.1, 0.5, 1.0, 2.5, 10.0, 25.0];
/// Above this number of duration or rejection series, all are reset: series outlive their webhooks.
const MAX_SERIES: usize = 2048;

/// One finished call.
pub(super) struct Call<'a> {
    pub(super) name: &'a str,
    pub(super) is_mutating: bool,
    pub(super) operation: AdmissionOperation,
    pub(super) result: CallResult,
}

#[derive(Clone, Copy)]
pub(super) enum CallResult {
    Allowed,
    /// With the HTTP status code.
    Denied(u16),
    FailedOpen,
    FailedClosed,
}

/// The labels `name` and `type`.
type WebhookLabels = (String, &'static str);

#[derive(Default)]
pub(super) struct WebhookMetrics(Mutex<Series>);

#[derive(Default)]
struct Series {
    /// By operation, and whether the request was rejected.
    durations: BTreeMap<(WebhookLabels, &'static str, bool), Histogram<{ BUCKETS.len() }>>,
    /// By operation, and status code; 0 for a failed call.
    rejections: BTreeMap<(WebhookLabels, &'static str, u16), u64>,
    failed_open: BTreeMap<WebhookLabels, u64>,
}

impl WebhookMetrics {
    pub(super) fn observe(&self, call: &Call<'_>, duration: Duration) {
        let webhook = (call.name.to_owned(), if call.is_mutating { "admit" } else { "validating" });
        let operation = call.operation.as_str();
        let mut series = self.0.lock();
        if series.durations.len().max(series.rejections.len()) > MAX_SERIES {
            *series = Series::default();
        }
        let rejection = match call.result {
            CallResult::Allowed => None,
            CallResult::Denied(code) => Some(code),
            CallResult::FailedClosed => Some(0),
            CallResult::FailedOpen => {
                *series.failed_open.entry(webhook.clone()).or_default() += 1;
                None
            }
        };
        if let Some(code) = rejection {
            *series.rejections.entry((webhook.clone(), operation, code)).or_default() += 1;
        }
        let durations = series.durations.entry((webhook, operation, rejection.is_some())).or_default();
        durations.observe(&BUCKETS, duration.as_secs_f64());
    }

    pub(super) fn collect(&self, out: &mut Exposition) {
        let series = self.0.lock();
        if series.durations.is_empty() {
            return;
        }
        let help = "Duration of admission webhook calls.";
        out.family("apiserver_admission_webhook_admission_duration_seconds", MetricType::Histogram, help);
        for (((name, phase), operation, rejected), durations) in &series.durations {
            let rejected = if *rejected { "true" } else { "false" };
            let labels = [("name", name.as_str()), ("operation", operation), ("rejected", rejected), ("type", phase)];
            out.histogram(&labels, &BUCKETS, durations);
        }
        let help = "Requests rejected by an admission webhook, or because it failed.";
        out.family("apiserver_admission_webhook_rejection_count", MetricType::Counter, help);
        for (((name, phase), operation, code), count) in &series.rejections {
            let (error, code) = (if *code == 0 { "calling_webhook_error" } else { "no_error" }, code.to_string());
            let labels = [
                ("error_type", error),
                ("name", name),
                ("operation", operation),
                ("rejection_code", &code),
                ("type", phase),
            ];
            out.count(&labels, *count);
        }
        let help = "Failed calls of admission webhooks whose failure policy is Ignore.";
        out.family("apiserver_admission_webhook_fail_open_count", MetricType::Counter, help);
        for ((name, phase), count) in &series.failed_open {
            out.count(&[("name", name), ("type", phase)], *count);
        }
    }
}
