//! Adapts `corten-runtime` to the `Runtime` port, with image layers from `corten-image`.

use std::collections::HashMap;
use std::path::PathBuf;
use std::sync::Arc;

use async_trait::async_trait;
use corten_agent::ports::{
    self, ContainerSpec, ContainerState, ExecSpec, Exit, FileSystem, Interface, MachineUsage, PodSpec, PodState,
    PodUsage, PortError, RuntimeEvent, Session, Usage,
};
use corten_base::Timestamp;
use corten_image::ImageStore;
use corten_runtime as runtime;
use corten_runtime::Engine;
use parking_lot::Mutex;
use tokio::net::TcpStream;
use tokio::sync::mpsc;

use super::images::store_call;

/// Error reasons of the runtime that appear in statuses and events.
const REASONS: [&str; 13] = [
    "ConnectError",
    "ContainerNotFound",
    "ContainerNotRunning",
    "CreateContainerError",
    "CreatePodSandboxError",
    "KillContainerError",
    "LogError",
    "PodLost",
    "PodNotFound",
    "RemoveContainerError",
    "RemovePodError",
    "ResizeError",
    "StartError",
];

/// Implements the `Runtime` port.
pub(crate) struct Runtime {
    engine: Arc<Engine>,
    images: ImageStore,
    /// Cache of layer paths, by image ID.
    layers: Mutex<HashMap<String, Vec<PathBuf>>>,
}

impl Runtime {
    pub(crate) fn new(engine: Arc<Engine>, images: ImageStore) -> Self {
        Self { engine, images, layers: Mutex::default() }
    }

    async fn layers(&self, image: &str) -> Result<Vec<PathBuf>, PortError> {
        let cached = self.layers.lock().get(image).cloned();
        if let Some(cached) = cached.filter(|cached| cached.iter().all(|layer| layer.exists())) {
            return Ok(cached);
        }
        let (store, id) = (self.images.clone(), image.to_owned());
        let found = store_call(move || store.layers(&id)).await?;
        self.layers.lock().insert(image.to_owned(), found.clone());
        Ok(found)
    }
}

pub(super) fn port_error(error: runtime::Error) -> PortError {
    let reason = REASONS.into_iter().find(|known| *known == error.reason).unwrap_or("RuntimeError");
    PortError { reason, message: error.message }
}

fn timestamp(nanoseconds: i64) -> Timestamp {
    Timestamp::from_nanosecond(i128::from(nanoseconds)).unwrap_or_default()
}

fn exit(exit: runtime::Exit) -> Exit {
    let runtime::Exit { code, signal, oom_killed, at } = exit;
    Exit { code, signal, oom_killed, at: timestamp(at) }
}

fn container(state: runtime::ContainerState) -> ContainerState {
    let runtime::ContainerState { id, name, attempt, image, mounted, pid, user, started_at, exit: end } = state;
    let user = user.map(|runtime::Identity { uid, gid, groups }| ports::Identity { uid, gid, groups });
    let (started_at, exit) = (timestamp(started_at), end.map(exit));
    ContainerState { id, name, attempt, image, mounted, pid, user, started_at, exit }
}

fn pod(state: runtime::PodState) -> PodState {
    let runtime::PodState { uid, namespace, name, netns, containers, broken } = state;
    PodState { uid, namespace, name, netns, containers: containers.into_iter().map(container).collect(), broken }
}

pub(super) fn resources(resources: ports::Resources) -> runtime::Resources {
    let ports::Resources {
        cpu_shares,
        cpu_quota,
        memory_limit,
        memory_high,
        memory_min,
        memory_low,
        pids_limit,
        cpuset,
        huge_pages,
    } = resources;
    runtime::Resources {
        cpu_shares,
        cpu_quota,
        memory_limit,
        memory_high,
        memory_min,
        memory_low,
        pids_limit,
        cpuset,
        huge_pages,
    }
}

fn mount(mount: ports::Mount, image: Option<runtime::ImageFiles>) -> runtime::Mount {
    let ports::Mount { source, target, read_only, recursive, if_possible: _, propagation, image: _ } = mount;
    let propagation = match propagation {
        ports::Propagation::None => runtime::Propagation::None,
        ports::Propagation::HostToContainer => runtime::Propagation::HostToContainer,
        ports::Propagation::Bidirectional => runtime::Propagation::Bidirectional,
    };
    runtime::Mount { source, target, read_only, recursive, propagation, image }
}

fn device(device: ports::Device) -> runtime::Device {
    let ports::Device { source, target, access } = device;
    runtime::Device { source, target, access }
}

fn seccomp(seccomp: ports::Seccomp) -> runtime::Seccomp {
    match seccomp {
        ports::Seccomp::Unconfined => runtime::Seccomp::Unconfined,
        ports::Seccomp::Default => runtime::Seccomp::Default,
        ports::Seccomp::File(path) => runtime::Seccomp::File(path),
    }
}

fn app_armor(app_armor: ports::AppArmor) -> runtime::AppArmor {
    match app_armor {
        ports::AppArmor::Unconfined => runtime::AppArmor::Unconfined,
        ports::AppArmor::Default => runtime::AppArmor::Default,
        ports::AppArmor::Profile(name) => runtime::AppArmor::Profile(name),
    }
}

fn session(session: runtime::Session) -> Session {
    let runtime::Session { stdin, stdout, stderr, resize, exit } = session;
    Session { stdin, stdout, stderr, resize, exit }
}

fn usage(usage: runtime::Usage) -> Usage {
    let runtime::Usage {
        cpu_nanos,
        user_nanos,
        system_nanos,
        periods,
        throttled_periods,
        throttled_nanos,
        memory,
        working_set,
        rss,
        cache,
        mapped,
        swap,
        faults,
        major_faults,
        processes,
        oom_kills,
    } = usage;
    Usage {
        cpu_nanos,
        user_nanos,
        system_nanos,
        periods,
        throttled_periods,
        throttled_nanos,
        memory,
        working_set,
        rss,
        cache,
        mapped,
        swap,
        faults,
        major_faults,
        processes,
        oom_kills,
    }
}

fn interfaces(all: Vec<runtime::Interface>) -> Vec<Interface> {
    all.into_iter().map(|runtime::Interface { name, received, sent }| Interface { name, received, sent }).collect()
}

pub(super) fn pod_usage(stats: runtime::PodUsage) -> PodUsage {
    let runtime::PodUsage { cgroup, total: whole, containers, network } = stats;
    let containers = containers.into_iter().map(|(id, container_usage)| (id, usage(container_usage))).collect();
    PodUsage { cgroup, total: usage(whole), containers, network: interfaces(network) }
}

fn file_system(stats: runtime::FileSystem) -> FileSystem {
    let runtime::FileSystem { size, available, inodes, free_inodes } = stats;
    FileSystem { size, available, inodes, free_inodes }
}

pub(super) fn machine_usage(stats: runtime::MachineUsage) -> MachineUsage {
    let runtime::MachineUsage { total: whole, processors, memory, swap, processes, booted_at, network, .. } = stats;
    let (disk, images, left_for_pods) = (file_system(stats.disk), stats.images.map(file_system), stats.left_for_pods);
    let (whole, network) = (usage(whole), interfaces(network));
    MachineUsage {
        total: whole,
        processors,
        memory,
        swap,
        processes,
        booted_at,
        network,
        disk,
        images,
        available_to_pods: left_for_pods,
    }
}

fn pod_spec(spec: PodSpec) -> runtime::PodSpec {
    let PodSpec {
        uid,
        namespace,
        name,
        hostname,
        host_network,
        host_pid,
        host_ipc,
        share_pid,
        sysctls,
        user_namespace: own_users,
        privileged: _,
        handler: _,
        resources: pod_resources,
        qos,
        grace,
    } = spec;
    let (resources, qos) = (resources(pod_resources), qos.to_owned());
    runtime::PodSpec {
        uid,
        namespace,
        name,
        hostname,
        host_network,
        host_pid,
        host_ipc,
        share_pid,
        sysctls,
        own_users,
        resources,
        qos,
        grace,
    }
}

fn container_spec(spec: ContainerSpec, layers: Vec<PathBuf>, mounts: Vec<runtime::Mount>) -> runtime::ContainerSpec {
    let ports::User { name, uid, gid, groups, strict } = spec.user;
    runtime::ContainerSpec {
        id: spec.id,
        pod_uid: spec.pod_uid,
        name: spec.name,
        attempt: spec.attempt,
        image: spec.image,
        layers,
        args: spec.args,
        env: spec.env,
        cwd: spec.cwd,
        mounts,
        image_volumes: spec.image_volumes,
        devices: spec.devices.into_iter().map(device).collect(),
        user: runtime::User { name, uid, gid, groups, strict },
        cap_add: spec.cap_add,
        cap_drop: spec.cap_drop,
        privileged: spec.privileged,
        read_only_root: spec.read_only_root,
        no_new_privileges: spec.no_new_privileges,
        seccomp: seccomp(spec.seccomp),
        app_armor: app_armor(spec.app_armor),
        unmasked: spec.unmasked,
        resources: resources(spec.resources),
        log_path: spec.log_path,
        tty: spec.tty,
        stdin: spec.stdin,
        stdin_once: spec.stdin_once,
        stop_signal: spec.stop_signal,
        oom_score_adj: spec.oom_score_adj,
        target: spec.target,
    }
}

#[async_trait]
impl ports::Runtime for Runtime {
    async fn create_pod(&self, spec: PodSpec) -> Result<PodState, PortError> {
        self.engine.create_pod(pod_spec(spec)).await.map(pod).map_err(port_error)
    }

    async fn remove_pod(&self, uid: &str) -> Result<(), PortError> {
        self.engine.remove_pod(uid).await.map_err(port_error)
    }

    async fn start_container(&self, mut spec: ContainerSpec) -> Result<ContainerState, PortError> {
        let store = self.images.clone();
        let _lease = store_call(move || store.lease()).await?;
        let layers = self.layers(&spec.image).await?;
        let mut mounts = Vec::with_capacity(spec.mounts.len());
        for requested in std::mem::take(&mut spec.mounts) {
            let image = match &requested.image {
                Some(ports::ImageFiles { id, path }) => {
                    Some(runtime::ImageFiles { id: id.clone(), layers: self.layers(id).await?, path: path.clone() })
                }
                None => None,
            };
            mounts.push(mount(requested, image));
        }
        self.engine.start_container(container_spec(spec, layers, mounts)).await.map(container).map_err(port_error)
    }

    async fn update(&self, pod_uid: &str, id: Option<&str>, limits: ports::Resources) -> Result<(), PortError> {
        self.engine.update(pod_uid, id, resources(limits)).await.map_err(port_error)
    }

    async fn signal(&self, pod_uid: &str, id: &str, signal: i32) -> Result<(), PortError> {
        self.engine.signal(pod_uid, id, signal).await.map_err(port_error)
    }

    async fn kill(&self, pod_uid: &str, id: &str) -> Result<(), PortError> {
        self.engine.kill(pod_uid, id).await.map_err(port_error)
    }

    async fn remove_container(&self, pod_uid: &str, id: &str) -> Result<(), PortError> {
        self.engine.remove_container(pod_uid, id).await.map_err(port_error)
    }

    async fn list(&self) -> Result<Vec<PodState>, PortError> {
        Ok(self.engine.list().await.map_err(port_error)?.into_iter().map(pod).collect())
    }

    fn events(&self) -> mpsc::UnboundedReceiver<RuntimeEvent> {
        let (sender, receiver) = mpsc::unbounded_channel();
        let mut events = self.engine.events();
        tokio::spawn(async move {
            while let Some(event) = events.recv().await {
                let event = match event {
                    runtime::Event::Exited { pod_uid, id, exit: end } => {
                        RuntimeEvent::Exited { pod_uid, id, exit: exit(end) }
                    }
                    runtime::Event::PodLost { pod_uid } => RuntimeEvent::PodLost { pod_uid },
                };
                if sender.send(event).is_err() {
                    return;
                }
            }
        });
        receiver
    }

    async fn exec(&self, pod_uid: &str, id: &str, spec: ExecSpec) -> Result<Session, PortError> {
        let ExecSpec { args, tty, stdin, live: _ } = spec;
        self.engine.exec(pod_uid, id, runtime::ExecSpec { args, tty, stdin }).await.map(session).map_err(port_error)
    }

    async fn attach(&self, pod_uid: &str, id: &str) -> Result<Session, PortError> {
        self.engine.attach(pod_uid, id).await.map(session).map_err(port_error)
    }

    async fn connect(&self, pod_uid: &str, port: u16) -> Result<TcpStream, PortError> {
        self.engine.connect(pod_uid, port).await.map_err(port_error)
    }

    async fn reopen_log(&self, pod_uid: &str, id: &str) -> Result<(), PortError> {
        self.engine.reopen_log(pod_uid, id).await.map_err(port_error)
    }

    async fn usage(&self, pod_uid: &str) -> Result<PodUsage, PortError> {
        self.engine.usage(pod_uid).await.map(pod_usage).map_err(port_error)
    }

    async fn machine(&self) -> Result<MachineUsage, PortError> {
        self.engine.machine().await.map(machine_usage).map_err(port_error)
    }

    fn writable_layer(&self, id: &str) -> PathBuf {
        self.engine.writable_layer(id)
    }
}
