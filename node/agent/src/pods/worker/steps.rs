//! Execution of the planned actions.

use std::sync::Arc;
use std::time::Duration;

use corten_api::api::core::v1::Container;
use corten_api::pod_options::PodOptions;
use corten_base::{Timestamp, chain};
use corten_streams::log_files;
use tracing::Instrument;

use super::super::admission::host_ports;
use super::super::images::{self, ImageFailure};
use super::super::model::{ImageState, PostStart, Sandbox, StopStage, Stopping, TerminationInfo, WaitingReason};
use super::shared_network::SharedNetwork;
use super::{HookKind, Message, Worker};
use crate::api_pod::container_named;
use crate::container::{self, container_spec, pod_spec};
use crate::devices::RunOptions;
use crate::env::config_error;
use crate::ports::{ContainerState, Exit, Hint, PortError};
use crate::volumes::VolumeError;
use crate::{resources, signals};

/// Maximum backoff after a failed container start, and after a failure to create or remove the sandbox.
const MAX_START_DELAY: Duration = Duration::from_secs(20);
const MAX_SANDBOX_DELAY: Duration = Duration::from_secs(10);
/// Maximum backoff after a volume setup failure, as in upstream's volume manager.
const MAX_VOLUME_DELAY: Duration = Duration::from_secs(122);
const INITIAL_SANDBOX_DELAY: Duration = Duration::from_millis(500);
/// Retry interval after a failed kill.
const KILL_RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// The runtime's error reason for a program that cannot be executed, and the exit code reported for it.
const START_ERROR: &str = "StartError";
const START_ERROR_CODE: i32 = 128;
/// The runtime's error reason for a missing or unreadable image.
const IMAGE_ERROR: &str = "ImageInspectError";

impl Worker {
    pub(super) async fn create_sandbox(&mut self) {
        if self.sources.is_none() {
            self.watch_sources();
        }
        if !self.allocate().await {
            return;
        }
        let is_adopted = self.observed.any_running();
        let result = self.try_sandbox().await;
        // Upstream does not attempt a sandbox until the volumes are ready.
        if !is_adopted && !matches!(result, Err((VolumeError::REASON, ..))) {
            let has_user_namespace = self.pod.spec.as_ref().is_some_and(|spec| spec.host_users == Some(false));
            self.shared.lookup.metrics().count_pod_start(has_user_namespace, result.is_err());
        }
        match result {
            Ok(()) => {
                self.observed.sandbox = Sandbox::Ready;
                self.observed.limits.get_or_insert_with(|| resources::pod(&self.pod));
                self.sandbox_delay = None;
                self.observed.sandbox_error = None;
                if self.observed.any_running() {
                    // Adopted containers may write to another directory.
                    self.reconcile_logs().await;
                }
            }
            Err((reason, message, code)) => {
                let max = if reason == VolumeError::REASON { MAX_VOLUME_DELAY } else { MAX_SANDBOX_DELAY };
                let delay = self.sandbox_delay.map_or(INITIAL_SANDBOX_DELAY, |delay| delay * 2).min(max);
                self.sandbox_delay = Some(delay);
                self.observed.sandbox = Sandbox::Failed { until: self.now() + delay };
                self.observed.sandbox_error = Some((reason, message.clone()));
                self.events.coded_warning(reason, message, code);
            }
        }
    }

    pub(super) fn watch_sources(&mut self) {
        let used = self.shared.sources.watch_pod(&self.pod);
        let changes = used.changes();
        self.sources = Some((used, changes));
    }

    /// Fails with the reason, the message and the code of an event.
    async fn try_sandbox(&mut self) -> Result<(), (&'static str, String, Option<corten_client::EventCode>)> {
        let refused = |why: String| ("FailedCreatePodSandBox", format!("Failed to create pod sandbox: {why}"), None);
        let failed = |what: &'static str| move |error: PortError| refused(format!("{what}: {}", error.message));
        let handler = self.handler().await.map_err(refused)?;
        let options = PodOptions::of(&self.pod);
        let owner = self.network_owner(&options).await.map_err(refused)?;
        let config = &self.shared.config;
        let mut spec = pod_spec(&self.pod, &self.shared.node).map_err(failed("invalid pod spec"))?;
        spec.handler = handler;
        spec.extensions.network_namespace = owner.as_ref().map(|owner| owner.netns.clone());
        self.shared.cpus.apply_to(&mut spec.resources, &self.uid, None);
        let state = config.runtime.create_pod(spec).await.map_err(failed("cannot create namespaces"))?;
        tracing::debug!("created sandbox");
        self.netns.clone_from(&state.netns);
        self.reconcile_containers(&state).await.map_err(failed("cannot kill a lost container"))?;
        let config = &self.shared.config;
        self.observed.ips = match (&state.netns, &owner) {
            (Some(netns), Some(owner)) => {
                self.shared_network = SharedNetwork::Joined([owner.netns.clone(), netns.clone()]);
                Vec::new()
            }
            (Some(netns), None) => {
                if std::mem::take(&mut self.reattach_network) {
                    config
                        .network
                        .detach(&self.uid)
                        .await
                        .map_err(failed("cannot detach the old network namespace"))?;
                }
                let ips = config.network.attach(&self.uid, netns).await;
                let ips = ips.map_err(failed("cannot set up network"))?;
                let ports = host_ports(&self.pod);
                config.network.expose(&self.uid, &ports).await.map_err(failed("cannot set up host ports"))?;
                if let Some(resolver) = &options.resolver {
                    let namespace = self.pod.metadata.namespace.as_deref().unwrap_or_default();
                    let added = config.network.add_resolver(&self.uid, namespace, resolver).await;
                    added.map_err(failed("cannot set up DNS"))?;
                }
                ips
            }
            (None, _) => config.node_ips(),
        };
        tracing::debug!(ips = ?self.observed.ips, "network is ready");
        let volumes =
            self.shared.volumes.mount(&self.pod, owner.as_ref().map_or(&self.observed.ips, |owner| &owner.ips)).await;
        let volumes = Arc::new(volumes.map_err(|error| (VolumeError::REASON, error.to_string(), error.code()))?);
        self.shared.lookup.register_volumes(&self.uid, &volumes);
        self.volumes = Some(volumes);
        tracing::debug!("mounted volumes");
        Ok(())
    }

    /// Resolves the pod's runtime handler. It never falls back to another handler, which might isolate less.
    async fn handler(&self) -> Result<String, String> {
        let class = self.pod.spec.as_ref().and_then(|spec| spec.runtime_class_name.as_deref()).unwrap_or_default();
        if class.is_empty() {
            return Ok(String::new());
        }
        let handler = self.shared.sources.runtime_handler(class).await;
        let runs = self.observed.any_running();
        match handler {
            Ok(Some(handler)) if self.shared.config.runtime.has_handler(&handler) => Ok(handler),
            // A running pod was already admitted.
            _ if runs => Ok(String::new()),
            Err(why) => Err(why),
            Ok(Some(handler)) => {
                Err(format!("failed to get sandbox runtime: no runtime for {handler:?} is configured"))
            }
            Ok(None) => Err(format!("failed to get sandbox runtime: RuntimeClass {class:?} not found")),
        }
    }

    pub(super) async fn remove_sandbox(&mut self) {
        self.probes.sync(&self.pod, &[]);
        if let Some(volumes) = self.volumes.take() {
            volumes.close();
        }
        let config = &self.shared.config;
        // Both wait on the kernel and are independent, so they run concurrently. Volumes are unmounted once nothing
        // runs.
        let (detached, removed) = tokio::join!(config.network.detach(&self.uid), config.runtime.remove_pod(&self.uid));
        let removed = match detached.and(removed) {
            Ok(()) => self.shared.volumes.unmount(&self.uid).await.map_err(|error| chain(&error)),
            Err(error) => Err(error.message),
        };
        if let Err(why) = removed {
            self.events.warning(None, "FailedKillPod", format!("error killing pod: {why}"));
            let delay = self.removal_delay.map_or(INITIAL_SANDBOX_DELAY, |delay| delay * 2).min(MAX_SANDBOX_DELAY);
            self.removal_delay = Some(delay);
            self.publish();
            tokio::time::sleep(delay).await;
            return;
        }
        self.sources = None;
        self.observed.sandbox = Sandbox::Absent;
    }

    pub(super) fn container(&self, name: &str) -> Option<Container> {
        container_named(&self.pod, name).map(|(_, container)| container.into_owned())
    }

    pub(super) fn fetch(&mut self, name: &str) {
        let Some(container) = self.container(name) else { return };
        let slot = self.observed.slots.entry(name.to_owned()).or_default();
        slot.image = ImageState::Pulling;
        let reference = container.image.clone();
        let (shared, pod, events) = (Arc::clone(&self.shared), Arc::clone(&self.pod), self.events.clone());
        let work = tokio::spawn(
            async move { images::fetch(&shared.puller, &shared.sources, &pod, &container, &events).await }
                .in_current_span(),
        );
        let name = name.to_owned();
        let reference = reference.unwrap_or_default();
        let named = reference.clone();
        self.spawn(async move {
            let died = |error| {
                let message = format!("image pull task failed: {error}");
                ImageFailure { reference: named, reason: "ErrImagePull", message }
            };
            let result = work.await.unwrap_or_else(|error| Err(died(error)));
            Message::Fetched { container: name, reference, result: Box::new(result) }
        });
    }

    pub(super) async fn recheck_image(&mut self, name: &str) {
        let Some(container) = self.container(name) else { return };
        let found = images::find_present(&self.shared.puller, &self.pod, &container, &self.events).await;
        let now = self.now();
        let Some(slot) = self.observed.slots.get_mut(name) else { return };
        match (found, &mut slot.image) {
            (Some(fetched), _) => {
                slot.pull_delay = None;
                slot.image = ImageState::Present(Box::new(fetched));
            }
            (None, ImageState::Failed { recheck_at, .. }) => *recheck_at = now + super::IMAGE_RECHECK_INTERVAL,
            (None, _) => {}
        }
    }

    pub(super) async fn start(&mut self, name: &str) {
        let Some(container) = self.container(name) else { return };
        let random = &self.shared.config.random;
        let id: String =
            [random.bytes16(), random.bytes16()].concat().iter().map(|byte| format!("{byte:02x}")).collect();
        let result = self.try_start(&container, id.clone()).await;
        if let Some((kind, _)) = container_named(&self.pod, name) {
            let metrics = self.shared.lookup.metrics();
            metrics.count_container_start(kind, result.as_ref().err().map(|error| error.reason));
            if result.as_ref().is_err_and(|error| error.reason == START_ERROR) {
                metrics.count_exit(kind, START_ERROR_CODE, START_ERROR);
            }
        }
        let Err(PortError { reason, message }) = result else { return };
        let now = self.now();
        self.events.warning(Some(name), "Failed", format!("Error: {message}"));
        if reason == START_ERROR {
            return self.record_start_error(&container, id, message).await;
        }
        let slot = self.observed.slots.entry(name.to_owned()).or_default();
        if reason == IMAGE_ERROR {
            // The image may have been garbage-collected since it was found.
            slot.image = ImageState::Unknown;
        }
        let delay = images::next_delay(slot.waiting_reason.as_ref().map(|waiting_reason| waiting_reason.delay))
            .min(MAX_START_DELAY);
        slot.waiting_reason = Some(WaitingReason { reason: reason.to_owned(), message, until: now + delay, delay });
    }

    async fn try_start(&mut self, container: &Container, id: String) -> Result<(), PortError> {
        let slot = self.observed.slots.get(&container.name).cloned().unwrap_or_default();
        let ImageState::Present(images) = &slot.image else { return Ok(()) };
        let attempt = slot.next_attempt();
        let mut spec = match (&self.volumes, &self.sources) {
            _ if self.offline.is_some() => self.saved_spec(container, id, attempt)?,
            (Some(volumes), Some((sources, _))) => {
                let target = self.target_of(&container.name)?;
                self.reconcile_logs().await;
                let log_dir = self.logs().0;
                let device_options = self.device_options(container).await;
                let start = container::StartParams {
                    pod: &self.pod,
                    container,
                    images,
                    sources,
                    volumes,
                    log_dir: &log_dir,
                    id,
                    attempt,
                    target,
                    device_options: device_options.map_err(|why| {
                        config_error(Hint::NodeSetup.after(&format!("cannot prepare its devices: {why}")))
                    })?,
                };
                container_spec(start).await?
            }
            _ => return Ok(()),
        };
        let name = Some(container.name.as_str());
        self.shared.cpus.apply_to(&mut spec.resources, &self.uid, name);
        if self.is_build(&container.name) {
            return Box::pin(self.start_build(container, spec)).await;
        }
        let state = self.shared.config.runtime.start_container(spec.clone()).await?;
        self.save(Some(spec));
        tracing::debug!(container = container.name, id = state.id, attempt, "started container");
        self.events.normal(name, "Created", "Container created");
        self.events.normal(name, "Started", "Container started");
        self.record_start(container, state).await;
        let post_start = container.lifecycle.as_ref().and_then(|lifecycle| lifecycle.post_start.clone());
        if let Some(handler) = post_start {
            self.observed.slots.entry(container.name.clone()).or_default().post_start = PostStart::Running;
            self.start_hook(container, HookKind::PostStart, handler);
        }
        Ok(())
    }

    /// Returns the run options of a container's devices, or an error if it would start without them.
    async fn device_options(&self, container: &Container) -> Result<RunOptions, String> {
        let options = self.shared.devices.run_options(&self.uid, &container.name).await?;
        // A privileged container has all of the host's devices.
        let is_privileged = container.security_context.as_ref().is_some_and(|it| it.privileged == Some(true));
        if !is_privileged && !self.shared.config.runtime.has_handler("nvidia") {
            options.require_standard_runtime()?;
        }
        Ok(options)
    }

    /// Returns the ID of an ephemeral container's target container.
    fn target_of(&self, name: &str) -> Result<Option<String>, PortError> {
        let ephemeral = self.pod.spec.iter().flat_map(|spec| spec.ephemeral_containers.iter().flatten());
        let target = ephemeral
            .filter(|container| container.name == name)
            .find_map(|container| container.target_container_name.as_deref());
        let Some(target) = target.filter(|target| !target.is_empty()) else { return Ok(None) };
        match self.observed.slots.get(target).filter(|slot| slot.is_running()).and_then(|slot| slot.newest.as_ref()) {
            Some(newest) => Ok(Some(newest.id.clone())),
            None => Err(config_error(format!("unable to find target container {target}"))),
        }
    }

    /// Records a program that cannot be executed as an attempt that exited immediately, as upstream's runtimes report
    /// it.
    async fn record_start_error(&mut self, container: &Container, id: String, message: String) {
        let slot = self.observed.slots.get(&container.name).cloned().unwrap_or_default();
        let image = match &slot.image {
            ImageState::Present(images) => images.image.id.clone(),
            _ => String::new(),
        };
        let (name, attempt, now) = (container.name.clone(), slot.next_attempt(), self.now());
        let (mounted, pid, user, exit) = (Vec::new(), None, None, None);
        let state = ContainerState { id, name, attempt, image, mounted, pid, user, started_at: now, exit };
        self.record_start(container, state).await;
        let slot = self.observed.slots.entry(container.name.clone()).or_default();
        slot.record_exit(Exit { code: START_ERROR_CODE, signal: 0, oom_killed: false, at: now });
        slot.termination = TerminationInfo { reason: Some(START_ERROR.to_owned()), message: Some(message) };
    }

    /// Records a new attempt and removes the one before the previous.
    pub(super) async fn record_start(&mut self, container: &Container, state: ContainerState) {
        let attempt = state.attempt;
        let starts_ready = self.starts_ready(container);
        let slot = self.observed.slots.entry(container.name.clone()).or_default();
        let oldest = slot.previous.take();
        slot.previous = slot.newest.replace(state);
        slot.waiting_reason = None;
        slot.stopping = None;
        slot.force_restart = false;
        slot.stale = false;
        slot.reference = container.image.clone();
        slot.record_resources(&self.pod, container);
        slot.previous_termination = std::mem::take(&mut slot.termination);
        // The next attempt checks the image again.
        slot.image = ImageState::Unknown;
        slot.started = container.startup_probe.is_none();
        slot.ready = starts_ready;
        if let Some(oldest) = oldest {
            let _ = self.shared.config.runtime.remove_container(&self.uid, &oldest.id).await;
        }
        if let Some(oldest) = attempt.checked_sub(2) {
            let (log, termination_log) = self.attempt_files(&container.name, oldest);
            self.archive_log(&container.name, oldest).await;
            log_files::remove(&log);
            self.logs().prune_links();
            let _ = std::fs::remove_file(termination_log);
        }
        self.reconcile_logs().await;
    }

    /// Begins stopping a container. If it is already stopping, only the deadline changes.
    pub(super) fn stop_container(&mut self, name: &str, until: Timestamp, why: &str) {
        let now = self.now();
        let Some(container) = self.container(name) else { return };
        let Some(slot) = self.observed.slots.get_mut(name) else { return };
        if let Some(stopping) = &mut slot.stopping {
            return stopping.shorten(until, now);
        }
        let hook =
            container.lifecycle.as_ref().and_then(|lifecycle| lifecycle.pre_stop.clone()).filter(|_| until > now);
        let stage = if hook.is_some() { StopStage::Hook } else { StopStage::AwaitingSignal };
        slot.stopping = Some(Stopping { deadline: until, stage });
        self.events.normal(Some(name), "Killing", why);
        if let Some(handler) = hook {
            self.start_hook(&container, HookKind::PreStop, handler);
        }
    }

    /// Sends the stop signal.
    pub(super) async fn signal(&mut self, name: &str) {
        let Some(container) = self.container(name) else { return };
        let signal = self.stop_signal(&container).await;
        let now = self.now();
        let Some(slot) = self.observed.slots.get_mut(name) else { return };
        let (Some(stopping), Some(newest)) = (&mut slot.stopping, &slot.newest) else { return };
        stopping.mark_signalled(now);
        // If it has already exited, its exit event is on the way.
        let _ = self.shared.config.runtime.signal(&self.uid, &newest.id, signal).await;
    }

    async fn stop_signal(&self, container: &Container) -> i32 {
        if let Some(signal) = signals::of_container(container) {
            return signal;
        }
        // The spec may already name the image that replaces this one.
        let running = self.observed.slots.get(&container.name).and_then(|slot| slot.reference.as_deref());
        let reference = running.or(container.image.as_deref()).unwrap_or_default();
        let image = self.shared.config.images.find(reference).await.ok().flatten();
        image.unwrap_or_default().signal()
    }

    pub(super) async fn kill(&mut self, name: &str) {
        let Some(slot) = self.observed.slots.get_mut(name) else { return };
        let Some(id) = slot.newest.as_ref().map(|newest| newest.id.clone()) else { return };
        let result = self.shared.config.runtime.kill(&self.uid, &id).await;
        if let Err(error) = &result {
            tracing::warn!(pod = self.uid, container = name, %error, "cannot kill a container");
        }
        if let Some(stopping) = &mut slot.stopping {
            stopping.stage = match result {
                Ok(()) => StopStage::Killed,
                Err(_) => StopStage::Signalled { kill_at: self.shared.config.clock.now() + KILL_RETRY_INTERVAL },
            };
        }
    }
}
