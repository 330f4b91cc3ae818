//! The hooks of the OCI runtime specification, and the container state that they receive.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::Read;
use std::os::unix::fs::FileExt;
use std::os::unix::process::CommandExt;
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use corten_spec::Hint;
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::fs::{MemfdFlags, memfd_create};
use serde::{Deserialize, Serialize};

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
            let failed = |why| Hint::NodeSetup.after(&format!("the hook {} failed: {why}", hook.path.display()));
            hook.run(self).map_err(failed)
        })
    }

    /// Returns the stdin of a hook. A hook need not read it, and then a write to a pipe would block, or would kill the
    /// container's first process, which does not ignore SIGPIPE.
    fn to_file(&self) -> std::io::Result<File> {
        let file = File::from(memfd_create("state", MemfdFlags::CLOEXEC)?);
        file.write_all_at(&serde_json::to_vec(self)?, 0)?;
        Ok(file)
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
        command.stdin(state.to_file().map_err(describe)?).stdout(Stdio::null()).stderr(Stdio::piped());
        let mut child = command.spawn().map_err(describe)?;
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
        assert_eq!(refused, Hint::NodeSetup.after("the hook /bin/sh failed: exit status: 3: no room"));
        let slow = check("exec sleep 30", Some(0)).expect_err("it takes too long");
        assert_eq!(slow, Hint::NodeSetup.after("the hook /bin/sh failed: timed out after 0 s"));
    }

    #[test]
    fn a_hook_that_does_not_read_a_large_state_still_times_out() {
        let state = State { id: "x".repeat(1 << 20), ..State::default() };
        let args = ["hook", "-c", "exec sleep 30"].map(str::to_owned).into();
        let result = state.run_hooks(&[Hook { path: PathBuf::from("/bin/sh"), args, env: vec![], timeout: Some(0) }]);
        assert!(result.expect_err("it takes too long").contains("timed out"));
    }
}
