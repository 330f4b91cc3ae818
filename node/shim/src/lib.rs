//! What the runtime and a pod's shim say to each other.
//!
//! Over the shim's Unix socket: each message is a 32-bit little-endian length and that many bytes of JSON; file
//! descriptors ride along by `SCM_RIGHTS`. One request a connection; `Watch`, `Exec` and `Attach` keep it open.

pub mod bundle;
mod executable;
mod socket_path;

use std::path::PathBuf;

use serde::{Deserialize, Serialize};

pub use executable::Executable;
pub use socket_path::SocketPath;

/// How a shim is started: JSON on its standard input. Its argument is for people: the pod, as `namespace/name`.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct PodConfig {
    /// Pod UID.
    pub uid: String,
    /// Pod namespace.
    pub namespace: String,
    /// Pod name.
    pub name: String,
    /// Host name inside.
    pub hostname: String,
    /// Folder of the socket and of exit files.
    pub dir: PathBuf,
    /// Share the node's network namespace.
    pub host_network: bool,
    /// Share the node's IPC namespace.
    pub host_ipc: bool,
    /// One PID namespace for all containers.
    #[serde(default)]
    pub share_pid: bool,
    /// Settings of the kernel in the pod's namespaces: paths below `/proc/sys`, and values.
    #[serde(default)]
    pub sysctls: Vec<(String, String)>,
    /// The first of the machine's ids that are its own, if it has users of its own.
    #[serde(default)]
    pub first_id: Option<u32>,
    /// `cgroup.procs` files to join.
    pub cgroups: Vec<PathBuf>,
}

/// How many ids a pod with users of its own has: from 0 on in its own eyes.
pub const IDS: u32 = 1 << 16;

/// What a container must not see of the kernel unless its pod says so, beside what tells how hot each processor is.
/// Source: pkg/securitycontext/util.go of Kubernetes v1.36.
pub const MASKED: [&str; 12] = [
    "/proc/acpi",
    "/proc/asound",
    "/proc/interrupts",
    "/proc/kcore",
    "/proc/keys",
    "/proc/latency_stats",
    "/proc/timer_list",
    "/proc/timer_stats",
    "/proc/sched_debug",
    "/proc/scsi",
    "/sys/firmware",
    "/sys/devices/virtual/powercap",
];

/// What it must not write.
pub const READ_ONLY: [&str; 5] = ["/proc/bus", "/proc/fs", "/proc/irq", "/proc/sys", "/proc/sysrq-trigger"];

/// Name of the socket in the pod's folder.
pub const SOCKET: &str = "shim.sock";

/// A container to start.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Container {
    /// Id.
    pub id: String,
    /// Name in the pod.
    pub name: String,
    /// Restart count.
    pub attempt: u32,
    /// Image id, for the record.
    pub image: String,
    /// Layers of the image, topmost first.
    pub layers: Vec<PathBuf>,
    /// Holds `upper` and `work`; in its own mount namespace, the root.
    pub dir: PathBuf,
    /// Program and arguments.
    pub args: Vec<String>,
    /// `NAME=value`.
    pub env: Vec<String>,
    /// Working directory.
    pub cwd: PathBuf,
    /// Mounts, in order.
    pub mounts: Vec<Mount>,
    /// Paths that the image declares as `VOLUME`s.
    #[serde(default)]
    pub image_volumes: Vec<String>,
    /// Devices that it has been given.
    #[serde(default)]
    pub devices: Vec<Device>,
    /// User.
    pub user: User,
    /// Capabilities to keep, by number.
    pub capabilities: Vec<u32>,
    /// No confinement.
    pub privileged: bool,
    /// Root file system is read-only.
    pub read_only_root: bool,
    /// `PR_SET_NO_NEW_PRIVS`.
    pub no_new_privileges: bool,
    /// Apply a seccomp profile: the default one, unless there is another.
    pub seccomp: bool,
    /// The other one.
    #[serde(default)]
    pub seccomp_profile: Option<SeccompProfile>,
    /// Name of the AppArmor profile under which it runs, if not that of the shim.
    #[serde(default)]
    pub app_armor: Option<String>,
    /// Nothing of /proc and /sys is hidden or protected.
    #[serde(default)]
    pub unmasked: bool,
    /// Share the node's PID namespace.
    pub host_pid: bool,
    /// Share the PID namespace of the container with this id.
    #[serde(default)]
    pub target: Option<String>,
    /// `cgroup.procs` files to join.
    pub cgroups: Vec<PathBuf>,
    /// File that counts OOM kills.
    pub oom_file: Option<PathBuf>,
    /// Log file.
    pub log_path: PathBuf,
    /// How much of the log is kept.
    #[serde(default)]
    pub log_limits: LogLimits,
    /// Give it a terminal.
    pub tty: bool,
    /// Keep stdin open.
    pub stdin: bool,
    /// Close stdin after the first attach.
    pub stdin_once: bool,
    /// `oom_score_adj`, best effort.
    pub oom_score_adj: i32,
    /// Nothing but mounts can keep it from the machine's devices: its root file system must not offer any.
    #[serde(default)]
    pub no_devices: bool,
    /// What it may do, set by set, if that is more than `capabilities` for root and nothing for others.
    #[serde(default)]
    pub capability_sets: Option<CapabilitySets>,
    /// What its processes may have at most, by the kernel's numbers.
    #[serde(default)]
    pub limits: Vec<Limit>,
    /// Permissions that new files do not get, if not those of the shim.
    #[serde(default)]
    pub umask: Option<u32>,
    /// Its environment is what `env` says: only a `HOME` is added.
    #[serde(default)]
    pub bare_env: bool,
    /// Descriptors beyond the standard ones that it is handed, from 3 on.
    #[serde(default)]
    pub descriptors: u32,
}

/// Capabilities of a process, by number: what each set means is in capabilities(7).
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CapabilitySets {
    /// What it has.
    pub effective: Vec<u32>,
    /// What it may make use of.
    pub permitted: Vec<u32>,
    /// What programs may get from it that ask for it.
    pub inheritable: Vec<u32>,
    /// What programs get from it that ask for nothing.
    pub ambient: Vec<u32>,
}

/// A limit of resources, as `setrlimit(2)` has it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Limit {
    /// Which.
    pub resource: u32,
    /// What holds.
    pub soft: u64,
    /// How far the process may raise it.
    pub hard: u64,
}

/// How much of a container's log is kept.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LogLimits {
    /// Bytes after which a file is full.
    pub size: u64,
    /// Files, the one that is written to included.
    pub files: u64,
}

impl Default for LogLimits {
    /// As upstream's containerLogMaxSize and containerLogMaxFiles.
    fn default() -> Self {
        Self { size: 10 << 20, files: 5 }
    }
}

/// A device of the machine, by its numbers.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Device {
    /// In the container.
    pub target: PathBuf,
    /// A disk, or a stream of characters.
    pub is_block: bool,
    /// Major and minor.
    pub number: (u32, u32),
    /// Permission bits.
    pub mode: u32,
    /// User and group that it belongs to on the machine.
    pub owner: (u32, u32),
}

/// A seccomp profile that people wrote.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct SeccompProfile {
    /// Where it was found, for messages.
    pub path: PathBuf,
    /// The seccomp section of the OCI runtime specification, as JSON.
    pub text: String,
}

/// A bind mount, or a fresh tmpfs if `source` is empty and there is no image.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Mount {
    /// On the host. Empty for an image, so that nobody can take a path in it for one of the host.
    pub source: PathBuf,
    /// In the container.
    pub target: PathBuf,
    /// Read-only.
    pub read_only: bool,
    /// If it is read-only, so is all that is mounted below it.
    #[serde(default)]
    pub recursive: bool,
    /// What becomes of later mounts below it.
    #[serde(default)]
    pub propagation: Propagation,
    /// The files of an image instead.
    #[serde(default)]
    pub image: Option<ImageFiles>,
}

/// Files of an image, to be looked at alone.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct ImageFiles {
    /// The image's id, for the record.
    #[serde(default)]
    pub id: String,
    /// Its layers, topmost first. There may be none.
    pub layers: Vec<PathBuf>,
    /// In the image; empty for all of it.
    pub path: PathBuf,
}

/// Who sees what is mounted below a mount later.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Propagation {
    /// Whoever mounted it.
    #[default]
    None,
    /// The container sees what the host mounts.
    HostToContainer,
    /// So does the host what the container mounts.
    Bidirectional,
}

/// Whom a container runs as.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct User {
    /// `user[:group]` of the image; looked up in the container's own files.
    pub name: String,
    /// Overrides it.
    pub uid: Option<u32>,
    /// Overrides it.
    pub gid: Option<u32>,
    /// Supplementary groups.
    pub groups: Vec<u32>,
    /// Those of the container's /etc/group are not added.
    #[serde(default)]
    pub strict: bool,
}

/// Whom a container runs as, in numbers.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Identity {
    /// User.
    pub uid: u32,
    /// Group.
    pub gid: u32,
    /// All groups.
    pub groups: Vec<u32>,
}

/// What a shim is asked.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum Request {
    /// Start a container.
    Start(Box<Container>),
    /// Run a command in a container; its streams come back as descriptors.
    Exec {
        /// Container.
        id: String,
        /// Program and arguments.
        args: Vec<String>,
        /// With a terminal.
        tty: bool,
        /// With stdin.
        stdin: bool,
    },
    /// Connect to a container's own streams.
    Attach {
        /// Container.
        id: String,
    },
    /// Set the size of this connection's terminal.
    Resize {
        /// Columns.
        columns: u16,
        /// Rows.
        rows: u16,
    },
    /// Send a signal to a container's first process.
    Signal {
        /// Container.
        id: String,
        /// Which.
        signal: i32,
    },
    /// Kill this connection's command.
    Kill,
    /// Start a new log file under the old name.
    ReopenLog {
        /// Container.
        id: String,
    },
    /// Forget a container that has ended.
    Remove {
        /// Container.
        id: String,
    },
    /// Tell of all containers.
    List,
    /// Tell of every end from now on, on this connection.
    Watch,
    /// Kill everything and end.
    Stop,
}

/// What a shim answers or tells.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum Reply {
    /// Done.
    Done,
    /// A container runs.
    Started(State),
    /// A command runs; descriptors came along: stdin, stdout, stderr, as far as `streams` says.
    Streams {
        /// Whether a descriptor for stdin, stdout and stderr came, in this order.
        streams: [bool; 3],
    },
    /// A command, or an attached container, has ended.
    Ended(Exit),
    /// A container has ended.
    Exited {
        /// Container.
        id: String,
        /// How.
        exit: Exit,
    },
    /// All containers.
    Pod(Pod),
    /// It could not be done: reason and message.
    Failed {
        /// Such as `StartError`.
        reason: String,
        /// What and why.
        message: String,
    },
}

/// A pod as its shim knows it.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Pod {
    /// Process id of the shim.
    pub pid: i32,
    /// Its containers.
    pub containers: Vec<State>,
}

/// A container as its shim knows it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct State {
    /// Id.
    pub id: String,
    /// Name in the pod.
    pub name: String,
    /// Restart count.
    pub attempt: u32,
    /// Image id.
    pub image: String,
    /// Ids of the images that it has as volumes.
    #[serde(default)]
    pub mounted: Vec<String>,
    /// Process id on the host, while it runs.
    pub pid: Option<i32>,
    /// Whom its first process began as.
    #[serde(default)]
    pub user: Option<Identity>,
    /// Unix time, nanoseconds.
    pub started_at: i64,
    /// How it ended, if it did.
    pub exit: Option<Exit>,
}

/// An end.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Exit {
    /// Exit code; 128 + signal if it was killed.
    pub code: i32,
    /// Signal, or 0.
    pub signal: i32,
    /// Killed by the kernel for memory.
    pub oom_killed: bool,
    /// Unix time, nanoseconds.
    pub at: i64,
}
