//! Pod worker: observes events, calls [`plan`] and executes the actions.
//!
//! All work for a pod happens in its worker's task, so nothing here needs a lock. Slow operations (pulling an image,
//! stopping a process) are started here and report back as messages.

mod address;
mod allocation;
mod build;
mod exits;
mod hooks;
mod logs;
mod offline;
mod probes;
mod pulls;
mod resize;
mod shared_network;
mod steps;
mod updates;

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::time::Duration;

use corten_api::api::core::v1::{Pod, PodStatus};
use corten_base::Timestamp;
use futures::FutureExt;
use futures::future::OptionFuture;
use kube::ResourceExt;
use tokio::sync::{mpsc, watch};
use tokio::task::JoinHandle;
use tokio::time::Instant;
use tokio_util::task::AbortOnDropHandle;

use self::shared_network::SharedNetwork;
use super::Shared;
use super::admission::Rejection;
use super::adopt::adopt;
use super::events::Events;
use super::images::ImageFailure;
use super::model::{Observed, Sandbox, StopRequest, final_phase};
use super::plan::{Action, Plan, deadline, plan};
use super::resize::with_status_resources;
use super::status::status;
use super::view::view;
use super::writer::StatusWriter;
use crate::api_pod::is_static_pod;
use crate::container::ContainerImages;
use crate::ports::{ContainerSpec, Exit, PodRange, PodState};
use crate::probes::{ProbeContext, ProbeUpdate, Probes};
use crate::sources::{Changes, PodSources};
use crate::volumes::PodVolumes;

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
    /// The container with this ID listens on an awaited port.
    Listening { id: String },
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
    /// The sandbox was recreated or its address is outdated, so the network must be detached first.
    reattach_network: bool,
    shared_network: SharedNetwork,
    pod_ranges: watch::Receiver<Vec<PodRange>>,
    /// The pod CIDRs against which the pod's addresses were last checked.
    checked_ranges: Vec<PodRange>,
    /// Backoff after the last failure to create or remove the sandbox.
    sandbox_delay: Option<Duration>,
    removal_delay: Option<Duration>,
    /// Running hooks and builds, by container ID.
    hooks: HashMap<String, AbortOnDropHandle<()>>,
    /// The container whose listener is awaited, by ID, and the task that does so.
    listener: Option<(String, AbortOnDropHandle<()>)>,
    /// A resize was allocated and its completion event is still due.
    resizing: bool,
    resources_freed: watch::Receiver<()>,
    /// The last attempt for which a BackOff event was recorded, by container name.
    backoff_reported: HashMap<String, u32>,
    /// The saved specs of the containers, if the worker runs without the API server.
    offline: Option<BTreeMap<String, ContainerSpec>>,
    /// The pod may have a saved spec.
    is_saved: bool,
    /// The sandbox's network namespace, unless it is the node's.
    netns: Option<std::path::PathBuf>,
    /// Deletes the pod of a build that has ended.
    deletion: Option<AbortOnDropHandle<()>>,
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
            pause_file: shared.config.run_dir.as_ref().map(|dir| dir.join(corten_base::pause::FILE)),
        };
        let probes = Probes::new(tools, sender);
        let writer = (!is_static_pod(&pod)).then(|| StatusWriter::new(shared.config.client.clone(), &pod));
        let is_saved = found.is_some();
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
            pod_ranges: shared.config.network.pod_ranges(),
            checked_ranges: Vec::new(),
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
            shared_network: SharedNetwork::Unused,
            sandbox_delay: None,
            removal_delay: None,
            hooks: HashMap::new(),
            listener: None,
            resizing: false,
            resources_freed,
            backoff_reported: HashMap::new(),
            offline: None,
            is_saved,
            netns: None,
            deletion: None,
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
        let mut views = self.shared.lookup.changes();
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
                tracing::debug!("pod is cleaned up");
                return Box::pin(self.finish()).await;
            }
            self.publish();
            let phase = self.last_status.as_ref().and_then(|status| status.phase.as_deref());
            if let Some(since) = starting_since.take_if(|_| phase == Some("Running")) {
                self.shared.lookup.metrics().observe_pod_start(since.elapsed());
                tracing::debug!(elapsed = ?since.elapsed(), "pod is running");
            }
            let sleep =
                wake.map(|time| tokio::time::sleep(time.duration_since(self.now()).try_into().unwrap_or_default()));
            let source_changed = self.sources.as_mut().map(|(_, changes)| changes.next());
            tokio::select! {
                message = self.inbox.recv() => match message {
                    Some(message) => self.handle_message(message),
                    // The agent is stopping; the containers keep running.
                    None => return,
                },
                Some(verdict) = self.verdicts.recv() => self.on_probe_result(verdict),
                Some(()) = OptionFuture::from(source_changed) => self.retry_now(),
                Ok(()) = self.resources_freed.changed(), if self.observed.resize.pending.is_some() => self.admit_resize(),
                Ok(()) = suspension.changed() => {}
                Ok(()) = self.pod_ranges.changed() => {}
                () = self.shared_network.lost(&mut views) => {}
                Some(()) = OptionFuture::from(sleep) => {}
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

    /// Whether the pod is being stopped or has reached its final phase.
    fn is_ending(&self) -> bool {
        self.observed.stop_deadline().is_some() || final_phase(&self.pod, &self.observed).is_some()
    }

    /// Runs `work` in a task, and sends its result to this worker if that still exists.
    fn spawn(&self, work: impl Future<Output = Message> + Send + 'static) -> JoinHandle<()> {
        let sender = self.self_sender.clone();
        tokio::spawn(work.map(move |message| drop(sender.upgrade().map(|sender| sender.send(message)))))
    }

    fn handle_message(&mut self, message: Message) {
        match message {
            Message::Pod(pod) => self.on_pod_change(pod),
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
            Message::Listening { id } => {
                self.observed.is_listening |= self.listener.as_ref().is_some_and(|it| it.0 == id);
            }
            Message::HookFinished { id, hook, result } => self.on_hook_finished(&id, hook, result),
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
            self.check_addresses().await;
            self.check_network_owner();
            self.forget_if_ending();
            self.delete_after_build();
            let Plan { actions, wake } = plan(&self.pod, &self.observed, now);
            self.sync_probes();
            self.record_backoff_events();
            if actions.is_empty() {
                self.record_resize_completed();
                return (false, wake);
            }
            for action in actions {
                tracing::debug!(?action, "executing action");
                match action {
                    Action::CreateSandbox if self.offline.is_some() => self.postpone_sandbox(),
                    Action::FetchImage(container) if self.offline.is_some() => self.reuse_image(&container),
                    Action::FetchImage(container) if self.is_build(&container) => self.skip_image(&container),
                    Action::Signal(container) | Action::Kill(container) if self.is_build(&container) => {
                        self.stop_build(&container);
                    }
                    Action::CreateSandbox => self.create_sandbox().await,
                    Action::FetchImage(container) => self.fetch(&container),
                    Action::LookForImage(container) => self.recheck_image(&container).await,
                    Action::Start(container) => self.start(&container).await,
                    Action::Stop { container, until, why } => self.stop_container(&container, until, &why),
                    Action::Signal(container) => self.signal(&container).await,
                    Action::Kill(container) => self.kill(&container).await,
                    Action::Resize => {
                        self.resize().await;
                        self.save(None);
                    }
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
            let status = status(&self.pod, &self.observed, last_status, &self.shared.node.ips, runtime, self.now());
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
        let logs = self.logs();
        let config = &self.shared.config;
        let (namespace, name) = (self.pod.namespace().unwrap_or_default(), self.pod.name_any());
        if !self.observed.removed {
            let (last_status, runtime) = (self.last_status.as_ref(), &config.versions.runtime);
            let last = status(&self.pod, &self.observed, last_status, &self.shared.node.ips, runtime, self.now());
            if let Some(writer) = self.writer {
                writer.finish(last).await;
            }
        }
        self.shared.lookup.forget(&namespace, &name, &self.uid);
        self.shared.allocations.forget(&self.uid);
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
