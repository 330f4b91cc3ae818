//! Probe result counters for `/metrics/probes`.
//!
//! Names and labels: pkg/kubelet/prober/prober_manager.go of Kubernetes v1.36.

use std::collections::BTreeMap;

use corten_api::api::core::v1::Pod;
use corten_base::metrics::{Exposition, MetricType};
use parking_lot::Mutex;

use super::ProbeKind;
use super::result::ProbeResult;

/// Series key: pod UID, container, probe type, namespace and pod name.
type Series = (String, String, &'static str, String, String);

/// Counts of successful, failed and unknown results per probe.
#[derive(Default)]
pub(crate) struct ProbeMetrics(Mutex<BTreeMap<Series, [u64; 3]>>);

impl ProbeMetrics {
    /// Counts a result.
    pub(super) fn record(&self, pod: &Pod, container: &str, kind: ProbeKind, probe_result: &ProbeResult) {
        let text = |field: &Option<String>| field.clone().unwrap_or_default();
        let metadata = &pod.metadata;
        let series =
            (text(&metadata.uid), container.to_owned(), kind.name(), text(&metadata.namespace), text(&metadata.name));
        let result = match probe_result {
            ProbeResult::Healthy | ProbeResult::Warning(_) => 0,
            ProbeResult::Unhealthy(_) => 1,
            ProbeResult::Unknown(_) => 2,
        };
        self.0.lock().entry(series).or_default()[result] += 1;
    }

    /// Drops the counters of removed pods.
    pub(crate) fn retain(&self, pod_exists: impl Fn(&str) -> bool) {
        self.0.lock().retain(|(uid, ..), _| pod_exists(uid));
    }

    /// Renders the counters in Prometheus text format.
    pub(crate) fn exposition(&self) -> String {
        let counts = self.0.lock();
        let mut out = Exposition::default();
        out.family("prober_probe_total", MetricType::Counter, "Results of a container's probes");
        for ((uid, container, kind, namespace, pod), results) in &*counts {
            for (result, count) in ["successful", "failed", "unknown"].into_iter().zip(results) {
                let labels = [
                    ("container", container.as_str()),
                    ("namespace", namespace),
                    ("pod", pod),
                    ("pod_uid", uid),
                    ("probe_type", kind),
                    ("result", result),
                ];
                if *count > 0 {
                    out.count(&labels, *count);
                }
            }
        }
        out.finish()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn counters_of_removed_pods_are_dropped() {
        let counts = ProbeMetrics::default();
        let pod = |uid: &str| {
            crate::testing::pod(serde_json::json!({"metadata": {"name": "p", "namespace": "n", "uid": uid}}))
        };
        counts.record(&pod("u"), "c", ProbeKind::Liveness, &ProbeResult::Healthy);
        counts.record(&pod("u"), "c", ProbeKind::Liveness, &ProbeResult::Healthy);
        counts.record(&pod("gone"), "c", ProbeKind::Liveness, &ProbeResult::Healthy);
        counts.retain(|uid| uid == "u");
        let text = counts.exposition();
        let labels = r#"container="c",namespace="n",pod="p",pod_uid="u",probe_type="Liveness",result="successful""#;
        assert_eq!(text.lines().nth(2), Some(format!("prober_probe_total{{{labels}}} 2").as_str()));
        assert_eq!(text.lines().count(), 3);
    }
}
