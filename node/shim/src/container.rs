//! Starts a container's init process.

use std::fs::File;
use std::io::Write;
use std::os::fd::AsFd;
use std::os::unix::net::UnixStream;
use std::path::Path;

use corten_shim::{CapabilitySets, Container, Identity};
use rustix::fs::Mode;

use crate::cgroup::Cgroups;
use crate::lifecycle::Lifecycle;
use crate::pid_namespace::fork_into_namespace_of;
use crate::report::{StartFailure, wait_for_exec};
use crate::seccomp::Filter;
use crate::security::ResolvedUser;
use crate::stdio::{ChildStreams, Streams, streams};
use crate::user_namespace::UserNamespace;
use crate::{app_armor, exec_hint, init, root, security, sys};

/// A started init process.
pub(crate) struct Started {
    pub(crate) pid: i32,
    pub(crate) user: Option<Identity>,
    /// The shim's ends of the container's streams.
    pub(crate) streams: Streams,
    pub(crate) hooks: Option<Lifecycle>,
}

/// Starts the container, in the PID namespace of `target_pid` if given.
pub(crate) fn start(
    container: &Container,
    pod_dir: &Path,
    users: Option<&UserNamespace>,
    target_pid: Option<i32>,
) -> Result<Started, StartFailure> {
    let create = |what: &str, error: std::io::Error| ("CreateContainerError".to_owned(), format!("{what}: {error}"));
    let (streams, ends) =
        streams(container.tty, container.stdin).map_err(|error| create("cannot create stdio streams", error))?;
    let (report, report_end) = sys::pipe().map_err(|error| create("cannot create a pipe", error))?;
    let hooks = Lifecycle::new(container, pod_dir).map_err(|error| create("cannot prepare the hooks", error))?;
    let sockets = hooks.as_ref().map(|_| UnixStream::pair()).transpose();
    let (to_child, to_shim) = sockets.map_err(|error| create("cannot create a socket pair", error))?.unzip();
    let mut groups = Cgroups::new(&container.cgroups);
    let forked = match target_pid {
        Some(pid) => fork_into_namespace_of(&mut groups, libc::CLONE_NEWNS, pid),
        None if container.host_pid => groups.fork(libc::CLONE_NEWNS),
        None => groups.fork(libc::CLONE_NEWNS | libc::CLONE_NEWPID),
    };
    match forked.map_err(|error| create("cannot create the container's namespaces", error))? {
        None => {
            drop((report, streams, to_child));
            let mut report = File::from(report_end);
            let (reason, message) = child(container, users, &ends, &groups, hooks.as_ref().zip(to_shim), &mut report);
            let _ = write!(report, "{reason}\n{message}");
            sys::exit_now(127)
        }
        Some(pid) => {
            drop((ends, report_end, to_shim));
            if let Some((hooks, to_child)) = hooks.as_ref().zip(to_child) {
                hooks.create_runtime(pid, to_child);
            }
            match wait_for_exec(report, pid) {
                Ok(user) => {
                    if let Some(hooks) = &hooks {
                        hooks.poststart(pid);
                    }
                    Ok(Started { pid, user, streams: streams.finish(), hooks })
                }
                Err(failure) => {
                    if let Some(hooks) = hooks {
                        hooks.poststop();
                    }
                    Err(failure)
                }
            }
        }
    }
}

/// Sets up the forked child and execs the command. Returns only on failure.
fn child(
    container: &Container,
    users: Option<&UserNamespace>,
    ends: &ChildStreams,
    groups: &Cgroups,
    hooks: Option<(&Lifecycle, UnixStream)>,
    report: &mut File,
) -> StartFailure {
    let _ = sys::set_non_dumpable();
    let prepared = (|| -> Result<_, String> {
        let context = |what: &'static str| move |error: std::io::Error| format!("{what}: {error}");
        // Join the cgroups first, so that all later resource use is accounted and limited.
        groups.enter()?;
        rustix::process::setsid().map_err(|error| context("cannot start a session")(error.into()))?;
        let node_namespace = container.options.host_cgroup_namespace.then(|| File::open("/proc/self/ns/cgroup"));
        let node_namespace = node_namespace.transpose().map_err(context("cannot open the node's cgroup namespace"))?;
        // As with runc, the v1 mounts show the container's own cgroups even in the node's namespace. A mount gets its
        // root from the namespace in which it is made, so the container returns to the node's namespace afterwards.
        if node_namespace.is_none() || groups.has_v1() {
            sys::unshare(libc::CLONE_NEWCGROUP).map_err(context("cannot create a cgroup namespace"))?;
        }
        let _ = std::fs::write("/proc/self/oom_score_adj", container.oom_score_adj.to_string());
        let filter = Filter::for_container(container)?;
        let confine = || app_armor::apply_on_exec(container.app_armor.as_deref());
        match &hooks {
            // The profile would also confine the hooks, so it is set after them.
            Some((hooks, shim)) => {
                root::enter(container, users, Some(&|| hooks.create_container(shim).and_then(|()| confine())))?;
            }
            None => confine().and_then(|()| root::enter(container, users, None))?,
        }
        if let Some(namespace) = node_namespace {
            let joined = sys::setns(namespace.as_fd(), libc::CLONE_NEWCGROUP);
            joined.map_err(context("cannot join the node's cgroup namespace"))?;
        }
        // A console that a volume provides is the host's, and a mount on it could propagate there.
        let is_console = !container.mounts.iter().any(|mount| Path::new("/dev/console").starts_with(&mount.target));
        ends.install(is_console, container.options.window).map_err(context("cannot set up stdio"))?;
        Ok(filter)
    })();
    match prepared {
        Err(message) => ("CreateContainerError".to_owned(), message),
        Ok(filter) => {
            let (args, tty) = (&container.args[..], container.tty);
            let hooks = hooks.map(|(hooks, _)| hooks);
            let gate = |_: &mut File| hooks.map_or(Ok(()), Lifecycle::start_container);
            Program { container, users, filter, args, tty, is_init: true, gate: Some(&gate) }.run(report)
        }
    }
}

/// Callback that blocks just before exec. It receives the report file and may replace it; an error aborts the start.
pub(crate) type StartGate<'a> = &'a dyn Fn(&mut File) -> Result<(), String>;

/// The command that a container process is about to exec, with its security settings.
pub(crate) struct Program<'a> {
    pub(crate) container: &'a Container,
    pub(crate) users: Option<&'a UserNamespace>,
    pub(crate) filter: Option<Filter>,
    pub(crate) args: &'a [String],
    pub(crate) tty: bool,
    /// Whether this is the container's init process.
    pub(crate) is_init: bool,
    /// Called when setup is complete. Later errors go to the report file that the gate leaves in place.
    pub(crate) gate: Option<StartGate<'a>>,
}

impl Program<'_> {
    /// Drops privileges and execs the command, after writing the resolved identity to `report`. Returns only on
    /// failure.
    pub(crate) fn run(&self, report: &mut File) -> StartFailure {
        let failed = |message: String| ("StartError".to_owned(), message);
        let ids = match security::resolve(&self.container.user) {
            Ok(ids) => ids,
            // Other runtimes resolve the user before creating the container, so this is a create error, not an exit.
            Err(message) => return ("CreateContainerError".to_owned(), message),
        };
        match self.prepare(&ids, report) {
            Err(message) => failed(message),
            Ok((program, env)) => {
                if self.is_init
                    && self.container.options.init
                    && let Err(error) = init::fork_under_init(self.tty)
                {
                    return failed(format!("cannot start the init process: {error}"));
                }
                let error = sys::exec(&program, self.args, &env);
                failed(self.with_hint(format!("exec {program:?}: {}", go_error_text(&error)), &program, &env))
            }
        }
    }

    fn with_hint(&self, message: String, program: &str, env: &[String]) -> String {
        let mounts: Vec<&Path> = self.container.mounts.iter().map(|mount| mount.target.as_path()).collect();
        exec_hint::append(message, program, search_path(env), &mounts)
    }

    /// Sets up the process and returns the executable's path and environment.
    fn prepare(&self, ids: &ResolvedUser, report: &mut File) -> Result<(String, Vec<String>), String> {
        let context = |what: &'static str| move |error: std::io::Error| format!("{what}: {error}");
        let container = self.container;
        let identity = Identity { uid: ids.uid, gid: ids.gid, groups: ids.groups.clone() };
        let _ = writeln!(report, "{}", serde_json::to_string(&identity).unwrap_or_default());
        for limit in container.limits.iter().chain(&container.options.rlimits) {
            sys::set_limit(limit).map_err(|error| {
                let name = corten_shim::LIMIT_NAMES.get(limit.resource as usize).unwrap_or(&"a resource limit");
                let (soft, hard) = (limit.soft.cast_signed(), limit.hard.cast_signed());
                format!("cannot set {name} to {soft}:{hard}: {error}; lower it, or raise the limit of this machine")
            })?;
        }
        sys::chown_stdio(self.users.map_or(ids.uid, |users| users.host_id(ids.uid)));
        if let Some(users) = self.users {
            users.enter().map_err(context("cannot enter the pod's user namespace"))?;
            if self.is_init {
                // Lets root in the user namespace create mounts. Existing mounts stay locked.
                sys::unshare(libc::CLONE_NEWNS)
                    .map_err(context("cannot create a mount namespace in the pod's user namespace"))?;
            }
        }
        let cwd = if container.cwd.as_os_str().is_empty() { Path::new("/") } else { &container.cwd };
        std::fs::create_dir_all(cwd)
            .and_then(|()| std::env::set_current_dir(cwd))
            // Reject a directory outside the container, reached through a descriptor (CVE-2024-21626).
            .and_then(|()| std::env::current_dir())
            .map_err(|error| format!("cannot enter the working directory {}: {error}", cwd.display()))?;
        if container.no_new_privileges {
            security::no_new_privileges().map_err(context("cannot set no_new_privs"))?;
        }
        sys::close_on_exec(container.descriptors).map_err(context("cannot close descriptors"))?;
        security::set_bounding_set(&container.capabilities).map_err(context("cannot drop capabilities"))?;
        // A user other than root loses these at exec, except those that the program has as file capabilities. With
        // no_new_privs, the kernel grants file capabilities only if the process already has them.
        let mut sets = container.capability_sets.clone().unwrap_or_else(|| CapabilitySets {
            effective: container.capabilities.clone(),
            permitted: container.capabilities.clone(),
            ..CapabilitySets::default()
        });
        if self.filter.is_some() && !container.no_new_privileges && !sets.effective.contains(&security::SYS_ADMIN) {
            // Installing a filter without no_new_privs needs this capability. It is not in the bounding set, so exec
            // drops it.
            sets.effective.push(security::SYS_ADMIN);
            sets.permitted.push(security::SYS_ADMIN);
        }
        security::keep_capabilities().map_err(context("cannot keep capabilities"))?;
        security::switch_user(ids).map_err(context("cannot switch user"))?;
        security::apply_capability_sets(&sets).map_err(context("cannot limit capabilities"))?;
        let env = environment(container, &ids.home, self.tty);
        let name = self.args.first().ok_or("no command specified")?;
        let program = look_path(name, &env).map_err(|message| self.with_hint(message, name, &env))?;
        if let Some(umask) = container.umask {
            rustix::process::umask(Mode::from_raw_mode(umask));
        }
        if let Some(gate) = self.gate {
            gate(report)?;
        }
        sys::reset_signals();
        // Install the filter last, so that it cannot block the setup calls.
        if let Some(filter) = &self.filter {
            filter.apply().map_err(context("cannot set the seccomp profile"))?;
        }
        Ok((program, env))
    }
}

const DEFAULT_PATH: &str = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";

/// Returns the container's environment with defaults added for standard variables.
fn environment(container: &Container, home: &str, tty: bool) -> Vec<String> {
    let mut env = container.env.clone();
    let mut set_default = |name: &str, value: &str| {
        if !env.iter().any(|entry| entry.strip_prefix(name).is_some_and(|rest| rest.starts_with('='))) {
            env.push(format!("{name}={value}"));
        }
    };
    set_default("HOME", home);
    if !container.bare_env && !container.options.exact_environment {
        set_default("PATH", DEFAULT_PATH);
        set_default("HOSTNAME", &rustix::system::uname().nodename().to_string_lossy());
        if tty {
            set_default("TERM", "xterm");
        }
    }
    env
}

/// Resolves a command name to an executable path. The errors match those of other runtimes.
fn look_path(name: &str, env: &[String]) -> Result<String, String> {
    let is_program = |path: &Path| {
        use std::os::unix::fs::PermissionsExt;
        std::fs::metadata(path).is_ok_and(|meta| meta.is_file() && meta.permissions().mode() & 0o111 != 0)
    };
    if name.contains('/') {
        return match std::fs::metadata(name) {
            Err(error) => Err(format!("exec: {name:?}: stat {name}: {}", go_error_text(&error))),
            Ok(_) if !is_program(Path::new(name)) => Err(format!("exec: {name:?}: permission denied")),
            Ok(_) => Ok(name.to_owned()),
        };
    }
    let found = search_path(env).split(':').map(|dir| Path::new(dir).join(name)).find(|path| is_program(path));
    let missing = || format!("exec: {name:?}: executable file not found in $PATH");
    found.map(|path| path.display().to_string()).ok_or_else(missing)
}

fn search_path(env: &[String]) -> &str {
    env.iter().rev().find_map(|entry| entry.strip_prefix("PATH=")).unwrap_or(DEFAULT_PATH)
}

fn go_error_text(error: &std::io::Error) -> String {
    match error.kind() {
        std::io::ErrorKind::NotFound => "no such file or directory".to_owned(),
        std::io::ErrorKind::PermissionDenied => "permission denied".to_owned(),
        _ if error.raw_os_error() == Some(libc::ENOEXEC) => "exec format error".to_owned(),
        _ => error.to_string(),
    }
}
