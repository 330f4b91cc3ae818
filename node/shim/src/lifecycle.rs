//! OCI hooks of a pod's container, which CDI devices bring.
//!
//! The shim is a member of the pod's namespaces, so it runs the hooks that belong on the host in a child that returns to
//! the node's. The container's first process pauses for them once its mounts exist.

use std::fs::{self, File};
use std::io::{self, Read, Write};
use std::net::Shutdown;
use std::os::fd::AsFd;
use std::os::unix::fs::DirBuilderExt;
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::time::Duration;

use corten_shim::Container;
use corten_shim::bundle::{Hook, Hooks, SPEC_VERSION, State, Status};
use corten_spec::Hint;
use rustix::process::{Pid, WaitOptions, waitpid};

use crate::report::wait_for_exec;
use crate::sys;

/// Time allowed for the container's first process to create its mounts.
const MOUNT_TIMEOUT: Duration = Duration::from_secs(25);
/// The shim's message that lets the container's first process continue. Any other message is an error.
const RESUME: &str = "\n";

/// The hooks of one container, from its creation until it has exited.
pub(crate) struct Lifecycle {
    hooks: Hooks,
    state: State,
    /// The node's network, IPC and UTS namespaces.
    node: Vec<File>,
}

impl Lifecycle {
    /// Creates the container's bundle in the pod's directory. Returns `None` if the container has no hooks.
    pub(crate) fn new(container: &Container, pod_dir: &Path) -> io::Result<Option<Self>> {
        let (hooks, engine) = (&container.options.hooks, container.options.engine_pid);
        if hooks.is_empty() {
            return Ok(None);
        }
        let node = ["net", "ipc", "uts"].iter().map(|kind| File::open(format!("/proc/{engine}/ns/{kind}")));
        let node = node.collect::<io::Result<_>>()?;
        // Hooks find the root and the environment in the bundle's configuration. The environment may hold secrets.
        let bundle = pod_dir.join(format!("bundle-{}", container.id));
        fs::DirBuilder::new().recursive(true).mode(0o700).create(&bundle)?;
        let config = serde_json::json!({
            "ociVersion": SPEC_VERSION,
            "root": {"path": container.dir.to_string_lossy(), "readonly": container.read_only_root},
            "process": {"args": container.args, "env": container.env, "cwd": container.cwd.to_string_lossy()},
        });
        fs::write(bundle.join("config.json"), config.to_string())?;
        let state =
            State { oci_version: SPEC_VERSION.to_owned(), id: container.id.clone(), bundle, ..State::default() };
        Ok(Some(Self { hooks: hooks.clone(), state, node }))
    }

    /// Runs the `prestart` and `createRuntime` hooks when the container's first process pauses, and sends it the result.
    pub(crate) fn create_runtime(&self, pid: i32, mut process: UnixStream) {
        // A process that fails or hangs before it pauses is reported by the caller.
        if process.set_read_timeout(Some(MOUNT_TIMEOUT)).and_then(|()| process.read_exact(&mut [0])).is_ok() {
            let hooks = [&self.hooks.prestart[..], &self.hooks.create_runtime].concat();
            let result = self.run_on_node(Status::Creating, pid, &hooks);
            let _ = process.write_all(result.as_ref().err().map_or(RESUME, String::as_str).as_bytes());
        }
        let _ = process.shutdown(Shutdown::Both);
    }

    /// Pauses for [`Self::create_runtime`], and then runs the `createContainer` hooks. Runs in the container's first
    /// process.
    pub(crate) fn create_container(&self, mut shim: &UnixStream) -> Result<(), String> {
        let mut response = String::new();
        let _ = shim.write_all(&[0]).and_then(|()| shim.read_to_string(&mut response));
        match response.as_str() {
            RESUME => self.run_here(Status::Creating, &self.hooks.create_container),
            "" => Err(format!("the container's mounts were not ready within {} s", MOUNT_TIMEOUT.as_secs())),
            _ => Err(response),
        }
    }

    /// Runs the `startContainer` hooks. Runs in the container's first process, just before it executes its command.
    pub(crate) fn start_container(&self) -> Result<(), String> {
        self.run_here(Status::Created, &self.hooks.start_container)
    }

    /// Runs the `poststart` hooks.
    pub(crate) fn poststart(&self, pid: i32) {
        self.run_and_log(Status::Running, pid, &self.hooks.poststart);
    }

    /// Runs the `poststop` hooks, and removes the bundle.
    pub(crate) fn poststop(self) {
        self.run_and_log(Status::Stopped, 0, &self.hooks.poststop);
        let _ = fs::remove_dir_all(&self.state.bundle);
    }

    /// Runs hooks whose failure affects neither the container nor the other hooks.
    fn run_and_log(&self, status: Status, pid: i32, hooks: &[Hook]) {
        for hook in hooks {
            if let Err(why) = self.run_on_node(status, pid, std::slice::from_ref(hook)) {
                let _ = writeln!(io::stderr(), "container {}: {why}", self.state.id);
            }
        }
    }

    fn run_here(&self, status: Status, hooks: &[Hook]) -> Result<(), String> {
        sys::reset_signals();
        self.state.with_status(status, rustix::process::getpid().as_raw_pid()).run_hooks(hooks)
    }

    fn run_on_node(&self, status: Status, pid: i32, hooks: &[Hook]) -> Result<(), String> {
        if hooks.is_empty() {
            return Ok(());
        }
        let failed = |error: io::Error| format!("cannot run hooks in the node's namespaces: {error}");
        let (report, report_end) = sys::pipe().map_err(failed)?;
        if let Some(child) = sys::clone(0).map_err(failed)? {
            drop(report_end);
            wait_for_exec(report, child).map_err(|(_, message)| message)?;
            // A child that was killed reports nothing either, so only its exit status shows that all hooks have run.
            let wait = || waitpid(Pid::from_raw(child), WaitOptions::empty());
            let exit = rustix::io::retry_on_intr(wait).map_err(|error| failed(error.into()))?;
            return match exit.and_then(|(_, status)| status.exit_status()) {
                Some(0) => Ok(()),
                _ => Err(Hint::NodeSetup.after("the process that runs the hooks was killed")),
            };
        }
        sys::reset_signals();
        let joined = self.node.iter().try_for_each(|namespace| sys::setns(namespace.as_fd(), 0)).map_err(failed);
        if let Err(message) = joined.and_then(|()| self.state.with_status(status, pid).run_hooks(hooks)) {
            let _ = write!(File::from(report_end), "CreateContainerError\n{message}");
        }
        sys::exit_now(0)
    }
}
