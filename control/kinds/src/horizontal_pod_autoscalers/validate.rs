//! HorizontalPodAutoscaler validation.
//!
//! Wording and order: pkg/apis/autoscaling/validation of Kubernetes v1.36.

use corten_api::api::autoscaling::v2::{
    CrossVersionObjectReference, HPAScalingPolicy, HPAScalingRules, HorizontalPodAutoscaler,
};
use corten_api::field::FieldErrors;

use super::metrics;
use crate::meta::segment_problems;
use crate::{counts, quantities, text};

const MAX_PERIOD_SECONDS: i32 = 1800;
const MAX_STABILIZATION_WINDOW_SECONDS: i32 = 3600;

pub(super) fn autoscaler(new: &HorizontalPodAutoscaler, old: Option<&HorizontalPodAutoscaler>, errs: &mut FieldErrors) {
    let spec = &new.spec;
    let before = old.and_then(|old| old.spec.min_replicas);
    let lower_bound = if before == Some(0) { 0 } else { 1 };
    let (min, max) = (spec.min_replicas, spec.max_replicas);
    if let Some(min) = min.filter(|min| *min < lower_bound) {
        errs.invalid("spec.minReplicas", min, format!("must be greater than or equal to {lower_bound}"));
    }
    if max == 0 {
        errs.required("spec.maxReplicas", "must be set and greater than 0");
    } else if max < 0 {
        errs.invalid("spec.maxReplicas", max, "must be greater than or equal to 1");
    }
    if min.is_some_and(|min| max < min) {
        errs.invalid("spec.maxReplicas", max, "must be greater than or equal to `minReplicas`");
    }
    validate_reference(&spec.scale_target_ref, "spec.scaleTargetRef", errs);
    // The core group has no other kind that can be scaled.
    let version = spec.scale_target_ref.api_version.as_deref().unwrap_or_default();
    let has_group = version.split_once('/').is_some_and(|(group, _)| !group.is_empty());
    if !has_group && spec.scale_target_ref.kind != "ReplicationController" {
        errs.invalid("spec.scaleTargetRef.apiVersion", version, "apiVersion must specify API group");
    }
    let all = spec.metrics.as_deref().unwrap_or_default();
    for (index, metric) in all.iter().enumerate() {
        metrics::validate(metric, &format!("spec.metrics[{index}]"), errs);
    }
    if min == Some(0) && !all.iter().any(|metric| ["Object", "External"].contains(&metric.type_.as_str())) {
        let why = "must specify at least one Object or External metric to support scaling to zero replicas";
        errs.forbidden("spec.metrics", why);
    }
    if let Some(behavior) = &spec.behavior {
        for (field, rules) in [("scaleUp", &behavior.scale_up), ("scaleDown", &behavior.scale_down)] {
            if let Some(rules) = rules {
                validate_rules(rules, &format!("spec.behavior.{field}"), errs);
            }
        }
    }
}

pub(super) fn status(new: &HorizontalPodAutoscaler, errs: &mut FieldErrors) {
    let status = new.status.clone().unwrap_or_default();
    counts::not_negative(status.current_replicas, "status.currentReplicas", errs);
    counts::not_negative(Some(status.desired_replicas), "status.desiredReplicas", errs);
}

pub(super) fn validate_reference(to: &CrossVersionObjectReference, path: &str, errs: &mut FieldErrors) {
    validate_segment(&to.kind, &format!("{path}.kind"), "", errs);
    validate_segment(&to.name, &format!("{path}.name"), "", errs);
    if let Some(version) = to.api_version.as_deref().filter(|version| version.matches('/').count() > 1) {
        errs.invalid(format!("{path}.apiVersion"), version, format!("unexpected GroupVersion string: {version}"));
    }
}

/// Validates a required path segment name.
pub(super) fn validate_segment(text: &str, path: &str, missing: &str, errs: &mut FieldErrors) {
    if text.is_empty() { errs.required(path, missing) } else { text::report(segment_problems(text), text, path, errs) }
}

fn validate_rules(rules: &HPAScalingRules, path: &str, errs: &mut FieldErrors) {
    let window_path = format!("{path}.stabilizationWindowSeconds");
    match rules.stabilization_window_seconds {
        Some(window) if window < 0 => errs.invalid(window_path, window, "must be greater than or equal to zero"),
        Some(window) if window > MAX_STABILIZATION_WINDOW_SECONDS => {
            errs.invalid(
                window_path,
                window,
                format!("must be less than or equal to {MAX_STABILIZATION_WINDOW_SECONDS}"),
            );
        }
        _ => {}
    }
    let policies = ["Disabled", "Max", "Min"];
    text::one_of(rules.select_policy.as_deref(), &policies, format_args!("{path}.selectPolicy"), errs);
    let all = rules.policies.as_deref().unwrap_or_default();
    if all.is_empty() {
        errs.required(format!("{path}.policies"), "must specify at least one Policy");
    }
    for (index, policy) in all.iter().enumerate() {
        validate_policy(policy, &format!("{path}.policies[{index}]"), errs);
    }
    if let Some(tolerance) = &rules.tolerance
        && quantities::parse_or_zero(tolerance).is_negative()
    {
        errs.invalid(format!("{path}.tolerance"), &tolerance.0, "must be greater than or equal to 0");
    }
}

fn validate_policy(policy: &HPAScalingPolicy, path: &str, errs: &mut FieldErrors) {
    let kinds = ["Percent", "Pods"];
    text::one_of(Some(&policy.type_), &kinds, format_args!("{path}.type"), errs);
    if policy.value <= 0 {
        errs.invalid(format!("{path}.value"), policy.value, "must be greater than zero");
    }
    let path = format!("{path}.periodSeconds");
    if policy.period_seconds <= 0 {
        errs.invalid(path, policy.period_seconds, "must be greater than zero");
    } else if policy.period_seconds > MAX_PERIOD_SECONDS {
        errs.invalid(path, policy.period_seconds, format!("must be less than or equal to {MAX_PERIOD_SECONDS}"));
    }
}
