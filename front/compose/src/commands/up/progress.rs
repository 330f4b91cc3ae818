//! Decides how far the rollout of a service has come. Pure.

use std::time::Duration;

use corten_api::api::core::v1::PodCondition;
use corten_api::api::discovery::v1::{Endpoint, EndpointSlice};
use corten_base::Timestamp;
use serde_json::json;

use crate::cluster::refusals;
use crate::names;
use crate::object::{Kind, Object, count, pods, text};
use crate::translate::Workload;

/// How long a pod may be unschedulable.
const SCHEDULING_TIMEOUT: Duration = Duration::from_secs(30);
/// How long a node may fail to create a pod's namespaces and network.
const SANDBOX_TIMEOUT: Duration = Duration::from_secs(10);
/// How long it may fail to mount a volume, which may have to be detached elsewhere first.
const MOUNT_TIMEOUT: Duration = Duration::from_secs(120);
/// How long it may take to report on a pod at all.
const NODE_TIMEOUT: Duration = Duration::from_secs(180);
/// How long a Job may be without a pod. Its status does not say why it has none.
const POD_TIMEOUT: Duration = Duration::from_secs(180);
/// How long a new service without a health check is given to open its first port. Then it counts as running.
const FIRST_LISTEN_TIMEOUT: Duration = Duration::from_secs(30);
/// How long an update without a health check may take to open its first port. Then it has failed.
const LISTEN_TIMEOUT: Duration = Duration::from_secs(300);
/// Time past its grace period after which a pod counts as left behind on a node that is down.
const OVERDUE_AFTER: Duration = Duration::from_secs(5);
/// How long past its grace period a pod may hold up an update that stops it first.
pub(super) const STOP_TIMEOUT: Duration = Duration::from_secs(60);
/// Restarts that a service with a restart policy gets before it counts as failed.
const MAX_RESTARTS: u64 = 3;
/// The condition in which a node says why it cannot set up a pod's network or volumes.
const SANDBOX_CONDITION: &str = "PodReadyToStartContainers";

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Progress {
    /// No container of the new revision is reachable yet.
    Starting(String),
    /// The new revision runs and its name resolves.
    Started(String),
    /// All replicas are ready and the old ones are gone, or the Job has completed.
    Done,
    Failed(Failure),
}

#[derive(Debug, PartialEq, Eq)]
pub(super) struct Failure {
    pub(super) reason: String,
    /// The pod whose container ran, if one did.
    pub(super) pod: Option<String>,
    /// The container runs, but has not become ready in time.
    pub(super) is_unhealthy: bool,
}

impl Failure {
    /// Returns a failure in which no container ran.
    pub(super) fn new(reason: String) -> Self {
        Self { reason, pod: None, is_unhealthy: false }
    }
}

/// The observed state of a service.
pub(super) struct View<'a> {
    /// Its Deployment or Job.
    pub(super) object: &'a Object,
    /// Its pods, each with the time for which it has been seen in its present state.
    pub(super) pods: Vec<(&'a Object, Duration)>,
    pub(super) slices: Vec<&'a Object>,
    /// An earlier version was serving.
    pub(super) is_update: bool,
    /// The project's pods may be about to make room in a quota.
    pub(super) awaits_quota: bool,
    pub(super) now: Timestamp,
}

pub(super) fn progress(workload: &Workload, view: &View<'_>) -> Progress {
    let is_current = |pod: &Object| pod.annotation(names::REVISION) == workload.revision && !pod.is_terminating();
    let current: Vec<(&Object, Duration)> = view.pods.iter().copied().filter(|(pod, _)| is_current(pod)).collect();
    let present: Vec<(&Object, Duration)> =
        view.pods.iter().copied().filter(|(pod, _)| !is_overdue(pod, view.now)).collect();
    let status = view.object.deployment_status();
    let is_done = if workload.is_job() {
        view.object.condition("Complete").is_some()
    } else {
        let is_old = |pod: &Object| !is_current(pod) && (pod.is_terminating() || !pods::has_failed(pod));
        [status.replicas, status.updated_replicas, status.available_replicas].map(count) == [workload.replicas; 3]
            && !present.iter().any(|(pod, _)| is_old(pod))
            && current
                .iter()
                .filter(|(pod, _)| pods::is_ready(pod) && is_published(workload, pod, &view.slices))
                .count() as u64
                == workload.replicas
    };
    // Compose does not require a service to listen on its ports, or one that is never restarted to end.
    let is_silent =
        |(pod, age): &(&Object, Duration)| is_current(pod) && pods::is_running(pod) && *age > FIRST_LISTEN_TIMEOUT;
    let may_be_silent = !view.is_update && !workload.must_complete && workload.health_timeout.is_none();
    if may_be_silent && present.len() as u64 == workload.replicas && present.iter().all(is_silent) {
        return Progress::Done;
    }
    let has_exited = |(pod, _): &(&Object, Duration)| pods::termination(pod).is_some_and(|state| state.exit_code == 0);
    if workload.may_exit && !current.is_empty() && current.iter().all(has_exited) {
        return Progress::Done;
    }
    if is_done || (workload.replicas == 0 && present.is_empty()) {
        return Progress::Done;
    }
    // An evicted pod stays, but has a replacement.
    let has_live_pod = current.iter().any(|(pod, _)| !pods::has_failed(pod));
    let mut relevant = current.iter().filter(|(pod, _)| workload.is_job() || !has_live_pod || !pods::has_failed(pod));
    if let Some(failure) = relevant.find_map(|(pod, age)| failure(workload, view.object, pod, *age)) {
        return Progress::Failed(failure);
    }
    if let Some(failed) =
        view.object.condition("ReplicaFailure").or(view.object.condition("Failed").filter(|_| current.is_empty()))
    {
        return refused(workload, view, failed.message.to_owned());
    }
    let created = view.object.created();
    if workload.is_job() && view.pods.is_empty() && created.is_ok_and(|created| created + POD_TIMEOUT < view.now) {
        let reason = format!("has no pod: see `kubectl describe job {} -n {}`", workload.id, view.object.namespace());
        return Progress::Failed(Failure::new(reason));
    }
    if current.is_empty()
        && view.object.recreates()
        && let Some(reason) = view.pods.iter().find_map(|(pod, age)| stop_failure(pod, *age))
    {
        return Progress::Failed(Failure::new(reason));
    }
    let pending = current.iter().find(|(pod, _)| !pods::is_ready(pod));
    let reason = pending.map_or_else(|| "the pods are being replaced".to_owned(), |(pod, _)| waiting_reason(pod));
    let has_started = |pod: &Object| {
        (pods::is_running(pod) && is_published(workload, pod, &view.slices)) || pods::termination(pod).is_some()
    };
    if current.iter().any(|(pod, _)| has_started(pod)) { Progress::Started(reason) } else { Progress::Starting(reason) }
}

/// Returns the progress of a service whose controller cannot create a pod.
fn refused(workload: &Workload, view: &View<'_>, mut reason: String) -> Progress {
    if refusals::is_over_quota(&reason) {
        if view.awaits_quota {
            return Progress::Starting(reason);
        }
        if view.is_update && workload.stops_first.is_none() {
            reason += "\nhint: an update needs room for one more pod, unless its `update_config.order` is stop-first";
        }
    }
    Progress::Failed(Failure::new(reason))
}

/// Returns whether a pod is starting or stopping, and is not stuck.
pub(super) fn is_in_transition(pod: &Object, age: Duration) -> bool {
    if pod.is_terminating() {
        return !pods::is_stuck(pod, age, OVERDUE_AFTER);
    }
    age < LISTEN_TIMEOUT && !pods::is_ready(pod) && pods::termination(pod).is_none()
}

/// Returns whether a pod should have stopped by now. Its deletion time is the end of its grace period.
fn is_overdue(pod: &Object, now: Timestamp) -> bool {
    pod.metadata().deletion_timestamp.as_ref().is_some_and(|end| end.0 + OVERDUE_AFTER < now)
}

/// Reports a pod that does not stop. A wrong clock must not fail an update, so this uses only the observed time.
fn stop_failure(pod: &Object, age: Duration) -> Option<String> {
    pods::is_stuck(pod, age, STOP_TIMEOUT).then(|| format!("must stop first, but {}", pods::describe_stuck(pod)))
}

/// Returns whether all Services of a workload send traffic to a pod.
fn is_published(workload: &Workload, pod: &Object, slices: &[&Object]) -> bool {
    let is_pod = |endpoint: &Endpoint| {
        endpoint.target_ref.as_ref().is_some_and(|target| text(&target.name) == pod.name())
            && endpoint.conditions.as_ref().is_some_and(|conditions| conditions.ready == Some(true))
    };
    workload.network.iter().filter(|object| object.kind() == Kind::Service).all(|service| {
        slices.iter().any(|slice| {
            slice.label("kubernetes.io/service-name") == service.name()
                && slice.typed::<EndpointSlice>().is_some_and(|slice| slice.endpoints.iter().flatten().any(is_pod))
        })
    })
}

fn failure(workload: &Workload, object: &Object, pod: &Object, age: Duration) -> Option<Failure> {
    let ran = |reason: String| Some(Failure { pod: Some(pod.name().to_owned()), ..Failure::new(reason) });
    if let Some(state) = pods::termination(pod) {
        let (code, restarts) = (state.exit_code, count(pods::status(pod).map(|status| status.restart_count)));
        let is_final = if workload.is_job() {
            code != 0 && object.condition("Failed").is_some()
        } else {
            !workload.restarts
                || text(&state.reason) == "StartError"
                || restarts >= MAX_RESTARTS
                || pods::has_ended(pod)
        };
        return match text(&state.reason) {
            _ if !is_final => None,
            "StartError" => Some(Failure::new(format!("cannot start: {}", text(&state.message)))),
            "OOMKilled" => ran("ran out of memory".to_owned()),
            _ if code == 0 => ran("exited with code 0; set `restart: \"no\"` if it is meant to run once".to_owned()),
            _ => ran(format!("exited with code {code}")),
        };
    }
    if pods::is_running(pod) && !pods::is_ready(pod) && age > workload.health_timeout.unwrap_or(LISTEN_TIMEOUT) {
        return ran(format!("is unhealthy: {}", waiting_reason(pod))).map(|it| Failure { is_unhealthy: true, ..it });
    }
    start_failure(pod, age).map(Failure::new)
}

/// Returns why a pod's container will not start, if waiting is unlikely to help.
pub(in crate::commands) fn start_failure(pod: &Object, age: Duration) -> Option<String> {
    let is_stuck = match pods::waiting_reason(pod).unwrap_or_default() {
        _ if pods::has_failed(pod) => true,
        "" => age > if pod.pod_spec().node_name.is_none() { SCHEDULING_TIMEOUT } else { NODE_TIMEOUT },
        "ContainerCreating" | "PodInitializing" => {
            match pod_condition(pod, SANDBOX_CONDITION).map_or("", |it| text(&it.reason)) {
                "" => age > 2 * LISTEN_TIMEOUT,
                "FailedMount" => age > MOUNT_TIMEOUT,
                _ => age > SANDBOX_TIMEOUT,
            }
        }
        "CrashLoopBackOff" => false,
        _ => true,
    };
    is_stuck.then(|| format!("cannot start: {}", waiting_reason(pod)))
}

fn pod_condition<'a>(pod: &'a Object, kind: &str) -> Option<&'a PodCondition> {
    pods::pod_status(pod)?.conditions.iter().flatten().find(|condition| condition.type_ == kind)
}

fn waiting_reason(pod: &Object) -> String {
    if pods::is_running(pod) {
        return match pod.container().startup_probe.as_ref().and_then(|probe| probe.tcp_socket.as_ref()) {
            None => "the health check has not passed".to_owned(),
            Some(socket) => format!(
                "port {} accepts no connections; add a `healthcheck`, or disable it, if that is expected",
                json!(socket.port)
            ),
        };
    }
    let message_of = |kind| pod_condition(pod, kind)?.message.as_deref();
    let candidates = [
        pods::pod_status(pod).and_then(|status| status.message.as_deref()),
        message_of(SANDBOX_CONDITION),
        pods::state(pod).and_then(|state| state.waiting.as_ref()?.message.as_deref()),
        pods::waiting_reason(pod),
        message_of("PodScheduled"),
    ];
    candidates.into_iter().flatten().find(|reason| !reason.is_empty()).unwrap_or("the pod is pending").to_owned()
}

#[cfg(test)]
mod tests {

    use super::*;

    /// Describes the progress of the service `a`, whose only pod has had this container status for `seconds`.
    fn describe(keys: &str, status: &serde_json::Value, seconds: u64, is_update: bool) -> String {
        let manifests =
            crate::translate::tests::convert(&format!("services: {{a: {{image: i, {keys}}}}}")).expect("valid");
        let workload = &manifests.workloads[0];
        let mut pod = workload.object.template_json().clone();
        pod["kind"] = json!("Pod");
        pod["metadata"] = json!({"name": "a-1", "annotations": {names::REVISION: workload.revision}});
        pod["spec"]["nodeName"] = json!("node-1");
        pod["status"] = json!({"containerStatuses": [status]});
        let slice = json!({
            "kind": "EndpointSlice",
            "metadata": {"labels": {"kubernetes.io/service-name": "a"}},
            "endpoints": [{"targetRef": {"name": "a-1"}, "conditions": {"ready": true}}],
        });
        let object = json!({"kind": "Deployment", "status": {"replicas": 1, "updatedReplicas": 1, "availableReplicas": u8::from(status["ready"] == true)}});
        let [pod, slice, object] = [pod, slice, object].map(|json| Object::new(json).unwrap());
        let view = View {
            object: &object,
            pods: vec![(&pod, Duration::from_secs(seconds))],
            slices: vec![&slice],
            is_update,
            awaits_quota: false,
            now: Timestamp::UNIX_EPOCH,
        };
        match progress(workload, &view) {
            Progress::Starting(_) => "starting".to_owned(),
            Progress::Started(_) => "started".to_owned(),
            Progress::Done => "done".to_owned(),
            Progress::Failed(failure) => failure.reason,
        }
    }

    #[test]
    fn a_pod_that_does_not_stop_fails_an_update_that_needs_it_gone() {
        let manifests = crate::translate::tests::convert("services: {a: {image: i, volumes: [/data]}}").expect("valid");
        let workload = &manifests.workloads[0];
        let metadata =
            json!({"name": "a-1", "deletionTimestamp": "1970-01-01T00:00:10Z", "deletionGracePeriodSeconds": 10});
        let pod = Object::new(json!({"kind": "Pod", "metadata": metadata, "spec": {"nodeName": "node-3"}})).unwrap();
        let after = |seconds| {
            let (pods, now) = (vec![(&pod, Duration::from_secs(seconds))], Timestamp::MAX);
            progress(
                workload,
                &View { object: &workload.object, pods, slices: Vec::new(), is_update: true, awaits_quota: false, now },
            )
        };
        std::assert_matches!(after(70), Progress::Starting(_));
        std::assert_matches!(after(71), Progress::Failed(failure) if failure.reason.contains("delete node node-3"));
    }

    #[test]
    fn progress_follows_the_container_state_and_the_time_limits() {
        let (running, ready) = (json!({"state": {"running": {}}}), json!({"state": {"running": {}}, "ready": true}));
        let waiting = |reason: &str| json!({"state": {"waiting": {"reason": reason}}});
        let exited =
            |code: u8, restarts: u8| json!({"state": {"terminated": {"exitCode": code}}, "restartCount": restarts});
        let check = "healthcheck: {test: x, interval: 5s, timeout: 1s, retries: 2}";
        let refused = json!({"state": {"terminated": {"exitCode": 128, "reason": "StartError", "message": "why"}}});
        let cases = [
            ("restart: always", refused, 0, false, "cannot start: why"),
            ("", waiting("ContainerCreating"), 60, false, "starting"),
            ("", waiting("ErrImagePull"), 0, false, "cannot start: ErrImagePull"),
            ("", ready, 0, true, "done"),
            ("", exited(2, 0), 0, false, "exited with code 2"),
            ("", exited(0, 0), 0, false, "exited with code 0; set `restart"),
            ("restart: always", exited(2, 2), 0, false, "started"),
            ("restart: always", exited(2, 3), 0, false, "exited with code 2"),
            (check, running.clone(), 16, false, "started"),
            (check, running.clone(), 17, false, "is unhealthy: the health check"),
            ("expose: [80]", running.clone(), 30, false, "started"),
            ("expose: [80]", running.clone(), 31, false, "done"),
            ("expose: [80]", running.clone(), 31, true, "started"),
            ("restart: 'no'", running.clone(), 31, false, "done"),
            ("deploy: {mode: replicated-job}", running.clone(), 31, false, "started"),
            ("expose: [80]", running, 301, true, "is unhealthy: port 80 accepts no connections"),
        ];
        for (keys, status, seconds, is_update, expected) in cases {
            let actual = describe(keys, &status, seconds, is_update);
            assert!(actual.starts_with(expected), "{keys} {status} {seconds}: {actual}");
        }
    }
}
