//! CRI sandboxes: pods created through the CRI socket by a kubelet or `crictl`.
//!
//! They run in a separate runtime instance that the agent never sees, because the agent removes pods it does not know.
//! `records` persists their configs, `spec` converts them to runtime specs, and `view` builds their CRI status.

mod records;
mod spec;
#[cfg(test)]
mod tests;
mod view;

use std::fs;
use std::io;
use std::net::IpAddr;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use corten_agent::ports::{ContainerSpec, HostPort, Image, Images, Network, PodState, PortError, Runtime};
use corten_agent::{ContainerKind, ContainerView, Lookup, PodView};
use corten_base::{Clock, Random};
use corten_grpc::cri::{ContainerConfig, LinuxContainerResources, PodSandboxConfig, RunPodSandboxRequest};
use corten_grpc::tonic::Status;
use tokio::sync::{RwLock, RwLockReadGuard, watch};
use tokio::task::JoinSet;

use super::view::nanoseconds;
use super::{Pod, status};
use records::{Container, Records, Sandbox};

/// Time to wait for a killed container to exit.
const KILL_TIMEOUT: Duration = Duration::from_secs(10);

/// Dependencies of [`CriSandboxes`].
pub struct CriSandboxDeps {
    /// Directory of the sandbox records.
    pub dir: PathBuf,
    /// Runtime instance used only for these sandboxes.
    pub runtime: Arc<dyn Runtime>,
    /// Network instance used only for these sandboxes.
    pub network: Arc<dyn Network>,
    /// The node's image store.
    pub images: Arc<dyn Images>,
    /// Default `resolv.conf` for sandboxes without a DNS config.
    pub resolv_conf: PathBuf,
    /// Clock.
    pub clock: Clock,
    /// Source of IDs.
    pub random: Random,
}

/// Manager of the sandboxes created through the CRI socket.
pub struct CriSandboxes {
    deps: CriSandboxDeps,
    records: Records,
    /// The node's host name.
    node: String,
    /// Notified whenever a container exits.
    exits: watch::Sender<()>,
    /// Whether the node is shutting down. The read lock is held for the duration of every start.
    shutting_down: RwLock<bool>,
}

impl CriSandboxes {
    /// Loads and adopts the sandboxes of a previous process.
    ///
    /// # Errors
    /// If the records directory cannot be used.
    pub async fn open(deps: CriSandboxDeps) -> io::Result<Arc<Self>> {
        let records = Records::open(deps.dir.clone())?;
        let exits = watch::Sender::new(());
        let (notify, mut events) = (exits.clone(), deps.runtime.events());
        tokio::spawn(async move {
            while events.recv().await.is_some() {
                notify.send_replace(());
            }
        });
        let node = rustix::system::uname().nodename().to_string_lossy().into_owned();
        let sandboxes = Self { deps, records, node, exits, shutting_down: RwLock::default() };
        sandboxes.restore_network().await;
        Ok(Arc::new(sandboxes))
    }

    /// Restores networking after a restart: links survive, but host port mappings were known only to the previous
    /// process.
    async fn restore_network(&self) {
        let pods: Vec<Sandbox> = self.records.list().into_iter().filter(|pod| pod.is_ready).collect();
        let ids: Vec<String> = pods.iter().map(|pod| pod.id.clone()).collect();
        if let Err(error) = self.deps.network.retain(&ids).await {
            tracing::warn!(%error, "cannot remove stale pod network links");
        }
        for pod in pods {
            let ports = spec::host_ports(&pod.config).unwrap_or_default();
            if !ports.is_empty()
                && let Err(error) = self.deps.network.expose(&pod.id, &ports).await
            {
                tracing::warn!(pod = pod.id, %error, "cannot restore host ports");
            }
        }
    }

    /// Stops all containers for node shutdown, and rejects further starts.
    pub async fn shut_down(self: &Arc<Self>) {
        *self.shutting_down.write().await = true;
        let pods = self.deps.runtime.list().await.unwrap_or_else(|error| {
            tracing::error!(%error, "cannot list CRI sandboxes for shutdown");
            Vec::new()
        });
        let mut stops = JoinSet::new();
        for pod in pods.into_iter().filter(|pod| !pod.broken) {
            for container in pod.containers.into_iter().filter(|container| container.exit.is_none()) {
                let (sandboxes, pod) = (Arc::clone(self), pod.uid.clone());
                stops.spawn(async move { sandboxes.stop_container(&pod, &container.id, spec::GRACE).await });
            }
        }
        while let Some(result) = stops.join_next().await {
            if let Ok(Err(error)) = result {
                tracing::warn!(%error, "cannot stop a CRI sandbox container");
            }
        }
    }

    /// Returns a guard to hold during a start; fails if the node is shutting down.
    async fn start_guard(&self) -> Result<RwLockReadGuard<'_, bool>, Status> {
        let shutting_down = self.shutting_down.read().await;
        if *shutting_down { Err(Status::unavailable("the node is shutting down")) } else { Ok(shutting_down) }
    }

    /// Returns the runtime of the sandboxes.
    pub(super) fn runtime(&self) -> &Arc<dyn Runtime> {
        &self.deps.runtime
    }

    pub(super) async fn pods(&self) -> Result<Vec<Pod>, Status> {
        let records = self.records.list();
        let states = self.deps.runtime.list().await.map_err(status)?;
        let pod = |sandbox: &Sandbox| {
            let state = states.iter().find(|state| state.uid == sandbox.id);
            let shown = view::to_cri(sandbox, state, &self.records.dir(&sandbox.id));
            Pod {
                view: shown,
                state: state.cloned().unwrap_or_else(|| placeholder_state(sandbox)),
                is_cri_sandbox: true,
            }
        };
        Ok(records.iter().map(pod).collect())
    }

    /// Returns a lookup through which the streaming server finds a sandbox. Containers are named by their IDs.
    pub(super) fn lookup(&self, pod: &Pod) -> Result<Lookup, Status> {
        let id = &pod.state.uid;
        let runs =
            |id: &str| pod.state.containers.iter().any(|container| container.id == id && container.exit.is_none());
        let view = |container: Container| ContainerView {
            kind: ContainerKind::Main,
            running: runs(&container.id),
            id: Some(container.id.clone()),
            name: container.id,
            attempt: 0,
            started_at: None,
            tty: container.config.tty,
            stdin: container.config.stdin,
            stdin_once: container.config.stdin_once,
            log_dir: PathBuf::new(),
            waiting: None,
        };
        let containers = self.records.get(id)?.containers.into_iter().map(view).collect();
        let view = PodView { uid: id.clone(), pod: Arc::default(), ips: Vec::new(), containers };
        Ok(Lookup::with_pod(Arc::clone(&self.deps.runtime), NAMESPACE, id, view))
    }

    /// Creates a sandbox and returns its ID.
    pub(super) async fn run(&self, request: RunPodSandboxRequest) -> Result<String, Status> {
        let _starting = self.start_guard().await?;
        let RunPodSandboxRequest { config, runtime_handler: handler } = request;
        if !handler.is_empty() && !self.deps.runtime.has_handler(&handler) {
            return Err(Status::invalid_argument(format!("no runtime for {handler:?} is configured")));
        }
        // Keep the ID as short as a pod UID: it is part of a socket path.
        let (id, created_at) = (self.random_id(1), nanoseconds(self.deps.clock.now()));
        let sandbox = Sandbox { id, config: config.unwrap_or_default(), handler, created_at, ..Sandbox::default() };
        let (spec, ports) = (spec::pod(&sandbox, &self.node)?, spec::host_ports(&sandbox.config)?);
        let (id, config) = (sandbox.id.clone(), sandbox.config.clone());
        // Write the record first, so that everything created later can be found after a crash.
        self.records.add(sandbox)?;
        let setting_up = async {
            let state = self.deps.runtime.create_pod(spec).await.map_err(status)?;
            let ips = self.connect(&state, &ports).await.map_err(status)?;
            write_files(&self.records.dir(&id), &config, &ips, (&self.node, &self.deps.resolv_conf))
                .map_err(|error| Status::unknown(format!("cannot write the sandbox's /etc files: {error}")))?;
            self.records.change(&id, |record| {
                record.ips = ips.iter().map(ToString::to_string).collect();
                record.is_ready = true;
                Ok(())
            })
        };
        let result = Box::pin(setting_up).await;
        match result {
            Ok(()) => Ok(id),
            Err(error) => {
                if let Err(error) = self.remove(&id).await {
                    tracing::warn!(pod = id, %error, "cannot clean up a partially created sandbox");
                }
                Err(error)
            }
        }
    }

    async fn connect(&self, pod: &PodState, ports: &[HostPort]) -> Result<Vec<IpAddr>, PortError> {
        let Some(netns) = &pod.netns else { return Ok(Vec::new()) };
        let ips = self.deps.network.attach(&pod.uid, netns).await?;
        self.deps.network.expose(&pod.uid, ports).await?;
        Ok(ips)
    }

    /// Kills a sandbox's containers and releases its IP. Exited containers can still be inspected. Idempotent.
    pub(super) async fn stop(&self, id: &str) -> Result<(), Status> {
        let mut started = Vec::new();
        // Prevent further container starts.
        self.records.change(id, |record| {
            record.is_ready = false;
            record.ips.clear();
            started.extend(
                record.containers.iter().filter(|record| record.started_at != 0).map(|record| record.id.clone()),
            );
            Ok(())
        })?;
        // Kill every started container: if the shim has died, it is unknown which are still running.
        for container_id in started {
            self.kill(id, &container_id).await?;
        }
        self.deps.network.detach(id).await.map_err(status)
    }

    /// Removes a sandbox and its containers. Idempotent.
    pub(super) async fn remove(&self, id: &str) -> Result<(), Status> {
        self.deps.network.detach(id).await.map_err(status)?;
        self.deps.runtime.remove_pod(id).await.map_err(status)?;
        // Remove the record last: it is needed to find any leftovers.
        self.records.remove(id)
    }

    /// Records a new container and returns its ID. Its images must be present.
    pub(super) fn create(&self, pod: &str, config: ContainerConfig, image: &Image) -> Result<String, Status> {
        let id = self.random_id(2);
        let created_at = nanoseconds(self.deps.clock.now());
        let container =
            Container { id: id.clone(), config, image: image.id.clone(), created_at, ..Container::default() };
        self.records.change(pod, |pod| {
            if !pod.is_ready {
                return Err(not_ready(&pod.id));
            }
            if let Some(other) = pod.containers.iter().find(|other| other.config.metadata == container.config.metadata)
            {
                let why = format!("container {} already has this name and attempt", other.id);
                return Err(Status::already_exists(why));
            }
            // Reject now a config that could never start.
            spec::container(pod, &container, image, &self.records.dir(&pod.id), &self.node)?;
            pod.containers.push(container);
            Ok(())
        })?;
        Ok(id)
    }

    /// Returns a container and its sandbox; fails if the sandbox is not ready.
    fn container_in_ready_sandbox(&self, pod: &str, id: &str) -> Result<(Sandbox, Container), Status> {
        let (sandbox, container) = self.records.container(pod, id)?;
        if sandbox.is_ready { Ok((sandbox, container)) } else { Err(not_ready(pod)) }
    }

    pub(super) async fn start(&self, pod: &str, id: &str) -> Result<(), Status> {
        let _starting = self.start_guard().await?;
        let (sandbox, container) = self.container_in_ready_sandbox(pod, id)?;
        let image = self.deps.images.find(&container.image).await.map_err(status)?;
        let image = image.ok_or_else(|| Status::not_found(format!("image {} is gone", container.image)))?;
        let spec = spec::container(&sandbox, &container, &image, &self.records.dir(pod), &self.node)?;
        let now = nanoseconds(self.deps.clock.now());
        self.records.change_container(pod, id, |record| {
            if record.started_at != 0 {
                return Err(Status::failed_precondition(format!("container {id} was already started")));
            }
            record.started_at = now;
            Ok(())
        })?;
        let started = async {
            create_dirs(&spec).map_err(|message| PortError { reason: "CreateContainerError", message })?;
            self.deps.runtime.start_container(spec).await
        };
        let started = Box::pin(started).await;
        let Err(error) = started else {
            // A concurrent stop or remove did not see this container running, so clean it up here.
            let Err(why) = self.container_in_ready_sandbox(pod, id) else { return Ok(()) };
            self.deps.runtime.remove_container(pod, id).await.map_err(status)?;
            return Err(why);
        };
        self.records.change_container(pod, id, |record| {
            record.failure.clone_from(&error.message);
            Ok(())
        })?;
        Err(status(error))
    }

    /// Sends a container its stop signal and kills it after `grace`. Returns when it has exited.
    pub(super) async fn stop_container(&self, pod: &str, id: &str, grace: Duration) -> Result<(), Status> {
        if !self.is_running(pod, id).await? {
            return Ok(());
        }
        if !grace.is_zero() {
            let (_, container) = self.records.container(pod, id)?;
            let image = self.deps.images.find(&container.image).await.ok().flatten().unwrap_or_default();
            // Ignore errors: if the container has already exited, the wait returns immediately.
            let _ = self.deps.runtime.signal(pod, id, image.signal()).await;
            if self.wait_for_exit(pod, id, grace).await? {
                return Ok(());
            }
        }
        self.kill(pod, id).await
    }

    async fn kill(&self, pod: &str, id: &str) -> Result<(), Status> {
        let killed = self.deps.runtime.kill(pod, id).await;
        if self.wait_for_exit(pod, id, KILL_TIMEOUT).await? {
            return Ok(());
        }
        killed.map_err(status)?;
        Err(Status::deadline_exceeded(format!("container {id} did not exit after being killed")))
    }

    async fn is_running(&self, pod: &str, id: &str) -> Result<bool, Status> {
        let pods = self.deps.runtime.list().await.map_err(status)?;
        let pod = pods.iter().find(|state| state.uid == pod && !state.broken);
        Ok(pod.is_some_and(|pod| pod.containers.iter().any(|container| container.id == id && container.exit.is_none())))
    }

    /// Waits for a container to exit. Returns whether it did so within `timeout`.
    async fn wait_for_exit(&self, pod: &str, id: &str, timeout: Duration) -> Result<bool, Status> {
        let mut exits = self.exits.subscribe();
        let end = async {
            while self.is_running(pod, id).await? {
                // The sender lives in self, so waiting cannot fail.
                let _ = exits.changed().await;
            }
            Ok(true)
        };
        tokio::time::timeout(timeout, end).await.unwrap_or(Ok(false))
    }

    /// Removes a container, killing it if it is running. Its log is kept. Idempotent.
    pub(super) async fn remove_container(&self, pod: &str, id: &str) -> Result<(), Status> {
        self.deps.runtime.remove_container(pod, id).await.map_err(status)?;
        self.records.change(pod, |pod| {
            pod.containers.retain(|container| container.id != id);
            Ok(())
        })
    }

    /// Updates a container's limits, whether or not it has started.
    pub(super) async fn update(&self, pod: &str, id: &str, limits: LinuxContainerResources) -> Result<(), Status> {
        let before = self.records.container(pod, id)?.1.config.linux.and_then(|linux| linux.resources);
        // Merge with the previous limits: a new quota may depend on the old period.
        let limits = spec::merge_limits(before.unwrap_or_default(), limits);
        if self.is_running(pod, id).await? {
            self.deps.runtime.update(pod, Some(id), spec::limits(&limits)).await.map_err(status)?;
        }
        self.records.change_container(pod, id, |record| {
            record.config.linux.get_or_insert_default().resources = Some(limits);
            Ok(())
        })
    }

    /// Returns a random ID of `blocks` times 32 hex digits.
    fn random_id(&self, blocks: usize) -> String {
        let bytes = (0..blocks).flat_map(|_| self.deps.random.bytes16());
        bytes.map(|byte| format!("{byte:02x}")).collect()
    }
}

fn not_ready(pod: &str) -> Status {
    Status::failed_precondition(format!("pod sandbox {pod} is not ready"))
}

/// Namespace under which the streaming server finds a pod from [`CriSandboxes::lookup`].
pub(super) const NAMESPACE: &str = "made";

/// Returns a placeholder state for a sandbox that the runtime has lost or not created yet.
fn placeholder_state(sandbox: &Sandbox) -> PodState {
    let metadata = sandbox.config.metadata.clone().unwrap_or_default();
    PodState {
        uid: sandbox.id.clone(),
        namespace: metadata.namespace,
        name: metadata.name,
        netns: None,
        containers: Vec::new(),
        broken: true,
    }
}

/// Writes the `/etc` files shared by a sandbox's containers. `node` holds the node's host name and `resolv.conf` path,
/// which are the defaults.
fn write_files(dir: &Path, config: &PodSandboxConfig, ips: &[IpAddr], node: (&str, &Path)) -> io::Result<()> {
    let read_node_file = |path: &Path| fs::read_to_string(path).unwrap_or_default();
    let name = spec::host_name(config, node.0);
    let pod_entries: String = ips.iter().map(|ip| format!("{ip}\t{name}\n")).collect();
    let hosts = format!("{}\n{pod_entries}", read_node_file(Path::new("/etc/hosts")).trim_end());
    let resolver = config.dns_config.as_ref().and_then(spec::resolv_conf);
    let resolver = resolver.unwrap_or_else(|| read_node_file(node.1));
    for (file, text) in spec::FILES.iter().zip([hosts, format!("{name}\n"), resolver]) {
        let path = dir.join(file);
        fs::write(&path, text)?;
        // Readable by every user in the container.
        fs::set_permissions(&path, fs::Permissions::from_mode(0o644))?;
    }
    Ok(())
}

/// Creates missing log and mount source directories, as other runtimes do.
fn create_dirs(spec: &ContainerSpec) -> Result<(), String> {
    let mounted =
        spec.mounts.iter().filter(|mount| mount.image.is_none() && !mount.source.exists()).map(|mount| &*mount.source);
    for path in mounted.chain(spec.log_path.parent()) {
        fs::create_dir_all(path).map_err(|error| format!("cannot create {}: {error}", path.display()))?;
    }
    Ok(())
}
