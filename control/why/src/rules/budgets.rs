//! PodDisruptionBudgets. One that allows no eviction may be intended, so lists do not include them.

use super::finding::Diagnosis;
use super::text;
use super::{Context, SETTLE_SECONDS, conditions};
use crate::object::Object;
use crate::report::{Cause, Finding, Source};

pub(super) fn examine(cx: &Context<'_>, budget: &Object) -> Diagnosis {
    let status = &budget.as_budget().status;
    if status.disruptions_allowed > Some(0) {
        return Diagnosis::default();
    }
    let allowed = budget.condition("DisruptionAllowed");
    if allowed.reason == "SyncFailed" {
        return conditions::finding(budget, allowed).into();
    }
    if status.observed_generation.unwrap_or(0) < budget.generation || cx.since(budget.created) < SETTLE_SECONDS {
        return Diagnosis::progressing();
    }
    let expected = status.expected_pods.unwrap_or(0);
    let desired = status.desired_healthy.unwrap_or(0);
    let blocked = |reason: &str| {
        Finding::new(Cause::EvictionBlocked, budget, format!("The budget blocks evictions and drains: {reason}.")).with(
            Source::Status,
            format!("{} of {expected} pods are ready; it requires {desired}", status.current_healthy.unwrap_or(0)),
        )
    };
    let finding = match expected {
        0 => Finding::new(Cause::NoMatchingPods, budget, "The budget's selector matches no pod of a workload.")
            .with(Source::Spec, format!("selector: {}", text::json(&budget.as_budget().spec.selector)))
            .next(text::edit_object(budget, "Correct the selector")),
        _ if desired >= expected => blocked("it requires all of its pods")
            .next(text::edit_object(budget, "Add replicas, or use maxUnavailable: 1")),
        _ => blocked("too few of its pods are ready")
            .next(format!("See why with `corten why -n {}`.", text::word(&budget.namespace))),
    };
    finding.warning().into()
}
