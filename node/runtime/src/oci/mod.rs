//! Containers of OCI bundles, for callers that know how to use runc: containerd, podman, docker.
//!
//! Nothing stays between a container and its caller, so there is no engine and no shim here: every call looks at the
//! container's folder (`record.rs`), does one thing, and ends. What a container is made of happens in the shim program, which is
//! run once for each process (`node/shim/src/oci.rs`); this side reads `config.json`, makes the cgroup, and keeps the record.
//!
//! Spec: <https://github.com/opencontainers/runtime-spec/blob/v1.2.1/runtime.md>

#![expect(unsafe_code, reason = "the safe wrapper of kill(2) knows no real-time signals")]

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

/// Version of the specification.
pub const SPECIFICATION: &str = "1.2.1";

/// Failures are sentences: callers look for some of them.
pub type Result<T, E = String> = std::result::Result<T, E>;

/// What becomes of [`START`] when somebody starts the container: only one may.
const STARTED: &str = "started.sock";
/// How long a killed process may take to be gone: 10 s.
const PATIENCE: u32 = 1000;

/// Containers that have their records in one folder.
#[derive(Clone, Debug)]
pub struct Bundles {
    root: PathBuf,
    by_systemd: bool,
}

/// How a process is given to its caller.
#[derive(Clone, Debug, Default)]
pub struct Ties {
    /// Socket that gets the terminal.
    pub console: Option<PathBuf>,
    /// Descriptors from 3 on that the process is handed.
    pub descriptors: u32,
    /// It goes on with the caller's keys.
    pub keeps_keys: bool,
    /// The machine's root cannot be left, since it is the first one of all.
    pub covers_root: bool,
}

/// A command to run in a container.
#[derive(Clone, Debug)]
pub enum Order {
    /// All about it, as `process` in `config.json`.
    Whole(Vec<u8>),
    /// As the container's own process, but for this.
    Like {
        /// Program and arguments.
        args: Vec<String>,
        /// More variables, as `NAME=value`.
        env: Vec<String>,
        /// Another working directory.
        cwd: Option<PathBuf>,
        /// Another user, and group.
        user: Option<(u32, Option<u32>)>,
        /// With a terminal.
        tty: bool,
    },
}

impl Bundles {
    /// Those whose records are below `root`. With `by_systemd`, new ones have their cgroups in units of systemd.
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

    /// Makes a container, which then waits to be started; its first process. The streams of this process become its own.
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
            return Err(format!("the cgroup {} has other processes already", place.whole.display()));
        }
        let made = (|| -> Result<i32> {
            let unkept = |error: io::Error| format!("cannot write the container's record: {error}");
            folder.keep(&place, 0).map_err(unkept)?;
            process.container.cgroups = cgroups
                .make(&place.own, &huge_pages(&limits))
                .map_err(|error| format!("cannot make the cgroup {}: {error}", place.own.display()))?;
            restrict(&cgroups, &place.own, &limits)?;
            // A unit of systemd goes with its last process; until now it had one for that.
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

    /// Makes the folder of a container, which nobody else may have.
    fn claim(&self, folder: &Folder) -> Result<()> {
        let failed = |error: io::Error| format!("cannot make {}: {error}", folder.0.display());
        fs::create_dir_all(&self.root).map_err(failed)?;
        // It tells of environments, and whoever can write in it can start the container.
        DirBuilder::new().mode(0o700).create(&folder.0).map_err(|error| match error.kind() {
            io::ErrorKind::AlreadyExists => "container with given ID already exists".to_owned(),
            _ => failed(error),
        })
    }

    /// Lets the program of a container begin.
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
        // Its end comes when the program begins.
        UnixStream::connect(socket).and_then(|mut stream| stream.read_to_string(&mut said)).map_err(failed)?;
        if let Some((_, why)) = said.split_once('\n') {
            return Err(why.to_owned());
        }
        announce(&state.at(Status::Running, state.pid), &folder.process()?.hooks.poststart);
        Ok(())
    }

    /// How a container is.
    pub fn state(&self, id: &str) -> Result<State> {
        let folder = self.folder(id)?;
        folder.state(|cgroup| Cgroups::find(cgroup).is_ok_and(|cgroups| cgroups.is_frozen(cgroup)))
    }

    /// All containers.
    #[must_use]
    pub fn list(&self) -> Vec<State> {
        let entries = fs::read_dir(&self.root).into_iter().flatten().flatten();
        let mut ids: Vec<String> = entries.filter_map(|entry| entry.file_name().into_string().ok()).collect();
        ids.sort_unstable();
        ids.iter().filter_map(|id| self.state(id).ok()).collect()
    }

    /// Sends a signal to a container's first process, or to `all` of them.
    pub fn kill(&self, id: &str, signal: i32, all: bool) -> Result<()> {
        let (state, folder) = (self.state(id)?, self.folder(id)?);
        // Without a namespace of their own, others go on when the first one has ended.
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

    /// Removes a container that has ended or was never started, or any with `force`.
    pub fn delete(&self, id: &str, force: bool) -> Result<()> {
        let folder = self.folder(id)?;
        if force && !folder.0.exists() {
            return Ok(());
        }
        let state = match self.state(id) {
            // Left by a call that was killed: there may be files missing.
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

    /// Runs a command in a container; its process. The streams of this process become its own.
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
                let process = config::Process::parse(&text).map_err(|why| format!("the process file: {why}"))?;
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
        fs::create_dir_all(&place).map_err(|error| format!("cannot make {}: {error}", place.display()))?;
        let made = run(&place, &process);
        let _ = fs::remove_dir_all(&place);
        made.map_err(|why| format!("exec failed: {why}"))
    }

    fn cgroup(&self, id: &str) -> Result<(Cgroups, Place)> {
        let place = self.folder(id)?.record()?.place;
        Cgroups::find(&place.whole).map(|cgroups| (cgroups, place)).map_err(|error| error.to_string())
    }

    /// All processes of a container.
    pub fn processes(&self, id: &str) -> Result<Vec<i32>> {
        self.cgroup(id).map(|(cgroups, place)| cgroups.processes(&place.own))
    }

    /// Holds up a container, or lets it go on.
    pub fn pause(&self, id: &str, stop: bool) -> Result<()> {
        let wanted = if stop { [Status::Running, Status::Created] } else { [Status::Paused; 2] };
        if !wanted.contains(&self.state(id)?.status) {
            return Err(if stop { "container not running" } else { "container not paused" }.to_owned());
        }
        let (cgroups, place) = self.cgroup(id)?;
        cgroups.freeze(&place.own, stop).map_err(|error| error.to_string())
    }

    /// Changes the limits of a container, which come as `linux.resources` in `config.json`.
    pub fn update(&self, id: &str, resources: &[u8]) -> Result<()> {
        let limits = config::Resources::parse(resources).map_err(|why| format!("the resources: {why}"))?;
        let (cgroups, Place { own: path, .. }) = self.cgroup(id)?;
        if let Some(limit) = limits.memory.limit.filter(|limit| limits.memory.check_before_update && *limit > 0)
            && u64::try_from(limit).is_ok_and(|limit| limit < cgroups.usage(&path).memory)
        {
            return Err(format!("the memory limit {limit} is below what is used"));
        }
        let values = limits::values(&limits, cgroups.is_second())?;
        if !limits.devices.is_empty() {
            restrict_devices(&cgroups, &path, &limits)?;
        }
        let written = cgroups.update(&path, &huge_pages(&limits)).and_then(|()| cgroups.write(&path, &values));
        written.map_err(|error| error.to_string())
    }

    /// What a container uses.
    pub fn usage(&self, id: &str) -> Result<Usage> {
        self.cgroup(id).map(|(cgroups, place)| cgroups.usage(&place.own))
    }
}

/// Limits that `Cgroups` knows how to set.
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
            Err("this machine cannot keep a container from its devices".to_owned())
        }
        _ => Ok(()),
    }
}

/// Ties a process to its caller.
fn tie(process: &mut Process, ties: Ties) -> Result<()> {
    match (process.container.tty, &ties.console) {
        (true, None) => return Err("a process with a terminal needs a --console-socket to give it to".to_owned()),
        (false, Some(_)) => return Err("there is a --console-socket, but the process has no terminal".to_owned()),
        _ => {}
    }
    process.console = ties.console;
    process.container.descriptors = ties.descriptors;
    process.keeps_keys = ties.keeps_keys;
    Ok(())
}

/// Tells hooks of what cannot be undone: if one fails, that changes nothing.
fn announce(state: &State, hooks: &[Hook]) {
    for hook in hooks {
        if let Err(why) = state.tell(std::slice::from_ref(hook)) {
            tracing::warn!("{why}");
        }
    }
}

fn send(pid: i32, signal: i32) -> io::Result<()> {
    // SAFETY: no memory is involved.
    if unsafe { libc::kill(pid, signal) } == 0 { Ok(()) } else { Err(io::Error::last_os_error()) }
}

/// Waits until a killed process is gone, or at least over: its caller may not have asked for its end yet.
fn wait_for_end(pid: i32) -> Result<()> {
    for _ in 0..PATIENCE {
        if pid == 0 || record::look(pid).is_none_or(|life| life.is_over) {
            return Ok(());
        }
        std::thread::sleep(Duration::from_millis(10));
    }
    Err(format!("the process {pid} does not end"))
}
