//! Job spec validation.
//!
//! Wording and order: pkg/apis/batch/validation of Kubernetes v1.36.

use corten_api::api::batch::v1::{Job, JobSpec};
use corten_api::field::{FieldErrors, Problem};
use corten_api::meta::ObjectMeta;
use corten_api::selector::Labels;

use super::{CONTROLLER_UID, INDEXED, JOB_NAME, LEGACY_CONTROLLER_UID, LEGACY_JOB_NAME, is_indexed, policies};
use crate::pods::template;
use crate::text::label_problems;
use crate::{counts, net, selectors, text};

const MAX_MANAGED_BY_LENGTH: usize = 63;
/// Maximum `parallelism` and `maxFailedIndexes` of an Indexed Job.
const MAX_INDEXES: i32 = 100_000;
/// The same limit for Jobs with more than `MAX_INDEXES` completions and `backoffLimitPerIndex`.
const MAX_FOR_HIGH_COMPLETIONS: i32 = 10_000;

/// Defaults the status of `onPodConditions` patterns to `True`.
pub(crate) fn default_conditions(spec: &mut JobSpec) {
    let rules = spec.pod_failure_policy.iter_mut().flat_map(|policy| &mut policy.rules);
    for pattern in rules.flat_map(|rule| rule.on_pod_conditions.iter_mut().flatten()) {
        text::default_if_empty(&mut pattern.status, "True");
    }
}

/// Returns a warning for an Indexed Job so large that `completedIndexes` may overflow.
pub(super) fn warning(spec: &JobSpec) -> Option<String> {
    let many = spec.completions.is_some_and(|count| count > MAX_INDEXES)
        && spec.parallelism.is_some_and(|count| count > MAX_FOR_HIGH_COMPLETIONS);
    let message = "In Indexed Jobs with a number of completions higher than 10^5 and a parallelism higher than 10^4, Kubernetes might not be able to track completedIndexes when a big number of indexes fail";
    (is_indexed(spec) && many).then(|| message.to_owned())
}

pub(super) fn validate(job: &Job, old: Option<&Job>, errs: &mut FieldErrors) {
    let Some(spec) = &job.spec else { return };
    validate_generated(job, spec, old, errs);
    validate_common(spec, &job.metadata, "spec", errs);
    match &spec.selector {
        None => errs.required("spec.selector", ""),
        Some(selector) => selectors::validate_label_selector(selector, "spec.selector", errs),
    }
    if let Some(Ok(parsed)) = spec.selector.as_ref().map(Labels::from_selector) {
        let labels = template::labels(&spec.template);
        if !parsed.matches(&labels) {
            let why = "`selector` does not match template `labels`";
            text::invalid_value(&labels, why, "spec.template.metadata.labels", errs);
        }
    }
    // A pod's hostname is the Job name plus its index.
    if let Some(completions) = spec.completions.filter(|count| is_indexed(spec) && *count > 0) {
        let name = job.metadata.name.as_deref().unwrap_or_default();
        let longest = format!("{name}-{}", completions - 1);
        if !label_problems(&longest).is_empty() {
            let why = format!("will not able to create pod with invalid DNS label: {longest}");
            errs.invalid("metadata.name", name, why);
        }
    }
}

/// Validates the generated labels and selector, unless `manualSelector` is true.
fn validate_generated(job: &Job, spec: &JobSpec, old: Option<&Job>, errs: &mut FieldErrors) {
    let Some(selector) = spec.selector.as_ref().filter(|_| spec.manual_selector != Some(true)) else { return };
    let uid = job.metadata.uid.clone().unwrap_or_default();
    let name = job.metadata.name.clone().unwrap_or_default();
    text::required(&uid, "metadata.uid", errs);
    let before = old.and_then(|old| old.spec.as_ref()).map(|spec| template::labels(&spec.template));
    let prefixed = before.is_none_or(|labels| labels.contains_key(JOB_NAME) && labels.contains_key(CONTROLLER_UID));
    let mut expected = vec![(LEGACY_CONTROLLER_UID, &uid), (LEGACY_JOB_NAME, &name)];
    if prefixed {
        expected.extend([(CONTROLLER_UID, &uid), (JOB_NAME, &name)]);
    }
    let labels = template::labels(&spec.template);
    for (key, value) in &expected {
        let path = format!("spec.template.metadata.labels[{key}]");
        match labels.get(*key) {
            None => errs.required(path, format!("must be '{value}'")),
            Some(actual) if actual != *value => {
                text::invalid_value(&labels, &format!("must be '{value}'"), &path, errs);
            }
            Some(_) => {}
        }
    }
    let expected = expected.into_iter().map(|(key, value)| (key.to_owned(), value.clone())).collect();
    if Labels::from_selector(selector).is_ok_and(|parsed| !parsed.matches(&expected)) {
        text::invalid_value(selector, "`selector` not auto-generated", "spec.selector", errs);
    }
}

/// Validates the parts of a Job spec that also apply to a CronJob's template.
pub(crate) fn validate_common(spec: &JobSpec, owner: &ObjectMeta, path: &str, errs: &mut FieldErrors) {
    let widen = |count: Option<i32>| count.map(i64::from);
    let numbers = [
        ("parallelism", widen(spec.parallelism)),
        ("completions", widen(spec.completions)),
        ("activeDeadlineSeconds", spec.active_deadline_seconds),
        ("backoffLimit", widen(spec.backoff_limit)),
        ("ttlSecondsAfterFinished", widen(spec.ttl_seconds_after_finished)),
        ("backoffLimitPerIndex", widen(spec.backoff_limit_per_index)),
        ("maxFailedIndexes", widen(spec.max_failed_indexes)),
    ];
    counts::none_negative(path, &numbers, errs);
    if spec.max_failed_indexes.is_some() && spec.backoff_limit_per_index.is_none() {
        errs.required(format!("{path}.backoffLimitPerIndex"), "when maxFailedIndexes is specified");
    }
    if let Some(manager) = &spec.managed_by {
        let path = format!("{path}.managedBy");
        net::validate_domain_prefixed_path(manager, &path, errs);
        if manager.len() > MAX_MANAGED_BY_LENGTH {
            errs.push(path, Problem::TooLong(MAX_MANAGED_BY_LENGTH));
        }
    }
    match spec.completion_mode.as_deref() {
        Some(INDEXED) => validate_indexed(spec, path, errs),
        Some(other) if other != "NonIndexed" => {
            errs.not_supported(format!("{path}.completionMode"), other, &["NonIndexed", INDEXED]);
        }
        _ => {
            for (field, value) in
                [("backoffLimitPerIndex", spec.backoff_limit_per_index), ("maxFailedIndexes", spec.max_failed_indexes)]
            {
                if let Some(value) = value {
                    errs.invalid(format!("{path}.{field}"), value, "requires indexed completion mode");
                }
            }
        }
    }
    policies::validate(spec, path, errs);
    template::validate(&spec.template, owner, &format!("{path}.template"), errs);
    validate_restart_policy(spec, &format!("{path}.template.spec.restartPolicy"), errs);
}

fn validate_restart_policy(spec: &JobSpec, path: &str, errs: &mut FieldErrors) {
    let policy = spec.template.spec.as_ref().and_then(|pod| pod.restart_policy.as_deref()).unwrap_or_default();
    match policy {
        "" | "Always" => errs.required(path, "valid values: \"OnFailure\", \"Never\""),
        "OnFailure" if spec.pod_failure_policy.is_some() => {
            errs.invalid(path, policy, "only \"Never\" is supported when podFailurePolicy is specified");
        }
        "OnFailure" | "Never" => {}
        other => errs.not_supported(path, other, &["OnFailure", "Never"]),
    }
}

fn validate_indexed(spec: &JobSpec, path: &str, errs: &mut FieldErrors) {
    let at = |field: &str| format!("{path}.{field}");
    if spec.completions.is_none() {
        errs.required(at("completions"), format!("when completion mode is {INDEXED}"));
    }
    if let Some(parallelism) = spec.parallelism.filter(|count| *count > MAX_INDEXES) {
        let why = format!("must be less than or equal to {MAX_INDEXES} when completion mode is {INDEXED}");
        errs.invalid(at("parallelism"), parallelism, why);
    }
    if let (Some(completions), Some(failed)) = (spec.completions, spec.max_failed_indexes)
        && failed > completions
    {
        errs.invalid(at("maxFailedIndexes"), failed, "must be less than or equal to completions");
    }
    if let Some(failed) = spec.max_failed_indexes.filter(|count| *count > MAX_INDEXES) {
        errs.invalid(at("maxFailedIndexes"), failed, format!("must be less than or equal to {MAX_INDEXES}"));
    }
    if spec.completions.is_some_and(|count| count > MAX_INDEXES) && spec.backoff_limit_per_index.is_some() {
        if spec.max_failed_indexes.is_none() {
            let why = format!("must be specified when completions is above {MAX_INDEXES}");
            errs.required(at("maxFailedIndexes"), why);
        }
        for (field, value) in [("parallelism", spec.parallelism), ("maxFailedIndexes", spec.max_failed_indexes)] {
            if let Some(value) = value.filter(|count| *count > MAX_FOR_HIGH_COMPLETIONS) {
                let why = format!(
                    "must be less than or equal to {MAX_FOR_HIGH_COMPLETIONS} when completions are above {MAX_INDEXES} and used with backoff limit per index"
                );
                errs.invalid(at(field), value, why);
            }
        }
    }
}
