//! The agent's runtime port, backed by an external CRI runtime.
//!
//! The runtime is the only source of truth: after a restart the agent finds its pods there by label. Pods of other
//! owners are ignored.

use std::collections::HashMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use async_trait::async_trait;
use corten_agent::ports::{
    self, ContainerSpec, ContainerState, ExecSpec, MachineUsage, PodSpec, PodState, PodUsage, PortError, Resources,
    RuntimeEvent, Session,
};
use corten_grpc::cri::{
    AttachRequest, Container, ContainerState as Phase, ContainerStatusResponse, CreateContainerRequest, ExecRequest,
    ExecSyncRequest, NamespaceMode, PodSandbox, PodSandboxConfig, PodSandboxState, PodSandboxStatusRequest,
    RemoveContainerRequest, RunPodSandboxRequest, StartContainerRequest, UpdateContainerResourcesRequest,
};
use parking_lot::Mutex;
use tokio::net::TcpStream;
use tokio::sync::mpsc;

use crate::client::{Client, call_optional, call_required};
use crate::container::{container, state};
use crate::health::Health;
use crate::info::{self, Features};
use crate::labels::{POD_UID, STREAMS, text};
use crate::layers::writable_layer;
use crate::logs::{self, LogRotator};
use crate::machine::Machine;
use crate::process::Process;
use crate::sandbox::{resources, sandbox};
use crate::sandboxes::{remove, sandboxes};
use crate::watch::{Kind, Watcher};
use crate::{Config, containers, streams};

/// Stop timeout longer than any grace period; the caller kills the container when its own deadline passes.
const UNLIMITED_STOP_TIMEOUT: i64 = 1 << 30;

/// Cached state of a pod that this process created or adopted.
#[derive(Clone)]
struct CachedPod {
    /// Sandbox ID.
    sandbox: String,
    config: PodSandboxConfig,
    netns: Option<PathBuf>,
}

/// Runtime port backed by a CRI runtime.
pub(crate) struct Runtime {
    client: Client,
    features: Features,
    machine: Arc<dyn Machine>,
    /// Owner label value of this node's pods.
    owner: String,
    /// Root directory of container logs.
    log_root: PathBuf,
    /// A path on the file system that holds images and writable layers.
    disk: PathBuf,
    pods: Mutex<HashMap<String, CachedPod>>,
    health: Health,
    pub(crate) watcher: Watcher,
    pub(crate) logs: LogRotator,
    events: Mutex<Option<mpsc::UnboundedReceiver<RuntimeEvent>>>,
}

impl Runtime {
    pub(crate) fn new(
        client: Client,
        features: Features,
        machine: Arc<dyn Machine>,
        config: &Config,
        disk: PathBuf,
    ) -> Self {
        let (sender, receiver) = mpsc::unbounded_channel();
        Self {
            health: Health::new(client.clone()),
            watcher: Watcher::new(client.clone(), config.clock.clone(), sender),
            logs: LogRotator::new(client.clone(), config.log_limits),
            client,
            features,
            machine,
            owner: config.owner.clone(),
            log_root: config.log_root.clone(),
            disk,
            pods: Mutex::default(),
            events: Mutex::new(Some(receiver)),
        }
    }

    fn cached_pod(&self, uid: &str) -> Result<CachedPod, PortError> {
        let cached = self.pods.lock().get(uid).cloned();
        cached.ok_or_else(|| PortError { reason: "PodNotFound", message: format!("there is no pod {uid}") })
    }

    /// Returns the state of a sandbox and its containers, and watches them for exits; `None` if the sandbox is gone.
    async fn pod(&self, sandbox: &PodSandbox, listed: &[Container]) -> Result<Option<PodState>, PortError> {
        let request = PodSandboxStatusRequest { pod_sandbox_id: sandbox.id.clone(), verbose: true };
        let Some(response) = call_optional("PodLost", self.client.runtime().pod_sandbox_status(request)).await? else {
            return Ok(None);
        };
        let uid = text(&sandbox.labels, POD_UID).to_owned();
        let broken = sandbox.state() != PodSandboxState::SandboxReady;
        let linux = response.status.and_then(|status| status.linux).and_then(|linux| linux.namespaces);
        let network = linux.and_then(|namespaces| namespaces.options).unwrap_or_default().network();
        let netns = info::network(&response.info).filter(|_| network != NamespaceMode::Node);
        if !broken {
            if netns.is_none() && network != NamespaceMode::Node {
                let message =
                    format!("the container runtime did not report the network namespace of pod sandbox {}", sandbox.id);
                return Err(PortError { reason: "CreatePodSandboxError", message });
            }
            self.watcher.watch(Kind::Sandbox, &uid, &sandbox.id, info::pid(&response.info));
        }
        let mut containers = Vec::new();
        for container in listed.iter().filter(|container| container.pod_sandbox_id == sandbox.id) {
            containers.extend(self.container(&uid, &container.id).await?);
        }
        let metadata = sandbox.metadata.clone().unwrap_or_default();
        Ok(Some(PodState { uid, namespace: metadata.namespace, name: metadata.name, netns, containers, broken }))
    }

    /// Returns the state of a container that exists and was started, and watches it for exit.
    async fn container(&self, uid: &str, id: &str) -> Result<Option<ContainerState>, PortError> {
        let response = containers::status(&self.client, id, true).await?.unwrap_or_default();
        let (Some(status), pid) = (response.status, info::pid(&response.info)) else { return Ok(None) };
        match status.state() {
            Phase::ContainerCreated => return Ok(None),
            Phase::ContainerExited => {}
            Phase::ContainerRunning | Phase::ContainerUnknown => {
                self.watcher.watch(Kind::Container, uid, id, pid);
                self.logs.add(id, &status.log_path);
            }
        }
        Ok(Some(state(status, pid)))
    }

    /// Returns a container's verbose status; fails if the container does not exist.
    async fn verbose_status(&self, id: &str) -> Result<ContainerStatusResponse, PortError> {
        let gone = || PortError { reason: "ContainerNotFound", message: format!("there is no container {id}") };
        containers::status(&self.client, id, true).await?.ok_or_else(gone)
    }

    /// Removes containers that were created but never started, because this or a previous agent was interrupted.
    /// Returns the others.
    async fn remove_unstarted(&self, listed: Vec<Container>) -> Result<Vec<Container>, PortError> {
        let (unstarted, others): (Vec<_>, Vec<_>) =
            listed.into_iter().partition(|container| container.state() == Phase::ContainerCreated);
        for container in unstarted {
            self.remove_by_id(&container.id).await?;
        }
        Ok(others)
    }

    async fn remove_by_id(&self, id: &str) -> Result<(), PortError> {
        self.watcher.unwatch(id);
        let request = RemoveContainerRequest { container_id: id.to_owned() };
        call_optional("RemoveContainerError", self.client.runtime().remove_container(request)).await.map(drop)
    }

    /// Removes a sandbox and its containers.
    async fn remove_sandbox(&self, id: &str) -> Result<(), PortError> {
        self.watcher.unwatch(id);
        for container in containers::list(&self.client, &self.owner, Some(id)).await? {
            self.watcher.unwatch(&container.id);
        }
        remove(&self.client, id).await
    }
}

#[async_trait]
impl ports::Runtime for Runtime {
    async fn create_pod(&self, spec: PodSpec) -> Result<PodState, PortError> {
        let group = self.machine.create_cgroup(&spec).await?;
        let found = sandboxes(&self.client, &self.owner, Some(&spec.uid)).await?;
        let attempt =
            found.iter().filter_map(|existing| existing.metadata.as_ref()).map(|existing| existing.attempt + 1).max();
        let config = |attempt| sandbox(&spec, &self.owner, &group, &self.log_root, attempt);
        let (ready, lost): (Vec<_>, Vec<_>) =
            found.into_iter().partition(|existing| existing.state() == PodSandboxState::SandboxReady);
        for stale in &lost {
            self.remove_sandbox(&stale.id).await?;
        }
        let (pod_sandbox, config) = match ready.into_iter().next() {
            Some(existing) => {
                let attempt = existing.metadata.as_ref().map_or(0, |metadata| metadata.attempt);
                (existing, config(attempt)?)
            }
            None => {
                let config = config(attempt.unwrap_or(0))?;
                // The external runtime does not know corten's name for the default handler.
                let runtime_handler = if spec.handler == "corten" { String::new() } else { spec.handler.clone() };
                let request = RunPodSandboxRequest { config: Some(config.clone()), runtime_handler };
                let mut client = self.client.runtime();
                let response =
                    Box::pin(call_required("CreatePodSandboxError", client.run_pod_sandbox(request))).await?;
                let (metadata, labels) = (config.metadata.clone(), config.labels.clone());
                (PodSandbox { id: response.pod_sandbox_id, metadata, labels, ..PodSandbox::default() }, config)
            }
        };
        let listed = containers::list(&self.client, &self.owner, Some(&pod_sandbox.id)).await?;
        let listed = self.remove_unstarted(listed).await?;
        let gone = || PortError {
            reason: "CreatePodSandboxError",
            message: format!("pod sandbox {} vanished", pod_sandbox.id),
        };
        let state = self.pod(&pod_sandbox, &listed).await?.ok_or_else(gone)?;
        let cached = CachedPod { sandbox: pod_sandbox.id, config, netns: state.netns.clone() };
        self.pods.lock().insert(spec.uid, cached);
        Ok(state)
    }

    async fn remove_pod(&self, uid: &str) -> Result<(), PortError> {
        self.pods.lock().remove(uid);
        for pod_sandbox in sandboxes(&self.client, &self.owner, Some(uid)).await? {
            self.remove_sandbox(&pod_sandbox.id).await?;
        }
        self.machine.remove_cgroup(uid).await
    }

    async fn start_container(&self, spec: ContainerSpec) -> Result<ContainerState, PortError> {
        let CachedPod { sandbox, config: mut pod, .. } = self.cached_pod(&spec.pod_uid)?;
        let mut config = container(&spec, &pod, self.features)?;
        if let Some(security) = config.linux.as_mut().and_then(|linux| linux.security_context.as_mut())
            && !spec.unmasked
        {
            security.masked_paths.extend(thermal_throttle_paths());
        }
        if spec.privileged
            && let Some(security) = pod.linux.as_mut().and_then(|linux| linux.security_context.as_mut())
        {
            // A privileged ephemeral container may join an unprivileged pod, but runtimes accept it only if the sandbox
            // config is privileged too.
            security.privileged = true;
        }
        for existing in containers::list(&self.client, &self.owner, Some(&sandbox)).await? {
            // Left by an attempt whose response was lost: it would hold the name or run alongside the new container.
            if conflicts_with(&existing, &spec.name, spec.attempt) {
                self.remove_by_id(&existing.id).await?;
            }
        }
        let request =
            CreateContainerRequest { pod_sandbox_id: sandbox, config: Some(config), sandbox_config: Some(pod) };
        let mut client = self.client.runtime();
        let response = Box::pin(call_required("CreateContainerError", client.create_container(request))).await?;
        let id = response.container_id;
        let request = StartContainerRequest { container_id: id.clone() };
        let started = call_required("RunContainerError", self.client.runtime().start_container(request)).await;
        let error = match (started, self.container(&spec.pod_uid, &id).await) {
            // The watcher reports the exit, even if it has already happened.
            (Ok(_), Ok(Some(state))) => {
                if state.exit.is_some() {
                    self.watcher.watch(Kind::Container, &spec.pod_uid, &id, None);
                }
                return Ok(ContainerState { exit: None, ..state });
            }
            // The command cannot be executed. Any other failure may succeed on retry.
            (Err(error), Ok(Some(ContainerState { exit: Some(_), .. }))) => PortError { reason: "StartError", ..error },
            (Err(error), _) | (Ok(_), Err(error)) => error,
            (Ok(_), Ok(None)) => PortError { reason: "RunContainerError", message: format!("container {id} vanished") },
        };
        // Free the name for the next attempt.
        let _ = self.remove_by_id(&id).await;
        Err(error)
    }

    async fn update(&self, pod_uid: &str, id: Option<&str>, limits: Resources) -> Result<(), PortError> {
        let Some(id) = id else { return self.machine.update_cgroup(pod_uid, limits).await };
        let used = self.usage(pod_uid).await?.containers.get(id).map_or(0, |usage| usage.working_set);
        if let Some(limit) = limits.memory_limit.filter(|limit| u64::try_from(*limit).is_ok_and(|bytes| bytes < used)) {
            // The kernel would OOM-kill the container.
            let message = format!("attempting to set the memory limit ({limit}) below current usage ({used})");
            return Err(PortError { reason: "ResizeError", message });
        }
        let linux = Some(resources(limits));
        let request = UpdateContainerResourcesRequest { container_id: id.to_owned(), linux, ..Default::default() };
        call_required("ResizeError", self.client.runtime().update_container_resources(request)).await.map(drop)
    }

    async fn signal(&self, _: &str, id: &str, signal: i32) -> Result<(), PortError> {
        let process = info::pid(&self.verbose_status(id).await?.info).and_then(|pid| Process::find(pid, id));
        if process.is_some_and(|process| process.signal(signal).is_ok()) {
            return Ok(());
        }
        // CRI can send only the image's stop signal, and the call blocks until the container exits.
        let (client, id) = (self.client.clone(), id.to_owned());
        tokio::spawn(async move { containers::stop(&client, &id, UNLIMITED_STOP_TIMEOUT).await });
        Ok(())
    }

    async fn kill(&self, _: &str, id: &str) -> Result<(), PortError> {
        containers::stop(&self.client, id, 0).await
    }

    async fn remove_container(&self, _: &str, id: &str) -> Result<(), PortError> {
        self.remove_by_id(id).await
    }

    async fn list(&self) -> Result<Vec<PodState>, PortError> {
        let mut all = sandboxes(&self.client, &self.owner, None).await?;
        let listed = containers::list(&self.client, &self.owner, None).await?;
        // Only a pod's latest sandbox counts; older ones are removed when the pod is recreated or removed.
        all.sort_by_key(|item| item.metadata.as_ref().map_or(0, |item| item.attempt));
        let newest: HashMap<String, PodSandbox> =
            all.into_iter().map(|pod_sandbox| (text(&pod_sandbox.labels, POD_UID).to_owned(), pod_sandbox)).collect();
        let mut pods = Vec::with_capacity(newest.len());
        for pod_sandbox in newest.values() {
            // Propagate errors: an omitted pod would be created a second time.
            pods.extend(self.pod(pod_sandbox, &listed).await?);
        }
        Ok(pods)
    }

    fn events(&self) -> mpsc::UnboundedReceiver<RuntimeEvent> {
        let receiver = self.events.lock().take();
        receiver.unwrap_or_else(|| mpsc::unbounded_channel().1)
    }

    async fn exec(&self, _: &str, id: &str, spec: ExecSpec) -> Result<Session, PortError> {
        let ExecSpec { args: cmd, tty, stdin, live } = spec;
        let container_id = id.to_owned();
        if !live && !tty && !stdin {
            let (client, request) = (self.client.clone(), ExecSyncRequest { container_id, cmd, timeout: 0 });
            let command = async move {
                // Only with ExecSync does the command stop when the caller is cancelled.
                let result = client.runtime().exec_sync(request).await;
                let response =
                    result.map_err(|status| crate::client::to_port_error("StartError", &status))?.into_inner();
                Ok((response.stdout, response.stderr, response.exit_code))
            };
            let failed = |error: std::io::Error| PortError { reason: "StartError", message: error.to_string() };
            return streams::buffered_session(command).map_err(failed);
        }
        let request = ExecRequest { container_id, cmd, tty, stdin, stdout: true, stderr: !tty };
        let response = call_required("StartError", self.client.runtime().exec(request)).await?;
        streams::open(&response.url, stdin, tty).await
    }

    async fn attach(&self, _: &str, id: &str) -> Result<Session, PortError> {
        let annotations = self.verbose_status(id).await?.status.unwrap_or_default().annotations;
        let has = |name: &str| text(&annotations, STREAMS).split(' ').any(|stream| stream == name);
        let (stdin, tty) = (has("stdin"), has("tty"));
        let request = AttachRequest { container_id: id.to_owned(), stdin, tty, stdout: true, stderr: !tty };
        let response = call_required("StartError", self.client.runtime().attach(request)).await?;
        streams::open(&response.url, stdin, tty).await
    }

    async fn connect(&self, pod_uid: &str, port: u16) -> Result<TcpStream, PortError> {
        self.machine.connect(self.cached_pod(pod_uid)?.netns, port).await
    }

    async fn reopen_log(&self, _: &str, id: &str) -> Result<(), PortError> {
        logs::reopen(&self.client, id).await
    }

    async fn usage(&self, pod_uid: &str) -> Result<PodUsage, PortError> {
        let CachedPod { sandbox, netns, .. } = self.cached_pod(pod_uid)?;
        self.machine.usage(pod_uid, &sandbox, netns.is_some()).await
    }

    async fn machine(&self) -> Result<MachineUsage, PortError> {
        self.machine.machine_usage(&self.log_root, &self.disk).await
    }

    fn has_handler(&self, _: &str) -> bool {
        // The runtime validates handlers itself.
        true
    }

    async fn check(&self) -> Result<(), PortError> {
        self.health.check().await
    }

    fn writable_layer(&self, id: &str) -> PathBuf {
        let mounts = corten_base::mountinfo::read().unwrap_or_default();
        writable_layer(&mounts, id).map_or_else(PathBuf::new, Path::to_owned)
    }
}

/// Returns the per-CPU `thermal_throttle` directories, which are masked because they leak the load of other workloads.
fn thermal_throttle_paths() -> Vec<String> {
    let processors = fs::read_dir("/sys/devices/system/cpu").into_iter().flatten().flatten();
    let paths = processors.map(|processor| processor.path().join("thermal_throttle")).filter(|path| path.is_dir());
    paths.map(|path| path.to_string_lossy().into_owned()).collect()
}

/// Returns whether an existing container blocks the start of the given name and attempt.
fn conflicts_with(existing: &Container, name: &str, attempt: u32) -> bool {
    let metadata = existing.metadata.as_ref().filter(|metadata| metadata.name == name);
    metadata.is_some_and(|taken| taken.attempt >= attempt || existing.state() != Phase::ContainerExited)
}
