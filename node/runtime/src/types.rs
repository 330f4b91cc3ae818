//! Request and result types of the runtime.

use std::collections::BTreeMap;
use std::os::fd::OwnedFd;
use std::path::PathBuf;
use std::time::Duration;

pub use corten_shim::{Exit, Identity, ImageFiles, LogLimits, Mount, Propagation, User};
use serde::{Deserialize, Serialize};
use tokio::sync::{mpsc, oneshot};

use crate::cgroup::PODS;

/// Engine configuration.
#[derive(Clone, Debug)]
pub struct EngineConfig {
    /// Holds `containers/`.
    pub data_dir: PathBuf,
    /// Holds `pods/`.
    pub run_dir: PathBuf,
    /// Parent of all cgroups, relative to each hierarchy's mount point.
    pub cgroup_root: PathBuf,
    /// Log rotation limits for each container.
    pub logs: LogLimits,
    /// The engine's cgroups are nested under another engine's pods cgroup.
    pub is_inner: bool,
}

impl EngineConfig {
    /// Returns the configuration of a nested engine. Neither engine lists the other's pods, but the combined pod limits
    /// apply to both.
    #[must_use]
    pub fn nested(&self, name: &str) -> Self {
        Self {
            data_dir: self.data_dir.join(name),
            run_dir: self.run_dir.join(name),
            cgroup_root: self.cgroup_root.join(PODS).join(name),
            logs: self.logs,
            is_inner: true,
        }
    }
}

/// A runtime error: a CamelCase reason for statuses, and a message.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{message}")]
pub struct Error {
    /// Such as `CreateContainerError`.
    pub reason: String,
    /// Human-readable description.
    pub message: String,
}

impl Error {
    pub(crate) fn new(reason: &str, message: impl Into<String>) -> Self {
        Self { reason: reason.to_owned(), message: message.into() }
    }

    pub(crate) fn io(reason: &'static str, what: impl std::fmt::Display) -> impl FnOnce(std::io::Error) -> Self {
        move |error| Self::new(reason, format!("{what}: {error}"))
    }
}

/// Result of the runtime's operations.
pub type Result<T, E = Error> = std::result::Result<T, E>;

/// Specification of a pod sandbox.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct PodSpec {
    /// Pod UID.
    pub uid: String,
    /// Namespace.
    pub namespace: String,
    /// Name.
    pub name: String,
    /// Hostname of the pod.
    pub hostname: String,
    /// Uses the node's network namespace.
    pub host_network: bool,
    /// Its containers use the node's PID namespace.
    pub host_pid: bool,
    /// Uses the node's IPC namespace.
    pub host_ipc: bool,
    /// Its containers share one PID namespace.
    #[serde(default)]
    pub share_pid: bool,
    /// Sysctls to set in the pod's namespaces, as (path under `/proc/sys`, value).
    #[serde(default)]
    pub sysctls: Vec<(String, String)>,
    /// Runs in a user namespace.
    #[serde(default)]
    pub own_users: bool,
    /// Limits of the whole pod.
    pub resources: Resources,
    /// `Guaranteed`, `Burstable` or `BestEffort`.
    pub qos: String,
    /// Termination grace period for a purge.
    #[serde(default)]
    pub grace: Duration,
}

/// Resource limits. `None` sets nothing; a negative value removes an existing limit.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Resources {
    /// Relative weight, 2 to 262144.
    pub cpu_shares: Option<u64>,
    /// Microseconds of CPU per 100 ms.
    pub cpu_quota: Option<i64>,
    /// Memory limit in bytes.
    pub memory_limit: Option<i64>,
    /// Bytes above which the kernel throttles and reclaims. This and the next two fields need cgroup v2.
    #[serde(default)]
    pub memory_high: Option<i64>,
    /// Bytes that are never reclaimed.
    #[serde(default)]
    pub memory_min: Option<i64>,
    /// Bytes that are reclaimed only to avoid an OOM kill.
    #[serde(default)]
    pub memory_low: Option<i64>,
    /// Maximum number of processes.
    pub pids_limit: Option<i64>,
    /// Allowed CPUs, such as `0-3,7`.
    #[serde(default)]
    pub cpuset: Option<String>,
    /// Huge page limits in bytes, by kernel page size name such as `2MB`. Unlisted sizes are unlimited.
    #[serde(default)]
    pub huge_pages: Vec<(String, u64)>,
}

/// A host device that a container may use.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Device {
    /// Path on the host.
    pub source: PathBuf,
    /// Path in the container.
    pub target: PathBuf,
    /// Permissions: any of `r`, `w` and `m`.
    pub access: String,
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
    /// Unique id.
    pub id: String,
    /// UID of the pod.
    pub pod_uid: String,
    /// Name in the pod.
    pub name: String,
    /// Restart count.
    pub attempt: u32,
    /// Image ID, reported back in [`ContainerState`].
    pub image: String,
    /// Layers of the image, topmost first.
    pub layers: Vec<PathBuf>,
    /// Program and arguments.
    pub args: Vec<String>,
    /// `NAME=value`.
    pub env: Vec<String>,
    /// Working directory.
    pub cwd: PathBuf,
    /// Mounts, in order.
    pub mounts: Vec<Mount>,
    /// Paths that the image declares as `VOLUME`s.
    pub image_volumes: Vec<String>,
    /// Devices in addition to the defaults.
    pub devices: Vec<Device>,
    /// User and groups to run as.
    pub user: User,
    /// Capabilities to add to the default ones, without `CAP_`; `ALL` for all.
    pub cap_add: Vec<String>,
    /// Capabilities to drop.
    pub cap_drop: Vec<String>,
    /// Run privileged, without confinement.
    pub privileged: bool,
    /// Root file system is read-only.
    pub read_only_root: bool,
    /// `PR_SET_NO_NEW_PRIVS`.
    pub no_new_privileges: bool,
    /// Seccomp profile.
    pub seccomp: Seccomp,
    /// AppArmor confinement.
    pub app_armor: AppArmor,
    /// Do not mask any path in /proc and /sys or make it read-only.
    pub unmasked: bool,
    /// Limits.
    pub resources: Resources,
    /// Log file. Its directory must exist.
    pub log_path: PathBuf,
    /// Allocate a terminal.
    pub tty: bool,
    /// Keep stdin open.
    pub stdin: bool,
    /// Close stdin after the first attach.
    pub stdin_once: bool,
    /// The signal that stops it when the runtime is shut down without an agent.
    pub stop_signal: i32,
    /// `oom_score_adj`, best effort.
    pub oom_score_adj: i32,
    /// Id of the container of the same pod whose PID namespace it joins.
    pub target: Option<String>,
}

/// The seccomp profile of a container.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Seccomp {
    /// No filter.
    Unconfined,
    /// The runtime's default profile.
    Default,
    /// A JSON file with the seccomp section of the OCI runtime specification.
    File(PathBuf),
}

/// Current state of a container.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ContainerState {
    /// Container ID.
    pub id: String,
    /// Name in the pod.
    pub name: String,
    /// Restart count.
    pub attempt: u32,
    /// Image id.
    pub image: String,
    /// IDs of the images mounted as volumes.
    pub mounted: Vec<String>,
    /// Host PID, while the container is running.
    pub pid: Option<i32>,
    /// Identity that the init process started with.
    pub user: Option<Identity>,
    /// Unix time, nanoseconds.
    pub started_at: i64,
    /// Exit status, once the container has exited.
    pub exit: Option<Exit>,
}

impl From<corten_shim::State> for ContainerState {
    fn from(state: corten_shim::State) -> Self {
        let corten_shim::State { id, name, attempt, image, mounted, pid, user, started_at, exit } = state;
        Self { id, name, attempt, image, mounted, pid, user, started_at, exit }
    }
}

/// Current state of a pod.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PodState {
    /// Pod UID.
    pub uid: String,
    /// Namespace.
    pub namespace: String,
    /// Name.
    pub name: String,
    /// Network namespace; `None` if it is the node's.
    pub netns: Option<PathBuf>,
    /// Running and exited containers.
    pub containers: Vec<ContainerState>,
    /// The shim has exited, so the pod can only be removed.
    pub broken: bool,
}

/// A runtime event.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Event {
    /// A container exited.
    Exited {
        /// Pod UID.
        pod_uid: String,
        /// Container ID.
        id: String,
        /// Exit status.
        exit: Exit,
    },
    /// A pod's shim exited unexpectedly.
    PodLost {
        /// Pod UID.
        pod_uid: String,
    },
}

/// A command to run in a container.
#[derive(Clone, Debug)]
pub struct ExecSpec {
    /// Program and arguments.
    pub args: Vec<String>,
    /// Allocate a terminal.
    pub tty: bool,
    /// Attach stdin.
    pub stdin: bool,
}

/// The streams of a command or of an attached container.
pub struct Session {
    /// Write end of stdin.
    pub stdin: Option<OwnedFd>,
    /// Read end of stdout.
    pub stdout: Option<OwnedFd>,
    /// Read end of stderr.
    pub stderr: Option<OwnedFd>,
    /// Resizes the terminal to (columns, rows).
    pub resize: mpsc::Sender<(u16, u16)>,
    /// Receives the exit code.
    pub exit: oneshot::Receiver<i32>,
}

/// Resource usage of a cgroup and its descendants, or of the whole host. Unavailable values are 0.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Usage {
    /// CPU time, nanoseconds.
    pub cpu_nanos: u64,
    /// CPU time in user mode, nanoseconds.
    pub user_nanos: u64,
    /// CPU time in kernel mode, nanoseconds.
    pub system_nanos: u64,
    /// Elapsed CFS enforcement periods.
    pub periods: u64,
    /// Periods in which the cgroup was throttled.
    pub throttled_periods: u64,
    /// Total throttled time, nanoseconds.
    pub throttled_nanos: u64,
    /// Memory usage including page cache, bytes.
    pub memory: u64,
    /// Working set: memory usage minus inactive file pages.
    pub working_set: u64,
    /// Anonymous memory.
    pub rss: u64,
    /// Page cache.
    pub cache: u64,
    /// Memory-mapped part of the page cache.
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
    /// Cgroup path, relative to each hierarchy's mount point.
    pub cgroup: PathBuf,
    /// Total usage, including the shim.
    pub total: Usage,
    /// Usage of each container, by ID.
    pub containers: BTreeMap<String, Usage>,
    /// Interfaces other than loopback; empty for a host-network pod.
    pub network: Vec<Interface>,
}

/// Capacity and usage of the host.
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
    /// Boot time, Unix seconds.
    pub booted_at: i64,
    /// Interfaces without loopback.
    pub network: Vec<Interface>,
    /// File system of containers and volumes.
    pub disk: FileSystem,
    /// File system of images, if it is separate.
    pub images: Option<FileSystem>,
    /// Bytes of memory left under the combined pod limit, if there is one.
    pub left_for_pods: Option<u64>,
}

/// Capacity of a file system.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct FileSystem {
    /// Size in bytes, excluding the blocks reserved for root.
    pub size: u64,
    /// Bytes available to unprivileged users.
    pub available: u64,
    /// Total inodes.
    pub inodes: u64,
    /// Free inodes.
    pub free_inodes: u64,
}

impl From<tokio::task::JoinError> for Error {
    fn from(error: tokio::task::JoinError) -> Self {
        Self::new("RuntimeError", error.to_string())
    }
}
