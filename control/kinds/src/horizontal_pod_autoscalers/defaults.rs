//! HorizontalPodAutoscaler defaulting.
//!
//! Source: pkg/apis/autoscaling/v2/defaults.go of Kubernetes v1.36.

use corten_api::api::autoscaling::v2::{
    HPAScalingPolicy, HPAScalingRules, HorizontalPodAutoscaler, MetricSpec, MetricTarget, ResourceMetricSource,
};

/// Default target CPU utilization, in percent of requests.
pub(super) const DEFAULT_CPU_UTILIZATION: i32 = 80;
const DEFAULT_PERIOD_SECONDS: i32 = 15;

pub(super) fn autoscaler(autoscaler: &mut HorizontalPodAutoscaler) {
    let spec = &mut autoscaler.spec;
    spec.min_replicas.get_or_insert(1);
    if spec.metrics.as_ref().is_none_or(Vec::is_empty) {
        spec.metrics = Some(vec![cpu_metric(DEFAULT_CPU_UTILIZATION)]);
    }
    // Scaling rules are defaulted only if `behavior` is set; otherwise the controller applies the same defaults.
    if let Some(behavior) = &mut spec.behavior {
        let policy = |kind: &str, value| HPAScalingPolicy {
            type_: kind.to_owned(),
            value,
            period_seconds: DEFAULT_PERIOD_SECONDS,
        };
        let up = behavior.scale_up.get_or_insert_default();
        up.stabilization_window_seconds.get_or_insert(0);
        default_rules(up, vec![policy("Pods", 4), policy("Percent", 100)]);
        default_rules(behavior.scale_down.get_or_insert_default(), vec![policy("Percent", 100)]);
    }
}

/// Returns a CPU utilization metric, the only one that v1 has a field for.
pub(super) fn cpu_metric(percent: i32) -> MetricSpec {
    let target =
        MetricTarget { type_: "Utilization".to_owned(), average_utilization: Some(percent), ..MetricTarget::default() };
    let resource = Some(ResourceMetricSource { name: "cpu".to_owned(), target });
    MetricSpec { type_: "Resource".to_owned(), resource, ..MetricSpec::default() }
}

fn default_rules(rules: &mut HPAScalingRules, policies: Vec<HPAScalingPolicy>) {
    rules.select_policy.get_or_insert_with(|| "Max".to_owned());
    rules.policies.get_or_insert(policies);
}
