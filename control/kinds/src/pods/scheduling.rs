//! Validation of affinity, topology spread constraints and tolerations.
//!
//! Wording: pkg/apis/core/validation of Kubernetes v1.36.

use corten_api::api::core::v1::{
    Affinity, PodAffinityTerm, PodSpec, Toleration, TopologySpreadConstraint, WeightedPodAffinityTerm,
};
use corten_api::field::FieldErrors;

use crate::{selectors, text};

const POSITIVE: &str = "must be greater than zero";
const NO_SELECTOR: &str = "must not be specified when labelSelector is not set";

pub(super) fn validate(spec: &PodSpec, path: &str, errs: &mut FieldErrors) {
    if let Some(affinity) = &spec.affinity {
        self::validate_affinity(affinity, &format!("{path}.affinity"), errs);
    }
    let constraints = spec.topology_spread_constraints.as_deref().unwrap_or_default();
    validate_topology_spread(constraints, &format!("{path}.topologySpreadConstraints"), errs);
    for (index, toleration) in spec.tolerations.iter().flatten().enumerate() {
        self::validate_toleration(toleration, &format!("{path}.tolerations[{index}]"), errs);
    }
}

fn validate_affinity(affinity: &Affinity, path: &str, errs: &mut FieldErrors) {
    const REQUIRED: &str = "requiredDuringSchedulingIgnoredDuringExecution";
    const PREFERRED: &str = "preferredDuringSchedulingIgnoredDuringExecution";
    if let Some(nodes) = &affinity.node_affinity {
        if let Some(selector) = &nodes.required_during_scheduling_ignored_during_execution {
            selectors::validate_node_selector(selector, &format!("{path}.nodeAffinity.{REQUIRED}"), errs);
        }
        let preferred = nodes.preferred_during_scheduling_ignored_during_execution.iter().flatten();
        for (index, term) in preferred.enumerate() {
            let path = format!("{path}.nodeAffinity.{PREFERRED}[{index}]");
            validate_weight(term.weight, &path, errs);
            selectors::validate_node_selector_term(&term.preference, &format!("{path}.preference"), errs);
        }
    }
    let mut validate_pod_terms =
        |field: &str, required: Option<&Vec<PodAffinityTerm>>, preferred: Option<&Vec<WeightedPodAffinityTerm>>| {
            for (index, term) in required.into_iter().flatten().enumerate() {
                validate_pod_affinity_term(term, &format!("{path}.{field}.{REQUIRED}[{index}]"), errs);
            }
            for (index, term) in preferred.into_iter().flatten().enumerate() {
                let path = format!("{path}.{field}.{PREFERRED}[{index}]");
                validate_weight(term.weight, &path, errs);
                validate_pod_affinity_term(&term.pod_affinity_term, &format!("{path}.podAffinityTerm"), errs);
            }
        };
    if let Some(pod_affinity) = &affinity.pod_affinity {
        let required = pod_affinity.required_during_scheduling_ignored_during_execution.as_ref();
        validate_pod_terms(
            "podAffinity",
            required,
            pod_affinity.preferred_during_scheduling_ignored_during_execution.as_ref(),
        );
    }
    if let Some(anti_affinity) = &affinity.pod_anti_affinity {
        let required = anti_affinity.required_during_scheduling_ignored_during_execution.as_ref();
        validate_pod_terms(
            "podAntiAffinity",
            required,
            anti_affinity.preferred_during_scheduling_ignored_during_execution.as_ref(),
        );
    }
}

fn validate_weight(weight: i32, path: &str, errs: &mut FieldErrors) {
    if !(1..=100).contains(&weight) {
        errs.invalid(format!("{path}.weight"), weight, "must be in the range 1-100");
    }
}

fn validate_topology_key(key: &str, path: &str, errs: &mut FieldErrors) {
    let path = format!("{path}.topologyKey");
    if key.is_empty() {
        return errs.required(path, "can not be empty");
    }
    text::qualified_name(key, &path, errs);
}

fn validate_pod_affinity_term(term: &PodAffinityTerm, path: &str, errs: &mut FieldErrors) {
    selectors::validate_optional(term.label_selector.as_ref(), &format!("{path}.labelSelector"), errs);
    selectors::validate_optional(term.namespace_selector.as_ref(), &format!("{path}.namespaceSelector"), errs);
    for name in term.namespaces.iter().flatten() {
        text::dns_label(name, format_args!("{path}.namespace"), errs);
    }
    let match_keys = term.match_label_keys.as_deref().unwrap_or_default();
    let mismatch_keys = term.mismatch_label_keys.as_deref().unwrap_or_default();
    for (field, keys) in [("matchLabelKeys", match_keys), ("mismatchLabelKeys", mismatch_keys)] {
        let path = format!("{path}.{field}");
        if !keys.is_empty() && term.label_selector.is_none() {
            errs.forbidden(&path, NO_SELECTOR);
        }
        for (index, key) in keys.iter().enumerate() {
            text::qualified_name(key, format_args!("{path}[{index}]"), errs);
        }
    }
    for (index, key) in match_keys.iter().enumerate().filter(|(_, key)| mismatch_keys.contains(key)) {
        let why = "exists in both matchLabelKeys and mismatchLabelKeys";
        errs.invalid(format!("{path}.matchLabelKeys[{index}]"), key, why);
    }
    validate_topology_key(&term.topology_key, path, errs);
}

fn validate_topology_spread(constraints: &[TopologySpreadConstraint], path: &str, errs: &mut FieldErrors) {
    for (index, constraint) in constraints.iter().enumerate() {
        let path = format!("{path}[{index}]");
        if constraint.max_skew <= 0 {
            errs.invalid(format!("{path}.maxSkew"), constraint.max_skew, POSITIVE);
        }
        if constraint.topology_key.is_empty() {
            errs.required(format!("{path}.topologyKey"), "can not be empty");
        }
        let unsatisfiable = constraint.when_unsatisfiable.as_str();
        let known = ["DoNotSchedule", "ScheduleAnyway"];
        text::one_of(Some(unsatisfiable), &known, format_args!("{path}.whenUnsatisfiable"), errs);
        let same = |other: &TopologySpreadConstraint| {
            other.topology_key == constraint.topology_key && other.when_unsatisfiable == unsatisfiable
        };
        if constraints[index + 1..].iter().any(same) {
            let value = format!("{{{}, {unsatisfiable}}}", constraint.topology_key);
            errs.duplicate(format!("{path}.{{topologyKey, whenUnsatisfiable}}"), value);
        }
        if let Some(count) = constraint.min_domains {
            if count <= 0 {
                errs.invalid(format!("{path}.minDomains"), count, POSITIVE);
            }
            if unsatisfiable != "DoNotSchedule" {
                let why = format!("can only use minDomains if whenUnsatisfiable=DoNotSchedule, not {unsatisfiable}");
                errs.invalid(format!("{path}.minDomains"), count, why);
            }
        }
        for (field, policy) in [
            ("nodeAffinityPolicy", &constraint.node_affinity_policy),
            ("nodeTaintsPolicy", &constraint.node_taints_policy),
        ] {
            text::one_of(policy.as_deref(), &["Honor", "Ignore"], format_args!("{path}.{field}"), errs);
        }
        selectors::validate_optional(constraint.label_selector.as_ref(), &format!("{path}.labelSelector"), errs);
        let keys = constraint.match_label_keys.as_deref().unwrap_or_default();
        let path = format!("{path}.matchLabelKeys");
        if !keys.is_empty() && constraint.label_selector.is_none() {
            errs.forbidden(&path, NO_SELECTOR);
        }
        for (index, key) in keys.iter().enumerate() {
            text::qualified_name(key, format_args!("{path}[{index}]"), errs);
        }
    }
}

pub(crate) fn validate_toleration(toleration: &Toleration, path: &str, errs: &mut FieldErrors) {
    let key = toleration.key.as_deref().unwrap_or_default();
    let operator = toleration.operator.as_deref().unwrap_or_default();
    let value = toleration.value.as_deref().unwrap_or_default();
    if !key.is_empty() {
        text::qualified_name(key, format_args!("{path}.key"), errs);
    }
    let operator_path = format!("{path}.operator");
    if key.is_empty() && operator != "Exists" {
        let why = "operator must be Exists when `key` is empty, which means \"match all values and all keys\"";
        errs.invalid(&operator_path, operator, why);
    }
    let effect = toleration.effect.as_deref().unwrap_or_default();
    if toleration.toleration_seconds.is_some() && effect != "NoExecute" {
        errs.invalid(format!("{path}.effect"), effect, "effect must be 'NoExecute' when `tolerationSeconds` is set");
    }
    match operator {
        "Equal" | "" => text::label_value(value, &operator_path, errs),
        "Exists" if !value.is_empty() => {
            errs.invalid(operator_path, value, "value must be empty when `operator` is 'Exists'");
        }
        "Exists" => {}
        other => errs.not_supported(operator_path, other, &["Equal", "Exists"]),
    }
    let effects = ["NoSchedule", "PreferNoSchedule", "NoExecute"];
    if !effect.is_empty() && !effects.contains(&effect) {
        errs.not_supported(format!("{path}.effect"), effect, &effects);
    }
}
