//! Container and exec specs.

use std::path::PathBuf;

use serde::{Deserialize, Serialize};

use crate::{AppArmor, ContainerExtensions, Mount, Resources, Seccomp, User};

const SIGTERM: i32 = 15;

/// A container to start. The agent saves it across upgrades, so a new field needs a default.
#[derive(Clone, Debug, Serialize, Deserialize)]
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
    /// Keep the streams for a client that is about to attach, so that it misses no output.
    #[serde(default)]
    pub awaits_attach: bool,
    /// Stop signal, used when the runtime is shut down without an agent.
    pub stop_signal: i32,
    /// OOM score adjustment, applied on a best-effort basis.
    pub oom_score_adj: i32,
    /// Id of the container of the same pod whose PID namespace it joins; `None` for its own, or the pod's.
    pub target: Option<String>,
    /// Settings that Kubernetes does not have.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub extensions: Option<Box<ContainerExtensions>>,
}

impl Default for ContainerSpec {
    /// An unnamed, unprivileged container with the runtime's default profiles, and no image or command.
    fn default() -> Self {
        Self {
            id: String::new(),
            pod_uid: String::new(),
            name: String::new(),
            attempt: 0,
            image: String::new(),
            args: Vec::new(),
            env: Vec::new(),
            cwd: PathBuf::from("/"),
            mounts: Vec::new(),
            image_volumes: Vec::new(),
            devices: Vec::new(),
            user: User::default(),
            cap_add: Vec::new(),
            cap_drop: Vec::new(),
            privileged: false,
            read_only_root: false,
            no_new_privileges: false,
            seccomp: Seccomp::Default,
            app_armor: AppArmor::Default,
            unmasked: false,
            resources: Resources::default(),
            log_path: PathBuf::new(),
            tty: false,
            stdin: false,
            stdin_once: false,
            awaits_attach: false,
            stop_signal: SIGTERM,
            oom_score_adj: 0,
            target: None,
            extensions: None,
        }
    }
}

/// A host device exposed to a container.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Device {
    /// Device node on the host, or the name of a CDI device. A release without CDI thus fails to find the device, and
    /// does not start the container without it.
    pub source: PathBuf,
    /// Path in the container.
    pub target: PathBuf,
    /// cgroup permissions: any of `r` (read), `w` (write) and `m` (mknod).
    pub access: String,
}

impl Device {
    /// Returns the device of the Container Device Interface with this name, such as `vendor.com/gpu=0`.
    #[must_use]
    pub fn cdi(name: &str) -> Self {
        Self { source: PathBuf::from(name), target: PathBuf::new(), access: String::new() }
    }

    /// Returns the name of a CDI device, or `None` for a device node.
    #[must_use]
    pub fn cdi_name(&self) -> Option<&str> {
        self.source.to_str().filter(|_| self.target.as_os_str().is_empty() && self.source.is_relative())
    }
}

/// A command to run in a running container.
#[derive(Clone, Debug, Default)]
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
