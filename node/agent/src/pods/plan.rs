//! Computes the next actions for a pod. Pure.
//!
//! The worker calls [`plan`] after every event, executes the actions and repeats until none are left.
//!
//! Behaviour: pkg/kubelet/kuberuntime/kuberuntime_manager.go (computePodActions) of Kubernetes v1.36.

use std::time::Duration;

use corten_api::api::core::v1::{Container, Pod, PodSpec};
use corten_base::Timestamp;

use super::model::{
    ContainerSlot, ImageState, Observed, PostStart, Sandbox, StopStage, Stopping, final_exit, final_phase,
};
use super::resize;
use crate::api_pod::{ContainerKind, ListedContainer, containers, grace_of};

/// An action for the worker. Strings are container names from the spec.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Action {
    /// Create namespaces, network and volumes.
    CreateSandbox,
    /// Ensure that the images are present.
    FetchImage(String),
    /// Check whether an image that failed to pull has arrived by other means.
    LookForImage(String),
    /// Start the next attempt.
    Start(String),
    /// Begin stopping a container, with its preStop hook if it has one. If repeated, only the deadline changes.
    Stop { container: String, until: Timestamp, why: String },
    /// Send the stop signal.
    Signal(String),
    /// Kill it now.
    Kill(String),
    /// Apply the allocated CPU and memory to the running pod.
    Resize,
    /// All containers have exited: restart them all.
    StartOver,
    /// All containers have exited: release namespaces, network and volumes.
    RemoveSandbox,
    /// Cleanup is complete: the pod may be deleted from the API server.
    Finish,
}

/// Actions to execute now, and when to plan again if no event arrives first.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Plan {
    pub(crate) actions: Vec<Action>,
    pub(crate) wake: Option<Timestamp>,
}

impl Plan {
    fn wake_at(&mut self, time: Timestamp) {
        self.wake = Some(self.wake.map_or(time, |current| current.min(time)));
    }
}

/// Computes the plan for a pod.
pub(crate) fn plan(pod: &Pod, observed: &Observed, now: Timestamp) -> Plan {
    let mut plan = Plan::default();
    let Some(spec) = &pod.spec else { return plan };
    if let Some(deadline) = deadline(spec, observed) {
        plan.wake_at(deadline);
    }
    let should_run = observed.stop_deadline().is_none() && final_phase(pod, observed).is_none();
    continue_stopping(spec, observed, !should_run || observed.restarting_all, now, &mut plan);
    if should_run && observed.restarting_all {
        restart_all(spec, observed, now, &mut plan);
        return plan;
    }
    if should_run {
        run(pod, spec, observed, now, &mut plan);
        return plan;
    }
    stop(containers(spec), now + grace_of(spec), observed, &mut plan);
    let anything_runs = observed.any_running();
    // Keep the sandbox until the API server has the terminal phase; otherwise a restarted agent would run the pod
    // again.
    let may_clean_up = observed.stop.is_some() || observed.final_phase.is_some();
    if !anything_runs && may_clean_up && plan.actions.is_empty() {
        if observed.sandbox != Sandbox::Absent {
            plan.actions.push(Action::RemoveSandbox);
        } else if observed.stop.is_some() {
            plan.actions.push(Action::Finish);
        }
    }
    plan
}

/// Returns when `activeDeadlineSeconds` expires.
pub(crate) fn deadline(spec: &PodSpec, observed: &Observed) -> Option<Timestamp> {
    let seconds = spec.active_deadline_seconds.filter(|_| !observed.deadline_exceeded && observed.stop.is_none())?;
    Some(observed.seen_at? + Duration::from_secs(seconds.unsigned_abs()))
}

/// Advances the containers that are being stopped. If the `whole` pod is stopping, all preStop hooks run at once, but a
/// sidecar is signalled only after all later containers have exited, except ephemeral ones.
fn continue_stopping(spec: &PodSpec, observed: &Observed, whole: bool, now: Timestamp, plan: &mut Plan) {
    let mut running: Vec<(ContainerKind, String, Option<Stopping>)> = Vec::new();
    // Ephemeral containers keep running while the others restart.
    let stays = |kind| kind == ContainerKind::Ephemeral && observed.restarting_all && observed.stop.is_none();
    for (kind, container) in containers(spec).filter(|(kind, _)| !stays(*kind)) {
        if let Some(slot) = observed.slots.get(&container.name).filter(|slot| slot.is_running()) {
            running.push((kind, container.name.clone(), slot.stopping));
        }
    }
    let last = running.iter().rposition(|(kind, ..)| *kind != ContainerKind::Ephemeral);
    for (index, (kind, name, stopping)) in running.into_iter().enumerate() {
        let Some(Stopping { deadline, stage }) = stopping else { continue };
        let may_signal = !whole || kind != ContainerKind::Sidecar || Some(index) == last;
        match stage {
            StopStage::Hook if deadline > now => plan.wake_at(deadline),
            StopStage::Hook | StopStage::AwaitingSignal if may_signal => plan.actions.push(Action::Signal(name)),
            StopStage::Signalled { kill_at } if kill_at <= now => plan.actions.push(Action::Kill(name)),
            StopStage::Signalled { kill_at } => plan.wake_at(kill_at),
            StopStage::Hook | StopStage::AwaitingSignal | StopStage::Killed => {}
        }
    }
}

/// Stops all running containers without a grace period, then restarts them all. Ephemeral containers are not affected.
fn restart_all(spec: &PodSpec, observed: &Observed, now: Timestamp, plan: &mut Plan) {
    let not_ephemeral = |(kind, _): &ListedContainer<'_>| *kind != ContainerKind::Ephemeral;
    stop(containers(spec).filter(not_ephemeral), now, observed, plan);
    let runs = |(_, container): ListedContainer<'_>| slot(observed, &container.name).is_running();
    if plan.actions.is_empty() && !containers(spec).filter(not_ephemeral).any(runs) {
        plan.actions.push(Action::StartOver);
    }
}

/// Stops these containers with one common deadline: that of a stop request, or else `default`.
fn stop<'a>(
    containers: impl Iterator<Item = ListedContainer<'a>>,
    default: Timestamp,
    observed: &Observed,
    plan: &mut Plan,
) {
    let requested = observed.stop_deadline();
    let until = requested.unwrap_or(default);
    for (_, container) in containers {
        let Some(slot) = observed.slots.get(&container.name).filter(|slot| slot.is_running()) else { continue };
        // A shorter grace period replaces the current one.
        if slot.stopping.is_none_or(|stopping| requested.is_some() && until < stopping.deadline) {
            let why = format!("Stopping container {}", container.name);
            plan.actions.push(Action::Stop { container: container.name.clone(), until, why });
        }
    }
}

fn run(pod: &Pod, spec: &PodSpec, observed: &Observed, now: Timestamp, plan: &mut Plan) {
    match observed.sandbox {
        Sandbox::Absent => return plan.actions.push(Action::CreateSandbox),
        Sandbox::Failed { until } if until <= now => return plan.actions.push(Action::CreateSandbox),
        Sandbox::Failed { until } => return plan.wake_at(until),
        Sandbox::Ready => {}
    }
    if resize::needs_update(pod, observed) {
        match &observed.resize.error {
            Some((_, until, _)) if *until > now => plan.wake_at(*until),
            _ => plan.actions.push(Action::Resize),
        }
    }
    let has_run = |slot: &ContainerSlot| slot.newest.is_some() && !slot.stale;
    let mains_ran = spec.containers.iter().any(|container| has_run(&slot(observed, &container.name)));
    // Ephemeral containers are used to debug containers that do not start, so they wait for none.
    for listed in containers(spec).filter(|(kind, _)| *kind == ContainerKind::Ephemeral) {
        let slot = slot(observed, &listed.1.name);
        ensure_running(pod, &listed, &slot, now, plan);
    }
    for listed in containers(spec).filter(|(kind, _)| *kind != ContainerKind::Ephemeral) {
        let (kind, container) = (listed.0, &listed.1);
        let slot = slot(observed, &container.name);
        match kind {
            // Init containers do not rerun once the main containers have run; sidecars are restarted.
            ContainerKind::Init if mains_ran => continue,
            ContainerKind::Init if !slot.stale && slot.exit().is_some_and(|exit| exit.code == 0) => continue,
            _ => ensure_running(pod, &listed, &slot, now, plan),
        }
        let blocks = match kind {
            ContainerKind::Init => true,
            ContainerKind::Sidecar if !mains_ran => !(slot.is_up() && slot.started),
            _ => is_starting(container, &slot, plan),
        };
        if blocks {
            return;
        }
    }
}

/// Whether the next container has to wait for this one's postStart hook: containers start one by one.
fn is_starting(container: &Container, slot: &ContainerSlot, plan: &Plan) -> bool {
    let has_hook = container.lifecycle.as_ref().is_some_and(|lifecycle| lifecycle.post_start.is_some());
    let starts = matches!(plan.actions.last(), Some(Action::Start(name)) if *name == container.name);
    (has_hook && starts) || (slot.is_running() && slot.post_start == PostStart::Running)
}

fn slot(observed: &Observed, name: &str) -> ContainerSlot {
    observed.slots.get(name).cloned().unwrap_or_default()
}

/// Starts a container that should be running, or stops an outdated one.
fn ensure_running(pod: &Pod, listed: &ListedContainer<'_>, slot: &ContainerSlot, now: Timestamp, plan: &mut Plan) {
    let (kind, container) = (listed.0, &listed.1);
    let name = container.name.clone();
    if slot.is_running() {
        let Some(why) = slot.restart_reason(pod, container).filter(|_| slot.stopping.is_none()) else { return };
        match slot.image {
            // Keep it running until the replacement's image is available.
            ImageState::Unknown => plan.actions.push(Action::FetchImage(name)),
            ImageState::Pulling => {}
            ImageState::Present(_) | ImageState::Failed { .. } => {
                let until = now + pod.spec.as_ref().map_or(Duration::ZERO, grace_of);
                plan.actions.push(Action::Stop { container: name, until, why });
            }
        }
        return;
    }
    let reruns_init = slot.stale && kind == ContainerKind::Init;
    if !reruns_init && final_exit(pod, listed, slot).is_some() {
        return;
    }
    let waiting_reason = slot.waiting_reason.as_ref().map(|waiting_reason| waiting_reason.until);
    if let Some(until) = slot.restart_at().into_iter().chain(waiting_reason).max().filter(|until| *until > now) {
        return plan.wake_at(until);
    }
    match &slot.image {
        ImageState::Unknown => plan.actions.push(Action::FetchImage(name)),
        ImageState::Pulling => {}
        ImageState::Failed { until, .. } if *until <= now => plan.actions.push(Action::FetchImage(name)),
        ImageState::Failed { recheck_at, .. } if *recheck_at <= now => plan.actions.push(Action::LookForImage(name)),
        ImageState::Failed { until, recheck_at, .. } => plan.wake_at(*until.min(recheck_at)),
        ImageState::Present(_) => plan.actions.push(Action::Start(name)),
    }
}
