//! A runc-compatible runtime for OCI bundles, for callers such as containerd, podman and docker.
//!
//! No process stays between a container and its caller, so there is no engine or long-lived shim. Each call reads the
//! container's state directory (`record.rs`), performs one operation and exits. The shim binary, run once per process,
//! sets up the container (`node/shim/src/oci.rs`). This module reads `config.json`, creates the cgroup and maintains
//! the record.
//!
//! Spec: <https://github.com/opencontainers/runtime-spec/blob/v1.2.1/runtime.md>

#![expect(unsafe_code, reason = "the safe wrapper of kill(2) does not support real-time signals")]

mod cgroup_paths;
mod config;
mod features;
mod limits;
mod mounts;
mod program;
mod record;
mod signals;
mod translate;

use std::fs::{self, DirBuilder};
use std::io::{self, Read};
use std::os::unix::fs::DirBuilderExt;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::time::Duration;

use corten_shim::bundle::{Hook, Kind, Process, START_SOCKET};
pub use corten_shim::bundle::{SPEC_VERSION, State, Status};
use corten_spec::{Resources, Usage};

use crate::cgroup::Cgroups;
use crate::devices::AllowedDevice;
use crate::state_dirs::is_valid_id;
use cgroup_paths::CgroupPaths;
use config::Config;
pub(crate) use config::Mount;
pub use features::features;
pub(crate) use mounts::file_system;
use program::run;
use record::StateDir;
pub use signals::signal;
pub use translate::rlimit;

/// Errors are plain strings, and callers match on some of them.
pub type Result<T, E = String> = std::result::Result<T, E>;

/// New name of [`START_SOCKET`] once the container is started. The rename ensures that only one caller starts it.
const STARTED_SOCKET: &str = "started.sock";
/// Number of 10 ms polls to wait for a killed process to exit: 10 s in total.
const MAX_EXIT_POLLS: u32 = 1000;

/// The containers whose state is under one root directory.
#[derive(Clone, Debug)]
pub struct Bundles {
    root: PathBuf,
    systemd_cgroup: bool,
}

/// Options from the caller for a new process.
#[derive(Clone, Debug, Default)]
pub struct ProcessOptions {
    /// Console socket that receives the terminal's master descriptor.
    pub console: Option<PathBuf>,
    /// Number of extra file descriptors to preserve, starting at 3.
    pub descriptors: u32,
    /// Keep the caller's session keyring.
    pub no_new_keyring: bool,
    /// Do not use `pivot_root`, which fails when the host's root is the initial ramfs.
    pub no_pivot: bool,
}

/// A command to run in a container.
#[derive(Clone, Debug)]
pub enum ExecRequest {
    /// A complete process specification, like `process` in `config.json`.
    Spec(Vec<u8>),
    /// The container's own process specification with these overrides.
    Overrides {
        /// Program and arguments.
        args: Vec<String>,
        /// Additional variables, as `NAME=value`.
        env: Vec<String>,
        /// Working directory.
        cwd: Option<PathBuf>,
        /// UID and optional GID.
        user: Option<(u32, Option<u32>)>,
        /// Allocate a terminal.
        tty: bool,
    },
}

impl Bundles {
    /// Uses `root` as the state directory. With `systemd_cgroup`, new containers get their cgroups in systemd scopes.
    #[must_use]
    pub fn new(root: &Path, systemd_cgroup: bool) -> Self {
        Self { root: root.to_owned(), systemd_cgroup }
    }

    fn state_dir(&self, id: &str) -> Result<StateDir> {
        let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"_+-.".contains(&byte);
        if !is_valid_id(id) || !id.bytes().all(is_plain) {
            return Err(format!("invalid container ID: {id:?}"));
        }
        Ok(StateDir(self.root.join(id)))
    }

    /// Creates a container, which waits for `start`, and returns its init PID. It inherits this process's stdio.
    pub fn create(&self, id: &str, bundle: &Path, options: ProcessOptions) -> Result<i32> {
        let dir = self.state_dir(id)?;
        let bundle = fs::canonicalize(bundle).map_err(|error| format!("bundle {}: {error}", bundle.display()))?;
        let mut config = Config::load(&bundle)?;
        let limits = config.linux.resources.take().unwrap_or_default();
        let paths = CgroupPaths::resolve(&config.linux.cgroups_path, id, self.systemd_cgroup)?;
        let mut process = translate::init_process(config, id, &bundle)?;
        process.root.iter_mut().for_each(|root| root.covers = options.no_pivot);
        apply_options(&mut process, options)?;
        let cgroups = Cgroups::find(&paths.scope)
            .map_err(|error| format!("linux.cgroupsPath: {error}"))?
            .with_foreign_ancestors();
        self.claim(&dir)?;
        if !cgroups.processes(&paths.scope).is_empty() {
            let _ = fs::remove_dir_all(&dir.0);
            return Err(format!("the cgroup {} already contains processes", paths.scope.display()));
        }
        let created = (|| -> Result<i32> {
            let record_error = |error: io::Error| format!("cannot write the container's record: {error}");
            dir.save(&paths, 0).map_err(record_error)?;
            process.container.cgroups = cgroups
                .create(&paths.container, &huge_pages(&limits))
                .map_err(|error| format!("cannot create the cgroup {}: {error}", paths.container.display()))?;
            apply_limits(&cgroups, &paths.container, &limits)?;
            // A scope needs at least one process. Its keepalive process is killed once the container's init has joined.
            let keepalives = cgroups.processes(&paths.scope);
            let pid = run(&dir.0, &process)?;
            keepalives.into_iter().for_each(|keepalive| drop(send_signal(keepalive, libc::SIGKILL)));
            dir.save(&paths, pid).map_err(record_error)?;
            Ok(pid)
        })();
        created.inspect_err(|_| {
            let _ = cgroups.remove(&paths.scope);
            let _ = fs::remove_dir_all(&dir.0);
        })
    }

    /// Creates a container's state directory, failing if it already exists.
    fn claim(&self, dir: &StateDir) -> Result<()> {
        let failed = |error: io::Error| format!("cannot create {}: {error}", dir.0.display());
        fs::create_dir_all(&self.root).map_err(failed)?;
        // Private, because it contains the environment and write access allows starting the container.
        DirBuilder::new().mode(0o700).create(&dir.0).map_err(|error| match error.kind() {
            io::ErrorKind::AlreadyExists => "container with given ID already exists".to_owned(),
            _ => failed(error),
        })
    }

    /// Starts the command of a created container.
    pub fn start(&self, id: &str) -> Result<()> {
        let (dir, state) = (self.state_dir(id)?, self.state(id)?);
        let running = || "cannot start an already running container".to_owned();
        match state.status {
            Status::Created => {}
            Status::Creating => return Err("cannot start a container that is still being created".to_owned()),
            Status::Stopped => return Err("cannot start a container that has stopped".to_owned()),
            Status::Running | Status::Paused => return Err(running()),
        }
        let failed = |error: io::Error| format!("cannot start the container: {error}");
        fs::rename(dir.0.join(START_SOCKET), dir.0.join(STARTED_SOCKET)).map_err(|error| match error.kind() {
            io::ErrorKind::NotFound => running(),
            _ => failed(error),
        })?;
        let socket = corten_shim::SocketPath::new(&dir.0, STARTED_SOCKET).map_err(failed)?;
        let mut report = String::new();
        // The connection closes when the command is executed.
        UnixStream::connect(socket).and_then(|mut stream| stream.read_to_string(&mut report)).map_err(failed)?;
        if let Some((_, why)) = report.split_once('\n') {
            return Err(why.to_owned());
        }
        run_post_hooks(&state.with_status(Status::Running, state.pid), &dir.process()?.hooks.poststart);
        Ok(())
    }

    /// Returns the state of a container.
    pub fn state(&self, id: &str) -> Result<State> {
        let dir = self.state_dir(id)?;
        dir.state(|cgroup| Cgroups::find(cgroup).is_ok_and(|cgroups| cgroups.is_frozen(cgroup)))
    }

    /// Returns the states of all containers.
    #[must_use]
    pub fn list(&self) -> Vec<State> {
        let entries = fs::read_dir(&self.root).into_iter().flatten().flatten();
        let mut ids: Vec<String> = entries.filter_map(|entry| entry.file_name().into_string().ok()).collect();
        ids.sort_unstable();
        ids.iter().filter_map(|id| self.state(id).ok()).collect()
    }

    /// Sends a signal to a container's init process, or to all its processes if `all` is set.
    pub fn kill(&self, id: &str, signal: i32, all: bool) -> Result<()> {
        let (state, dir) = (self.state(id)?, self.state_dir(id)?);
        // Without a private PID namespace, the other processes would survive the init process.
        let kills_all = signal == libc::SIGKILL && !dir.process()?.has_new(Kind::Pid);
        if all || kills_all {
            let (cgroups, paths) = self.cgroup(id)?;
            cgroups.processes(&paths.container).into_iter().for_each(|pid| drop(send_signal(pid, signal)));
            return Ok(());
        }
        if state.status == Status::Stopped || state.pid == 0 {
            return Err("container not running".to_owned());
        }
        send_signal(state.pid, signal).map_err(|error| match error.raw_os_error() {
            Some(libc::ESRCH) => "container not running".to_owned(),
            _ => format!("cannot signal {}: {error}", state.pid),
        })
    }

    /// Deletes a container that is stopped or was never started, or any container with `force`.
    pub fn delete(&self, id: &str, force: bool) -> Result<()> {
        let dir = self.state_dir(id)?;
        if force && !dir.0.exists() {
            return Ok(());
        }
        let state = match self.state(id) {
            // An interrupted call may have left files missing.
            Err(_) if force => State::default(),
            state => state?,
        };
        let has_started = matches!(state.status, Status::Running | Status::Paused);
        if has_started && !force {
            let status = if state.status == Status::Paused { "paused" } else { "running" };
            return Err(format!("cannot delete container {id} that is not stopped: {status}"));
        }
        if state.pid != 0 {
            let _ = send_signal(state.pid, libc::SIGKILL);
        }
        if let Ok((cgroups, paths)) = self.cgroup(id) {
            if state.status == Status::Paused {
                let _ = cgroups.freeze(&paths.container, false);
            }
            cgroups.remove(&paths.scope).map_err(|error| format!("cannot remove the container's cgroup: {error}"))?;
        }
        wait_for_exit(state.pid)?;
        let hooks = dir.process().map(|process| process.hooks.poststop).unwrap_or_default();
        fs::remove_dir_all(&dir.0).map_err(|error| format!("cannot remove {}: {error}", dir.0.display()))?;
        run_post_hooks(&state.with_status(Status::Stopped, 0), &hooks);
        Ok(())
    }

    /// Runs a command in a container and returns its PID. It inherits this process's stdio.
    pub fn exec(&self, id: &str, request: ExecRequest, options: ProcessOptions) -> Result<i32> {
        let (dir, state) = (self.state_dir(id)?, self.state(id)?);
        match state.status {
            Status::Running | Status::Created => {}
            Status::Paused => return Err("cannot exec in a paused container".to_owned()),
            _ => return Err("cannot exec in a stopped container".to_owned()),
        }
        let init = dir.process()?;
        let mut container = init.container.clone();
        let window = match request {
            ExecRequest::Spec(text) => {
                let process = config::Process::parse(&text).map_err(|why| format!("invalid process file: {why}"))?;
                translate::apply_process(process, &mut container)?
            }
            ExecRequest::Overrides { args, env, cwd, user, tty } => {
                container.args = args;
                container
                    .env
                    .retain(|existing| !env.iter().any(|new| existing.split('=').next() == new.split('=').next()));
                container.env.extend(env);
                container.cwd = cwd.unwrap_or(container.cwd);
                if let Some((uid, gid)) = user {
                    container.user.uid = Some(uid);
                    container.user.gid = gid.or(container.user.gid);
                }
                container.tty = tty;
                None
            }
        };
        let mut process = translate::exec_process(&init, state.pid, container);
        process.window = window;
        apply_options(&mut process, options)?;
        let exec_dir = dir.0.join(format!("exec-{}", std::process::id()));
        fs::create_dir_all(&exec_dir).map_err(|error| format!("cannot create {}: {error}", exec_dir.display()))?;
        let created = run(&exec_dir, &process);
        let _ = fs::remove_dir_all(&exec_dir);
        created.map_err(|why| format!("exec failed: {why}"))
    }

    fn cgroup(&self, id: &str) -> Result<(Cgroups, CgroupPaths)> {
        let paths = self.state_dir(id)?.record()?.paths;
        Cgroups::find(&paths.scope).map(|cgroups| (cgroups, paths)).map_err(|error| error.to_string())
    }

    /// Returns the PIDs of all processes in a container.
    pub fn processes(&self, id: &str) -> Result<Vec<i32>> {
        self.cgroup(id).map(|(cgroups, paths)| cgroups.processes(&paths.container))
    }

    /// Pauses a container if `stop` is set, and resumes it otherwise.
    pub fn pause(&self, id: &str, stop: bool) -> Result<()> {
        let allowed = if stop { [Status::Running, Status::Created] } else { [Status::Paused; 2] };
        if !allowed.contains(&self.state(id)?.status) {
            return Err(if stop { "container not running" } else { "container not paused" }.to_owned());
        }
        let (cgroups, paths) = self.cgroup(id)?;
        cgroups.freeze(&paths.container, stop).map_err(|error| error.to_string())
    }

    /// Updates a container's limits from JSON in the format of `linux.resources`.
    pub fn update(&self, id: &str, resources: &[u8]) -> Result<()> {
        let limits = config::Resources::parse(resources).map_err(|why| format!("invalid resources: {why}"))?;
        let (cgroups, CgroupPaths { container: path, .. }) = self.cgroup(id)?;
        if let Some(limit) = limits.memory.limit.filter(|limit| limits.memory.check_before_update && *limit > 0)
            && u64::try_from(limit).is_ok_and(|limit| limit < cgroups.usage(&path).memory)
        {
            return Err(format!("the memory limit {limit} is below current usage"));
        }
        let values = limits::values(&limits, cgroups.is_v2())?;
        if !limits.devices.is_empty() {
            restrict_devices(&cgroups, &path, &limits)?;
        }
        let written = cgroups.update(&path, &huge_pages(&limits)).and_then(|()| cgroups.write(&path, &values));
        written.map_err(|error| error.to_string())
    }

    /// Returns a container's resource usage.
    pub fn usage(&self, id: &str) -> Result<Usage> {
        self.cgroup(id).map(|(cgroups, paths)| cgroups.usage(&paths.container))
    }
}

/// Applies the `linux.resources` object of a runtime specification, without its devices, to a cgroup.
pub(crate) fn write_resources(cgroups: &Cgroups, path: &Path, json: &str) -> Result<()> {
    let limits = config::Resources::parse(json.as_bytes()).map_err(|why| format!("invalid resources: {why}"))?;
    cgroups.write(path, &limits::values(&limits, cgroups.is_v2())?).map_err(|error| error.to_string())
}

/// Returns the devices that the rules of a `linux.resources` object allow, or `None` if they allow all. Unlike in a
/// bundle, no rules allow none.
pub(crate) fn allowed_devices(json: &str) -> Result<Option<Vec<AllowedDevice>>> {
    let limits = config::Resources::parse(json.as_bytes()).map_err(|why| format!("invalid resources: {why}"))?;
    if limits.devices.is_empty() { Ok(Some(Vec::new())) } else { limits::devices(&limits.devices) }
}

/// Returns the huge page limits, which `Cgroups` sets itself.
fn huge_pages(limits: &config::Resources) -> Resources {
    let pages = limits.hugepage_limits.iter().map(|entry| (entry.page_size.clone(), entry.limit));
    Resources { huge_pages: pages.collect(), ..Resources::default() }
}

fn apply_limits(cgroups: &Cgroups, path: &Path, limits: &config::Resources) -> Result<()> {
    cgroups.write(path, &limits::values(limits, cgroups.is_v2())?).map_err(|error| error.to_string())?;
    restrict_devices(cgroups, path, limits)
}

fn restrict_devices(cgroups: &Cgroups, path: &Path, limits: &config::Resources) -> Result<()> {
    match limits::devices(&limits.devices)? {
        Some(allowed) if !cgroups.restrict_devices(path, &allowed) => {
            Err("cannot restrict device access on this host".to_owned())
        }
        _ => Ok(()),
    }
}

/// Validates the caller's options and applies them to a process.
fn apply_options(process: &mut Process, options: ProcessOptions) -> Result<()> {
    match (process.container.tty, &options.console) {
        (true, None) => return Err("a process with a terminal requires --console-socket".to_owned()),
        (false, Some(_)) => return Err("--console-socket is set, but the process has no terminal".to_owned()),
        _ => {}
    }
    process.console = options.console;
    process.container.descriptors = options.descriptors;
    process.keeps_keys = options.no_new_keyring;
    Ok(())
}

/// Runs `poststart` or `poststop` hooks. Failures are only logged.
fn run_post_hooks(state: &State, hooks: &[Hook]) {
    for hook in hooks {
        if let Err(why) = state.run_hooks(std::slice::from_ref(hook)) {
            tracing::warn!("{why}");
        }
    }
}

fn send_signal(pid: i32, signal: i32) -> io::Result<()> {
    // SAFETY: the call takes no pointers.
    if unsafe { libc::kill(pid, signal) } == 0 { Ok(()) } else { Err(io::Error::last_os_error()) }
}

/// Waits until a killed process is gone or a zombie; the caller may not have reaped it yet.
fn wait_for_exit(pid: i32) -> Result<()> {
    for _ in 0..MAX_EXIT_POLLS {
        if pid == 0 || record::read_stat(pid).is_none_or(|stat| stat.is_zombie) {
            return Ok(());
        }
        std::thread::sleep(Duration::from_millis(10));
    }
    Err(format!("process {pid} did not exit"))
}
