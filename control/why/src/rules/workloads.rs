//! Deployments and the controllers that keep a set of pods running.

use super::finding::Diagnosis;
use super::text::{self, kubectl};
use super::{Context, DAEMON_SET, POD, REPLICA_SET, REPLICATION_CONTROLLER, SETTLE_SECONDS, STATEFUL_SET, admission};
use crate::json::Json;
use crate::object::{LabelMap, Object, RECENT_SECONDS};
use crate::report::{Cause, Finding, Source};

pub(super) fn deployment<'a>(cx: &Context<'a>, deployment: &'a Object) -> Diagnosis {
    let sets = cx.owned(REPLICA_SET, deployment, &match_labels(deployment)).unwrap_or_default();
    let mut diagnosis = cx.examine_all(sets.iter().copied());
    let count = |field: &str| deployment.status[field].int_or(0);
    let (desired, updated) = (deployment.spec["replicas"].int_or(1), count("updatedReplicas"));
    let is_observed = count("observedGeneration") >= deployment.generation;
    let is_updating = updated < desired || count("replicas") > updated;
    diagnosis.is_progressing |= !is_observed || is_updating || count("availableReplicas") < desired;
    let progress = format!("{updated} of {desired} replicas are updated, {} available", count("availableReplicas"));
    let rollout = |verb: &str| kubectl(deployment, format!("rollout {verb} {}", text::name(deployment)));
    let progressing = deployment.condition("Progressing");
    if deployment.spec["paused"] == true && is_updating && is_observed {
        diagnosis.add(
            Finding::new(Cause::RolloutPaused, deployment, "The rollout is paused with changes pending.")
                .warning()
                .with(Source::Status, progress)
                .next(format!("Resume it: {}.", rollout("resume"))),
        );
    } else if diagnosis.has_errors() && count("replicas") > updated {
        // Only a revision that has no failures of its own is worth returning to.
        let is_working = |set: &&'a Object| set.status["readyReplicas"].int_or(0) > 0 && !cx.examine(set).has_errors();
        let newest = sets.iter().max_by_key(|set| set.created).map(|set| &set.uid);
        let has_fallback = sets.iter().filter(|set| Some(&set.uid) != newest).any(is_working);
        return diagnosis.map(|finding| {
            let finding = finding.with(Source::Status, format!("this blocks the rollout: {progress}"));
            if has_fallback { finding.next(format!("To go back: {}.", rollout("undo"))) } else { finding }
        });
    } else if !diagnosis.has_errors() && is_observed && progressing["reason"] == "ProgressDeadlineExceeded" {
        diagnosis.add(
            Finding::new(Cause::RolloutStuck, deployment, "The rollout has not progressed within its deadline.")
                .with_condition(progressing)
                .with(Source::Status, progress)
                .next(text::edit(deployment, "If the pods are only slow to start, raise progressDeadlineSeconds"))
                .next(format!("To go back: {}.", rollout("undo"))),
        );
    }
    diagnosis
}

/// Examines a ReplicaSet, ReplicationController, StatefulSet or DaemonSet.
pub(super) fn pod_set<'a>(cx: &Context<'a>, set: &'a Object) -> Diagnosis {
    let Some(pods) = cx.owned(POD, set, &match_labels(set)) else { return Diagnosis::default() };
    let desired = if set.kind() == DAEMON_SET { &set.status["desiredNumberScheduled"] } else { &set.spec["replicas"] };
    let desired = usize::try_from(desired.int_or(0)).unwrap_or(0);
    let (finished, live): (Vec<&Object>, Vec<&Object>) =
        pods.iter().partition(|pod| pod.pod.is_finished && pod.deleted.is_none());
    let mut diagnosis = cx.examine_all(live.iter().copied());
    // Failed pods stay after they have been replaced.
    let recent = finished.into_iter().filter(|pod| cx.since(last_change(pod)) < RECENT_SECONDS);
    diagnosis.merge(cx.examine_all(recent).map(Finding::warning));
    diagnosis.is_progressing |= live.iter().filter(|pod| pod.pod.ready_since.is_some()).count() < desired;
    if live.iter().filter(|pod| pod.deleted.is_none()).count() < desired {
        let failure = set.condition("ReplicaFailure");
        let message = failure["message"].text();
        let finding = match set.kind() {
            REPLICA_SET | REPLICATION_CONTROLLER => {
                (failure["status"] == "True").then(|| admission::rejection(set, message).with(Source::Status, message))
            }
            _ => admission::from_events(cx, set, &pods),
        };
        // The default ServiceAccount of a new namespace appears a moment after it.
        let is_early =
            |finding: &Finding| finding.cause == Cause::MissingServiceAccount && cx.since(set.created) < SETTLE_SECONDS;
        diagnosis.findings.extend(finding.filter(|finding| !is_early(finding)));
    }
    if set.kind() == STATEFUL_SET { outdated_pods(set, &live, diagnosis) } else { diagnosis }
}

/// An ordered StatefulSet does not replace a pod that is not ready, even after its template is corrected.
fn outdated_pods(set: &Object, pods: &[&Object], diagnosis: Diagnosis) -> Diagnosis {
    let revision = set.status["updateRevision"].text();
    let is_outdated = |pod: &&&Object| pod.labels.get("controller-revision-hash").is_some_and(|hash| hash != revision);
    diagnosis.map(|finding| {
        match pods.iter().filter(is_outdated).find(|pod| finding.path.first() == Some(&pod.reference())) {
            Some(pod) if pod.pod.ready_since.is_none() && pod.deleted.is_none() => {
                finding.with(Source::Status, "the pod is from an earlier template").next(format!(
                    "If the template is already corrected: {}.",
                    kubectl(pod, format!("delete {}", text::name(pod)))
                ))
            }
            _ => finding,
        }
    })
}

fn last_change(pod: &Object) -> Option<jiff::Timestamp> {
    pod.status["conditions"]
        .items()
        .iter()
        .map(|condition| condition["lastTransitionTime"].time())
        .max()
        .flatten()
        .or(pod.created)
}

/// Returns labels that all dependents have. They are equal for the ReplicaSets of a Deployment, which share one read.
pub(super) fn match_labels(owner: &Object) -> LabelMap {
    let selector = &owner.spec["selector"];
    let mut labels =
        text::labels(if owner.kind() == REPLICATION_CONTROLLER { selector } else { &selector["matchLabels"] });
    labels.remove("pod-template-hash");
    labels
}
