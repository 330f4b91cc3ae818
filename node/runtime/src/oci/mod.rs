//! A runc-compatible runtime for OCI bundles, for callers such as containerd, podman and docker.
//!
//! No process stays between a container and its caller, so there is no engine or long-lived shim. Each call reads the
//! container's state directory (`record.rs`), performs one operation and exits. The shim binary, run once per process,
//! sets up the container (`node/shim/src/oci.rs`). This module reads `config.json`, creates the cgroup and maintains
//! the record.
//!
//! Spec: <https://github.com/opencontainers/runtime-spec/blob/v1.2.1/runtime.md>

#![expect(unsafe_code, reason = "the safe wrapper of kill(2) does not support real-time signals")]

mod config;
mod features;
mod limits;
mod mounts;
mod place;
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

use corten_shim::bundle::{Hook, Kind, Process, START};
pub use corten_shim::bundle::{State, Status};

use crate::cgroup::Cgroups;
use crate::folders::is_name;
use crate::types::{Resources, Usage};
use config::Config;
pub use features::features;
use place::Place;
use program::run;
use record::Folder;
pub use signals::signal;

/// Supported version of the OCI runtime specification.
pub const SPECIFICATION: &str = "1.2.1";

/// Errors are plain strings, and callers match on some of them.
pub type Result<T, E = String> = std::result::Result<T, E>;

/// New name of [`START_SOCKET`] once the container is started. The rename ensures that only one caller starts it.
const STARTED: &str = "started.sock";
/// Number of 10 ms polls to wait for a killed process to exit: 10 s in total.
const PATIENCE: u32 = 1000;

/// The containers whose state is under one root directory.
#[derive(Clone, Debug)]
pub struct Bundles {
    root: PathBuf,
    by_systemd: bool,
}

/// Options from the caller for a new process.
#[derive(Clone, Debug, Default)]
pub struct Ties {
    /// Console socket that receives the terminal's master descriptor.
    pub console: Option<PathBuf>,
    /// Number of extra file descriptors to preserve, starting at 3.
    pub descriptors: u32,
    /// Keep the caller's session keyring.
    pub keeps_keys: bool,
    /// Do not use `pivot_root`, which fails when the host's root is the initial ramfs.
    pub covers_root: bool,
}

/// A command to run in a container.
#[derive(Clone, Debug)]
pub enum Order {
    /// A complete process specification, like `process` in `config.json`.
    Whole(Vec<u8>),
    /// The container's own process specification with these overrides.
    Like {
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
    pub fn at(root: &Path, by_systemd: bool) -> Self {
        Self { root: root.to_owned(), by_systemd }
    }

    fn folder(&self, id: &str) -> Result<Folder> {
        let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"_+-.".contains(&byte);
        if !is_name(id) || !id.bytes().all(is_plain) {
            return Err(format!("invalid container ID: {id:?}"));
        }
        Ok(Folder(self.root.join(id)))
    }

    /// Creates a container, which waits for `start`, and returns its init PID. It inherits this process's stdio.
    pub fn create(&self, id: &str, bundle: &Path, ties: Ties) -> Result<i32> {
        let folder = self.folder(id)?;
        let bundle = fs::canonicalize(bundle).map_err(|error| format!("bundle {}: {error}", bundle.display()))?;
        let mut config = Config::load(&bundle)?;
        let limits = config.linux.resources.take().unwrap_or_default();
        let place = Place::find(&config.linux.cgroups_path, id, self.by_systemd)?;
        let mut process = translate::first_process(config, id, &bundle)?;
        process.root.iter_mut().for_each(|root| root.covers = ties.covers_root);
        tie(&mut process, ties)?;
        let cgroups =
            Cgroups::find(&place.whole).map_err(|error| format!("linux.cgroupsPath: {error}"))?.among_others();
        self.claim(&folder)?;
        if !cgroups.processes(&place.whole).is_empty() {
            let _ = fs::remove_dir_all(&folder.0);
            return Err(format!("the cgroup {} already contains processes", place.whole.display()));
        }
        let made = (|| -> Result<i32> {
            let unkept = |error: io::Error| format!("cannot write the container's record: {error}");
            folder.keep(&place, 0).map_err(unkept)?;
            process.container.cgroups = cgroups
                .make(&place.own, &huge_pages(&limits))
                .map_err(|error| format!("cannot create the cgroup {}: {error}", place.own.display()))?;
            restrict(&cgroups, &place.own, &limits)?;
            // A scope needs at least one process. Its keepalive process is killed once the container's init has joined.
            let keepers = cgroups.processes(&place.whole);
            let pid = run(&folder.0, &process)?;
            keepers.into_iter().for_each(|keeper| drop(send(keeper, libc::SIGKILL)));
            folder.keep(&place, pid).map_err(unkept)?;
            Ok(pid)
        })();
        made.inspect_err(|_| {
            let _ = cgroups.remove(&place.whole);
            let _ = fs::remove_dir_all(&folder.0);
        })
    }

    /// Creates a container's state directory, failing if it already exists.
    fn claim(&self, folder: &Folder) -> Result<()> {
        let failed = |error: io::Error| format!("cannot create {}: {error}", folder.0.display());
        fs::create_dir_all(&self.root).map_err(failed)?;
        // Private, because it contains the environment and write access allows starting the container.
        DirBuilder::new().mode(0o700).create(&folder.0).map_err(|error| match error.kind() {
            io::ErrorKind::AlreadyExists => "container with given ID already exists".to_owned(),
            _ => failed(error),
        })
    }

    /// Starts the command of a created container.
    pub fn start(&self, id: &str) -> Result<()> {
        let (folder, state) = (self.folder(id)?, self.state(id)?);
        let running = || "cannot start an already running container".to_owned();
        match state.status {
            Status::Created => {}
            Status::Creating => return Err("cannot start a container that is still being created".to_owned()),
            Status::Stopped => return Err("cannot start a container that has stopped".to_owned()),
            Status::Running | Status::Paused => return Err(running()),
        }
        let failed = |error: io::Error| format!("cannot start the container: {error}");
        fs::rename(folder.0.join(START), folder.0.join(STARTED)).map_err(|error| match error.kind() {
            io::ErrorKind::NotFound => running(),
            _ => failed(error),
        })?;
        let socket = corten_shim::SocketPath::new(&folder.0, STARTED).map_err(failed)?;
        let mut said = String::new();
        // The connection closes when the command is executed.
        UnixStream::connect(socket).and_then(|mut stream| stream.read_to_string(&mut said)).map_err(failed)?;
        if let Some((_, why)) = said.split_once('\n') {
            return Err(why.to_owned());
        }
        announce(&state.at(Status::Running, state.pid), &folder.process()?.hooks.poststart);
        Ok(())
    }

    /// Returns the state of a container.
    pub fn state(&self, id: &str) -> Result<State> {
        let folder = self.folder(id)?;
        folder.state(|cgroup| Cgroups::find(cgroup).is_ok_and(|cgroups| cgroups.is_frozen(cgroup)))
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
        let (state, folder) = (self.state(id)?, self.folder(id)?);
        // Without a private PID namespace, the other processes would survive the init process.
        let ends_all = signal == libc::SIGKILL && !folder.process()?.has_new(Kind::Pid);
        if all || ends_all {
            let (cgroups, place) = self.cgroup(id)?;
            cgroups.processes(&place.own).into_iter().for_each(|pid| drop(send(pid, signal)));
            return Ok(());
        }
        if state.status == Status::Stopped || state.pid == 0 {
            return Err("container not running".to_owned());
        }
        send(state.pid, signal).map_err(|error| match error.raw_os_error() {
            Some(libc::ESRCH) => "container not running".to_owned(),
            _ => format!("cannot signal {}: {error}", state.pid),
        })
    }

    /// Deletes a container that is stopped or was never started, or any container with `force`.
    pub fn delete(&self, id: &str, force: bool) -> Result<()> {
        let folder = self.folder(id)?;
        if force && !folder.0.exists() {
            return Ok(());
        }
        let state = match self.state(id) {
            // An interrupted call may have left files missing.
            Err(_) if force => State::default(),
            state => state?,
        };
        let has_begun = matches!(state.status, Status::Running | Status::Paused);
        if has_begun && !force {
            let status = if state.status == Status::Paused { "paused" } else { "running" };
            return Err(format!("cannot delete container {id} that is not stopped: {status}"));
        }
        if state.pid != 0 {
            let _ = send(state.pid, libc::SIGKILL);
        }
        if let Ok((cgroups, place)) = self.cgroup(id) {
            if state.status == Status::Paused {
                let _ = cgroups.freeze(&place.own, false);
            }
            cgroups.remove(&place.whole).map_err(|error| format!("cannot remove the container's cgroup: {error}"))?;
        }
        wait_for_end(state.pid)?;
        let hooks = folder.process().map(|process| process.hooks.poststop).unwrap_or_default();
        fs::remove_dir_all(&folder.0).map_err(|error| format!("cannot remove {}: {error}", folder.0.display()))?;
        announce(&state.at(Status::Stopped, 0), &hooks);
        Ok(())
    }

    /// Runs a command in a container and returns its PID. It inherits this process's stdio.
    pub fn exec(&self, id: &str, order: Order, ties: Ties) -> Result<i32> {
        let (folder, state) = (self.folder(id)?, self.state(id)?);
        match state.status {
            Status::Running | Status::Created => {}
            Status::Paused => return Err("cannot exec in a paused container".to_owned()),
            _ => return Err("cannot exec in a stopped container".to_owned()),
        }
        let first = folder.process()?;
        let mut container = first.container.clone();
        let window = match order {
            Order::Whole(text) => {
                let process = config::Process::parse(&text).map_err(|why| format!("invalid process file: {why}"))?;
                translate::describe(process, &mut container)?
            }
            Order::Like { args, env, cwd, user, tty } => {
                container.args = args;
                container.env.retain(|own| !env.iter().any(|new| own.split('=').next() == new.split('=').next()));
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
        let mut process = translate::command(&first, state.pid, container);
        process.window = window;
        tie(&mut process, ties)?;
        let place = folder.0.join(format!("exec-{}", std::process::id()));
        fs::create_dir_all(&place).map_err(|error| format!("cannot create {}: {error}", place.display()))?;
        let made = run(&place, &process);
        let _ = fs::remove_dir_all(&place);
        made.map_err(|why| format!("exec failed: {why}"))
    }

    fn cgroup(&self, id: &str) -> Result<(Cgroups, Place)> {
        let place = self.folder(id)?.record()?.place;
        Cgroups::find(&place.whole).map(|cgroups| (cgroups, place)).map_err(|error| error.to_string())
    }

    /// Returns the PIDs of all processes in a container.
    pub fn processes(&self, id: &str) -> Result<Vec<i32>> {
        self.cgroup(id).map(|(cgroups, place)| cgroups.processes(&place.own))
    }

    /// Pauses a container if `stop` is set, and resumes it otherwise.
    pub fn pause(&self, id: &str, stop: bool) -> Result<()> {
        let wanted = if stop { [Status::Running, Status::Created] } else { [Status::Paused; 2] };
        if !wanted.contains(&self.state(id)?.status) {
            return Err(if stop { "container not running" } else { "container not paused" }.to_owned());
        }
        let (cgroups, place) = self.cgroup(id)?;
        cgroups.freeze(&place.own, stop).map_err(|error| error.to_string())
    }

    /// Updates a container's limits from JSON in the format of `linux.resources`.
    pub fn update(&self, id: &str, resources: &[u8]) -> Result<()> {
        let limits = config::Resources::parse(resources).map_err(|why| format!("invalid resources: {why}"))?;
        let (cgroups, Place { own: path, .. }) = self.cgroup(id)?;
        if let Some(limit) = limits.memory.limit.filter(|limit| limits.memory.check_before_update && *limit > 0)
            && u64::try_from(limit).is_ok_and(|limit| limit < cgroups.usage(&path).memory)
        {
            return Err(format!("the memory limit {limit} is below current usage"));
        }
        let values = limits::values(&limits, cgroups.is_second())?;
        if !limits.devices.is_empty() {
            restrict_devices(&cgroups, &path, &limits)?;
        }
        let written = cgroups.update(&path, &huge_pages(&limits)).and_then(|()| cgroups.write(&path, &values));
        written.map_err(|error| error.to_string())
    }

    /// Returns a container's resource usage.
    pub fn usage(&self, id: &str) -> Result<Usage> {
        self.cgroup(id).map(|(cgroups, place)| cgroups.usage(&place.own))
    }
}

/// Returns the huge page limits, which `Cgroups` sets itself.
fn huge_pages(limits: &config::Resources) -> Resources {
    let pages = limits.hugepage_limits.iter().map(|own| (own.page_size.clone(), own.limit));
    Resources { huge_pages: pages.collect(), ..Resources::default() }
}

fn restrict(cgroups: &Cgroups, path: &Path, limits: &config::Resources) -> Result<()> {
    cgroups.write(path, &limits::values(limits, cgroups.is_second())?).map_err(|error| error.to_string())?;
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
fn tie(process: &mut Process, ties: Ties) -> Result<()> {
    match (process.container.tty, &ties.console) {
        (true, None) => return Err("a process with a terminal requires --console-socket".to_owned()),
        (false, Some(_)) => return Err("--console-socket is set, but the process has no terminal".to_owned()),
        _ => {}
    }
    process.console = ties.console;
    process.container.descriptors = ties.descriptors;
    process.keeps_keys = ties.keeps_keys;
    Ok(())
}

/// Runs `poststart` or `poststop` hooks. Failures are only logged.
fn announce(state: &State, hooks: &[Hook]) {
    for hook in hooks {
        if let Err(why) = state.tell(std::slice::from_ref(hook)) {
            tracing::warn!("{why}");
        }
    }
}

fn send(pid: i32, signal: i32) -> io::Result<()> {
    // SAFETY: the call takes no pointers.
    if unsafe { libc::kill(pid, signal) } == 0 { Ok(()) } else { Err(io::Error::last_os_error()) }
}

/// Waits until a killed process is gone or a zombie; the caller may not have reaped it yet.
fn wait_for_end(pid: i32) -> Result<()> {
    for _ in 0..PATIENCE {
        if pid == 0 || record::look(pid).is_none_or(|life| life.is_over) {
            return Ok(());
        }
        std::thread::sleep(Duration::from_millis(10));
    }
    Err(format!("process {pid} did not exit"))
}
