//! A worker's observed state of its pod: the input to the planner.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::Duration;

use corten_api::api::core::v1::{Container, ContainerRestartRule, Pod, ResourceRequirements};
use corten_api::pod_options::PodOptions;
use corten_base::Timestamp;

use super::admission::Rejection;
use super::images::ImageFailure;
use super::resize::{self, Resize};
use crate::api_pod::{ContainerKind, ListedContainer, containers};
use crate::container::ContainerImages;
use crate::ports::{ContainerState, Exit, Resources};
use crate::resources;

/// Initial and maximum CrashLoopBackOff delay.
const INITIAL_BACKOFF: Duration = Duration::from_secs(10);
const MAX_BACKOFF: Duration = Duration::from_secs(300);
/// The backoff resets once a container has run this long.
const BACKOFF_RESET: Duration = Duration::from_secs(600);
/// Minimum time between the stop signal and SIGKILL, as upstream.
const MIN_TIME_BEFORE_KILL: Duration = Duration::from_secs(2);

/// The observed state of a pod on this node.
#[derive(Clone, Debug, Default)]
pub(crate) struct Observed {
    /// Namespaces, network and volumes.
    pub(crate) sandbox: Sandbox,
    /// The reason and message of the last failure to create it.
    pub(crate) sandbox_error: Option<(&'static str, String)>,
    /// By container name.
    pub(crate) slots: BTreeMap<String, ContainerSlot>,
    /// The pod does not exist at the API server, so no status is written.
    pub(crate) removed: bool,
    /// Set when the pod is being deleted.
    pub(crate) stop: Option<StopRequest>,
    /// Set when the pod is being terminated for node shutdown.
    pub(crate) shutdown: Option<StopRequest>,
    /// The containers are being stopped with the cluster; the pod keeps its phase.
    pub(crate) suspend: Option<StopRequest>,
    /// Terminal phase recorded at the API server; no container starts after that.
    pub(crate) final_phase: Option<String>,
    /// The pod exceeded `activeDeadlineSeconds`.
    pub(crate) deadline_exceeded: bool,
    /// Set if admission rejected the pod.
    pub(crate) rejection: Option<Rejection>,
    /// A container exit triggered `RestartAllContainers`; running containers are stopped first.
    pub(crate) restarting_all: bool,
    /// Limits of the pod's cgroup, once it exists.
    pub(crate) limits: Option<Resources>,
    /// State of an unfinished in-place resize.
    pub(crate) resize: Resize,
    /// When this node first saw the pod.
    pub(crate) seen_at: Option<Timestamp>,
    /// Its container listens, as its options await.
    pub(crate) is_listening: bool,
    /// Pod IPs, once known.
    pub(crate) ips: Vec<IpAddr>,
}

/// A request to stop a pod: start time and grace period.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct StopRequest {
    pub(crate) since: Timestamp,
    pub(crate) grace: Duration,
}

impl StopRequest {
    /// Returns the end of the grace period.
    pub(crate) fn until(self) -> Timestamp {
        self.since + self.grace
    }
}

impl Observed {
    /// Returns the earliest deadline of all stop requests, if any.
    pub(crate) fn stop_deadline(&self) -> Option<Timestamp> {
        self.stop.into_iter().chain(self.shutdown).chain(self.suspend).map(StopRequest::until).min()
    }

    /// Whether any container is running.
    pub(crate) fn any_running(&self) -> bool {
        self.slots.values().any(ContainerSlot::is_running)
    }
}

/// State of the pod sandbox.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) enum Sandbox {
    /// Not created yet, or removed.
    #[default]
    Absent,
    /// Creation failed; retry at `until`.
    Failed { until: Timestamp },
    /// Created and ready for containers.
    Ready,
}

/// The state of one container of the spec, across its attempts.
#[derive(Clone, Debug, Default)]
pub(crate) struct ContainerSlot {
    pub(crate) newest: Option<ContainerState>,
    pub(crate) previous: Option<ContainerState>,
    /// The newest attempt belongs to an earlier sandbox, so init containers must run again.
    pub(crate) stale: bool,
    /// The agent stopped the newest attempt to replace it, so it restarts regardless of the restart policy.
    pub(crate) force_restart: bool,
    /// The image reference in the spec when the newest attempt started.
    pub(crate) reference: Option<String>,
    /// The resources that the newest attempt runs with.
    pub(crate) resources: Option<ResourceRequirements>,
    /// The pod-level resources from which it has the limits that it does not set.
    pub(crate) pod_resources: Option<ResourceRequirements>,
    pub(crate) image: ImageState,
    /// Backoff after the last failed pull.
    pub(crate) pull_delay: Option<Duration>,
    /// Why the last start failed, and when to retry.
    pub(crate) waiting_reason: Option<WaitingReason>,
    /// Restart backoff after the last exit, if any.
    pub(crate) delay: Option<Duration>,
    /// Set while the newest attempt is being stopped.
    pub(crate) stopping: Option<Stopping>,
    /// State of its postStart hook.
    pub(crate) post_start: PostStart,
    /// Its startup probe has succeeded, or it has none.
    pub(crate) started: bool,
    /// Its readiness probe succeeds, or it has none and is not waiting for its program to listen.
    pub(crate) ready: bool,
    /// Termination reason and message of the newest attempt.
    pub(crate) termination: TerminationInfo,
    /// Termination reason and message of the previous attempt.
    pub(crate) previous_termination: TerminationInfo,
}

/// Termination details beyond those that the runtime reports.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct TerminationInfo {
    /// Overrides the reason derived from the exit code.
    pub(crate) reason: Option<String>,
    /// The termination message.
    pub(crate) message: Option<String>,
}

/// State of the postStart hook. A container is not reported as running until the hook has succeeded.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) enum PostStart {
    /// It has succeeded, or there is none.
    #[default]
    Done,
    /// It is running.
    Running,
    /// It failed, and the container is being stopped.
    Failed(String),
}

/// Progress of stopping a running container.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Stopping {
    /// End of the grace period, which includes the preStop hook.
    pub(crate) deadline: Timestamp,
    pub(crate) stage: StopStage,
}

/// The stage of stopping a container.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum StopStage {
    /// Its preStop hook runs.
    Hook,
    /// It waits for the stop signal; sidecars are signalled in reverse order.
    AwaitingSignal,
    /// It has received the stop signal and is killed at `kill_at`.
    Signalled { kill_at: Timestamp },
    /// It has been killed.
    Killed,
}

impl Stopping {
    /// Records that the stop signal was sent.
    pub(crate) fn mark_signalled(&mut self, now: Timestamp) {
        self.stage = StopStage::Signalled { kill_at: self.deadline.max(now + MIN_TIME_BEFORE_KILL) };
    }

    /// Shortens the grace period.
    pub(crate) fn shorten(&mut self, deadline: Timestamp, now: Timestamp) {
        self.deadline = deadline;
        if let StopStage::Signalled { .. } = self.stage {
            self.mark_signalled(now);
        }
    }
}

/// Why a container failed to start, and when to retry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct WaitingReason {
    pub(crate) reason: String,
    pub(crate) message: String,
    pub(crate) until: Timestamp,
    pub(crate) delay: Duration,
}

/// Availability of a container's images.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) enum ImageState {
    /// Not checked yet.
    #[default]
    Unknown,
    /// Being pulled.
    Pulling,
    /// The image and all image volumes are present.
    Present(Box<ContainerImages>),
    /// A pull failed and is retried at `until`. At `recheck_at`, the agent checks whether the image has arrived by
    /// other means. `backing_off` is set once the failure itself has been reported.
    Failed { failure: ImageFailure, until: Timestamp, recheck_at: Timestamp, backing_off: bool },
}

impl ContainerSlot {
    /// Its process runs.
    pub(crate) fn is_running(&self) -> bool {
        self.newest.as_ref().is_some_and(|newest| newest.exit.is_none())
    }

    /// It runs, and its postStart hook has succeeded.
    pub(crate) fn is_up(&self) -> bool {
        self.is_running() && self.post_start == PostStart::Done
    }

    pub(crate) fn exit(&self) -> Option<&Exit> {
        self.newest.as_ref()?.exit.as_ref()
    }

    /// The number of the attempt that comes next.
    pub(crate) fn next_attempt(&self) -> u32 {
        self.newest.as_ref().map_or(0, |newest| newest.attempt + 1)
    }

    /// Returns why the running attempt must be restarted to match the current spec, if it must.
    pub(crate) fn restart_reason(&self, pod: &Pod, container: &Container) -> Option<String> {
        if !self.is_running() {
            return None;
        }
        let name = &container.name;
        if self.reference.is_some() && self.reference != container.image {
            return Some(format!("Container {name} definition changed, will be restarted"));
        }
        let restart = resize::needs_restart(pod, container, self);
        restart.then(|| format!("Container {name} resize requires restart"))
    }

    /// Records that the newest attempt runs with the resources of the spec.
    pub(crate) fn record_resources(&mut self, pod: &Pod, container: &Container) {
        self.resources.clone_from(&container.resources);
        self.pod_resources = resources::pod_level(pod).cloned();
    }

    /// Records an exit.
    pub(crate) fn record_exit(&mut self, exit: Exit) {
        let Some(newest) = &mut self.newest else { return };
        let ran = Duration::try_from(exit.at.duration_since(newest.started_at)).unwrap_or_default();
        newest.exit = Some(exit);
        self.delay = Some(next_delay(self.delay, ran));
        self.stopping = None;
        self.post_start = PostStart::Done;
        self.started = false;
        self.ready = false;
    }

    /// Returns when the restart backoff ends.
    pub(crate) fn restart_at(&self) -> Option<Timestamp> {
        Some(self.exit()?.at + self.delay.unwrap_or_default())
    }
}

/// Returns the next restart backoff: none for the first restart, then 10 s, 20 s and so on up to five minutes, as
/// upstream.
fn next_delay(before: Option<Duration>, ran: Duration) -> Duration {
    match before {
        None => Duration::ZERO,
        Some(_) if ran >= BACKOFF_RESET => Duration::ZERO,
        Some(delay) => (delay * 2).clamp(INITIAL_BACKOFF, MAX_BACKOFF),
    }
}

/// Returns a container's exit if it will not be restarted.
///
/// Behaviour: pkg/kubelet/container/helpers.go (ShouldContainerBeRestarted) of Kubernetes v1.36; the rules are
/// KEP-5307.
pub(crate) fn final_exit<'a>(pod: &Pod, listed: &ListedContainer<'_>, slot: &'a ContainerSlot) -> Option<&'a Exit> {
    let has_finished = |exit: &Exit| listed.0 == ContainerKind::Main && has_finished(pod, slot, exit);
    slot.exit().filter(|exit| !slot.force_restart && (!should_restart(pod, listed, exit.code) || has_finished(exit)))
}

/// Whether the pod's options end a container. They never end one that stopped with its sandbox, as at a reboot.
fn has_finished(pod: &Pod, slot: &ContainerSlot, exit: &Exit) -> bool {
    let is_last = |max_restarts: u32| slot.next_attempt() > max_restarts;
    !slot.stale
        && PodOptions::of(pod).finish.is_some_and(|finish| exit.code == 0 || finish.max_restarts.is_some_and(is_last))
}

fn should_restart(pod: &Pod, (kind, container): &ListedContainer<'_>, code: i32) -> bool {
    match kind {
        ContainerKind::Ephemeral => return false,
        ContainerKind::Sidecar => return true,
        // It completed successfully.
        ContainerKind::Init if code == 0 => return false,
        ContainerKind::Init | ContainerKind::Main => {}
    }
    if rule_for(container, code).is_some_and(|rule| rule.action == "Restart") {
        return true;
    }
    let pod_policy = || pod.spec.as_ref().and_then(|spec| spec.restart_policy.as_deref());
    match container.restart_policy.as_deref().or_else(pod_policy) {
        Some("Never") => false,
        Some("OnFailure") => code != 0,
        _ => true,
    }
}

/// Whether this exit code restarts all containers of the pod, including init containers (KEP-5532).
pub(crate) fn restarts_all(container: &Container, code: i32) -> bool {
    rule_for(container, code).is_some_and(|rule| rule.action == "RestartAllContainers")
}

/// Returns the first restart rule that matches an exit code.
fn rule_for(container: &Container, code: i32) -> Option<&ContainerRestartRule> {
    container.restart_policy_rules.iter().flatten().find(|rule| {
        rule.exit_codes.as_ref().is_some_and(|codes| {
            let listed = codes.values.iter().flatten().any(|value| *value == code);
            listed == (codes.operator == "In")
        })
    })
}

/// Returns the pod's terminal phase, if it has reached one: all containers have exited and none will restart.
pub(crate) fn final_phase(pod: &Pod, observed: &Observed) -> Option<&'static str> {
    if observed.deadline_exceeded || observed.rejection.is_some() {
        return Some("Failed");
    }
    match observed.final_phase.as_deref() {
        Some("Succeeded") => return Some("Succeeded"),
        Some(_) => return Some("Failed"),
        None => {}
    }
    if observed.shutdown.is_some() {
        return (!observed.any_running()).then_some("Failed");
    }
    let spec = pod.spec.as_ref()?;
    if observed.stop.is_some() && !observed.any_running() {
        // Nothing restarts after a stop request.
        let exit = |container: &Container| observed.slots.get(&container.name).and_then(ContainerSlot::exit);
        let succeeded = spec.containers.iter().all(|container| exit(container).is_some_and(|exit| exit.code == 0));
        return Some(if succeeded { "Succeeded" } else { "Failed" });
    }
    if observed.restarting_all {
        return None;
    }
    let mut failed = false;
    for listed in containers(spec) {
        let end = observed.slots.get(&listed.1.name).and_then(|slot| final_exit(pod, &listed, slot));
        match (listed.0, end) {
            (ContainerKind::Sidecar | ContainerKind::Ephemeral, _) => {}
            (ContainerKind::Init, Some(exit)) if exit.code != 0 => return Some("Failed"),
            (ContainerKind::Init, _) => {}
            (ContainerKind::Main, Some(exit)) => failed |= exit.code != 0,
            (ContainerKind::Main, None) => return None,
        }
    }
    Some(if failed { "Failed" } else { "Succeeded" })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn restart_backoff_starts_at_zero_and_doubles() {
        let mut delay = None;
        let delays: Vec<u64> = (0..8)
            .map(|_| {
                let next = next_delay(delay, Duration::from_secs(1));
                delay = Some(next);
                next.as_secs()
            })
            .collect();
        assert_eq!(delays, [0, 10, 20, 40, 80, 160, 300, 300]);
        assert_eq!(next_delay(delay, Duration::from_secs(601)), Duration::ZERO, "a long run resets the backoff");
    }
}
