//! The agent's interfaces to the host: container runtime, images and pod networking.
//!
//! The agent declares these traits; `bin/corten` implements them with the runtime, image and network crates, and tests
//! implement them with fakes. They follow the semantics of CRI, but not its API shape.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr};
use std::os::fd::OwnedFd;
use std::path::PathBuf;
use std::time::Duration;

use async_trait::async_trait;
use corten_base::Timestamp;
use tokio::sync::mpsc;

/// An error from a port: a human-readable message and the `reason` shown in the pod status.
#[derive(Clone, Debug, thiserror::Error)]
#[error("{message}")]
pub struct PortError {
    /// CamelCase reason for statuses and events, such as `ErrImageNeverPull`, `CreateContainerError`.
    pub reason: &'static str,
    /// What failed and why.
    pub message: String,
}

/// RuntimeClass handler names accepted by a runtime that has no other handlers.
pub(crate) const HANDLERS: [&str; 2] = ["corten", "runc"];

/// A pod sandbox to create.
#[derive(Clone, Debug)]
pub struct PodSpec {
    /// Pod UID; identifies the pod in all other calls.
    pub uid: String,
    /// Pod namespace.
    pub namespace: String,
    /// Pod name.
    pub name: String,
    /// Host name inside the pod.
    pub hostname: String,
    /// Uses the node's network namespace.
    pub host_network: bool,
    /// Uses the node's PID namespace.
    pub host_pid: bool,
    /// Uses the node's IPC namespace.
    pub host_ipc: bool,
    /// One PID namespace for all containers.
    pub share_pid: bool,
    /// Namespaced sysctls: paths under `/proc/sys` and their values.
    pub sysctls: Vec<(String, String)>,
    /// Runs in a user namespace.
    pub user_namespace: bool,
    /// One of its containers is privileged.
    pub privileged: bool,
    /// Runtime handler of its RuntimeClass; empty for the default.
    pub handler: String,
    /// Pod-level cgroup limits.
    pub resources: Resources,
    /// QoS class, which determines the parent cgroup: `Guaranteed`, `Burstable`, `BestEffort`.
    pub qos: &'static str,
    /// Grace period of its containers when the whole node is stopped.
    pub grace: Duration,
}

/// cgroup limits. `None` sets no limit; a negative value removes an existing one.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Resources {
    /// Relative weight, 2 to 262144.
    pub cpu_shares: Option<u64>,
    /// Microseconds of CPU per 100 ms.
    pub cpu_quota: Option<i64>,
    /// Bytes.
    pub memory_limit: Option<i64>,
    /// `memory.high`: throttling threshold in bytes. This and the next two fields require cgroup v2.
    pub memory_high: Option<i64>,
    /// `memory.min`: bytes that are never reclaimed.
    pub memory_min: Option<i64>,
    /// `memory.low`: bytes that are reclaimed only to avoid an OOM kill.
    pub memory_low: Option<i64>,
    /// Maximum number of processes.
    pub pids_limit: Option<i64>,
    /// Allowed CPUs, such as `0-3,7`.
    pub cpuset: Option<String>,
    /// Huge page limits in bytes, by page size in the kernel's notation (`2MB`). Sizes not listed are unlimited.
    pub huge_pages: Vec<(String, u64)>,
}

/// A bind mount into a container, or a fresh tmpfs.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Mount {
    /// Path on the host; empty for a fresh tmpfs, and for an image.
    pub source: PathBuf,
    /// Path in the container.
    pub target: PathBuf,
    /// Read-only.
    pub read_only: bool,
    /// Makes a read-only mount recursively read-only.
    pub recursive: bool,
    /// Falls back to non-recursive if the runtime does not support `recursive`.
    pub if_possible: bool,
    /// Mount propagation.
    pub propagation: Propagation,
    /// Mounts the content of an image instead of `source`.
    pub image: Option<ImageFiles>,
}

/// A host device exposed to a container.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Device {
    /// Device node on the host.
    pub source: PathBuf,
    /// Path in the container.
    pub target: PathBuf,
    /// cgroup permissions: any of `r` (read), `w` (write) and `m` (mknod).
    pub access: String,
}

/// The source of an image volume.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ImageFiles {
    /// The image's id.
    pub id: String,
    /// Subpath in the image; empty for its root.
    pub path: PathBuf,
}

/// Mount propagation mode.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Propagation {
    /// No propagation.
    #[default]
    None,
    /// Host mounts propagate to the container.
    HostToContainer,
    /// Mounts propagate in both directions.
    Bidirectional,
}

/// The seccomp profile of a container.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Seccomp {
    /// No filter.
    Unconfined,
    /// The runtime's default profile.
    Default,
    /// A profile file: the seccomp section of the OCI runtime specification, as JSON.
    File(PathBuf),
}

/// The AppArmor confinement of a container.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum AppArmor {
    /// No profile.
    Unconfined,
    /// The runtime's profile, if the host supports AppArmor and the container is not privileged.
    Default,
    /// A profile that is loaded on the host.
    Profile(String),
}

/// A container to start.
#[derive(Clone, Debug)]
pub struct ContainerSpec {
    /// 64 hex digits, unique.
    pub id: String,
    /// UID of its pod.
    pub pod_uid: String,
    /// Name in the pod.
    pub name: String,
    /// Restart count: names the log file `<attempt>.log`.
    pub attempt: u32,
    /// Image id (digest of its config), present on this node.
    pub image: String,
    /// Program and arguments, merged with the image's; never empty.
    pub args: Vec<String>,
    /// Environment, `NAME=value`, merged with the image's.
    pub env: Vec<String>,
    /// Working directory.
    pub cwd: PathBuf,
    /// Mounts, in order.
    pub mounts: Vec<Mount>,
    /// Paths that the image declares as `VOLUME`s.
    pub image_volumes: Vec<String>,
    /// Devices in addition to the default ones.
    pub devices: Vec<Device>,
    /// User and groups.
    pub user: User,
    /// Capabilities to add to the default set, without `CAP_`; `ALL` for all.
    pub cap_add: Vec<String>,
    /// Capabilities to drop.
    pub cap_drop: Vec<String>,
    /// Privileged: full host access, no confinement.
    pub privileged: bool,
    /// Root file system is read-only.
    pub read_only_root: bool,
    /// `PR_SET_NO_NEW_PRIVS`.
    pub no_new_privileges: bool,
    /// Seccomp profile.
    pub seccomp: Seccomp,
    /// AppArmor confinement.
    pub app_armor: AppArmor,
    /// No masked or read-only paths in /proc and /sys.
    pub unmasked: bool,
    /// Container-level cgroup limits.
    pub resources: Resources,
    /// CRI-format log file; its directory exists.
    pub log_path: PathBuf,
    /// Allocate a terminal.
    pub tty: bool,
    /// Keep stdin open for attach.
    pub stdin: bool,
    /// Close stdin after the first attach session ends.
    pub stdin_once: bool,
    /// Stop signal, used when the runtime is shut down without an agent.
    pub stop_signal: i32,
    /// OOM score adjustment, applied on a best-effort basis.
    pub oom_score_adj: i32,
    /// Id of the container of the same pod whose PID namespace it joins; `None` for its own, or the pod's.
    pub target: Option<String>,
}

/// User and groups of a process. `name` is looked up in the image's /etc/passwd and /etc/group if set.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct User {
    /// `user[:group]` from the image config, names or numbers.
    pub name: String,
    /// UID override from the security context.
    pub uid: Option<u32>,
    /// Primary group.
    pub gid: Option<u32>,
    /// Supplementary groups.
    pub groups: Vec<u32>,
    /// Does not add groups from the image's /etc/group.
    pub strict: bool,
}

/// The resolved numeric user and groups of a container.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Identity {
    /// User.
    pub uid: u32,
    /// Group.
    pub gid: u32,
    /// All groups.
    pub groups: Vec<u32>,
}

/// How a container's process ended.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Exit {
    /// Exit code; 128 + signal if it was killed.
    pub code: i32,
    /// Signal that killed it, or 0.
    pub signal: i32,
    /// Killed by the OOM killer.
    pub oom_killed: bool,
    /// When it ended.
    pub at: Timestamp,
}

/// A container as the runtime sees it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ContainerState {
    /// Id.
    pub id: String,
    /// Name in the pod. Empty if the runtime knows only the id, because the pod's shim does not respond.
    pub name: String,
    /// Restart count.
    pub attempt: u32,
    /// Image id it was started from.
    pub image: String,
    /// IDs of the images of its image volumes, if the runtime reports them.
    pub mounted: Vec<String>,
    /// Process id on the host, while it runs.
    pub pid: Option<i32>,
    /// Initial user of its first process, if known.
    pub user: Option<Identity>,
    /// When it started.
    pub started_at: Timestamp,
    /// How it ended, if it did.
    pub exit: Option<Exit>,
}

impl ContainerState {
    /// Returns the IDs of the images in use by this container.
    pub fn images(&self) -> impl Iterator<Item = &str> {
        self.mounted.iter().chain([&self.image]).map(String::as_str)
    }
}

/// A pod as the runtime sees it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PodState {
    /// Pod UID.
    pub uid: String,
    /// Pod namespace.
    pub namespace: String,
    /// Pod name.
    pub name: String,
    /// Network namespace; `None` with host network.
    pub netns: Option<PathBuf>,
    /// Its containers, running and ended.
    pub containers: Vec<ContainerState>,
    /// The pod's shim has exited; the pod can only be removed.
    pub broken: bool,
}

/// A container or pod lifecycle event.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RuntimeEvent {
    /// A container ended.
    Exited {
        /// Pod.
        pod_uid: String,
        /// Container.
        id: String,
        /// Exit status.
        exit: Exit,
    },
    /// The pod's shim has exited.
    PodLost {
        /// Pod.
        pod_uid: String,
    },
}

/// A command to run in a running container.
#[derive(Clone, Debug)]
pub struct ExecSpec {
    /// Program and arguments.
    pub args: Vec<String>,
    /// Allocate a terminal.
    pub tty: bool,
    /// Connect stdin.
    pub stdin: bool,
    /// Output is streamed. Otherwise it may be delivered only after the command exits.
    pub live: bool,
}

/// The streams of a running command or an attached container. With a terminal, `stdin` and `stdout` are
/// two handles of it and `stderr` is `None`.
pub struct Session {
    /// Writable end of stdin.
    pub stdin: Option<OwnedFd>,
    /// Readable end of stdout.
    pub stdout: Option<OwnedFd>,
    /// Readable end of stderr.
    pub stderr: Option<OwnedFd>,
    /// Terminal size updates as (columns, rows).
    pub resize: mpsc::Sender<(u16, u16)>,
    /// Receives the exit code of the process; for attach, that of the container.
    pub exit: tokio::sync::oneshot::Receiver<i32>,
}

/// Resource usage of a cgroup and its descendants, or of the whole machine. Values that the kernel does not report are
/// 0.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Usage {
    /// CPU time, nanoseconds.
    pub cpu_nanos: u64,
    /// User CPU time, nanoseconds.
    pub user_nanos: u64,
    /// System CPU time, nanoseconds.
    pub system_nanos: u64,
    /// CFS enforcement periods.
    pub periods: u64,
    /// Periods in which it was throttled.
    pub throttled_periods: u64,
    /// Throttled time, nanoseconds.
    pub throttled_nanos: u64,
    /// Memory in use, with all caches, bytes.
    pub memory: u64,
    /// Working set: memory in use minus inactive file pages.
    pub working_set: u64,
    /// Anonymous memory.
    pub rss: u64,
    /// Page cache.
    pub cache: u64,
    /// Mapped part of the page cache.
    pub mapped: u64,
    /// Swap space, bytes.
    pub swap: u64,
    /// Page faults.
    pub faults: u64,
    /// Major page faults.
    pub major_faults: u64,
    /// Processes and threads.
    pub processes: u64,
    /// Processes killed by the OOM killer.
    pub oom_kills: u64,
}

/// Traffic counters of a network interface.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Interface {
    /// Such as `eth0`.
    pub name: String,
    /// Bytes, packets, errors, drops.
    pub received: [u64; 4],
    /// Bytes, packets, errors, drops.
    pub sent: [u64; 4],
}

/// Resource usage of a pod.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PodUsage {
    /// cgroup path, relative to each hierarchy's mount point.
    pub cgroup: PathBuf,
    /// Total usage, including the shim.
    pub total: Usage,
    /// Its containers, by id.
    pub containers: BTreeMap<String, Usage>,
    /// Non-loopback interfaces; empty with host network.
    pub network: Vec<Interface>,
}

/// Capacity and usage of the machine.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct MachineUsage {
    /// Total usage.
    pub total: Usage,
    /// Number of CPUs.
    pub processors: u64,
    /// Bytes of memory.
    pub memory: u64,
    /// Bytes of swap space.
    pub swap: u64,
    /// Maximum number of processes and threads.
    pub processes: u64,
    /// Boot time, in Unix seconds.
    pub booted_at: i64,
    /// Interfaces without loopback.
    pub network: Vec<Interface>,
    /// File system of containers and volumes (nodefs).
    pub disk: FileSystem,
    /// File system of images (imagefs), if separate.
    pub images: Option<FileSystem>,
    /// Bytes of memory still available to all pods together, if they have a limit.
    pub available_to_pods: Option<u64>,
}

/// Capacity and free space of a file system.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct FileSystem {
    /// Size in bytes, excluding blocks reserved for root.
    pub size: u64,
    /// Available bytes.
    pub available: u64,
    /// Inodes.
    pub inodes: u64,
    /// Inodes that are free.
    pub free_inodes: u64,
}

/// The container runtime. Everything it starts outlives this process.
#[async_trait]
pub trait Runtime: Send + Sync + 'static {
    /// Creates the pod sandbox: namespaces, cgroup and shim. Idempotent by UID.
    async fn create_pod(&self, spec: PodSpec) -> Result<PodState, PortError>;
    /// Kills remaining containers and removes the sandbox. Idempotent.
    async fn remove_pod(&self, uid: &str) -> Result<(), PortError>;
    /// Creates and starts a container.
    async fn start_container(&self, spec: ContainerSpec) -> Result<ContainerState, PortError>;
    /// Changes the limits of a running container, or of the whole pod; `None` leaves one as it is.
    async fn update(&self, pod_uid: &str, id: Option<&str>, limits: Resources) -> Result<(), PortError>;
    /// Sends a signal to a container's first process.
    async fn signal(&self, pod_uid: &str, id: &str, signal: i32) -> Result<(), PortError>;
    /// Kills every process of a container.
    async fn kill(&self, pod_uid: &str, id: &str) -> Result<(), PortError>;
    /// Removes an exited container (its root file system, not its log).
    async fn remove_container(&self, pod_uid: &str, id: &str) -> Result<(), PortError>;
    /// All pods, including those started by an earlier process.
    async fn list(&self) -> Result<Vec<PodState>, PortError>;
    /// Events from now on; one receiver per process.
    fn events(&self) -> mpsc::UnboundedReceiver<RuntimeEvent>;
    /// Runs a command in a container.
    async fn exec(&self, pod_uid: &str, id: &str, spec: ExecSpec) -> Result<Session, PortError>;
    /// Attaches to a container's stdio.
    async fn attach(&self, pod_uid: &str, id: &str) -> Result<Session, PortError>;
    /// Connects to a TCP port on the pod's loopback interface.
    async fn connect(&self, pod_uid: &str, port: u16) -> Result<tokio::net::TcpStream, PortError>;
    /// Starts a fresh log file after rotation.
    async fn reopen_log(&self, pod_uid: &str, id: &str) -> Result<(), PortError>;
    /// Returns the resource usage of a pod.
    async fn usage(&self, pod_uid: &str) -> Result<PodUsage, PortError>;
    /// Returns the capacity and usage of the machine.
    async fn machine(&self) -> Result<MachineUsage, PortError>;
    /// Whether the runtime may support this handler. An unsupported handler can still fail at pod creation.
    fn has_handler(&self, name: &str) -> bool {
        HANDLERS.contains(&name)
    }
    /// Health check. The error says why pods cannot run and is shown in the node conditions.
    async fn check(&self) -> Result<(), PortError> {
        Ok(())
    }
    /// Returns the directory of a container's writable layer.
    fn writable_layer(&self, id: &str) -> PathBuf;
}

/// An image and its run configuration.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Image {
    /// Digest of its config, `sha256:...`.
    pub id: String,
    /// Tags; empty if all have moved to newer images.
    pub tags: Vec<String>,
    /// Repository digests.
    pub digests: Vec<String>,
    /// Bytes on disk.
    pub size: u64,
    /// Default program.
    pub entrypoint: Vec<String>,
    /// Default arguments.
    pub cmd: Vec<String>,
    /// Environment.
    pub env: Vec<String>,
    /// Working directory.
    pub working_dir: String,
    /// `user[:group]`.
    pub user: String,
    /// Stop signal, such as `SIGQUIT`; empty for SIGTERM.
    pub stop_signal: String,
    /// Paths declared with `VOLUME`, sorted. Empty with an external runtime, which creates these volumes itself.
    pub volumes: Vec<String>,
    /// Exempt from garbage collection: imported, or used outside this agent. Only [`Images::list`] sets it.
    pub pinned: bool,
}

/// The image service.
#[async_trait]
pub trait Images: Send + Sync + 'static {
    /// Returns the image for a reference, if it is present.
    async fn find(&self, reference: &str) -> Result<Option<Image>, PortError>;
    /// Pulls an image, with an optional user name and password. Error reasons: `ErrImagePull`, `InvalidImageName`.
    async fn pull(&self, reference: &str, credential: Option<&(String, String)>) -> Result<Image, PortError>;
    /// Lists the images on this node.
    async fn list(&self) -> Result<Vec<Image>, PortError>;
    /// Removes an image under all its names. Idempotent.
    async fn remove(&self, id: &str) -> Result<(), PortError>;
    /// Removes data that belongs to no image, such as layers of a failed pull. External runtimes do this themselves.
    async fn sweep(&self) -> Result<(), PortError> {
        Ok(())
    }
}

/// A host port mapped to a pod.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HostPort {
    /// `TCP`, `UDP` or `SCTP`.
    pub protocol: String,
    /// Host IP; `None` for all addresses.
    pub address: Option<IpAddr>,
    /// Host port.
    pub port: u16,
    /// Container port.
    pub target: u16,
}

/// Connects pods to the network.
#[async_trait]
pub trait Network: Send + Sync + 'static {
    /// Gives a pod's network namespace an address and a link. Idempotent by UID: after a restart it returns what is there.
    async fn attach(&self, pod_uid: &str, netns: &std::path::Path) -> Result<Vec<IpAddr>, PortError>;
    /// Sets the host ports of an attached pod, replacing earlier ones. Detaching the pod closes them.
    async fn expose(&self, pod_uid: &str, ports: &[HostPort]) -> Result<(), PortError>;
    /// Removes the pod's address, link and host ports. Idempotent.
    async fn detach(&self, pod_uid: &str) -> Result<(), PortError>;
    /// Removes the network state of all pods except these.
    async fn retain(&self, pod_uids: &[String]) -> Result<(), PortError>;
    /// Sets the node's pod CIDR, once it is known.
    async fn set_pod_range(&self, range: (Ipv4Addr, u8)) -> Result<(), PortError>;
}
