//! Protocol between `corten oci` and the shim binary, for creating a container from an OCI bundle or running a command
//! in one.
//!
//! `corten oci` runs the binary as [`PROGRAM`] with a directory as its argument. The binary reads [`PROCESS_FILE`] from
//! that directory and writes [`RESPONSE_FILE`] to it. Types that match the specification are deserialized directly from
//! `config.json`.
//!
//! Spec: <https://github.com/opencontainers/runtime-spec/blob/v1.2.1/config.md>

use std::path::PathBuf;

use serde::{Deserialize, Serialize};

use crate::Container;
pub use crate::file_system::{FileSystem, MountAttrs};
pub use crate::hooks::{Hook, Hooks, State, Status};

/// Supported version of the OCI runtime specification.
pub const SPEC_VERSION: &str = "1.2.1";
/// `argv[0]` that makes the shim binary create one process for a bundle and exit.
pub const PROGRAM: &str = "corten-oci";
/// File that contains a [`Process`] as JSON.
pub const PROCESS_FILE: &str = "process.json";
/// File that contains a [`Response`] as JSON.
pub const RESPONSE_FILE: &str = "answer.json";
/// Socket on which a created container waits for `start`. It writes an error to the connection, or nothing on success.
pub const START_SOCKET: &str = "start.sock";

/// Result of creating the process.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Response {
    /// The process was created with this PID.
    #[serde(rename = "Made")]
    Created(i32),
    /// Creation failed with this message.
    Failed(String),
}

/// Specification of a container's init process and its environment, or of an exec process in its namespaces.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Process {
    /// Settings shared with pod containers. Only the process, security, device and cgroup fields are used.
    pub container: Container,
    /// Namespaces to create or join. Unlisted types are inherited from the caller.
    pub namespaces: Vec<Namespace>,
    /// UID and GID mappings for a new user namespace.
    pub ids: Vec<IdMap>,
    /// Clock offsets for a new time namespace, in the format of `timens_offsets`.
    pub clocks: String,
    /// Host name.
    pub hostname: Option<String>,
    /// NIS domain name.
    pub domain_name: Option<String>,
    /// Sysctls, as (path under `/proc/sys`, value).
    pub sysctls: Vec<(String, String)>,
    /// Root file system. `None` for an exec process in a running container.
    pub root: Option<Root>,
    /// Lifecycle hooks.
    pub hooks: Hooks,
    /// Container state passed to the hooks.
    pub state: State,
    /// Console socket that receives the terminal's master descriptor.
    pub console: Option<PathBuf>,
    /// Columns and rows of the terminal.
    pub window: Option<(u16, u16)>,
    /// Keep the caller's session keyring.
    pub keeps_keys: bool,
}

impl Process {
    /// Returns whether a new namespace of this kind is created for the process.
    #[must_use]
    pub fn has_new(&self, kind: Kind) -> bool {
        self.namespaces.iter().any(|namespace| namespace.kind == kind && namespace.path.is_none())
    }
}

/// A namespace.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Namespace {
    /// Namespace type.
    #[serde(rename = "type")]
    pub kind: Kind,
    /// Path of the namespace to join; `None` creates a new one.
    pub path: Option<PathBuf>,
}

/// Namespace type.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Kind {
    /// PID namespace.
    Pid,
    /// Network namespace.
    Network,
    /// Mount namespace.
    Mount,
    /// IPC namespace.
    Ipc,
    /// UTS namespace.
    Uts,
    /// User namespace.
    User,
    /// Cgroup namespace.
    Cgroup,
    /// Time namespace.
    Time,
}

impl Kind {
    /// Returns the file name under `/proc/<pid>/ns`.
    #[must_use]
    pub fn file(self) -> &'static str {
        match self {
            Self::Pid => "pid",
            Self::Network => "net",
            Self::Mount => "mnt",
            Self::Ipc => "ipc",
            Self::Uts => "uts",
            Self::User => "user",
            Self::Cgroup => "cgroup",
            Self::Time => "time",
        }
    }
}

/// A UID or GID mapping.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct IdMap {
    /// First ID in the container.
    #[serde(rename = "containerID")]
    pub inside: u32,
    /// First ID on the host.
    #[serde(rename = "hostID")]
    pub outside: u32,
    /// Number of IDs.
    pub size: u32,
}

/// A container's root file system and mounts.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Root {
    /// Directory on the host.
    pub path: PathBuf,
    /// Mount propagation of the root: during setup, then final.
    pub ties: [MountAttrs; 2],
    /// Mounts, in order.
    pub mounts: Vec<FileSystem>,
    /// `/dev` is private to the container, so device nodes are created in it.
    pub own_devices: bool,
    /// Masked paths.
    pub hidden: Vec<PathBuf>,
    /// Read-only paths.
    pub protected: Vec<PathBuf>,
    /// Move the root over the host's instead of using `pivot_root`.
    pub covers: bool,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn json_matches_the_oci_specification() {
        let namespaces = r#"[{"type":"network","path":"/run/netns/a"},{"type":"pid"}]"#;
        let read: Vec<Namespace> = serde_json::from_str(namespaces).expect("namespaces");
        assert_eq!(read[0], Namespace { kind: Kind::Network, path: Some(PathBuf::from("/run/netns/a")) });
        assert_eq!(read[1], Namespace { kind: Kind::Pid, path: None });
        let map: IdMap = serde_json::from_str(r#"{"containerID":0,"hostID":100000,"size":65536}"#).expect("a map");
        assert_eq!(map, IdMap { inside: 0, outside: 100_000, size: 65_536 });
        let state = serde_json::to_string(&State::default().with_status(Status::Stopped, 0)).expect("JSON");
        assert!(state.starts_with(r#"{"ociVersion":"","id":"","status":"stopped","pid":0,"bundle":"""#), "{state}");
    }
}
