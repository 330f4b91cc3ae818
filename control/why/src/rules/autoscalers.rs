//! HorizontalPodAutoscalers.

use super::finding::Diagnosis;
use super::text::{self, kubectl, word};
use super::{Context, POD, SETTLE_SECONDS};
use crate::messages::control_plane;
use crate::object::Object;
use crate::optional::OrEmpty;
use crate::report::{Cause, Finding, Source};
use crate::snapshot::Lookup;

/// How long new pods may have no metrics.
const METRICS_SECONDS: i64 = 120;

pub(super) fn examine<'a>(cx: &Context<'a>, autoscaler: &'a Object) -> Diagnosis {
    let (able, active) = (autoscaler.condition("AbleToScale"), autoscaler.condition("ScalingActive"));
    let lacks_target = able.reason == "FailedGetScale";
    let is_inactive = active.status == "False" && active.reason != "ScalingDisabled";
    let edit = kubectl(autoscaler, format!("edit hpa/{}", word(&autoscaler.name)));
    if !lacks_target && !is_inactive {
        return cx.is_targeted.then(|| limited(autoscaler)).flatten().map(Diagnosis::from).unwrap_or_default();
    }
    let reference = &autoscaler.as_autoscaler().spec.scale_target_ref;
    let (kind, name) = (reference.kind.as_str(), reference.name.as_str());
    let group = reference.api_version.or_empty().split_once('/').map_or("", |(group, _)| group);
    let target = cx.get((group, kind), &autoscaler.namespace, name);
    // While scaling is not active, the controller leaves `AbleToScale` as it was.
    if lacks_target && !(matches!(target, Lookup::Found(_)) && is_inactive) {
        let has_appeared = matches!(target, Lookup::Found(target) if cx.since(target.created) < METRICS_SECONDS);
        if has_appeared || cx.since(autoscaler.created) < SETTLE_SECONDS {
            return Diagnosis::progressing();
        }
        let summary = format!("The target, {kind} {name:?}, does not exist or cannot be scaled.");
        let finding = Finding::new(Cause::ScaleTargetMissing, autoscaler, summary).with_condition(able);
        return finding.next(format!("Correct scaleTargetRef: {edit}.")).into();
    }
    if active.reason == "AmbiguousSelector" {
        return Finding::new(
            Cause::ConditionFailed,
            autoscaler,
            "Several autoscalers select the same pods, so none scales.",
        )
        .with_condition(active)
        .next("Keep one autoscaler with all the metrics, and give each workload a selector of its own.")
        .into();
    }
    let finding = |summary: String| Finding::new(Cause::MetricsUnavailable, autoscaler, summary).with_condition(active);
    if let Some((resource, pod)) = control_plane::missing_request(&active.message) {
        let owner = cx.optionally(|| cx.get(POD, &autoscaler.namespace, pod)).found().and_then(text::template);
        if let Some(other) = owner.filter(|owner| group == "apps" && !owner.ends_with(&format!("/{name}"))) {
            return finding(format!(
                "The target's selector also matches the pods of {other}, which request no {resource}."
            ))
            .next("Give each workload a selector of its own; that means recreating it.")
            .into();
        }
        let command =
            format!("set resources {}/{} --requests={}=AMOUNT", word(&kind.to_lowercase()), word(name), word(resource));
        return finding(format!("Utilization cannot be computed, because the pods request no {resource}."))
            .next(format!("Set a request: {}.", kubectl(autoscaler, command)))
            .into();
    }
    let pods = cx.examine_all(target.found());
    if pods.has_errors() {
        return pods;
    }
    if active.reason == "FailedGetResourceMetric" && cx.since(active.last_transition_time) < METRICS_SECONDS {
        return Diagnosis::progressing();
    }
    finding("The autoscaler cannot read its metrics, so it does not scale.".to_owned())
        .next(format!("Custom and external metrics need an adapter in `kubectl get apiservices`. Check it, or correct the metric: {edit}."))
        .into()
}

/// Reports a working autoscaler that is held at one of its ends.
fn limited(autoscaler: &Object) -> Option<Finding> {
    let active = autoscaler.condition("ScalingActive");
    let limited = autoscaler.condition("ScalingLimited");
    let (summary, step) = match () {
        () if active.reason == "ScalingDisabled" => {
            ("The target has 0 replicas, which turns the autoscaler off.", "Scale the target to 1.".to_owned())
        }
        () if limited.status != "True" || limited.reason != "TooManyReplicas" => return None,
        () if control_plane::is_scaled_on_memory(&active.message) => (
            "It stays at maxReplicas, because each pod's memory use is above the target. More pods rarely lower that.",
            text::edit_object(autoscaler, "Raise the memory request above the idle use, or scale on another metric"),
        ),
        () => ("The load needs more pods than maxReplicas.", text::edit_object(autoscaler, "Raise it, or the target")),
    };
    let usage = autoscaler.as_autoscaler().status.current_metrics.or_empty().iter().filter_map(|metric| {
        let resource = metric.resource.as_ref()?;
        Some(format!("{} use is {}% of the request", resource.name, resource.current.average_utilization?))
    });
    let finding = Finding::new(Cause::ConditionFailed, autoscaler, summary).warning().next(step);
    Some(finding.with_condition(active).with_condition(limited).with(Source::Status, text::list(usage)))
}
