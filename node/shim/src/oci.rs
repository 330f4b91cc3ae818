//! Creates the init process of an OCI bundle, or an exec process in its container.
//!
//! `corten oci` runs this program once per process. It forks, waits until the child is ready and exits, so the child is
//! reparented to the nearest subreaper, such as containerd's shim, with no Corten process in between. An init process
//! then waits on a socket for `start`, with its privileges already dropped.
//!
//! Parent and child synchronize over pipes. The child sends [`PREPARED`] once its mounts exist and waits while hooks
//! run. It then sends [`READY`] or an error.

use std::fs::{self, File};
use std::io::{self, BufRead, BufReader, Read, Write};
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::{Path, PathBuf};

use corten_shim::bundle::{Kind, PROCESS_FILE, Process, RESPONSE_FILE, Response, START_SOCKET, Status};
use rustix::process::{Pid, WaitOptions, waitpid};

use crate::cgroup::Cgroups;
use crate::container::Program;
use crate::pid_namespace::fork_into;
use crate::report::StartFailure;
use crate::seccomp::Filter;
use crate::user_namespace::UserNamespace;
use crate::{app_armor, root, stdio, sys, sysctls};

const PREPARED: &str = "prepared";
const READY: &str = "ready";

type Result<T, E = String> = std::result::Result<T, E>;

fn context(what: impl std::fmt::Display) -> impl FnOnce(io::Error) -> String {
    move |error| format!("{what}: {error}")
}

/// Creates the process specified in the directory given as the first argument. Returns the exit code.
pub(crate) fn main() -> i32 {
    let Some(dir) = std::env::args_os().nth(1).map(PathBuf::from) else { return 2 };
    let response = match create(&dir) {
        Ok(pid) => Response::Created(pid),
        Err(why) => Response::Failed(why),
    };
    let written = serde_json::to_vec(&response)
        .map_err(io::Error::from)
        .and_then(|text| fs::write(dir.join(RESPONSE_FILE), text));
    i32::from(written.is_err())
}

fn create(dir: &Path) -> Result<i32> {
    let json = fs::read(dir.join(PROCESS_FILE)).map_err(context("cannot read the process specification"))?;
    let process: Process =
        serde_json::from_slice(&json).map_err(|error| format!("cannot parse the process specification: {error}"))?;
    let preserved = process.container.descriptors;
    if let Some(missing) = (3..3 + preserved).find(|number| !sys::is_open(*number)) {
        return Err(format!("cannot preserve descriptor {missing}: it is not open"));
    }
    sys::close_inherited(preserved);
    let console = process.console.as_ref().map(|path| {
        UnixStream::connect(path).map_err(context(format!("cannot connect to the console socket {}", path.display())))
    });
    let console = console.transpose()?;
    let listener = process.root.as_ref().map(|_| listen(dir)).transpose()?;
    let namespaces = Namespaces::open(&process).map_err(context("cannot create the container's namespaces"))?;
    let (report, report_end) = sys::pipe().map_err(context("cannot create a pipe"))?;
    let (resume_reader, resume_writer) = sys::pipe().map_err(context("cannot create a pipe"))?;
    let mut groups = Cgroups::new(&process.container.cgroups);
    match namespaces.fork(&mut groups).map_err(context("cannot create the container's namespaces"))? {
        None => {
            drop((report, resume_writer));
            let mut report = File::from(report_end);
            let new = ChildProcess {
                process: &process,
                namespaces: &namespaces,
                groups,
                console,
                listener,
                resume: resume_reader,
            };
            let (reason, message) = new.exec(dir, &mut report);
            let _ = write!(report, "{reason}\n{message}");
            sys::exit_now(127)
        }
        Some(pid) => {
            drop((report_end, resume_reader));
            wait_until_ready(&process, pid, report, resume_writer).map(|()| pid).inspect_err(|_| {
                let _ = sys::kill(pid, libc::SIGKILL);
                // Reap the child here, so that the subreaper does not see its exit.
                let _ = waitpid(Pid::from_raw(pid), WaitOptions::empty());
            })
        }
    }
}

/// Binds the socket on which the container waits for `start`.
fn listen(dir: &Path) -> Result<UnixListener> {
    let listener = corten_shim::SocketPath::new(dir, START_SOCKET).and_then(UnixListener::bind);
    listener.map_err(context(format!("cannot listen in {}", dir.display())))
}

/// Reads the child's reports until it is ready, and runs the host-side hooks when it is prepared.
fn wait_until_ready(process: &Process, pid: i32, report: OwnedFd, resume: OwnedFd) -> Result<()> {
    let (mut report, mut resume) = (BufReader::new(File::from(report)), File::from(resume));
    loop {
        let mut line = String::new();
        let count = report.read_line(&mut line).map_err(context("cannot read from the new process"))?;
        match line.trim_end() {
            // An exec process closes the pipe when it execs.
            "" if count == 0 && process.root.is_none() => return Ok(()),
            "" if count == 0 => return Err("the container's process died before it was ready".to_owned()),
            PREPARED => {
                let state = process.state.with_status(Status::Creating, pid);
                state.run_hooks(&process.hooks.prestart)?;
                state.run_hooks(&process.hooks.create_runtime)?;
                resume.write_all(b"\n").map_err(context("the container's process died"))?;
            }
            READY => return Ok(()),
            // The resolved identity.
            line if line.starts_with('{') => {}
            _ => {
                let mut message = String::new();
                report.read_to_string(&mut message).map_err(context("cannot read from the new process"))?;
                return Err(message);
            }
        }
    }
}

/// Namespaces of a new process.
struct Namespaces {
    /// Clone flags of the namespaces that the fork creates.
    new: libc::c_int,
    /// Namespaces that the child joins, with the mount namespace last.
    joined: Vec<(OwnedFd, libc::c_int)>,
    /// PID namespace to fork into.
    pid_namespace: Option<OwnedFd>,
    users: Option<UserNamespace>,
}

impl Namespaces {
    fn open(process: &Process) -> io::Result<Self> {
        let mut namespaces = Self { new: 0, joined: Vec::new(), pid_namespace: None, users: None };
        for namespace in &process.namespaces {
            let flag = flag(namespace.kind);
            match (namespace.kind, &namespace.path) {
                // The user namespace is created below. The child creates the cgroup namespace after joining its
                // cgroups.
                (Kind::User | Kind::Cgroup, None) => {}
                // Applies to the children of this process.
                (Kind::Time, None) => {
                    sys::unshare(flag)?;
                    if !process.clocks.is_empty() {
                        fs::write("/proc/self/timens_offsets", &process.clocks)?;
                    }
                }
                (_, None) => namespaces.new |= flag,
                (Kind::User, Some(path)) => namespaces.users = Some(UserNamespace::open(path)?),
                (Kind::Pid, Some(path)) => namespaces.pid_namespace = Some(File::open(path)?.into()),
                (_, Some(path)) => namespaces.joined.push((File::open(path)?.into(), flag)),
            }
        }
        if process.has_new(Kind::User) {
            // These namespaces must be owned by the new user namespace.
            let others = namespaces.new & (libc::CLONE_NEWNET | libc::CLONE_NEWIPC | libc::CLONE_NEWUTS);
            let (users, created) = UserNamespace::create(process.ids.clone(), others)?;
            namespaces.users = Some(users);
            namespaces.joined.extend(created);
            namespaces.new &= !others;
        }
        namespaces.joined.sort_by_key(|(_, flag)| *flag == libc::CLONE_NEWNS);
        Ok(namespaces)
    }

    fn fork(&self, groups: &mut Cgroups) -> io::Result<Option<i32>> {
        match &self.pid_namespace {
            Some(namespace) => fork_into(groups, self.new, namespace.as_fd()),
            None => groups.fork(self.new),
        }
    }
}

fn flag(kind: Kind) -> libc::c_int {
    match kind {
        Kind::Pid => libc::CLONE_NEWPID,
        Kind::Network => libc::CLONE_NEWNET,
        Kind::Mount => libc::CLONE_NEWNS,
        Kind::Ipc => libc::CLONE_NEWIPC,
        Kind::Uts => libc::CLONE_NEWUTS,
        Kind::User => libc::CLONE_NEWUSER,
        Kind::Cgroup => libc::CLONE_NEWCGROUP,
        Kind::Time => libc::CLONE_NEWTIME,
    }
}

/// State of the forked child before exec.
struct ChildProcess<'a> {
    process: &'a Process,
    namespaces: &'a Namespaces,
    groups: Cgroups,
    console: Option<UnixStream>,
    listener: Option<UnixListener>,
    /// Becomes readable once the host-side hooks have run.
    resume: OwnedFd,
}

impl ChildProcess<'_> {
    /// Sets up the process and execs the command. Returns only on failure.
    fn exec(self, dir: &Path, report: &mut File) -> StartFailure {
        let _ = sys::set_non_dumpable();
        let container = &self.process.container;
        let filter = match self.prepare(dir, report) {
            Ok(filter) => filter,
            Err(message) => return ("CreateContainerError".to_owned(), message),
        };
        let Self { process, namespaces, listener, .. } = self;
        let wait = |report: &mut File| match &listener {
            Some(listener) => wait_for_start(process, listener, report),
            None => Ok(()),
        };
        let program = Program {
            container,
            users: namespaces.users.as_ref(),
            filter,
            args: &container.args,
            tty: container.tty,
            is_init: process.root.is_some(),
            gate: Some(&wait),
        };
        program.run(report)
    }

    /// Enters the container, setting it up first if this is the init process.
    fn prepare(&self, dir: &Path, report: &mut File) -> Result<Option<Filter>> {
        let Process { container, root, .. } = self.process;
        let users = self.namespaces.users.as_ref();
        self.groups.enter()?;
        rustix::process::setsid().map_err(|error| context("cannot start a session")(error.into()))?;
        if !self.process.keeps_keys {
            sys::join_new_keyring();
        }
        // Do this while the host's /proc is still mounted.
        let _ = fs::write("/proc/self/oom_score_adj", container.oom_score_adj.to_string());
        let filter = Filter::for_container(container)?;
        match root {
            None => {
                app_armor::apply_on_exec(container.app_armor.as_deref())?;
                self.join()?;
            }
            Some(root) => {
                self.join()?;
                self.configure_namespaces()?;
                // Mount cgroupfs in a new cgroup namespace, so that the container sees only its own cgroups even if it
                // then uses the host's namespace.
                let original =
                    File::open("/proc/self/ns/cgroup").map_err(context("cannot find the cgroup namespace"))?;
                sys::unshare(libc::CLONE_NEWCGROUP).map_err(context("cannot create a cgroup namespace"))?;
                let scratch = dir.join("scratch");
                fs::create_dir_all(&scratch).map_err(context("cannot create a mount point"))?;
                root::mount_bundle(root, &scratch, users)?;
                if !self.process.has_new(Kind::Cgroup) {
                    sys::setns(original.as_fd(), libc::CLONE_NEWCGROUP)
                        .map_err(context("cannot rejoin the original cgroup namespace"))?;
                }
                self.run_create_hooks(report)?;
                app_armor::apply_on_exec(container.app_armor.as_deref())?;
                root::enter_bundle(root, container, users)?;
            }
        }
        if let Some(console) = &self.console {
            stdio::open_terminal(console, self.process.window, root.is_some())
                .map_err(context("cannot create a terminal"))?;
        }
        Ok(filter)
    }

    fn join(&self) -> Result<()> {
        let mut joined = self.namespaces.joined.iter();
        joined
            .try_for_each(|(namespace, kind)| sys::setns(namespace.as_fd(), *kind))
            .map_err(context("cannot join a namespace"))
    }

    fn configure_namespaces(&self) -> Result<()> {
        let Process { hostname, domain_name, sysctls, .. } = self.process;
        if self.process.has_new(Kind::Network) {
            sys::loopback_up().map_err(context("cannot set the loopback interface up"))?;
        }
        if let Some(name) = hostname {
            sys::set_hostname(name).map_err(context("cannot set the host name"))?;
        }
        if let Some(name) = domain_name {
            rustix::system::setdomainname(name.as_bytes())
                .map_err(|error| context("cannot set the domain name")(error.into()))?;
        }
        sysctls::set(sysctls, self.namespaces.users.as_ref())
    }

    /// Waits for the parent to run the host-side hooks, then runs the `createContainer` hooks.
    fn run_create_hooks(&self, report: &mut File) -> Result<()> {
        writeln!(report, "{PREPARED}").map_err(context("cannot report to the parent process"))?;
        let received = rustix::io::read(&self.resume, &mut [0_u8; 1]);
        if received != Ok(1) {
            return Err("a hook failed".to_owned());
        }
        self.process.state.with_status(Status::Creating, current_pid()).run_hooks(&self.process.hooks.create_container)
    }
}

/// Waits for a `start` connection and redirects later errors to it. The connection closes on exec.
fn wait_for_start(process: &Process, listener: &UnixListener, report: &mut File) -> Result<()> {
    writeln!(report, "{READY}").map_err(context("cannot report to the parent process"))?;
    let (caller, _) = listener.accept().map_err(context("cannot wait to be started"))?;
    *report = File::from(OwnedFd::from(caller));
    process.state.with_status(Status::Created, current_pid()).run_hooks(&process.hooks.start_container)
}

fn current_pid() -> i32 {
    i32::try_from(std::process::id()).unwrap_or(0)
}
