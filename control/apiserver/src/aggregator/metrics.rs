//! Metrics of the availability of remote APIServices, as this server's probes find it.
//!
//! Names and labels: k8s.io/kube-aggregator/pkg/controllers/status/metrics.

use corten_base::metrics::Exposition;
use corten_base::metrics::MetricType::{Counter, Gauge};

use super::ApiService;

pub(crate) fn collect(out: &mut Exposition, services: &[ApiService]) {
    let observed: Vec<_> = services.iter().map(|service| (service.remote.name(), service.remote.observed())).collect();
    out.family("aggregator_unavailable_apiservice", Gauge, "1 if the APIService is unavailable, 0 otherwise");
    for (name, observed) in &observed {
        if let Some(condition) = &observed.condition {
            out.count(&[("name", name.as_str())], u64::from(!condition.is_available()));
        }
    }
    out.family("aggregator_unavailable_apiservice_total", Counter, "Number of times an APIService became unavailable");
    for (name, observed) in &observed {
        for (reason, count) in &observed.outages {
            out.count(&[("name", name.as_str()), ("reason", reason)], *count);
        }
    }
}
