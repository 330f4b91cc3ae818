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

use corten_shim::bundle::{ANSWER, Answer, Kind, Process, START, Status, TOLD};
use rustix::process::{Pid, WaitOptions, waitpid};

use crate::cgroup::Groups;
use crate::container::{Program, Refusal};
use crate::pid_space::fork_into;
use crate::seccomp::Filter;
use crate::users::Users;
use crate::{app_armor, root, stdio, sys, sysctls};

const PREPARED: &str = "prepared";
const READY: &str = "ready";

type Result<T, E = String> = std::result::Result<T, E>;

fn said(what: impl std::fmt::Display) -> impl FnOnce(io::Error) -> String {
    move |error| format!("{what}: {error}")
}

/// Creates the process specified in the directory given as the first argument. Returns the exit code.
pub(crate) fn main() -> i32 {
    let Some(dir) = std::env::args_os().nth(1).map(PathBuf::from) else { return 2 };
    let answer = match make(&dir) {
        Ok(pid) => Answer::Made(pid),
        Err(why) => Answer::Failed(why),
    };
    let written =
        serde_json::to_vec(&answer).map_err(io::Error::from).and_then(|text| fs::write(dir.join(ANSWER), text));
    i32::from(written.is_err())
}

fn make(dir: &Path) -> Result<i32> {
    let told = fs::read(dir.join(TOLD)).map_err(said("cannot read the process specification"))?;
    let process: Process =
        serde_json::from_slice(&told).map_err(|error| format!("cannot parse the process specification: {error}"))?;
    let handed = process.container.descriptors;
    if let Some(missing) = (3..3 + handed).find(|number| !sys::is_open(*number)) {
        return Err(format!("cannot preserve descriptor {missing}: it is not open"));
    }
    sys::close_inherited(handed);
    let console = process.console.as_ref().map(|path| {
        UnixStream::connect(path).map_err(said(format!("cannot connect to the console socket {}", path.display())))
    });
    let console = console.transpose()?;
    let listener = process.root.as_ref().map(|_| listen(dir)).transpose()?;
    let namespaces = Namespaces::open(&process).map_err(said("cannot create the container's namespaces"))?;
    let (report, report_end) = sys::pipe().map_err(said("cannot create a pipe"))?;
    let (orders_end, orders) = sys::pipe().map_err(said("cannot create a pipe"))?;
    let mut groups = Groups::of(&process.container.cgroups);
    match namespaces.fork(&mut groups).map_err(said("cannot create the container's namespaces"))? {
        None => {
            drop((report, orders));
            let mut report = File::from(report_end);
            let new = New { process: &process, namespaces: &namespaces, groups, console, listener, orders: orders_end };
            let (reason, message) = new.become_program(dir, &mut report);
            let _ = write!(report, "{reason}\n{message}");
            sys::exit_now(127)
        }
        Some(pid) => {
            drop((report_end, orders_end));
            follow(&process, pid, report, orders).map(|()| pid).inspect_err(|_| {
                let _ = sys::kill(pid, libc::SIGKILL);
                // Reap the child here, so that the subreaper does not see its exit.
                let _ = waitpid(Pid::from_raw(pid), WaitOptions::empty());
            })
        }
    }
}

/// Binds the socket on which the container waits for `start`.
fn listen(dir: &Path) -> Result<UnixListener> {
    let listener = corten_shim::SocketPath::new(dir, START).and_then(UnixListener::bind);
    listener.map_err(said(format!("cannot listen in {}", dir.display())))
}

/// Reads the child's reports until it is ready, and runs the host-side hooks when it is prepared.
fn follow(process: &Process, pid: i32, report: OwnedFd, orders: OwnedFd) -> Result<()> {
    let (mut report, mut orders) = (BufReader::new(File::from(report)), File::from(orders));
    loop {
        let mut line = String::new();
        let count = report.read_line(&mut line).map_err(said("cannot read from the new process"))?;
        match line.trim_end() {
            // An exec process closes the pipe when it execs.
            "" if count == 0 && process.root.is_none() => return Ok(()),
            "" if count == 0 => return Err("the container's process died before it was ready".to_owned()),
            PREPARED => {
                let state = process.state.at(Status::Creating, pid);
                state.tell(&process.hooks.prestart)?;
                state.tell(&process.hooks.create_runtime)?;
                orders.write_all(b"\n").map_err(said("the container's process died"))?;
            }
            READY => return Ok(()),
            // The resolved identity.
            line if line.starts_with('{') => {}
            _ => {
                let mut message = String::new();
                report.read_to_string(&mut message).map_err(said("cannot read from the new process"))?;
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
    processes: Option<OwnedFd>,
    users: Option<Users>,
}

impl Namespaces {
    fn open(process: &Process) -> io::Result<Self> {
        let mut own = Self { new: 0, joined: Vec::new(), processes: None, users: None };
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
                (_, None) => own.new |= flag,
                (Kind::User, Some(path)) => own.users = Some(Users::open(path)?),
                (Kind::Pid, Some(path)) => own.processes = Some(File::open(path)?.into()),
                (_, Some(path)) => own.joined.push((File::open(path)?.into(), flag)),
            }
        }
        if process.has_new(Kind::User) {
            // These namespaces must be owned by the new user namespace.
            let others = own.new & (libc::CLONE_NEWNET | libc::CLONE_NEWIPC | libc::CLONE_NEWUTS);
            let (users, made) = Users::make(process.ids.clone(), others)?;
            own.users = Some(users);
            own.joined.extend(made);
            own.new &= !others;
        }
        own.joined.sort_by_key(|(_, flag)| *flag == libc::CLONE_NEWNS);
        Ok(own)
    }

    fn fork(&self, groups: &mut Groups) -> io::Result<Option<i32>> {
        match &self.processes {
            Some(theirs) => fork_into(groups, self.new, theirs.as_fd()),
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
struct New<'a> {
    process: &'a Process,
    namespaces: &'a Namespaces,
    groups: Groups,
    console: Option<UnixStream>,
    listener: Option<UnixListener>,
    /// Becomes readable once the host-side hooks have run.
    orders: OwnedFd,
}

impl New<'_> {
    /// Sets up the process and execs the command. Returns only on failure.
    fn become_program(self, dir: &Path, report: &mut File) -> Refusal {
        let _ = sys::hide();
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
            is_first: process.root.is_some(),
            gate: Some(&wait),
        };
        program.run(report)
    }

    /// Enters the container, setting it up first if this is the init process.
    fn prepare(&self, dir: &Path, report: &mut File) -> Result<Option<Filter>> {
        let Process { container, root, .. } = self.process;
        let users = self.namespaces.users.as_ref();
        self.groups.enter()?;
        rustix::process::setsid().map_err(|error| said("cannot start a session")(error.into()))?;
        if !self.process.keeps_keys {
            sys::forget_keys();
        }
        // Do this while the host's /proc is still mounted.
        let _ = fs::write("/proc/self/oom_score_adj", container.oom_score_adj.to_string());
        let filter = Filter::of(container)?;
        match root {
            None => {
                app_armor::confine(container.app_armor.as_deref())?;
                self.join()?;
            }
            Some(root) => {
                self.join()?;
                self.name_and_set()?;
                // Mount cgroupfs in a new cgroup namespace, so that the container sees only its own cgroups even if it
                // then uses the host's namespace.
                let home = File::open("/proc/self/ns/cgroup").map_err(said("cannot find the cgroup namespace"))?;
                sys::unshare(libc::CLONE_NEWCGROUP).map_err(said("cannot create a cgroup namespace"))?;
                let scratch = dir.join("scratch");
                fs::create_dir_all(&scratch).map_err(said("cannot create a mount point"))?;
                root::mount_bundle(root, &scratch, users)?;
                if !self.process.has_new(Kind::Cgroup) {
                    sys::setns(home.as_fd(), libc::CLONE_NEWCGROUP).map_err(said("cannot rejoin the original cgroup namespace"))?;
                }
                self.let_hooks_run(report)?;
                app_armor::confine(container.app_armor.as_deref())?;
                root::enter_bundle(root, container, users)?;
            }
        }
        if let Some(console) = &self.console {
            stdio::open_terminal(console, self.process.window, root.is_some())
                .map_err(said("cannot create a terminal"))?;
        }
        Ok(filter)
    }

    fn join(&self) -> Result<()> {
        let mut joined = self.namespaces.joined.iter();
        joined.try_for_each(|(own, kind)| sys::setns(own.as_fd(), *kind)).map_err(said("cannot join a namespace"))
    }

    fn name_and_set(&self) -> Result<()> {
        let Process { hostname, domain_name, sysctls, .. } = self.process;
        if self.process.has_new(Kind::Network) {
            sys::loopback_up().map_err(said("cannot set the loopback interface up"))?;
        }
        if let Some(name) = hostname {
            sys::set_hostname(name).map_err(said("cannot set the host name"))?;
        }
        if let Some(name) = domain_name {
            rustix::system::setdomainname(name.as_bytes())
                .map_err(|error| said("cannot set the domain name")(error.into()))?;
        }
        sysctls::set(sysctls, self.namespaces.users.as_ref())
    }

    /// Waits for the parent to run the host-side hooks, then runs the `createContainer` hooks.
    fn let_hooks_run(&self, report: &mut File) -> Result<()> {
        writeln!(report, "{PREPARED}").map_err(said("cannot report to the parent process"))?;
        let told = rustix::io::read(&self.orders, &mut [0_u8; 1]);
        if told != Ok(1) {
            return Err("a hook failed".to_owned());
        }
        self.process.state.at(Status::Creating, own_pid()).tell(&self.process.hooks.create_container)
    }
}

/// Waits for a `start` connection and redirects later errors to it. The connection closes on exec.
fn wait_for_start(process: &Process, listener: &UnixListener, report: &mut File) -> Result<()> {
    writeln!(report, "{READY}").map_err(said("cannot report to the parent process"))?;
    let (caller, _) = listener.accept().map_err(said("cannot wait to be started"))?;
    *report = File::from(OwnedFd::from(caller));
    process.state.at(Status::Created, own_pid()).tell(&process.hooks.start_container)
}

fn own_pid() -> i32 {
    i32::try_from(std::process::id()).unwrap_or(0)
}
