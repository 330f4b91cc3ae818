//! Protocol between the runtime and a pod's shim.
//!
//! Each message on the shim's Unix socket is a 32-bit little-endian length followed by that many bytes of JSON. File
//! descriptors are passed with `SCM_RIGHTS`. A connection carries one request; `Watch`, `Exec` and `Attach` keep it
//! open.

pub mod bundle;
mod executable;
mod file_system;
mod limits;
// The shim does not link corten-base, whose async runtime and TLS library the nested build would compile again.
mod hooks;
#[path = "../../../core/base/src/mountinfo.rs"]
pub mod mountinfo;
mod options;
mod overlay;
mod paths;
mod socket_path;

use std::path::PathBuf;

use serde::{Deserialize, Serialize};

pub use corten_spec::{ContainerState, Exit, Identity, Propagation, User};
pub use executable::Executable;
pub use limits::{LIMIT_NAMES, Limit, LogLimits};
pub use options::{ContainerOptions, ExecOptions, PodOptions, SharedMemory, Tmpfs, WritableLayer};
pub use overlay::mount_overlay;
pub use paths::normalize;
pub use socket_path::SocketPath;

/// Shim configuration, passed as JSON on stdin. The shim's argument, the pod's `namespace/name`, is only informational.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct PodConfig {
    /// Pod UID.
    pub uid: String,
    /// Pod namespace.
    pub namespace: String,
    /// Pod name.
    pub name: String,
    /// Hostname of the pod.
    pub hostname: String,
    /// Directory for the socket and the exit files.
    pub dir: PathBuf,
    /// Share the node's network namespace.
    pub host_network: bool,
    /// Share the node's IPC namespace.
    pub host_ipc: bool,
    /// One PID namespace for all containers.
    #[serde(default)]
    pub share_pid: bool,
    /// Sysctls to set in the pod's namespaces, as (path under `/proc/sys`, value).
    #[serde(default)]
    pub sysctls: Vec<(String, String)>,
    /// First host ID of the pod's UID and GID range, if the pod has a user namespace.
    #[serde(default)]
    pub first_id: Option<u32>,
    /// `cgroup.procs` files to join.
    pub cgroups: Vec<PathBuf>,
    /// Settings that Kubernetes does not have.
    #[serde(default)]
    pub options: PodOptions,
}

/// Number of UIDs and GIDs mapped into a pod's user namespace, starting at container ID 0.
pub const IDS_PER_POD: u32 = 1 << 16;

/// Default masked paths, not including the per-CPU `thermal_throttle` directories. Source: pkg/securitycontext/util.go
/// of Kubernetes v1.36.
pub const MASKED_PATHS: [&str; 12] = [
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

/// Default read-only paths.
pub const READ_ONLY_PATHS: [&str; 5] = ["/proc/bus", "/proc/fs", "/proc/irq", "/proc/sys", "/proc/sysrq-trigger"];

/// Name of the shim socket in the pod's directory.
pub const SOCKET: &str = "shim.sock";

/// A container to start.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Container {
    /// Container ID.
    pub id: String,
    /// Name in the pod.
    pub name: String,
    /// Restart count.
    pub attempt: u32,
    /// Image ID, reported back in [`ContainerState`].
    pub image: String,
    /// Layers of the image, topmost first.
    pub layers: Vec<PathBuf>,
    /// Contains the overlay's `upper` and `work` directories. It is the root in the container's mount namespace.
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
    /// Devices allocated to the container.
    #[serde(default)]
    pub devices: Vec<Device>,
    /// User and groups to run as.
    pub user: User,
    /// Capabilities to keep, by number.
    pub capabilities: Vec<u32>,
    /// Run privileged, without confinement.
    pub privileged: bool,
    /// Root file system is read-only.
    pub read_only_root: bool,
    /// `PR_SET_NO_NEW_PRIVS`.
    pub no_new_privileges: bool,
    /// Apply a seccomp profile: `seccomp_profile` if set, otherwise the default.
    pub seccomp: bool,
    /// Custom seccomp profile.
    #[serde(default)]
    pub seccomp_profile: Option<SeccompProfile>,
    /// AppArmor profile name. `None` inherits the shim's profile.
    #[serde(default)]
    pub app_armor: Option<String>,
    /// Do not mask any path in /proc and /sys or make it read-only.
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
    /// Log rotation limits.
    #[serde(default)]
    pub log_limits: LogLimits,
    /// Allocate a terminal.
    pub tty: bool,
    /// Keep stdin open.
    pub stdin: bool,
    /// Close stdin after the first attach.
    pub stdin_once: bool,
    /// `oom_score_adj`, best effort.
    pub oom_score_adj: i32,
    /// No device cgroup restricts the container, so its root file system must not provide device nodes.
    #[serde(default)]
    pub no_devices: bool,
    /// Explicit capability sets. By default root gets `capabilities`, and other users only the program's file
    /// capabilities among them.
    #[serde(default)]
    pub capability_sets: Option<CapabilitySets>,
    /// Resource limits (rlimits).
    #[serde(default)]
    pub limits: Vec<Limit>,
    /// Umask. `None` inherits the shim's.
    #[serde(default)]
    pub umask: Option<u32>,
    /// Add no default variable to `env` other than `HOME`.
    #[serde(default)]
    pub bare_env: bool,
    /// Number of extra file descriptors to preserve, starting at 3.
    #[serde(default)]
    pub descriptors: u32,
    /// Settings that Kubernetes does not have.
    #[serde(default)]
    pub options: ContainerOptions,
}

/// Capability sets of a process, by capability number. See capabilities(7).
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CapabilitySets {
    /// Effective set.
    pub effective: Vec<u32>,
    /// Permitted set.
    pub permitted: Vec<u32>,
    /// Inheritable set.
    pub inheritable: Vec<u32>,
    /// Ambient set.
    pub ambient: Vec<u32>,
}

/// A host device node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Device {
    /// Path in the container.
    pub target: PathBuf,
    /// Block device if true, otherwise character device.
    pub is_block: bool,
    /// Major and minor.
    pub number: (u32, u32),
    /// Permission bits.
    pub mode: u32,
    /// UID and GID of the owner on the host.
    pub owner: (u32, u32),
}

/// A custom seccomp profile.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct SeccompProfile {
    /// Path of the profile, for error messages.
    pub path: PathBuf,
    /// The seccomp section of the OCI runtime specification, as JSON.
    pub text: String,
}

/// A mount whose image, if it has one, is resolved to layers.
pub type Mount = corten_spec::Mount<ResolvedImage>;

/// Source of a read-only image volume.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct ResolvedImage {
    /// Image ID, reported back in [`ContainerState`].
    #[serde(default)]
    pub id: String,
    /// Layers, topmost first. May be empty.
    pub layers: Vec<PathBuf>,
    /// Subpath in the image; empty for the whole image.
    pub path: PathBuf,
}

/// A request to the shim.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum Request {
    /// Start a container. With [`ContainerOptions::attach`], `Streams` follows `Started`, as for `Attach`.
    Start(Box<Container>),
    /// Run a command in a container. Its streams are returned as file descriptors.
    Exec {
        /// Container ID.
        id: String,
        /// Program and arguments.
        args: Vec<String>,
        /// Allocate a terminal.
        tty: bool,
        /// Attach stdin.
        stdin: bool,
        /// Differences from the container's settings.
        #[serde(default)]
        options: ExecOptions,
    },
    /// Attach to the streams of a container's init process.
    Attach {
        /// Container ID.
        id: String,
    },
    /// Set the size of this connection's terminal.
    Resize {
        /// Columns.
        columns: u16,
        /// Rows.
        rows: u16,
    },
    /// Send a signal to a container's init process.
    Signal {
        /// Container ID.
        id: String,
        /// Signal number.
        signal: i32,
    },
    /// Close the shim's end of a container's stdin. Since version 5.
    CloseStdin {
        /// Container ID.
        id: String,
    },
    /// Kill this connection's command.
    Kill,
    /// Reopen the log file at the same path.
    ReopenLog {
        /// Container ID.
        id: String,
    },
    /// Remove an exited container.
    Remove {
        /// Container ID.
        id: String,
    },
    /// List all containers.
    List,
    /// Subscribe this connection to container exit events.
    Watch,
    /// Kill all containers and exit.
    Stop,
}

/// A response or event from the shim.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum Reply {
    /// The request succeeded.
    Done,
    /// The container started.
    Started(ContainerState),
    /// The command is running. The descriptors flagged in `streams` accompany this message.
    Streams {
        /// Whether a descriptor was sent for stdin, stdout and stderr, in that order.
        streams: [bool; 3],
        /// Host PID of the process; 0 from shims before version 5.
        #[serde(default)]
        pid: i32,
    },
    /// The command or the attached container exited.
    Ended(Exit),
    /// Event: a container exited.
    Exited {
        /// Container ID.
        id: String,
        /// Exit status.
        exit: Exit,
    },
    /// State of the pod and all its containers.
    Pod(Pod),
    /// The request failed.
    Failed {
        /// Such as `StartError`.
        reason: String,
        /// Error message.
        message: String,
    },
}

/// Pod state reported by the shim.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Pod {
    /// PID of the shim.
    pub pid: i32,
    /// Container states.
    pub containers: Vec<ContainerState>,
}

#[cfg(test)]
mod tests {
    use super::*;

    fn rewritten(json: &str) -> String {
        serde_json::to_string(&serde_json::from_str::<Mount>(json).expect("parsed")).expect("serialized")
    }

    #[test]
    fn mount_json_is_stable() {
        let json = concat!(
            r#"{"source":"","target":"/v","read_only":true,"recursive":true,"propagation":"HostToContainer","#,
            r#""image":{"id":"sha256:1","layers":["/top","/bottom"],"path":"data"}}"#,
        );
        assert_eq!(rewritten(json), json);
        assert_eq!(
            rewritten(r#"{"source":"/s","target":"/v","read_only":false}"#),
            r#"{"source":"/s","target":"/v","read_only":false,"recursive":false,"propagation":"None","image":null}"#,
        );
    }
}
