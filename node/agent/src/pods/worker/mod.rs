//! Pod worker: observes events, calls [`plan`] and executes the actions.
//!
//! All work for a pod happens in its worker's task, so nothing here needs a lock. Slow operations (pulling an image,
//! stopping a process) are started here and report back as messages.

mod allocation;
mod hooks;
mod logs;
mod resize;
mod steps;

use std::collections::HashMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use corten_api::api::core::v1::{Pod, PodStatus};
use corten_base::Timestamp;
use kube::ResourceExt;
use tokio::sync::{mpsc, watch};
use tokio::time::Instant;
use tokio_util::task::AbortOnDropHandle;

use super::Shared;
use super::admission::Rejection;
use super::adopt::{adopt, restore_probe_results};
use super::events::Events;
use super::images::{ContainerImages, ImageFailure};
use super::model::{
    ImageState, Observed, Sandbox, StopRequest, container_named, containers, final_phase, restarts_all,
};
use super::plan::{Action, Plan, deadline, grace_of, plan};
use super::resize::{with_allocated_resources, with_status_resources};
use super::status::status;
use super::view::view;
use super::writer::StatusWriter;
use super::{images, termination};
use crate::files;
use crate::lookup::ContainerKind;
use crate::pod_logs::PodLogs;
use crate::ports::{Exit, PodState};
use crate::probes::{ProbeContext, ProbeKind, ProbeUpdate, Probes, RunningContainer};
use crate::sources::{Changes, PodSources};
use crate::static_pods::is_static_pod;
use crate::volumes::PodVolumes;

/// How long a failed pull is reported as `ErrImagePull` before it becomes `ImagePullBackOff`.
const PULL_ERROR_DURATION: Duration = Duration::from_secs(1);
/// How often to check whether an image that failed to pull has arrived by other means.
const IMAGE_RECHECK_INTERVAL: Duration = Duration::from_secs(10);
/// Minimum grace period, as upstream.
const MIN_GRACE: Duration = Duration::from_secs(1);
/// Exit code of a container whose exit was not observed, as upstream.
pub(super) const UNKNOWN_EXIT_CODE: i32 = 137;
pub(super) const SIGKILL: i32 = 9;

/// A message to a worker.
#[derive(Debug)]
pub(crate) enum Message {
    /// The current pod at the API server.
    Pod(Arc<Pod>),
    /// The pod was deleted from the API server.
    Removed,
    /// The mirror pod of this static pod, if any.
    Mirror(Option<Arc<Pod>>),
    /// Node shutdown: terminate the pod within this grace period.
    Shutdown(Duration),
    /// A container exited.
    Exited { id: String, exit: Exit },
    /// The pod's shim exited, and all its containers with it.
    SandboxLost,
    /// An image fetch finished.
    Fetched { container: String, reference: String, result: Box<Result<ContainerImages, ImageFailure>> },
    /// A failed pull should now be reported as `ImagePullBackOff`.
    BackOff { container: String },
    /// A hook of the container with this ID finished.
    HookFinished { id: String, hook: HookKind, result: Result<(), String> },
}

/// The kind of a lifecycle hook.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum HookKind {
    PostStart,
    PreStop,
}

pub(crate) struct Worker {
    shared: Arc<Shared>,
    /// The pod with its allocated CPU and memory.
    pod: Arc<Pod>,
    /// The pod as specified at the API server.
    desired: Arc<Pod>,
    uid: String,
    observed: Observed,
    events: Events,
    probes: Probes,
    volumes: Option<Arc<PodVolumes>>,
    /// The objects that the pod references; a change to one triggers an immediate retry.
    sources: Option<(PodSources, Changes)>,
    /// `None` while a static pod has no mirror pod.
    writer: Option<StatusWriter>,
    /// The last generated status.
    last_status: Option<PodStatus>,
    inbox: mpsc::UnboundedReceiver<Message>,
    /// Weak, so that the inbox closes when the agent drops this worker's sender.
    self_sender: mpsc::WeakUnboundedSender<Message>,
    verdicts: mpsc::UnboundedReceiver<ProbeUpdate>,
    /// The sandbox was recreated, so the network must be detached from the old namespace first.
    reattach_network: bool,
    /// Backoff after the last failure to create or remove the sandbox.
    sandbox_delay: Option<Duration>,
    removal_delay: Option<Duration>,
    /// Running hooks, by container ID.
    hooks: HashMap<String, AbortOnDropHandle<()>>,
    /// A resize was allocated and its completion event is still due.
    resizing: bool,
    resources_freed: watch::Receiver<()>,
    /// The last attempt for which a BackOff event was recorded, by container name.
    backoff_reported: HashMap<String, u32>,
}

impl Worker {
    /// Creates a worker. `found` is what an earlier agent left in the runtime; `rejection` is set if admission rejected
    /// the pod.
    pub(crate) fn new(
        shared: Arc<Shared>,
        pod: Arc<Pod>,
        (found, rejection): (Option<PodState>, Option<Rejection>),
        (self_sender, inbox): (mpsc::WeakUnboundedSender<Message>, mpsc::UnboundedReceiver<Message>),
    ) -> Self {
        let now = shared.config.clock.now();
        let events = Events::new(Arc::clone(&shared.recorder), shared.config.clock.clone(), Arc::clone(&pod));
        let (sender, verdicts) = mpsc::unbounded_channel();
        let tools = ProbeContext {
            runtime: Arc::clone(&shared.config.runtime),
            recorder: Arc::clone(&shared.recorder),
            clock: shared.config.clock.clone(),
            random: shared.config.random.clone(),
            counts: Arc::clone(shared.lookup.probes()),
        };
        let probes = Probes::new(tools, sender);
        let writer = (!is_static_pod(&pod)).then(|| StatusWriter::new(shared.config.client.clone(), &pod));
        let reattach_network = found.as_ref().is_some_and(|found| found.broken);
        let (desired, pod) = (Arc::clone(&pod), with_status_resources(&pod));
        let mut observed = adopt(&pod, found, now);
        observed.rejection = rejection;
        let uid = pod.uid().unwrap_or_default();
        // Its leftover directory may hold a volume that other pods are waiting for.
        if observed.sandbox == Sandbox::Absent && shared.config.pod_dir(&uid).exists() {
            observed.sandbox = Sandbox::Failed { until: now };
        }
        let resources_freed = shared.resources_freed.subscribe();
        let mut worker = Self {
            shared,
            pod,
            desired,
            uid,
            observed,
            events,
            probes,
            volumes: None,
            sources: None,
            writer,
            last_status: None,
            inbox,
            self_sender,
            verdicts,
            reattach_network,
            sandbox_delay: None,
            removal_delay: None,
            hooks: HashMap::new(),
            resizing: false,
            resources_freed,
            backoff_reported: HashMap::new(),
        };
        let ended: Vec<String> = worker.observed.slots.keys().cloned().collect();
        ended.iter().for_each(|name| worker.read_termination_message(name));
        worker.admit_resize();
        worker
    }

    /// Runs until the pod is fully cleaned up on this node.
    pub(crate) async fn run(mut self) {
        self.handle_deletion();
        if let Some(rejection) = &self.observed.rejection {
            self.events.warning(None, &rejection.reason, rejection.message.clone());
        }
        // Node shutdown must also see pods that are still being created.
        self.publish_view();
        let mut suspension = self.shared.suspension.changes();
        // An adopted pod was started by an earlier agent.
        let mut starting_since = (self.observed.sandbox == Sandbox::Absent).then(Instant::now);
        let mut operation = "create";
        loop {
            if self.observed.suspend.is_none() && self.shared.suspension.includes(&self.pod) {
                // Containers that exited by themselves are reported before the status is frozen.
                self.publish();
                self.observed.suspend = Some(StopRequest { since: self.now(), grace: self.spec_grace() });
            }
            // Boxed, so that the large future is not kept in memory while the pod is idle.
            let began = Instant::now();
            let (finished, wake) = Box::pin(self.sync()).await;
            let performed = std::mem::replace(&mut operation, "sync");
            let performed = if self.observed.stop.is_some() { "kill" } else { performed };
            self.shared.lookup.metrics().observe_sync(performed, began.elapsed());
            if finished {
                return self.finish().await;
            }
            self.publish();
            let phase = self.last_status.as_ref().and_then(|status| status.phase.as_deref());
            if let Some(since) = starting_since.take_if(|_| phase == Some("Running")) {
                self.shared.lookup.metrics().observe_pod_start(since.elapsed());
            }
            let sleep = async {
                match wake {
                    Some(time) => {
                        let now = self.shared.config.clock.now();
                        tokio::time::sleep(Duration::try_from(time.duration_since(now)).unwrap_or_default()).await;
                    }
                    None => std::future::pending().await,
                }
            };
            tokio::select! {
                message = self.inbox.recv() => match message {
                    Some(message) => self.handle_message(message),
                    // The agent is stopping; the containers keep running.
                    None => return,
                },
                Some(verdict) = self.verdicts.recv() => self.on_probe_result(verdict),
                () = changed(&mut self.sources) => self.retry_now(),
                Ok(()) = self.resources_freed.changed(), if self.observed.resize.pending.is_some() => self.admit_resize(),
                Ok(()) = suspension.changed() => {}
                () = sleep => {}
            }
            // Drain the other queued messages before planning.
            while let Ok(message) = self.inbox.try_recv() {
                self.handle_message(message);
            }
        }
    }

    fn now(&self) -> Timestamp {
        self.shared.config.clock.now()
    }

    fn handle_message(&mut self, message: Message) {
        match message {
            Message::Pod(pod) => {
                if let Some(writer) = &self.writer {
                    writer.observe(&pod);
                }
                let allocated = with_allocated_resources(&pod, &self.pod);
                self.desired = pod;
                let before = std::mem::replace(&mut self.pod, allocated);
                self.handle_image_changes(&before);
                self.handle_metadata_changes(&before);
                // A terminal phase, written by this worker or by another client.
                let phase = self.pod.status.as_ref().and_then(|status| status.phase.clone());
                if let Some(phase) = phase.filter(|phase| phase == "Succeeded" || phase == "Failed") {
                    self.observed.final_phase = Some(phase);
                }
                self.events = Events::new(
                    Arc::clone(&self.shared.recorder),
                    self.shared.config.clock.clone(),
                    Arc::clone(&self.pod),
                );
                if let Some(volumes) = &self.volumes {
                    volumes.pod_changed(&self.pod);
                }
                let ephemeral = |pod: &Pod| pod.spec.as_ref().and_then(|spec| spec.ephemeral_containers.clone());
                if self.sources.is_some() && ephemeral(&before) != ephemeral(&self.pod) {
                    self.watch_sources();
                }
                self.handle_deletion();
                self.admit_resize();
            }
            Message::Removed => {
                self.observed.removed = true;
                let grace = self.deletion_grace().unwrap_or_else(|| self.spec_grace());
                self.stop(grace);
            }
            Message::Mirror(mirror) => self.on_mirror_change(mirror.as_ref()),
            Message::Shutdown(grace) => self.shut_down(grace),
            Message::Exited { id, exit } => self.on_exit(&id, exit),
            Message::SandboxLost => self.on_sandbox_lost(),
            Message::Fetched { container, reference, result } => self.on_fetched(&container, &reference, *result),
            Message::BackOff { container } => self.back_off(&container),
            Message::HookFinished { id, hook, result } => self.on_hook_finished(&id, hook, result),
        }
    }

    /// Tracks the mirror pod of a static pod, to which the status is written.
    fn on_mirror_change(&mut self, mirror: Option<&Arc<Pod>>) {
        let is_stale = |pod: &Pod| super::is_terminal(pod) && final_phase(&self.pod, &self.observed).is_none();
        // A terminal mirror pod from an earlier run is about to be replaced.
        let mirror = mirror.filter(|mirror| !is_stale(mirror));
        match (&self.writer, mirror) {
            (Some(writer), Some(mirror)) if writer.is_for(mirror) => writer.observe(mirror),
            (_, Some(mirror)) => {
                self.writer = Some(StatusWriter::new(self.shared.config.client.clone(), mirror));
                mirror.status.iter().for_each(|status| restore_probe_results(&mut self.observed, status));
                // Keep the condition times that an earlier agent reported.
                self.last_status.take_if(|_| mirror.status.as_ref().is_some_and(|status| status.conditions.is_some()));
            }
            (_, None) => self.writer = None,
        }
        let status = mirror.and_then(|mirror| mirror.status.clone());
        self.pod = Arc::new(Pod { status, ..Pod::clone(&self.pod) });
        self.desired = Arc::clone(&self.pod);
    }

    fn shut_down(&mut self, grace: Duration) {
        if self.observed.shutdown.is_none() && final_phase(&self.pod, &self.observed).is_none() {
            self.observed.shutdown = Some(StopRequest { since: self.now(), grace: grace.max(MIN_GRACE) });
        }
    }

    /// Marks all containers, which have exited, for a restart regardless of their restart policies.
    fn restart_all(&mut self) {
        self.observed.restarting_all = false;
        for (kind, container) in self.pod.spec.iter().flat_map(containers) {
            let slot = self.observed.slots.get_mut(&container.name).filter(|_| kind != ContainerKind::Ephemeral);
            if let Some(slot) = slot.filter(|slot| slot.newest.is_some()) {
                slot.stale = true;
                slot.force_restart = true;
            }
        }
    }

    fn spec_grace(&self) -> Duration {
        self.pod.spec.as_ref().map_or(Duration::from_secs(30), grace_of)
    }

    fn deletion_grace(&self) -> Option<Duration> {
        let seconds = self.pod.metadata.deletion_grace_period_seconds?;
        Some(Duration::from_secs(u64::try_from(seconds).unwrap_or(0)))
    }

    fn handle_deletion(&mut self) {
        if self.pod.metadata.deletion_timestamp.is_some() {
            self.stop(self.deletion_grace().unwrap_or_else(|| self.spec_grace()));
        }
    }

    /// Resets the backoff of containers whose image reference changed.
    fn handle_image_changes(&mut self, before: &Pod) {
        for (_, container) in self.pod.spec.iter().flat_map(containers) {
            let old = before.spec.iter().flat_map(containers).find(|(_, old)| old.name == container.name);
            if old.is_none_or(|(_, old)| old.image == container.image) {
                continue;
            }
            if let Some(slot) = self.observed.slots.get_mut(&container.name) {
                slot.image = ImageState::Unknown;
                slot.pull_delay = None;
                slot.waiting_reason = None;
                slot.delay = None;
            }
        }
    }

    /// Retries after label or annotation changes: a container may depend on them, for example in a subpath.
    fn handle_metadata_changes(&mut self, before: &Pod) {
        let (old, new) = (&before.metadata, &self.pod.metadata);
        if old.labels != new.labels || old.annotations != new.annotations {
            self.retry_now();
        }
    }

    /// Cancels the sandbox and start backoff after something that the pod references has changed.
    fn retry_now(&mut self) {
        let now = self.now();
        if let Sandbox::Failed { until } = &mut self.observed.sandbox {
            *until = now;
        }
        for waiting_reason in self.observed.slots.values_mut().filter_map(|slot| slot.waiting_reason.as_mut()) {
            waiting_reason.until = now;
        }
    }

    /// Requests a stop; the earliest deadline wins.
    fn stop(&mut self, grace: Duration) {
        let (since, grace) = (self.now(), grace.max(MIN_GRACE));
        if self.observed.stop.is_none_or(|stop| since + grace < stop.until()) {
            self.observed.stop = Some(StopRequest { since, grace });
        }
    }

    fn on_exit(&mut self, id: &str, exit: Exit) {
        let slots = &mut self.observed.slots;
        let Some((name, slot)) =
            slots.iter_mut().find(|(_, slot)| slot.newest.as_ref().is_some_and(|newest| newest.id == id))
        else {
            return;
        };
        if slot.exit().is_some() {
            return;
        }
        self.hooks.remove(id);
        let name = name.clone();
        let listed = container_named(&self.pod, &name);
        let outdated = listed.as_ref().is_some_and(|(_, container)| slot.restart_reason(container).is_some());
        let restart_all = listed.as_ref().is_some_and(|(_, container)| restarts_all(container, exit.code));
        let is_ephemeral = listed.is_some_and(|(kind, _)| kind == ContainerKind::Ephemeral);
        slot.record_exit(exit);
        if outdated || (self.observed.restarting_all && !is_ephemeral) {
            // The agent stopped it.
            slot.delay = None;
            slot.force_restart = true;
        }
        self.observed.restarting_all |= restart_all && self.observed.stop.is_none();
        self.read_termination_message(&name);
    }

    /// Reads the termination message of an exited container.
    fn read_termination_message(&mut self, name: &str) {
        let Some(container) = self.container(name) else { return };
        let Some(slot) = self.observed.slots.get_mut(name).filter(|slot| slot.termination.message.is_none()) else {
            return;
        };
        let Some(newest) = slot.newest.clone().filter(|newest| newest.exit.is_some()) else { return };
        let (log, file) = self.attempt_files(name, newest.attempt);
        let message = termination::message(&container, &newest, &file, &log);
        if let Some(slot) = self.observed.slots.get_mut(name) {
            slot.termination.message = message;
        }
    }

    /// Returns the paths of an attempt's log and termination message.
    fn attempt_files(&self, name: &str, attempt: u32) -> (PathBuf, PathBuf) {
        let log = self.log_dir(name).join(format!("{attempt}.log"));
        (log, files::termination_log(&self.shared.config.pod_dir(&self.uid), name, attempt))
    }

    /// Handles a lost sandbox: all containers have exited with an unknown status.
    fn on_sandbox_lost(&mut self) {
        let now = self.now();
        for slot in self.observed.slots.values_mut().filter(|slot| slot.is_running()) {
            slot.record_exit(Exit { code: UNKNOWN_EXIT_CODE, signal: SIGKILL, oom_killed: false, at: now });
        }
        for slot in self.observed.slots.values_mut().filter(|slot| slot.newest.is_some()) {
            slot.stale = true;
            if slot.exit().is_some_and(|exit| exit.code == 0) {
                slot.delay = None;
            }
        }
        self.observed.sandbox = Sandbox::Failed { until: now };
        self.observed.limits = None;
        self.reattach_network = true;
        self.events.normal(None, "SandboxChanged", "Pod sandbox changed, it will be killed and re-created.");
    }

    fn on_fetched(&mut self, name: &str, reference: &str, result: Result<ContainerImages, ImageFailure>) {
        let now = self.now();
        // Ignore the result if the spec no longer names this image.
        if self.container(name).is_none_or(|container| container.image.as_deref() != Some(reference)) {
            return;
        }
        let Some(slot) = self.observed.slots.get_mut(name) else { return };
        slot.image = match result {
            Ok(fetched) => {
                slot.pull_delay = None;
                ImageState::Present(Box::new(fetched))
            }
            Err(failure) => {
                let delay = images::next_delay(slot.pull_delay);
                slot.pull_delay = Some(delay);
                // The pull failure replaces any earlier start failure as the waiting reason.
                slot.waiting_reason = None;
                if failure.reason == "ErrImagePull" {
                    let (sender, container) = (self.self_sender.clone(), name.to_owned());
                    tokio::spawn(async move {
                        tokio::time::sleep(PULL_ERROR_DURATION).await;
                        if let Some(sender) = sender.upgrade() {
                            let _ = sender.send(Message::BackOff { container });
                        }
                    });
                }
                ImageState::Failed {
                    failure,
                    until: now + delay,
                    recheck_at: now + IMAGE_RECHECK_INTERVAL,
                    backing_off: false,
                }
            }
        };
    }

    fn back_off(&mut self, name: &str) {
        let Some(slot) = self.observed.slots.get_mut(name) else { return };
        if let ImageState::Failed { failure, backing_off: backing_off @ false, .. } = &mut slot.image {
            let what = format!("Back-off pulling image \"{}\"", failure.reference);
            failure.message = format!("{what}: {}: {}", failure.reason, failure.message);
            failure.reason = "ImagePullBackOff";
            *backing_off = true;
            self.events.normal(Some(name), "BackOff", what);
            self.events.warning(Some(name), "Failed", "Error: ImagePullBackOff");
        }
    }

    fn on_probe_result(&mut self, verdict: ProbeUpdate) {
        let ProbeUpdate { container, id, kind, healthy } = verdict;
        let spec = self.pod.spec.clone().unwrap_or_default();
        let Some((_, container_spec)) = containers(&spec).find(|(_, candidate)| candidate.name == container) else {
            return;
        };
        let Some(slot) = self.observed.slots.get_mut(&container) else { return };
        if !slot.is_running() || slot.newest.as_ref().is_none_or(|newest| newest.id != id) {
            return;
        }
        let probe = match kind {
            ProbeKind::Readiness => {
                slot.ready = healthy;
                return;
            }
            ProbeKind::Startup if healthy => {
                slot.started = true;
                return;
            }
            ProbeKind::Liveness if healthy => return,
            ProbeKind::Startup => ("startup", &container_spec.startup_probe),
            ProbeKind::Liveness => ("liveness", &container_spec.liveness_probe),
        };
        if slot.stopping.is_none() {
            let seconds = probe.1.as_ref().and_then(|probe| probe.termination_grace_period_seconds);
            let grace = seconds.map_or_else(|| grace_of(&spec), |seconds| Duration::from_secs(seconds.unsigned_abs()));
            let policy = container_spec.restart_policy.as_deref().or(spec.restart_policy.as_deref());
            // It restarts even if it exits with 0.
            slot.force_restart = policy != Some("Never");
            let what = if slot.force_restart { ", will be restarted" } else { "" };
            let why = format!("Container {container} failed {} probe{what}", probe.0);
            self.stop_container(&container, self.now() + grace, &why);
        }
    }

    /// Executes plans until no actions remain. Returns whether the pod is finished, and when to plan again.
    async fn sync(&mut self) -> (bool, Option<Timestamp>) {
        loop {
            let now = self.now();
            let spec = self.pod.spec.clone().unwrap_or_default();
            if deadline(&spec, &self.observed).is_some_and(|deadline| deadline <= now)
                && final_phase(&self.pod, &self.observed).is_none()
            {
                self.observed.deadline_exceeded = true;
                let message = "Pod was active on the node longer than the specified deadline";
                self.events.normal(None, "DeadlineExceeded", message);
            }
            let Plan { actions, wake } = plan(&self.pod, &self.observed, now);
            self.sync_probes();
            self.record_backoff_events();
            if actions.is_empty() {
                self.record_resize_completed();
                return (false, wake);
            }
            for action in actions {
                match action {
                    Action::CreateSandbox => self.create_sandbox().await,
                    Action::FetchImage(container) => self.fetch(&container),
                    Action::LookForImage(container) => self.recheck_image(&container).await,
                    Action::Start(container) => self.start(&container).await,
                    Action::Stop { container, until, why } => self.stop_container(&container, until, &why),
                    Action::Signal(container) => self.signal(&container).await,
                    Action::Kill(container) => self.kill(&container).await,
                    Action::Resize => self.resize().await,
                    Action::StartOver => self.restart_all(),
                    Action::RemoveSandbox => self.remove_sandbox().await,
                    Action::Finish => return (true, None),
                }
            }
            // Include exits that happened meanwhile in the next plan.
            while let Ok(message) = self.inbox.try_recv() {
                self.handle_message(message);
            }
        }
    }

    fn sync_probes(&mut self) {
        let running: Vec<RunningContainer> = self
            .observed
            .slots
            .iter()
            .filter(|(_, slot)| slot.is_up())
            .filter_map(|(name, slot)| {
                let newest = slot.newest.as_ref()?;
                Some(RunningContainer {
                    name: name.clone(),
                    id: newest.id.clone(),
                    started_at: newest.started_at,
                    started: slot.started,
                    terminating: slot.stopping.is_some() || self.observed.stop.is_some(),
                    pod_ip: self.observed.ips.first().copied(),
                })
            })
            .collect();
        self.probes.sync(&self.pod, &running);
    }

    fn record_backoff_events(&mut self) {
        let now = self.now();
        for (name, slot) in &self.observed.slots {
            let waits = slot.restart_at().is_some_and(|until| until > now) && self.observed.stop_deadline().is_none();
            let Some(attempt) = slot.newest.as_ref().map(|newest| newest.attempt).filter(|_| waits) else { continue };
            if self.backoff_reported.insert(name.clone(), attempt) != Some(attempt) {
                let pod = format!("{}_{}({})", self.pod.name_any(), self.pod.namespace().unwrap_or_default(), self.uid);
                let message = format!("Back-off restarting failed container {name} in pod {pod}");
                self.events.warning(Some(name), "BackOff", message);
            }
        }
    }

    /// Publishes the pod's view to the node's lookup.
    fn publish_view(&self) {
        let config = &self.shared.config;
        let (namespace, name) = (self.pod.namespace().unwrap_or_default(), self.pod.name_any());
        let view = view(&self.pod, &self.observed, config);
        self.update_log_catalog(&view);
        self.shared.lookup.publish(&namespace, &name, view);
    }

    /// Publishes the pod's view and status.
    fn publish(&mut self) {
        self.release_resources();
        self.publish_view();
        let config = &self.shared.config;
        // An interrupted Job that exits with 0 on its stop signal must not count as completed.
        let policy = self.pod.spec.as_ref().and_then(|spec| spec.restart_policy.as_deref());
        let frozen = self.observed.suspend.is_some() && policy.is_some_and(|policy| policy != "Always");
        if !self.observed.removed && !frozen {
            let (last_status, runtime) = (self.last_status.as_ref(), &config.versions.runtime);
            let status = status(&self.pod, &self.observed, last_status, config.node_ip, runtime, self.now());
            self.last_status = Some(status.clone());
            if let Some(writer) = &self.writer {
                writer.set_status(status);
            }
        }
    }

    /// Writes the final status and cleans up. Returns only once the pod is also deleted from the API server, which a
    /// finalizer may delay: until then it must not get another worker.
    async fn finish(mut self) {
        self.release_resources();
        let config = &self.shared.config;
        let (namespace, name) = (self.pod.namespace().unwrap_or_default(), self.pod.name_any());
        if !self.observed.removed {
            let (last_status, runtime) = (self.last_status.as_ref(), &config.versions.runtime);
            let last = status(&self.pod, &self.observed, last_status, config.node_ip, runtime, self.now());
            if let Some(writer) = self.writer {
                writer.finish(last).await;
            }
        }
        self.shared.lookup.forget(&namespace, &name, &self.uid);
        self.shared.allocations.forget(&self.uid);
        let logs = PodLogs(config.pod_log_dir(&namespace, &name, &self.uid));
        let (catalog, uid) = (Arc::clone(&self.shared.log_catalog), self.uid.clone());
        let archive = corten_base::blocking(move || {
            catalog.archive_pod(&uid);
            logs.remove()
        });
        let _ = archive.await;
        while !self.observed.removed {
            match self.inbox.recv().await {
                Some(message) => self.observed.removed = matches!(message, Message::Removed),
                None => return,
            }
        }
    }
}

/// Returns when an object that the pod references has changed.
async fn changed(sources: &mut Option<(PodSources, Changes)>) {
    match sources {
        Some((_, changes)) => changes.next().await,
        None => std::future::pending().await,
    }
}
