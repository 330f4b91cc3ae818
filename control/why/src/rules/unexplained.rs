//! Warning events and bad conditions for which there is no rule. They are shown as they are.

use super::ingresses::gateways;
use super::text;
use super::{Context, INGRESS, NODE, STUCK_SECONDS, conditions, probes, scope};
use crate::object::{Event, Object, RECENT_SECONDS, is_negative};
use crate::report::{Cause, Finding};

/// Warnings of built-in kinds whose problem a rule finds for as long as it lasts.
const COVERED: [&str; 30] = [
    "BackOff",
    "ErrImageNeverPull",
    "Failed",
    "FailedAttachVolume",
    "FailedBinding",
    "FailedComputeMetricsReplicas",
    "FailedCreate",
    "FailedCreatePodSandBox",
    "FailedGetResourceMetric",
    "FailedGetScale",
    "FailedMapVolume",
    "FailedMount",
    "FailedPostStartHook",
    "FailedScheduling",
    "FailedToRetrieveImagePullSecret",
    "InspectFailed",
    "LoadBalancerRestricted",
    "NodeNotReady",
    "NotReplaced",
    "ProvisioningFailed",
    "Replacing",
    "ReplicaFailed",
    "RestrictionNotEnforced",
    "Unhealthy",
    "VolumeAlmostFull",
    "VolumeFailover",
    "VolumeHeld",
    "VolumeOverClaim",
    "VolumeReadOnly",
    "VolumeUnavailable",
];
/// Warnings of built-in kinds about something that works, or is repaired at once.
const HARMLESS: [&str; 10] = [
    "ClusterIPNotAllocated",
    "DNSConfigForming",
    "FailedDaemonPod",
    "FailedPreStopHook",
    "NotDeleted",
    "ProbeWarning",
    "RecreatingFailedPod",
    "TooManyMissedTimes",
    "TopologyAwareHintsDisabled",
    "UnexpectedJob",
];

/// Examines an object in which its rule has found nothing.
pub(super) fn examine(cx: &Context<'_>, object: &Object) -> Option<Finding> {
    // The rules of routes know which of their warnings are current, and that of nodes covers all conditions.
    let is_route = object.kind() == INGRESS || object.resource.group == gateways::GROUP;
    if object.deleted.is_some() || object.pod.is_finished || is_route {
        return None;
    }
    condition(cx, object).filter(|_| object.kind() != NODE).or_else(|| event(cx, object))
}

fn condition(cx: &Context<'_>, object: &Object) -> Option<Finding> {
    let bad = object.conditions.iter().find(|condition| {
        condition.status == "True"
            && is_negative(&condition.type_)
            && cx.since(condition.last_transition_time.or(object.created)) >= STUCK_SECONDS
    })?;
    (!scope::is_custom(&object.resource)).then(|| conditions::finding(object, bad).warning())
}

fn event(cx: &Context<'_>, object: &Object) -> Option<Finding> {
    // A component repeats a lasting warning at least every five minutes.
    let is_current = |event: &&Event| cx.since(event.time()) < RECENT_SECONDS && event.time() > recovered(object);
    let mut current = cx.warnings(object).iter().take_while(is_current);
    if let Some(finding) = current.clone().find_map(|event| probes::cannot_run(object, event)) {
        return Some(finding);
    }
    let is_known =
        |reason| !scope::is_custom(&object.resource) && (COVERED.contains(&reason) || HARMLESS.contains(&reason));
    // A node's own lasting problems are in its conditions.
    let is_from_itself = |event: &Event| object.kind() == NODE && event.reporter() == "kubelet";
    let event = current.find(|event| !is_known(event.reason.as_str()) && !is_from_itself(event))?;
    let mut normal = cx.normal_events(object)?.iter();
    // A controller reports a conflict within a second of the write that was undone, and of that write's event.
    let controller = event.reporter().strip_suffix("-controller").filter(|_| event.reason == "ControllerConflict");
    let is_later =
        |normal: &Event| normal.time() > event.time() || (normal.time() == event.time() && controller.is_none());
    if normal.any(|normal| is_later(normal) && normal.reporter() == event.reporter()) {
        return None;
    }
    if let Some(controller) = controller {
        return Some(conflict(object, event, controller));
    }
    let summary = format!("The {} has a Warning event: {}.", object.resource.kind, event.reason);
    let finding = Finding::new(Cause::WarningEvent, object, summary).warning().with_event(Some(event));
    Some(finding.next(format!("Correct what the event names; {} shows its source.", text::describe(object))))
}

fn conflict(object: &Object, event: &Event, controller: &str) -> Finding {
    let controller = text::word(controller);
    let summary = format!("Another writer keeps undoing the changes of the built-in controller {controller:?}.");
    let show = text::kubectl(object, format!("get {} -o yaml --show-managed-fields", text::name(object)));
    Finding::new(Cause::WarningEvent, object, summary)
        .warning()
        .with_event(Some(event))
        .next(format!("Find that writer with {show}, and stop it."))
        .next(format!(
            "If it should replace the built-in controller, run `corten config set disable-controllers {controller}`, \
             adding any names that the option already has."
        ))
}

/// Returns when the object last reached a good state.
fn recovered(object: &Object) -> Option<jiff::Timestamp> {
    let good =
        conditions::POSITIVE.iter().chain(&["Complete", "ScalingActive"]).filter(|name| object.has_condition(name));
    good.filter_map(|name| object.condition(name).last_transition_time).chain(object.pod.ready_since).max()
}
