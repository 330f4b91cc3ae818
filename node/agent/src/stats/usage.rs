//! Usage data for `metrics.k8s.io`. The API server fetches it and adds the object metadata.
//!
//! Behaviour and units follow metrics-server.

use corten_base::Timestamp;
use corten_base::duration;
use kube::ResourceExt;
use serde_json::{Value, json};

use super::{MachineStats, PodStats, Rate};
use crate::ports::Usage;

/// Returns the usage fields of a NodeMetrics object.
pub(crate) fn node_metrics(stats: &MachineStats) -> Option<Value> {
    let rate = stats.rate?;
    let mut fields = time_fields(stats.at, rate);
    fields["usage"] = usage(rate, &stats.usage.total);
    Some(fields)
}

/// Returns the usage fields of a PodMetrics object and the pod's UID; `None` if any container's CPU rate is unknown.
pub(crate) fn pod_metrics(stats: &PodStats) -> Option<Value> {
    let containers: Option<Vec<Value>> = stats
        .containers
        .iter()
        .map(|container| Some(json!({"name": container.name, "usage": usage(container.rate?, &container.usage)})))
        .collect();
    let mut fields = time_fields(stats.at, stats.rate()?);
    fields["uid"] = stats.view.pod.uid().into();
    fields["containers"] = containers?.into();
    Some(fields)
}

fn time_fields(at: Timestamp, rate: Rate) -> Value {
    let window = std::time::Duration::from_millis(u64::try_from(rate.window.as_millis()).unwrap_or(u64::MAX));
    json!({"timestamp": api_time(at), "window": duration::to_text(window)})
}

fn usage(rate: Rate, usage: &Usage) -> Value {
    json!({"cpu": format!("{}n", rate.nanocores), "memory": format!("{}Ki", usage.working_set / 1024)})
}

/// Formats a timestamp in whole seconds, as the API does.
pub(super) fn api_time(at: Timestamp) -> String {
    Timestamp::from_second(at.as_second()).unwrap_or(at).to_string()
}
