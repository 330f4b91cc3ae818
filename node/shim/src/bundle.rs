//! Protocol between `corten oci` and the shim binary, for creating a container from an OCI bundle or running a command
//! in one.
//!
//! `corten oci` runs the binary as [`PROGRAM`] with a directory as its argument. The binary reads [`PROCESS_FILE`] from
//! that directory and writes [`RESPONSE_FILE`] to it. Types that match the specification are deserialized directly from
//! `config.json`.
//!
//! Spec: <https://github.com/opencontainers/runtime-spec/blob/v1.2.1/config.md>

use std::collections::BTreeMap;
use std::io::{Read, Write};
use std::os::unix::process::CommandExt;
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use serde::{Deserialize, Serialize};

use crate::Container;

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

/// A mount in a container.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct FileSystem {
    /// Path in the container.
    pub target: PathBuf,
    /// File system type; `None` for a bind mount of `source`.
    pub kind: Option<String>,
    /// Mount source.
    pub source: PathBuf,
    /// Bind recursively, including submounts.
    pub whole: bool,
    /// Create an idmapped mount with the mappings of the container's user namespace.
    pub maps_owners: bool,
    /// File-system-specific options.
    pub data: String,
    /// Copy the contents of the mount point into the new mount (`tmpcopyup`).
    pub copies: bool,
    /// Attribute changes to apply after mounting.
    pub changes: Vec<MountAttrs>,
}

/// A mount attribute change, as in `mount_setattr(2)`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct MountAttrs {
    /// Attributes to set.
    pub set: u64,
    /// Attributes to clear.
    pub clear: u64,
    /// Propagation type, such as `MS_PRIVATE`.
    pub propagation: u64,
    /// Apply to submounts too.
    pub recursive: bool,
}

/// OCI lifecycle hooks.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Hooks {
    /// Like `create_runtime`, but run first.
    pub prestart: Vec<Hook>,
    /// Run on the host once the namespaces and mounts exist.
    pub create_runtime: Vec<Hook>,
    /// Host programs, run in the container's namespaces after `create_runtime`.
    pub create_container: Vec<Hook>,
    /// Container programs, run just before the container's command.
    pub start_container: Vec<Hook>,
    /// Run on the host after the container starts.
    pub poststart: Vec<Hook>,
    /// Run on the host after the container is deleted.
    pub poststop: Vec<Hook>,
}

impl Hooks {
    /// Returns whether there are no hooks of any kind.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    /// Returns the hooks of the kind that has this name in the specification.
    pub fn named(&mut self, name: &str) -> Option<&mut Vec<Hook>> {
        match name {
            "prestart" => Some(&mut self.prestart),
            "createRuntime" => Some(&mut self.create_runtime),
            "createContainer" => Some(&mut self.create_container),
            "startContainer" => Some(&mut self.start_container),
            "poststart" => Some(&mut self.poststart),
            "poststop" => Some(&mut self.poststop),
            _ => None,
        }
    }
}

/// An OCI hook.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Hook {
    /// Path of the executable.
    pub path: PathBuf,
    /// Arguments, including `argv[0]`.
    #[serde(default)]
    pub args: Vec<String>,
    /// `NAME=value`.
    #[serde(default)]
    pub env: Vec<String>,
    /// Timeout in seconds.
    #[serde(default)]
    pub timeout: Option<u64>,
}

/// Container state, as defined by the OCI runtime specification.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct State {
    /// Specification version that the bundle complies with.
    pub oci_version: String,
    /// Container ID.
    pub id: String,
    /// Lifecycle status.
    pub status: Status,
    /// PID of the init process; 0 if there is none.
    pub pid: i32,
    /// Bundle directory.
    pub bundle: PathBuf,
    /// Annotations from the bundle's configuration.
    #[serde(default)]
    pub annotations: BTreeMap<String, String>,
}

/// Lifecycle status of a container.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Status {
    /// The container is being created.
    #[default]
    Creating,
    /// The container is waiting for `start`.
    Created,
    /// The container's command is running.
    Running,
    /// The container's cgroup is frozen.
    Paused,
    /// The init process has exited.
    Stopped,
}

impl State {
    /// Returns a copy with the given status and PID.
    #[must_use]
    pub fn with_status(&self, status: Status, pid: i32) -> Self {
        Self { status, pid, ..self.clone() }
    }

    /// Runs the hooks in order with this state on stdin, stopping at the first failure.
    pub fn run_hooks(&self, hooks: &[Hook]) -> Result<(), String> {
        hooks.iter().try_for_each(|hook| {
            hook.run(self).map_err(|why| format!("the hook {} failed: {why}", hook.path.display()))
        })
    }
}

impl Hook {
    fn run(&self, state: &State) -> Result<(), String> {
        let describe = |error: std::io::Error| error.to_string();
        let mut command = Command::new(&self.path);
        command.env_clear().envs(self.env.iter().filter_map(|entry| entry.split_once('=')));
        if let Some((name, args)) = self.args.split_first() {
            #[expect(clippy::disallowed_methods, reason = "a hook is not our program")]
            command.arg0(name).args(args);
        }
        let mut child =
            command.stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::piped()).spawn().map_err(describe)?;
        if let Some(mut stdin) = child.stdin.take() {
            // A hook does not have to read its stdin.
            let _ = stdin.write_all(&serde_json::to_vec(state).unwrap_or_default());
        }
        let deadline = self.timeout.map(|seconds| Instant::now() + Duration::from_secs(seconds.min(1 << 30)));
        let output = child.stderr.take().map_or(Some(String::new()), |stderr| read_stderr(stderr, deadline));
        let Some(output) = output else {
            let _ = child.kill();
            let _ = child.wait();
            return Err(format!("timed out after {} s", self.timeout.unwrap_or_default()));
        };
        let status = child.wait().map_err(describe)?;
        if status.success() { Ok(()) } else { Err(format!("{status}: {}", output.trim())) }
    }
}

/// Reads a hook's stderr to EOF, and keeps its last 4 KiB. Returns `None` if the deadline passes first.
fn read_stderr(mut stream: std::process::ChildStderr, until: Option<Instant>) -> Option<String> {
    let (mut output, mut buffer) = (Vec::new(), [0; 1024]);
    loop {
        let left = until.map(|until| until.saturating_duration_since(Instant::now()));
        let left = left.map(|left| Timespec {
            tv_sec: i64::try_from(left.as_secs()).unwrap_or(i64::MAX),
            tv_nsec: left.subsec_nanos().into(),
        });
        let ready = poll(&mut [PollFd::new(&stream, PollFlags::IN)], left.as_ref());
        match ready {
            Ok(0) => return None,
            Err(rustix::io::Errno::INTR) => continue,
            Ok(_) | Err(_) => {}
        }
        match stream.read(&mut buffer) {
            Ok(count @ 1..) => {
                output.extend_from_slice(&buffer[..count]);
                output.drain(..output.len().saturating_sub(4 << 10));
            }
            Ok(_) | Err(_) => return Some(String::from_utf8_lossy(&output).into_owned()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hooks_receive_the_state_and_can_fail_or_time_out() {
        let state = State { id: "web".to_owned(), ..State::default() }.with_status(Status::Created, 7);
        let check = |script: &str, timeout: Option<u64>| {
            let args = ["hook", "-c", script].map(str::to_owned).into();
            let env = vec!["COLOR=rust".to_owned()];
            state.run_hooks(&[Hook { path: PathBuf::from("/bin/sh"), args, env, timeout }])
        };
        assert_eq!(
            check("read -r all; case $all in *'\"id\":\"web\"'*'\"created\"'*) ;; *) exit 1; esac", None),
            Ok(())
        );
        assert_eq!(check("test \"$COLOR\" = rust", Some(10)), Ok(()));
        let refused = check("echo no room >&2; exit 3", None).expect_err("it fails");
        assert_eq!(refused, "the hook /bin/sh failed: exit status: 3: no room");
        let slow = check("exec sleep 30", Some(0)).expect_err("it takes too long");
        assert_eq!(slow, "the hook /bin/sh failed: timed out after 0 s");
    }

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
