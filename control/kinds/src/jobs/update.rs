//! Job update validation.

use corten_api::api::batch::v1::{Job, JobSpec};
use corten_api::api::core::v1::PodTemplateSpec;
use corten_api::field::FieldErrors;

use super::{is_condition_true, is_indexed};
use crate::text;

pub(super) fn validate(job: &Job, old: &Job, errs: &mut FieldErrors) {
    let (Some(new), Some(before)) = (&job.spec, &old.spec) else { return };
    validate_completions(new, before, errs);
    text::unchanged(&new.selector, &before.selector, "spec.selector", errs);
    if has_mutable_template(old, before) {
        let mut allowed = before.template.clone();
        copy_mutable_fields(&mut allowed, &new.template);
        text::unchanged(&new.template.spec, &allowed.spec, "spec.template.spec", errs);
    } else {
        text::unchanged(&new.template, &before.template, "spec.template", errs);
    }
    text::unchanged(&new.completion_mode, &before.completion_mode, "spec.completionMode", errs);
    text::unchanged(&new.pod_failure_policy, &before.pod_failure_policy, "spec.podFailurePolicy", errs);
    let path = "spec.backoffLimitPerIndex";
    text::unchanged(&new.backoff_limit_per_index, &before.backoff_limit_per_index, path, errs);
    text::unchanged(&new.managed_by, &before.managed_by, "spec.managedBy", errs);
    text::unchanged(&new.success_policy, &before.success_policy, "spec.successPolicy", errs);
}

/// `completions` is mutable only in an Indexed Job, and only together with `parallelism`.
fn validate_completions(new: &JobSpec, old: &JobSpec, errs: &mut FieldErrors) {
    let path = "spec.completions";
    if !is_indexed(new) {
        return text::unchanged(&new.completions, &old.completions, path, errs);
    }
    if let Some(completions) = new.completions
        && new.completions != old.completions
        && new.parallelism != Some(completions)
    {
        errs.invalid(path, completions, "can only be modified in tandem with spec.parallelism");
    }
}

/// Whether the Job is suspended and has no active pods. Its template's metadata, scheduling directives and resources
/// are then mutable.
fn has_mutable_template(job: &Job, spec: &JobSpec) -> bool {
    let status = job.status.clone().unwrap_or_default();
    let suspended = is_condition_true(status.conditions.as_deref(), "Suspended");
    spec.suspend == Some(true) && (status.start_time.is_none() || suspended) && status.active.unwrap_or(0) == 0
}

/// Copies the mutable fields from the spec of the new template: scheduling directives and container resources.
fn copy_mutable_fields(allowed: &mut PodTemplateSpec, new: &PodTemplateSpec) {
    let (Some(spec), Some(new)) = (&mut allowed.spec, &new.spec) else { return };
    spec.node_selector = new.node_selector.clone();
    spec.tolerations = new.tolerations.clone();
    spec.scheduling_gates = new.scheduling_gates.clone();
    match (&mut spec.affinity, &new.affinity) {
        (affinity @ Some(_), None) => {
            let only_nodes = affinity
                .as_ref()
                .is_some_and(|affinity| affinity.pod_affinity.is_none() && affinity.pod_anti_affinity.is_none());
            if only_nodes {
                *affinity = None;
            }
        }
        (affinity, Some(new)) => affinity.get_or_insert_default().node_affinity = new.node_affinity.clone(),
        (None, None) => {}
    }
    let inits = spec.init_containers.iter_mut().flatten().zip(new.init_containers.iter().flatten());
    for (container, new) in spec.containers.iter_mut().zip(&new.containers).chain(inits) {
        container.resources = new.resources.clone();
    }
}
