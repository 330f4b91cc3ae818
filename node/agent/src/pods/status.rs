//! Generates a pod's status from its observed state. Pure.
//!
//! Behaviour: pkg/kubelet/kubelet_pods.go (convertStatusToAPIStatus) and status/generate.go of Kubernetes v1.36.

use std::net::IpAddr;

use corten_api::api::core::v1::{
    Container, ContainerState as ApiState, ContainerStateRunning, ContainerStateTerminated, ContainerStateWaiting,
    ContainerStatus, ContainerUser, HostIP, LinuxContainerUser, Pod, PodCondition, PodIP, PodStatus, VolumeMountStatus,
};
use corten_api::meta::Time;
use corten_api::pod_options::PodOptions;
use corten_api::well_known::LISTENING_CONDITION;
use corten_base::Timestamp;

use super::model::{ContainerSlot, ImageState, Observed, PostStart, Sandbox, TerminationInfo, final_exit, final_phase};
use super::resize;
use super::worker::UNKNOWN_EXIT_CODE;
use crate::api_pod::{ContainerKind, ListedContainer, containers};
use crate::ports::{ContainerState, Exit, Identity};
use crate::volumes::is_recursive;

/// Condition type set while all containers are being restarted.
pub(crate) const ALL_RESTARTING: &str = "AllContainersRestarting";
/// Its reason once all containers have exited.
pub(crate) const CONTAINERS_STARTING: &str = "ContainersStarting";
/// Conditions that are present only while they are true.
pub(crate) const TRANSIENT_CONDITIONS: [&str; 2] = ["PodResizePending", "PodResizeInProgress"];
/// Status message of a pod terminated by node shutdown.
const SHUTDOWN_MESSAGE: &str = "Pod was terminated in response to imminent node shutdown.";
/// Maximum total size in bytes of a pod's termination messages.
const MAX_POD_MESSAGE_BYTES: usize = 12 << 10;

/// Builds the pod status. `last_status` is the previously generated status, whether or not it has been written;
/// conditions keep their transition times from it. `runtime` is the runtime version, such as `corten://0.1.0`.
pub(crate) fn status(
    pod: &Pod,
    observed: &Observed,
    last_status: Option<&PodStatus>,
    node_ips: &[IpAddr],
    runtime: &str,
    now: Timestamp,
) -> PodStatus {
    let before = pod.status.clone().unwrap_or_default();
    let Some(spec) = &pod.spec else { return before };
    let outcome = final_phase(pod, observed);
    // A terminal phase tells controllers that the pod's resources and volumes are free, and that its container statuses
    // are final. It therefore waits for the containers that are being stopped, such as sidecars.
    let end = outcome.filter(|_| observed.final_phase.is_some() || !observed.any_running());
    let describe = |kinds: &[ContainerKind]| -> Vec<ContainerStatus> {
        let listed = containers(spec).filter(|(kind, _)| kinds.contains(kind));
        let statuses = listed.map(|listed| container(pod, &listed, observed, &before, outcome.is_some()));
        statuses.map(|status| with_scheme(status, runtime)).collect()
    };
    let mut init = describe(&[ContainerKind::Init, ContainerKind::Sidecar]);
    let mut main = describe(&[ContainerKind::Main]);
    let ephemeral = describe(&[ContainerKind::Ephemeral]);
    // As upstream: a container that has never run keeps the whole pod pending.
    let phase = end.unwrap_or(if main.iter().all(has_run) { "Running" } else { "Pending" });
    let (reason, message) = if end.is_none() {
        (before.reason.clone(), before.message.clone())
    } else if observed.deadline_exceeded {
        let message = "Pod was active on the node longer than the specified deadline".to_owned();
        (Some("DeadlineExceeded".to_owned()), Some(message))
    } else if let Some(refusal) = &observed.rejection {
        (Some(refusal.reason.clone()), Some(format!("Pod was rejected: {}", refusal.message)))
    } else if observed.shutdown.is_some() {
        (Some("Terminated".to_owned()), Some(SHUTDOWN_MESSAGE.to_owned()))
    } else {
        (before.reason.clone(), before.message.clone())
    };
    let mut ips: Vec<String> = observed.ips.iter().map(ToString::to_string).collect();
    if ips.is_empty() {
        // A terminated pod keeps its IPs.
        ips = before.pod_ips.iter().flatten().map(|pod_ip| pod_ip.ip.clone()).collect();
    }
    // As upstream: a rejected pod has no containers, so that kubectl shows its reason.
    let was_rejected =
        observed.rejection.is_some() || (observed.final_phase.is_some() && before.container_statuses.is_none());
    let has_containers = !was_rejected || init.iter().chain(&main).any(has_run);
    // A pod that has failed is unready at once.
    let failure = outcome.filter(|_| observed.deadline_exceeded || observed.rejection.is_some());
    let conditions = conditions(pod, observed, last_status, (&init, &main), end.or(failure), now);
    if end.is_some() && !observed.any_running() {
        terminate_waiting(&mut init, &mut main);
    }
    PodStatus {
        phase: Some(phase.to_owned()),
        reason,
        message,
        conditions: Some(conditions),
        host_ip: node_ips.first().map(ToString::to_string),
        host_ips: Some(node_ips.iter().map(|ip| HostIP { ip: ip.to_string() }).collect()),
        pod_ip: ips.first().cloned(),
        pod_ips: (!ips.is_empty()).then(|| ips.into_iter().map(|ip| PodIP { ip }).collect()),
        start_time: before.start_time.clone().or_else(|| observed.seen_at.map(time)),
        init_container_statuses: (has_containers && !init.is_empty()).then_some(init),
        container_statuses: has_containers.then_some(main),
        ephemeral_container_statuses: (!ephemeral.is_empty()).then_some(ephemeral),
        observed_generation: pod.metadata.generation,
        resources: spec.resources.clone(),
        allocated_resources: spec.resources.as_ref().and_then(|resources| resources.requests.clone()),
        ..before
    }
}

/// Reports the containers that were due to start when the pod ended as terminated, so that clients stop waiting for
/// them. The containers behind an unfinished init container stay waiting.
///
/// Behaviour: pkg/kubelet/status (TerminatePod) of Kubernetes v1.36.
fn terminate_waiting(init: &mut [ContainerStatus], main: &mut [ContainerStatus]) {
    let exit_code = |status: &ContainerStatus| Some(status.state.as_ref()?.terminated.as_ref()?.exit_code);
    let is_initialized = init.last().is_none_or(|last| exit_code(last) == Some(0)) || main.iter().any(has_run);
    let init_count = init.iter().rposition(has_run).unwrap_or(0) + 1;
    let due = init.iter_mut().take(init_count).chain(main.iter_mut().filter(|_| is_initialized));
    for status in due.filter(|status| exit_code(status).is_none()) {
        let terminated = ContainerStateTerminated {
            exit_code: UNKNOWN_EXIT_CODE,
            reason: Some("ContainerStatusUnknown".to_owned()),
            message: Some("The container could not be located when the pod was terminated".to_owned()),
            ..ContainerStateTerminated::default()
        };
        status.state = Some(ApiState { terminated: Some(terminated), ..ApiState::default() });
        (status.ready, status.started) = (false, Some(false));
    }
}

fn has_run(status: &ContainerStatus) -> bool {
    let state = status.state.as_ref();
    state.is_some_and(|state| state.running.is_some() || state.terminated.is_some())
        || status.last_state.as_ref().is_some_and(|state| state.terminated.is_some())
}

/// Adds the runtime scheme to container IDs, as in `corten://ID`, unless they already have one.
fn with_scheme(mut status: ContainerStatus, runtime: &str) -> ContainerStatus {
    let scheme = runtime.split("://").next().unwrap_or_default();
    let states = [&mut status.state, &mut status.last_state].into_iter().flatten();
    let ended = states.filter_map(|state| state.terminated.as_mut()?.container_id.as_mut());
    for id in ended.chain(&mut status.container_id).filter(|id| !id.contains("://")) {
        *id = format!("{scheme}://{id}");
    }
    status
}

/// API timestamps have a precision of one second.
fn time(time: Timestamp) -> Time {
    Time(Timestamp::from_second(time.as_second()).unwrap_or(time))
}

fn container(
    pod: &Pod,
    listed: &ListedContainer<'_>,
    observed: &Observed,
    before: &PodStatus,
    pod_terminal: bool,
) -> ContainerStatus {
    let (kind, container) = (listed.0, &listed.1);
    let lists = [&before.container_statuses, &before.init_container_statuses, &before.ephemeral_container_statuses];
    let reported = lists.into_iter().flatten().flatten().find(|status| status.name == container.name);
    let default = ContainerSlot::default();
    let slot = observed.slots.get(&container.name).unwrap_or(&default);
    if (slot.newest.is_none() || slot.stale)
        && let Some(reported) = reported.filter(|_| observed.final_phase.is_some())
    {
        return reported.clone();
    }
    let waits_for_init = pod.spec.as_ref().is_some_and(|spec| spec.init_containers.iter().flatten().next().is_some());
    let waits_for_init = waits_for_init && kind != ContainerKind::Ephemeral;
    let (state, last) = states(pod, listed, slot, waits_for_init, pod_terminal);
    let running = slot.is_up();
    let ready = match kind {
        // An init container is ready when it is done.
        ContainerKind::Init => slot.exit().is_some_and(|exit| exit.code == 0),
        // Ephemeral containers are never ready.
        ContainerKind::Ephemeral => false,
        _ => running && slot.ready && slot.started,
    };
    let runs_with = if slot.is_running() { &slot.resources } else { &container.resources }.as_ref();
    let image_id = slot.newest.as_ref().map_or_else(String::new, |newest| newest.image.clone());
    ContainerStatus {
        name: container.name.clone(),
        state: Some(state),
        last_state: Some(last.unwrap_or_default()),
        ready,
        restart_count: i32::try_from(slot.newest.as_ref().map_or(0, |newest| newest.attempt)).unwrap_or(i32::MAX),
        image: slot.reference.clone().or_else(|| container.image.clone()).unwrap_or_default(),
        image_id,
        container_id: slot.newest.as_ref().map(|newest| newest.id.clone()),
        started: Some(running && slot.started),
        resources: Some(runs_with.cloned().unwrap_or_default()),
        allocated_resources: container.resources.as_ref().and_then(|resources| resources.requests.clone()),
        user: slot.newest.as_ref().and_then(|newest| newest.user.as_ref()).map(user),
        volume_mounts: volume_mounts(container),
        stop_signal: container.lifecycle.as_ref().and_then(|lifecycle| lifecycle.stop_signal.clone()),
        ..ContainerStatus::default()
    }
}

fn user(identity: &Identity) -> ContainerUser {
    let Identity { uid, gid, groups } = identity;
    let groups = groups.iter().copied().map(i64::from).collect();
    let linux = LinuxContainerUser { uid: (*uid).into(), gid: (*gid).into(), supplemental_groups: Some(groups) };
    ContainerUser { linux: Some(linux) }
}

fn volume_mounts(container: &Container) -> Option<Vec<VolumeMountStatus>> {
    let mounts = container.volume_mounts.as_ref().filter(|mounts| !mounts.is_empty())?;
    let statuses = mounts.iter().map(|mount| {
        let read_only = mount.read_only == Some(true);
        let recursive = if is_recursive(mount) { "Enabled" } else { "Disabled" };
        VolumeMountStatus {
            name: mount.name.clone(),
            mount_path: mount.mount_path.clone(),
            read_only: read_only.then_some(true),
            recursive_read_only: read_only.then(|| recursive.to_owned()),
            volume_status: None,
        }
    });
    Some(statuses.collect())
}

/// Returns a container's `state` and `lastState`.
fn states(
    pod: &Pod,
    listed: &ListedContainer<'_>,
    slot: &ContainerSlot,
    waits_for_init: bool,
    pod_terminal: bool,
) -> (ApiState, Option<ApiState>) {
    let count = pod.spec.iter().flat_map(containers).filter(|(kind, _)| *kind != ContainerKind::Ephemeral).count();
    let max_bytes = MAX_POD_MESSAGE_BYTES / count.max(1);
    let terminated = |state, end| terminated(state, end, max_bytes);
    let previous = slot.previous.as_ref().and_then(|previous| terminated(previous, &slot.previous_termination));
    let Some(newest) = &slot.newest else {
        return (waiting(slot, waits_for_init), previous);
    };
    if newest.exit.is_none() {
        match &slot.post_start {
            PostStart::Done => {}
            PostStart::Running => return (waiting(slot, waits_for_init), previous),
            PostStart::Failed(why) => return (wait("PostStartHookError", Some(why.clone())), previous),
        }
        let running = ContainerStateRunning { started_at: Some(time(newest.started_at)) };
        return (ApiState { running: Some(running), ..ApiState::default() }, previous);
    }
    let ended = terminated(newest, &slot.termination);
    if pod_terminal || final_exit(pod, listed, slot).is_some() {
        return (ended.unwrap_or_default(), previous);
    }
    // It will restart: report it as waiting, with its exit in `lastState`.
    if slot.waiting_reason.is_some() || matches!(slot.image, ImageState::Failed { .. }) {
        return (waiting(slot, waits_for_init), ended);
    }
    match slot.delay.filter(|delay| !delay.is_zero()) {
        Some(delay) => {
            let metadata = &pod.metadata;
            let message = format!(
                "back-off {} restarting failed container={} pod={}_{}({})",
                corten_base::duration::to_text(std::time::Duration::from_secs(delay.as_secs())),
                listed.1.name,
                metadata.name.as_deref().unwrap_or_default(),
                metadata.namespace.as_deref().unwrap_or_default(),
                metadata.uid.as_deref().unwrap_or_default(),
            );
            (wait("CrashLoopBackOff", Some(message)), ended)
        }
        // If the restart policy forbids restarts, the API server would treat `terminated` as final and reject later
        // updates.
        None if slot.force_restart => (waiting(slot, waits_for_init), ended),
        None => (ended.unwrap_or_default(), previous),
    }
}

fn wait(reason: &str, message: Option<String>) -> ApiState {
    let waiting = ContainerStateWaiting { reason: Some(reason.to_owned()), message };
    ApiState { waiting: Some(waiting), ..ApiState::default() }
}

fn waiting(slot: &ContainerSlot, waits_for_init: bool) -> ApiState {
    if let Some(waiting_reason) = &slot.waiting_reason {
        return wait(&waiting_reason.reason, Some(waiting_reason.message.clone()));
    }
    match &slot.image {
        ImageState::Failed { failure, .. } => wait(failure.reason, Some(failure.message.clone())),
        _ if waits_for_init => wait("PodInitializing", None),
        _ => wait("ContainerCreating", None),
    }
}

fn terminated(state: &ContainerState, end: &TerminationInfo, max_bytes: usize) -> Option<ApiState> {
    let exit = state.exit.as_ref()?;
    let terminated = ContainerStateTerminated {
        exit_code: exit.code,
        signal: (exit.signal != 0).then_some(exit.signal),
        reason: Some(end.reason.clone().unwrap_or_else(|| reason_of(exit).to_owned())),
        message: end.message.as_ref().map(|text| text[..text.floor_char_boundary(max_bytes)].to_owned()),
        started_at: Some(time(state.started_at)),
        finished_at: Some(time(exit.at)),
        container_id: Some(state.id.clone()),
    };
    Some(ApiState { terminated: Some(terminated), ..ApiState::default() })
}

/// Returns the termination reason for an exit.
pub(crate) fn reason_of(exit: &Exit) -> &'static str {
    match exit {
        Exit { oom_killed: true, .. } => "OOMKilled",
        Exit { code: 0, .. } => "Completed",
        _ => "Error",
    }
}

/// Returns the names of the containers whose status fails the predicate.
fn unmet(statuses: &[ContainerStatus], holds: impl Fn(&ContainerStatus) -> bool) -> Vec<&str> {
    statuses.iter().filter(|status| !holds(status)).map(|status| status.name.as_str()).collect()
}

fn conditions(
    pod: &Pod,
    observed: &Observed,
    last_status: Option<&PodStatus>,
    (init, main): (&[ContainerStatus], &[ContainerStatus]),
    end: Option<&str>,
    now: Timestamp,
) -> Vec<PodCondition> {
    let before: Vec<PodCondition> =
        pod.status.as_ref().and_then(|status| status.conditions.clone()).unwrap_or_default();
    let make = |type_: &str, verdict: Result<(), (&str, Option<String>)>| {
        let status = if verdict.is_ok() { "True" } else { "False" };
        let last_status = last_status.and_then(|last_status| last_status.conditions.as_ref()).into_iter().flatten();
        let same = last_status
            .chain(&before)
            .find(|existing| existing.type_ == type_)
            .filter(|existing| existing.status == status);
        let (reason, message) = match verdict {
            Ok(()) => (None, None),
            Err((reason, message)) => (Some(reason.to_owned()), message),
        };
        PodCondition {
            type_: type_.to_owned(),
            status: status.to_owned(),
            reason,
            message,
            last_transition_time: same
                .and_then(|existing| existing.last_transition_time.clone())
                .or_else(|| Some(time(now))),
            observed_generation: pod.metadata.generation,
            ..PodCondition::default()
        }
    };
    let succeeded = end == Some("Succeeded");
    let list = |names: &[&str]| format!("[{}]", names.join(" "));
    let is_sidecar = |status: &ContainerStatus| {
        let mut sidecars = pod.spec.iter().flat_map(containers).filter(|(kind, _)| *kind == ContainerKind::Sidecar);
        sidecars.any(|(_, container)| container.name == status.name)
    };
    let incomplete = unmet(init, |status| {
        let done = if is_sidecar(status) { status.started == Some(true) } else { status.ready };
        done || main.iter().any(has_run)
    });
    let initialized = match () {
        () if succeeded || incomplete.is_empty() => Ok(()),
        () => {
            let message = format!("containers with incomplete status: {}", list(&incomplete));
            Err(("ContainersNotInitialized", Some(message)))
        }
    };
    let mut unready: Vec<&str> = unmet(init, |status| status.ready || !is_sidecar(status));
    unready.extend(unmet(main, |status| status.ready));
    let containers_ready = || match () {
        () if succeeded => Err(("PodCompleted", None)),
        () if end.is_some() => Err(("PodFailed", None)),
        () if unready.is_empty() => Ok(()),
        () => Err(("ContainersNotReady", Some(format!("containers with unready status: {}", list(&unready))))),
    };
    let gates = pod.spec.iter().flat_map(|spec| spec.readiness_gates.iter().flatten());
    let closed: Vec<String> = gates
        .filter_map(|gate| {
            let name = &gate.condition_type;
            match before.iter().find(|condition| condition.type_ == *name).map(|condition| condition.status.as_str()) {
                Some("True") => None,
                Some(other) => Some(format!("the status of pod readiness gate {name:?} is not \"True\", but {other}")),
                None => Some(format!("corresponding condition of pod readiness gate {name:?} does not exist.")),
            }
        })
        .collect();
    let ready = containers_ready().and_then(|()| {
        if closed.is_empty() { Ok(()) } else { Err(("ReadinessGatesNotReady", Some(closed.join(", ")))) }
    });
    let sandbox = match &observed.sandbox_error {
        _ if observed.sandbox == Sandbox::Ready => Ok(()),
        Some((reason, message)) => Err((*reason, Some(message.clone()))),
        None => Err(("", None)),
    };
    let mut all = vec![
        make("PodReadyToStartContainers", sandbox),
        make("Initialized", initialized),
        make("Ready", ready),
        make("ContainersReady", containers_ready()),
    ];
    all[0].reason.take_if(|reason| reason.is_empty());
    if succeeded {
        all[1].reason = Some("PodCompleted".to_owned());
    }
    let true_condition = |type_: &str, reason: Option<&str>, message: Option<&String>| PodCondition {
        reason: reason.map(str::to_owned),
        message: message.cloned(),
        ..make(type_, Ok(()))
    };
    if let Some((reason, why)) = &observed.resize.pending {
        all.push(true_condition(TRANSIENT_CONDITIONS[0], Some(reason), Some(why)));
    }
    if end.is_none() && resize::is_in_progress(pod, observed) {
        let why = observed.resize.error.as_ref().map(|(why, _, _)| why);
        all.push(true_condition(TRANSIENT_CONDITIONS[1], why.map(|_| "Error"), why));
    }
    if observed.shutdown.is_some() && end.is_some() {
        all.push(true_condition("DisruptionTarget", Some("TerminationByKubelet"), Some(&SHUTDOWN_MESSAGE.to_owned())));
    }
    // A restarted agent needs this condition, so it stays until all containers have started.
    if observed.restarting_all {
        let message = "container exited with restart policy rule".to_owned();
        all.push(true_condition(ALL_RESTARTING, Some("RestartAllContainersStarted"), Some(&message)));
    } else if observed.slots.values().any(|slot| slot.force_restart && slot.stale) {
        all.push(true_condition(ALL_RESTARTING, Some(CONTAINERS_STARTING), None));
    } else if before.iter().any(|condition| condition.type_ == ALL_RESTARTING) {
        all.push(PodCondition { reason: None, ..make(ALL_RESTARTING, Err(("", None))) });
    }
    if PodOptions::of(pod).await_listener.is_some() {
        all.push(make(LISTENING_CONDITION, if observed.is_listening { Ok(()) } else { Err(("NotListening", None)) }));
    }
    // The node owns this condition once the pod is bound, and keeps its `observedGeneration` current.
    all.push(make("PodScheduled", Ok(())));
    all
}
