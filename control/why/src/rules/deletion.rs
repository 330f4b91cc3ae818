//! Objects whose deletion does not finish.

use super::finding::Diagnosis;
use super::text::{self, kubectl};
use super::{CLAIM, Context, NAMESPACE, POD, SETTLE_SECONDS, STUCK_SECONDS, VOLUME, pods, scope};
use crate::messages::control_plane;
use crate::object::Object;
use crate::optional::OrEmpty;
use crate::report::{Cause, Finding, Source};

pub(super) fn examine<'a>(cx: &Context<'a>, object: &'a Object) -> Diagnosis {
    let seconds = cx.since(object.deleted);
    let mut diagnosis = Diagnosis::progressing();
    if object.kind() == CLAIM && seconds >= SETTLE_SECONDS {
        diagnosis.merge(claim_users(cx, object));
    }
    if seconds < STUCK_SECONDS || diagnosis.has_findings() {
        return diagnosis;
    }
    let blockers = match object.kind() {
        NAMESPACE => contents(cx, object),
        POD if !object.pod.is_finished && object.as_pod().spec.node_name.is_some() => pods::node_failure(cx, object),
        _ => cx.examine_all(scope::dependents(cx, object).into_iter().filter(|dependent| dependent.deleted.is_some())),
    };
    diagnosis.merge(blockers);
    if !diagnosis.has_findings() {
        let age = format!("the deletion is {} overdue", text::duration(seconds));
        diagnosis.findings.extend(own_cause(cx, object).map(|finding| finding.with(Source::Status, age)));
    }
    diagnosis
}

fn claim_users<'a>(cx: &Context<'a>, claim: &'a Object) -> Diagnosis {
    let mut users = cx.list(POD, &claim.namespace).unwrap_or_default();
    users.retain(|pod| pod.pod.claims.contains(&claim.name));
    let Some(user) = users.iter().find(|pod| pod.deleted.is_none()) else { return cx.examine_all(users) };
    let workload = text::workload(user);
    Finding::new(Cause::ClaimInUse, claim, "The claim cannot be deleted while pods use it.")
        .with(Source::Spec, format!("used by {}", text::list(users.iter().map(|pod| text::name(pod)))))
        .next(format!(
            "Remove the volume from the workload, or delete it: {}.",
            kubectl(claim, format!("delete {workload}"))
        ))
        .into()
}

/// Examines what remains in a namespace. Its status names the resources.
fn contents<'a>(cx: &Context<'a>, namespace: &'a Object) -> Diagnosis {
    let names = control_plane::remaining_resources(&namespace.condition("NamespaceContentRemaining").message);
    let kinds = cx.resources().filter(|resource| names.contains(&(&resource.plural, &resource.group)));
    let objects = kinds.filter_map(|resource| cx.list((&resource.group, &resource.kind), &namespace.name)).flatten();
    cx.examine_all(objects.filter(|object| object.deleted.is_some()))
}

fn own_cause(cx: &Context<'_>, object: &Object) -> Option<Finding> {
    let name = text::name(object);
    // These wait for other objects, and go away with them.
    let is_foreign =
        |name: &str| !["foregroundDeletion", "orphan"].contains(&name) && !name.starts_with("kubernetes.io/pv");
    if let Some((index, finalizer)) = object.finalizers.iter().enumerate().find(|(_, it)| is_foreign(it)) {
        let path = format!(r#""path":"/metadata/finalizers/{index}""#);
        let value = text::word(finalizer);
        let patch = format!(
            r#"patch {name} --type=json -p '[{{"op":"test",{path},"value":"{value}"}},{{"op":"remove",{path}}}]'"#
        );
        return Some(
            Finding::new(Cause::FinalizerPending, object, format!("The deletion waits for finalizer {finalizer:?}."))
                .with(Source::Spec, format!("finalizers: {}", text::list(&object.finalizers)))
                .next("Start or repair the controller that handles it.")
                .next(format!("If that is gone for good, skip its cleanup: {}.", kubectl(object, patch))),
        );
    }
    match object.kind() {
        NAMESPACE => {
            let finding = Finding::new(Cause::NamespaceTerminating, object, "The namespace cannot be emptied.");
            let conditions = object.conditions.iter().filter(|condition| condition.status == "True");
            let is_blocked = conditions.clone().any(|condition| condition.type_.ends_with("Failure"));
            // Its pods may have long grace periods.
            (is_blocked || cx.since(object.deleted) >= 10 * STUCK_SECONDS).then(|| {
                conditions
                    .fold(finding, Finding::with_condition)
                    .next("Remove what its conditions name, and repair or delete what is unavailable in `kubectl get apiservices`.")
            })
        }
        VOLUME if object.phase() == "Bound" => {
            let claim = object.as_volume().spec.claim_ref.or_empty();
            let (namespace, claim) = (text::word(claim.namespace.or_empty()), text::word(claim.name.or_empty()));
            let summary = format!("The volume is still bound to claim {namespace}/{claim}.");
            let finding = Finding::new(Cause::ClaimInUse, object, summary);
            Some(finding.next(format!("Delete the claim: `kubectl -n {namespace} delete pvc {claim}`.")))
        }
        POD => Some(
            Finding::new(Cause::DeletionStuck, object, "The node has not stopped the pod after its grace period.")
                .with_event(cx.warnings(object).iter().find(|event| event.reason == "FailedKillPod"))
                .next(format!("Run `corten status` on node {}.", text::word(&object.pod.node)))
                .next(format!("When its containers are gone: {}.", kubectl(object, format!("delete {name} --force")))),
        ),
        // What it waits for may be within a long grace period.
        _ => (cx.since(object.deleted) >= 10 * STUCK_SECONDS).then(|| {
            Finding::new(Cause::DeletionStuck, object, "The deletion waits for other objects.")
                .with(Source::Spec, format!("finalizers: {}", text::list(&object.finalizers)))
                .next(format!("Look for dependents that remain, and see {}.", text::describe(object)))
        }),
    }
}
