//! Settings of Docker containers, build steps and CDI devices. Shims before version 5 ignore them.

use std::path::PathBuf;

use serde::{Deserialize, Serialize};

use crate::file_system::FileSystem;
use crate::hooks::Hooks;
use crate::{Limit, LogLimits, User};

/// Additional settings of a pod sandbox.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct PodOptions {
    /// A network namespace to use in place of the node's, or of a new one.
    pub network_namespace: Option<PathBuf>,
    /// An IPC namespace to use in place of the node's. The pod must be a host-IPC pod.
    pub ipc_namespace: Option<PathBuf>,
    /// Uses the node's UTS namespace, and so its host name.
    pub host_uts: bool,
    /// NIS domain name; empty for none.
    pub domain_name: String,
}

/// Additional settings of a container.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct ContainerOptions {
    /// A writable layer that outlives the container, in place of a temporary one.
    pub writable_layer: Option<WritableLayer>,
    /// Memory file systems to mount. With any of these, all mounts are ordered parents first.
    pub tmpfs: Vec<Tmpfs>,
    /// The targets of the mounts that, while empty, get the image's files.
    pub fill: Vec<PathBuf>,
    /// Resource limits (rlimits).
    pub rlimits: Vec<Limit>,
    /// Runs the program under an init process that forwards signals and reaps orphans.
    pub init: bool,
    /// Attaches to the streams before the first byte of output is read.
    pub attach: bool,
    /// Initial terminal size, as columns and rows.
    pub window: Option<(u16, u16)>,
    /// Keeps carriage returns in the log, and waits for a stalled attached reader instead of dropping it.
    pub exact_output: bool,
    /// Joins the PID namespace of this host process.
    pub pid_namespace_of: Option<i32>,
    /// The source of `/dev/shm`.
    pub shared_memory: SharedMemory,
    /// Stays in the node's cgroup namespace.
    pub host_cgroup_namespace: bool,
    /// Mounts `/sys/fs/cgroup` writable, also without privileges.
    pub writable_cgroups: bool,
    /// Paths to mask, in place of the defaults.
    pub masked_paths: Option<Vec<PathBuf>>,
    /// Paths to make read-only, in place of the defaults.
    pub read_only_paths: Option<Vec<PathBuf>>,
    /// The targets of the host paths that are mounted without the mounts below them.
    pub non_recursive_mounts: Vec<PathBuf>,
    /// Applies the seccomp filter even to a privileged container.
    pub always_seccomp: bool,
    /// Adds no default variable to the environment other than `HOME`.
    pub exact_environment: bool,
    /// Mounts with the options of the OCI runtime specification. With any of these, all mounts are ordered parents
    /// first. Since version 6.
    pub file_systems: Vec<FileSystem>,
    /// OCI hooks. Since version 6.
    pub hooks: Hooks,
    /// The engine's PID. Hooks that belong on the host run in its namespaces.
    pub engine_pid: i32,
    /// Log rotation limits, in place of the engine's.
    #[serde(skip)]
    pub log_limits: Option<LogLimits>,
    /// Cgroup limits as the `linux.resources` object of the OCI runtime specification, in JSON. The engine applies
    /// them, and fails if the kernel rejects one. Its device rules add to the container's devices. As under Docker, the
    /// OOM killer then kills single processes and not the whole container.
    #[serde(skip)]
    pub oci_resources: Option<String>,
}

/// The source of a container's `/dev/shm`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum SharedMemory {
    /// A new tmpfs.
    #[default]
    Private,
    /// Nothing is mounted.
    None,
    /// That of this host process.
    Of(i32),
}

/// A writable layer that belongs to the caller. It holds a plain diff, without redirects or metadata-only copies.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct WritableLayer {
    /// Contains `upper` and `work`, which are created if necessary. Only one mount may use it at a time.
    pub dir: PathBuf,
    /// Whether `fsync` takes effect. Otherwise the content may be damaged after a power loss, but stopping is faster.
    pub durable: bool,
}

impl WritableLayer {
    /// Overlayfs options that keep the upper directory a plain diff.
    pub const PLAIN_DIFF_OPTIONS: &'static str = "redirect_dir=nofollow,metacopy=off,index=off";

    /// Creates and returns the upper and work directories.
    pub fn prepare(&self) -> std::io::Result<(PathBuf, PathBuf)> {
        let (upper, work) = (self.dir.join("upper"), self.dir.join("work"));
        // Overlayfs refuses a work directory that a volatile mount has used.
        match std::fs::remove_dir_all(work.join("work/incompat")) {
            Err(error) if error.kind() != std::io::ErrorKind::NotFound => return Err(error),
            _ => [&upper, &work].into_iter().try_for_each(std::fs::create_dir_all)?,
        }
        Ok((upper, work))
    }
}

/// A memory file system.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Tmpfs {
    /// Path in the container.
    pub target: PathBuf,
    /// Mount options, such as `size=64m`, `mode=700` or `noexec`. Later ones override earlier ones. The defaults are
    /// `nosuid`, `nodev` and `mode=1777`.
    pub options: Vec<String>,
}

/// Settings in which a command differs from its container.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct ExecOptions {
    /// The whole environment, `NAME=value`.
    pub env: Option<Vec<String>>,
    /// Working directory, which must exist.
    pub cwd: Option<PathBuf>,
    /// User and groups.
    pub user: Option<User>,
    /// Capabilities, by number.
    pub capabilities: Option<Vec<u32>>,
    /// Initial terminal size, as columns and rows.
    pub window: Option<(u16, u16)>,
}
