//! Deployments and the controllers that keep a set of pods running.

use super::finding::Diagnosis;
use super::text::{self, kubectl};
use super::{Context, DAEMON_SET, POD, REPLICA_SET, REPLICATION_CONTROLLER, SETTLE_SECONDS, STATEFUL_SET, admission};
use crate::messages::control_plane::is_exclusive_volume;
use crate::object::{LabelMap, Object, RECENT_SECONDS};
use crate::optional::OrEmpty;
use crate::report::{Cause, Detail, Finding, Source};

pub(super) fn deployment<'a>(cx: &Context<'a>, deployment: &'a Object) -> Diagnosis {
    let sets = cx.owned(REPLICA_SET, deployment, &match_labels(deployment)).unwrap_or_default();
    let mut diagnosis = cx.examine_all(sets.iter().copied());
    let (spec, status) = (&deployment.as_workload().spec, &deployment.as_workload().status);
    let finished: i64 = sets.iter().map(|set| set.as_workload().finished_pods).sum();
    let desired = (spec.replicas.unwrap_or(1) - finished).max(0);
    let updated = status.updated_replicas;
    let is_observed = status.observed_generation >= deployment.generation;
    let is_updating = updated < desired || status.replicas > updated;
    diagnosis.is_progressing |= !is_observed || is_updating || status.available_replicas < desired;
    let progress = format!("{updated} of {desired} replicas are updated, {} available", status.available_replicas);
    let rollout = |verb: &str| kubectl(deployment, format!("rollout {verb} {}", text::name(deployment)));
    let progressing = deployment.condition("Progressing");
    if spec.paused && is_updating && is_observed {
        diagnosis.add(
            Finding::new(Cause::RolloutPaused, deployment, "The rollout is paused with changes pending.")
                .warning()
                .with(Source::Status, progress)
                .next(format!("Resume it: {}.", rollout("resume"))),
        );
    } else if diagnosis.has_errors() && status.replicas > updated {
        // Only a revision that has no failures of its own is worth returning to.
        let is_working =
            |set: &&'a Object| set.as_workload().status.ready_replicas > 0 && !cx.examine(set).has_errors();
        let newest = sets.iter().max_by_key(|set| set.created).map(|set| &set.uid);
        let has_fallback = sets.iter().filter(|set| Some(&set.uid) != newest).any(is_working);
        return diagnosis.map(|finding| {
            let mut finding = finding.with(Source::Status, format!("this blocks the rollout: {progress}"));
            if status.available_replicas >= desired && may_need_room(&finding) {
                let change = "If an old pod is in the way, let it stop first with maxSurge: 0 and maxUnavailable: 1";
                finding = finding
                    .with(Source::Spec, "the old pods keep their nodes, ports and resources until a new one is ready")
                    .next(text::edit(deployment, change));
            }
            if has_fallback { finding.undo(&rollout("undo")) } else { finding }
        });
    } else if !diagnosis.has_errors()
        && is_observed
        && (finished == 0 || diagnosis.is_progressing)
        && progressing.reason == "ProgressDeadlineExceeded"
    {
        diagnosis.add(
            Finding::new(Cause::RolloutStuck, deployment, "The rollout has not progressed within its deadline.")
                .with_condition(progressing)
                .with(Source::Status, progress)
                .next(text::edit(deployment, "If the pods are only slow to start, raise progressDeadlineSeconds"))
                .undo(&rollout("undo")),
        );
    }
    diagnosis
}

/// Whether a new pod may fail only because its predecessor still runs.
fn may_need_room(finding: &Finding) -> bool {
    use Cause::{HostPortConflict, InsufficientResources, QuotaExceeded};
    matches!(finding.cause, HostPortConflict | InsufficientResources | QuotaExceeded)
        || finding.detail == Some(Detail::NeedsRoom)
        || finding.evidence.iter().any(|it| is_exclusive_volume(&it.text))
}

/// Examines a ReplicaSet, ReplicationController, StatefulSet or DaemonSet.
pub(super) fn pod_set<'a>(cx: &Context<'a>, set: &'a Object) -> Diagnosis {
    let Some(pods) = cx.owned(POD, set, &match_labels(set)) else { return Diagnosis::default() };
    let (spec, status) = (&set.as_workload().spec, &set.as_workload().status);
    let desired = if set.kind() == DAEMON_SET { status.desired_number_scheduled } else { spec.replicas.unwrap_or(0) };
    let ended = set.as_workload().finished_pods;
    let desired = usize::try_from(desired - ended).unwrap_or(0);
    let (finished, live): (Vec<&Object>, Vec<&Object>) =
        pods.iter().partition(|pod| pod.pod.is_finished && pod.deleted.is_none());
    let mut diagnosis = cx.examine_all(live.iter().copied());
    let is_waiting = diagnosis.is_progressing;
    let failed = finished.into_iter().filter(|pod| !is_displaced(pod));
    let (given_up, replaced): (Vec<&Object>, Vec<&Object>) =
        failed.partition(|pod| ended > 0 && pod.as_pod().status.reason.is_none());
    diagnosis.merge(cx.examine_all(given_up));
    // Failed pods stay after they have been replaced.
    let recent = replaced.into_iter().filter(|pod| cx.since(last_change(pod)) < RECENT_SECONDS);
    diagnosis.merge(cx.examine_all(recent).map(Finding::warning));
    diagnosis.is_progressing |= live.iter().filter(|pod| pod.pod.ready_since.is_some()).count() < desired;
    if live.iter().filter(|pod| pod.deleted.is_none()).count() < desired {
        let failure = set.condition("ReplicaFailure");
        let message = failure.message.as_str();
        let finding = match set.kind() {
            REPLICA_SET | REPLICATION_CONTROLLER => {
                (failure.status == "True").then(|| admission::rejection(set, message).with(Source::Status, message))
            }
            _ => admission::from_events(cx, set, &pods),
        };
        // The default ServiceAccount of a new namespace appears a moment after it.
        let is_early =
            |finding: &Finding| finding.cause == Cause::MissingServiceAccount && cx.since(set.created) < SETTLE_SECONDS;
        diagnosis.findings.extend(finding.filter(|finding| !is_early(finding)));
        // After a change, the controller first creates the pods and then updates the status.
        let is_settled = status.observed_generation >= set.generation
            && usize::try_from(status.replicas).is_ok_and(|count| count < desired);
        if is_settled && !is_waiting && !diagnosis.has_findings() {
            diagnosis.findings.extend(stalled(cx, set, &pods));
        }
    }
    if set.kind() == DAEMON_SET && desired == 0 && cx.is_targeted && cx.since(set.created) >= SETTLE_SECONDS {
        diagnosis.add(
            Finding::new(
                Cause::NodeSelectorMismatch,
                set,
                "No node matches the DaemonSet's nodeSelector, affinity and tolerations.",
            )
            .warning()
            .with(Source::Status, "desiredNumberScheduled: 0")
            .next(text::edit(set, "Label a node, or correct those fields")),
        );
    }
    if cx.is_targeted && !diagnosis.has_findings() && !diagnosis.is_progressing {
        diagnosis.findings.extend(held_update(set, desired));
    }
    if set.kind() == STATEFUL_SET { outdated_pods(set, &live, diagnosis) } else { diagnosis }
}

/// Reports pods that the update strategy of a StatefulSet or DaemonSet keeps on an earlier template.
fn held_update(set: &Object, desired: usize) -> Option<Finding> {
    let strategy = set.as_workload().spec.update_strategy.as_ref()?;
    let updated = set.as_workload().status.updated_replicas;
    (strategy.is_manual && usize::try_from(updated).is_ok_and(|updated| updated < desired)).then(|| {
        Finding::new(Cause::RolloutPaused, set, "The updateStrategy keeps pods on an earlier template.")
            .warning()
            .with(Source::Spec, format!("updateStrategy: {}", strategy.json))
            .with(Source::Status, format!("{updated} of {desired} pods are updated"))
            .next(text::edit(set, "To update them all, use RollingUpdate without a partition"))
    })
}

/// Reports a workload that lacks pods, if nothing has happened to it for a long time.
pub(super) fn stalled(cx: &Context<'_>, owner: &Object, pods: &[&Object]) -> Option<Finding> {
    let changes = pods.iter().map(|pod| last_change(pod).max(pod.pod.ready_since));
    let seconds = cx.since(changes.fold(owner.created, Ord::max));
    (seconds >= RECENT_SECONDS + owner.as_workload().spec.min_ready_seconds).then(|| {
        Finding::new(Cause::NotProgressing, owner, "Pods are missing, and the controller does not create them.")
            .warning()
            .with(Source::Status, format!("no pod has changed for {}", text::duration(seconds)))
            .with_event(cx.warnings(owner).first())
            .next(format!("See {}, and run `corten status` on a server.", text::describe(owner)))
    })
}

/// Whether a pod ended because its node shut down or its network went away, and not through a fault.
fn is_displaced(pod: &Object) -> bool {
    ["Terminated", "NodeShutdown", "NetworkOwnerLost"].contains(&pod.as_pod().status.reason.or_empty())
}

/// A StatefulSet may keep a pod that is not ready, even after its template is corrected.
fn outdated_pods(set: &Object, pods: &[&Object], diagnosis: Diagnosis) -> Diagnosis {
    let revision = set.as_workload().status.update_revision.as_str();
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

pub(super) fn last_change(pod: &Object) -> Option<jiff::Timestamp> {
    pod.conditions.iter().map(|condition| condition.last_transition_time).max().flatten().or(pod.created)
}

/// Returns labels that all dependents have. They are equal for the ReplicaSets of a Deployment, which share one read.
pub(super) fn match_labels(owner: &Object) -> LabelMap {
    let mut labels = owner.as_workload().match_labels().clone();
    labels.remove("pod-template-hash");
    labels
}
