//! Starts a container's init process.

use std::fs::File;
use std::io::Write;
use std::os::fd::OwnedFd;
use std::path::Path;

use corten_shim::{CapabilitySets, Container, Identity};
use rustix::fs::Mode;

use crate::cgroup::Groups;
use crate::pid_space::fork_beside;
use crate::seccomp::Filter;
use crate::security::Ids;
use crate::stdio::{Ends, Streams, streams};
use crate::users::Users;
use crate::{app_armor, root, security, sys};

/// Reason and message of a failed start.
pub(crate) type Refusal = (String, String);

/// A started init process.
pub(crate) struct Started {
    pub(crate) pid: i32,
    pub(crate) user: Option<Identity>,
    /// The shim's ends of the container's streams.
    pub(crate) streams: Streams,
}

/// Starts the container, in the PID namespace of `target_pid` if given.
pub(crate) fn start(container: &Container, users: Option<&Users>, beside: Option<i32>) -> Result<Started, Refusal> {
    let create = |what: &str, error: std::io::Error| ("CreateContainerError".to_owned(), format!("{what}: {error}"));
    let (streams, ends) =
        streams(container.tty, container.stdin).map_err(|error| create("cannot create stdio streams", error))?;
    let (report, report_end) = sys::pipe().map_err(|error| create("cannot create a pipe", error))?;
    let mut groups = Groups::of(&container.cgroups);
    let forked = match beside {
        Some(pid) => fork_beside(&mut groups, libc::CLONE_NEWNS, pid),
        None if container.host_pid => groups.fork(libc::CLONE_NEWNS),
        None => groups.fork(libc::CLONE_NEWNS | libc::CLONE_NEWPID),
    };
    match forked.map_err(|error| create("cannot create the container's namespaces", error))? {
        None => {
            drop((report, streams));
            let mut report = File::from(report_end);
            let (reason, message) = child(container, users, &ends, &groups, &mut report);
            let _ = write!(report, "{reason}\n{message}");
            sys::exit_now(127)
        }
        Some(pid) => {
            drop((ends, report_end));
            report_of(report, pid).map(|user| Started { pid, user, streams: streams.finish() })
        }
    }
}

/// Time allowed for a new process to reach exec, in milliseconds.
const START_TIMEOUT: i64 = 60_000;

/// Waits for a new process to exec, and returns its identity or the error it reports. A process that hangs (for example
/// on an unresponsive file system) is killed after a timeout, because it blocks the whole pod.
pub(crate) fn report_of(report: OwnedFd, pid: i32) -> Result<Option<Identity>, Refusal> {
    let until = sys::now() / 1_000_000 + START_TIMEOUT;
    let mut text = Vec::new();
    let mut buffer = [0; 4096];
    loop {
        let left = (until - sys::now() / 1_000_000).max(0);
        let timeout = rustix::event::Timespec { tv_sec: left / 1000, tv_nsec: left % 1000 * 1_000_000 };
        let mut fds = [rustix::event::PollFd::new(&report, rustix::event::PollFlags::IN)];
        match rustix::event::poll(&mut fds, Some(&timeout)) {
            Err(rustix::io::Errno::INTR) => continue,
            Ok(1..) => {}
            Ok(0) | Err(_) => {
                let _ = sys::kill(pid, libc::SIGKILL);
                let message = format!("context deadline exceeded: not started within {} s", START_TIMEOUT / 1000);
                return Err(("StartError".to_owned(), message));
            }
        }
        match rustix::io::read(&report, &mut buffer) {
            Err(rustix::io::Errno::INTR) => {}
            Ok(0) | Err(_) => break,
            Ok(count) => text.extend_from_slice(&buffer[..count]),
        }
    }
    let text = String::from_utf8_lossy(&text);
    let (user, rest) = match text.split_once('\n') {
        Some((line, rest)) if line.starts_with('{') => (serde_json::from_str(line).ok(), rest),
        _ => (None, &*text),
    };
    match rest.split_once('\n') {
        Some((reason, message)) => Err((reason.to_owned(), message.to_owned())),
        None => Ok(user),
    }
}

/// Sets up the forked child and execs the command. Returns only on failure.
fn child(container: &Container, users: Option<&Users>, ends: &Ends, groups: &Groups, report: &mut File) -> Refusal {
    let _ = sys::hide();
    let prepared = (|| -> Result<_, String> {
        let said = |what: &'static str| move |error: std::io::Error| format!("{what}: {error}");
        // Join the cgroups first, so that all later resource use is accounted and limited.
        groups.enter()?;
        rustix::process::setsid().map_err(|error| said("cannot start a session")(error.into()))?;
        sys::unshare(libc::CLONE_NEWCGROUP).map_err(said("cannot create a cgroup namespace"))?;
        let _ = std::fs::write("/proc/self/oom_score_adj", container.oom_score_adj.to_string());
        let filter = Filter::of(container)?;
        app_armor::confine(container.app_armor.as_deref())?;
        root::enter(container, users)?;
        // A console that a volume provides is the host's, and a mount on it could propagate there.
        let is_console = !container.mounts.iter().any(|mount| Path::new("/dev/console").starts_with(&mount.target));
        ends.take(is_console).map_err(said("cannot set up stdio"))?;
        Ok(filter)
    })();
    match prepared {
        Err(message) => ("CreateContainerError".to_owned(), message),
        Ok(filter) => {
            let (args, tty) = (&container.args[..], container.tty);
            Program { container, users, filter, args, tty, is_first: true, gate: None }.run(report)
        }
    }
}

/// Callback that blocks just before exec. It receives the report file and may replace it; an error aborts the start.
pub(crate) type Gate<'a> = &'a dyn Fn(&mut File) -> Result<(), String>;

/// The command that a container process is about to exec, with its security settings.
pub(crate) struct Program<'a> {
    pub(crate) container: &'a Container,
    pub(crate) users: Option<&'a Users>,
    pub(crate) filter: Option<Filter>,
    pub(crate) args: &'a [String],
    pub(crate) tty: bool,
    /// Whether this is the container's init process.
    pub(crate) is_first: bool,
    /// Called when setup is complete. Later errors go to the report file that the gate leaves in place.
    pub(crate) gate: Option<Gate<'a>>,
}

impl Program<'_> {
    /// Drops privileges and execs the command, after writing the resolved identity to `report`. Returns only on
    /// failure.
    pub(crate) fn run(&self, report: &mut File) -> Refusal {
        let failed = |message: String| ("StartError".to_owned(), message);
        let ids = match security::resolve(&self.container.user) {
            Ok(ids) => ids,
            // Other runtimes resolve the user before creating the container, so this is a create error, not an exit.
            Err(message) => return ("CreateContainerError".to_owned(), message),
        };
        match self.prepare(&ids, report) {
            Err(message) => failed(message),
            Ok((program, env)) => {
                let error = sys::exec(&program, self.args, &env);
                failed(format!("exec {program:?}: {}", plain(&error)))
            }
        }
    }

    /// Sets up the process and returns the executable's path and environment.
    fn prepare(&self, ids: &Ids, report: &mut File) -> Result<(String, Vec<String>), String> {
        let said = |what: &'static str| move |error: std::io::Error| format!("{what}: {error}");
        let container = self.container;
        let identity = Identity { uid: ids.uid, gid: ids.gid, groups: ids.groups.clone() };
        let _ = writeln!(report, "{}", serde_json::to_string(&identity).unwrap_or_default());
        container.limits.iter().try_for_each(sys::set_limit).map_err(said("cannot set resource limits"))?;
        sys::give_streams(self.users.map_or(ids.uid, |users| users.on_machine(ids.uid)));
        if let Some(users) = self.users {
            users.enter().map_err(said("cannot enter the pod's user namespace"))?;
            if self.is_first {
                // Lets root in the user namespace create mounts. Existing mounts stay locked.
                sys::unshare(libc::CLONE_NEWNS).map_err(said("cannot create a mount namespace in the pod's user namespace"))?;
            }
        }
        let cwd = if container.cwd.as_os_str().is_empty() { Path::new("/") } else { &container.cwd };
        std::fs::create_dir_all(cwd)
            .and_then(|()| std::env::set_current_dir(cwd))
            // Reject a directory outside the container, reached through a descriptor (CVE-2024-21626).
            .and_then(|()| std::env::current_dir())
            .map_err(|error| format!("cannot enter the working directory {}: {error}", cwd.display()))?;
        if container.no_new_privileges {
            security::no_new_privileges().map_err(said("cannot set no_new_privs"))?;
        }
        sys::close_on_exec(container.descriptors).map_err(said("cannot close descriptors"))?;
        security::bound(&container.capabilities).map_err(said("cannot drop capabilities"))?;
        let mut sets = container.capability_sets.clone().unwrap_or_else(|| {
            let kept = if ids.uid == 0 { container.capabilities.clone() } else { Vec::new() };
            CapabilitySets { effective: kept.clone(), permitted: kept, ..CapabilitySets::default() }
        });
        if self.filter.is_some() && !container.no_new_privileges && !sets.effective.contains(&security::SYS_ADMIN) {
            // Installing a filter without no_new_privs needs this capability. It is not in the bounding set, so exec
            // drops it.
            sets.effective.push(security::SYS_ADMIN);
            sets.permitted.push(security::SYS_ADMIN);
        }
        security::keep_capabilities().map_err(said("cannot keep capabilities"))?;
        security::switch(ids).map_err(said("cannot switch user"))?;
        security::limit(&sets).map_err(said("cannot limit capabilities"))?;
        let env = environment(container, &ids.home, self.tty);
        let name = self.args.first().ok_or("no command specified")?;
        let program = find(name, &env)?;
        if let Some(umask) = container.umask {
            rustix::process::umask(Mode::from_raw_mode(umask));
        }
        if let Some(gate) = self.gate {
            gate(report)?;
        }
        sys::reset_signals();
        // Install the filter last, so that it cannot block the setup calls.
        if let Some(filter) = &self.filter {
            filter.apply().map_err(said("cannot set the seccomp profile"))?;
        }
        Ok((program, env))
    }
}

const USUAL_PATH: &str = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";

/// Returns the container's environment with defaults added for standard variables.
fn environment(container: &Container, home: &str, tty: bool) -> Vec<String> {
    let mut env = container.env.clone();
    let mut usual = |name: &str, value: &str| {
        if !env.iter().any(|entry| entry.strip_prefix(name).is_some_and(|rest| rest.starts_with('='))) {
            env.push(format!("{name}={value}"));
        }
    };
    usual("HOME", home);
    if !container.bare_env {
        usual("PATH", USUAL_PATH);
        usual("HOSTNAME", &rustix::system::uname().nodename().to_string_lossy());
        if tty {
            usual("TERM", "xterm");
        }
    }
    env
}

/// Resolves a command name to an executable path. The errors match those of other runtimes.
fn find(name: &str, env: &[String]) -> Result<String, String> {
    let is_program = |path: &Path| {
        use std::os::unix::fs::PermissionsExt;
        std::fs::metadata(path).is_ok_and(|meta| meta.is_file() && meta.permissions().mode() & 0o111 != 0)
    };
    if name.contains('/') {
        return match std::fs::metadata(name) {
            Err(error) => Err(format!("exec: {name:?}: stat {name}: {}", plain(&error))),
            Ok(_) if !is_program(Path::new(name)) => Err(format!("exec: {name:?}: permission denied")),
            Ok(_) => Ok(name.to_owned()),
        };
    }
    let path = env.iter().rev().find_map(|entry| entry.strip_prefix("PATH=")).unwrap_or(USUAL_PATH);
    let found = path.split(':').map(|folder| Path::new(folder).join(name)).find(|path| is_program(path));
    let missing = || format!("exec: {name:?}: executable file not found in $PATH");
    found.map(|path| path.display().to_string()).ok_or_else(missing)
}

fn plain(error: &std::io::Error) -> String {
    match error.kind() {
        std::io::ErrorKind::NotFound => "no such file or directory".to_owned(),
        std::io::ErrorKind::PermissionDenied => "permission denied".to_owned(),
        _ if error.raw_os_error() == Some(libc::ENOEXEC) => "exec format error".to_owned(),
        _ => error.to_string(),
    }
}
