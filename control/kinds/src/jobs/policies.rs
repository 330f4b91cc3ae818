//! Validation of a Job's pod failure, success and pod replacement policies.

use std::collections::BTreeSet;

use corten_api::api::batch::v1::{
    JobSpec, PodFailurePolicyOnExitCodesRequirement, PodFailurePolicyOnPodConditionsPattern, PodFailurePolicyRule,
    SuccessPolicyRule,
};
use corten_api::field::{FieldErrors, Problem};

use super::{indexes, is_indexed};
use crate::counts::max_items;
use crate::{counts, text};

const MAX_RULES: usize = 20;
const MAX_CONDITIONS: usize = 20;
const MAX_EXIT_CODES: usize = 255;
const MAX_SUCCEEDED_INDEXES_LENGTH: usize = 64 << 10;
const ACTIONS: [&str; 4] = ["Count", "FailIndex", "FailJob", "Ignore"];
const OPERATORS: [&str; 2] = ["In", "NotIn"];
const STATUSES: [&str; 3] = ["False", "True", "Unknown"];

pub(super) fn validate(spec: &JobSpec, path: &str, errs: &mut FieldErrors) {
    if let Some(policy) = &spec.pod_failure_policy {
        let path = format!("{path}.podFailurePolicy.rules");
        max_items(policy.rules.len(), MAX_RULES, &path, errs);
        for (index, rule) in policy.rules.iter().enumerate() {
            validate_failure_rule(spec, rule, &format!("{path}[{index}]"), errs);
        }
    }
    if let Some(policy) = &spec.success_policy {
        let path = format!("{path}.successPolicy");
        if is_indexed(spec) {
            let path = format!("{path}.rules");
            if policy.rules.is_empty() {
                let why = "at least one rules must be specified when the successPolicy is specified";
                errs.required(&path, why);
            }
            max_items(policy.rules.len(), MAX_RULES, &path, errs);
            for (index, rule) in policy.rules.iter().enumerate() {
                validate_success_rule(spec, rule, &format!("{path}[{index}]"), errs);
            }
        } else {
            text::invalid_value(policy, "requires indexed completion mode", &path, errs);
        }
    }
    if let Some(policy) = spec.pod_replacement_policy.as_deref() {
        let supported: &[&str] =
            if spec.pod_failure_policy.is_some() { &["Failed"] } else { &["Failed", "TerminatingOrFailed"] };
        text::one_of(Some(policy), supported, format_args!("{path}.podReplacementPolicy"), errs);
    }
}

/// `valid values: ["a" "b"]`, as upstream lists them.
fn valid_values(values: &[&str]) -> String {
    let quoted: Vec<String> = values.iter().map(|value| format!("{value:?}")).collect();
    format!("valid values: [{}]", quoted.join(" "))
}

fn validate_failure_rule(spec: &JobSpec, rule: &PodFailurePolicyRule, path: &str, errs: &mut FieldErrors) {
    let action = rule.action.as_str();
    let action_path = format!("{path}.action");
    match action {
        "" => errs.required(action_path, valid_values(&ACTIONS)),
        "FailIndex" if spec.backoff_limit_per_index.is_none() => {
            errs.invalid(action_path, action, "requires the backoffLimitPerIndex to be set");
        }
        action if !ACTIONS.contains(&action) => errs.not_supported(action_path, action, &ACTIONS),
        _ => {}
    }
    if let Some(codes) = &rule.on_exit_codes {
        validate_exit_codes(spec, codes, &format!("{path}.onExitCodes"), errs);
    }
    let conditions = rule.on_pod_conditions.as_deref().unwrap_or_default();
    if !conditions.is_empty() {
        validate_pod_conditions(conditions, &format!("{path}.onPodConditions"), errs);
    }
    match (rule.on_exit_codes.is_some(), !conditions.is_empty()) {
        (true, true) => {
            errs.invalid_omit_value(path, "specifying both OnExitCodes and OnPodConditions is not supported");
        }
        (false, false) => {
            errs.invalid_omit_value(path, "specifying one of OnExitCodes and OnPodConditions is required");
        }
        _ => {}
    }
}

fn validate_pod_conditions(patterns: &[PodFailurePolicyOnPodConditionsPattern], path: &str, errs: &mut FieldErrors) {
    max_items(patterns.len(), MAX_CONDITIONS, path, errs);
    for (index, pattern) in patterns.iter().enumerate() {
        let path = format!("{path}[{index}]");
        text::qualified_name(&pattern.type_, format_args!("{path}.type"), errs);
        match pattern.status.as_deref().unwrap_or_default() {
            "" => errs.required(format!("{path}.status"), valid_values(&STATUSES)),
            status if !STATUSES.contains(&status) => {
                errs.not_supported(format!("{path}.status"), status, &STATUSES);
            }
            _ => {}
        }
    }
}

fn validate_exit_codes(
    spec: &JobSpec,
    codes: &PodFailurePolicyOnExitCodesRequirement,
    path: &str,
    errs: &mut FieldErrors,
) {
    let operator = codes.operator.as_str();
    if operator.is_empty() {
        errs.required(format!("{path}.operator"), valid_values(&OPERATORS));
    } else if !OPERATORS.contains(&operator) {
        errs.not_supported(format!("{path}.operator"), operator, &OPERATORS);
    }
    if let Some(name) = &codes.container_name {
        let pod = spec.template.spec.as_ref();
        let inits = pod.and_then(|pod| pod.init_containers.as_deref()).unwrap_or_default();
        let mut containers = pod.into_iter().flat_map(|pod| &pod.containers).chain(inits);
        if !containers.any(|container| container.name == *name) {
            let why = "must be one of the container or initContainer names in the pod template";
            errs.invalid(format!("{path}.containerName"), name, why);
        }
    }
    let path = format!("{path}.values");
    if codes.values.is_empty() {
        errs.invalid(&path, &codes.values, "at least one value is required");
    }
    max_items(codes.values.len(), MAX_EXIT_CODES, &path, errs);
    let mut seen = BTreeSet::new();
    for (index, code) in codes.values.iter().enumerate() {
        if operator == "In" && *code == 0 {
            errs.invalid(format!("{path}[{index}]"), code, "must not be 0 for the In operator");
        }
        if !seen.insert(code) {
            errs.duplicate(format!("{path}[{index}]"), code);
        }
    }
    if !codes.values.is_sorted() {
        text::invalid_value(&codes.values, "must be ordered", &path, errs);
    }
}

fn validate_success_rule(spec: &JobSpec, rule: &SuccessPolicyRule, path: &str, errs: &mut FieldErrors) {
    if rule.succeeded_count.is_none() && rule.succeeded_indexes.is_none() {
        errs.required(path, "at least one of succeededCount or succeededIndexes must be specified");
    }
    // A missing `completions` in an Indexed Job is reported elsewhere, as in upstream.
    let completions = spec.completions.unwrap_or(0);
    let mut total = None;
    if let Some(text) = &rule.succeeded_indexes {
        let path = format!("{path}.succeededIndexes");
        if text.len() > MAX_SUCCEEDED_INDEXES_LENGTH {
            errs.push(&path, Problem::TooLong(MAX_SUCCEEDED_INDEXES_LENGTH));
        }
        match indexes::count(text, completions) {
            Ok(count) => total = Some(count),
            Err(why) => {
                total = Some(0);
                errs.invalid(&path, text, format!("error parsing succeededIndexes: {why}"));
            }
        }
    }
    let Some(count) = rule.succeeded_count else { return };
    let path = format!("{path}.succeededCount");
    counts::not_negative(Some(count), &path, errs);
    if count > completions {
        let why = format!("must be less than or equal to {completions} (the number of specified completions)");
        errs.invalid(&path, count, why);
    }
    if let Some(total) = total.filter(|total| i64::from(count) > *total) {
        let why = format!(
            "must be less than or equal to {total} (the number of indexes in the specified succeededIndexes field)"
        );
        errs.invalid(&path, count, why);
    }
}
