//! Runs an exec process in a running container.

use std::fs::File;
use std::io::Write;
use std::os::fd::AsFd;

use corten_shim::{Container, ExecOptions};

use crate::cgroup::Cgroups;
use crate::container::Program;
use crate::pid_namespace::fork_into_namespace_of;
use crate::report::{StartFailure, wait_for_exec};
use crate::seccomp::Filter;
use crate::stdio::{Streams, streams};
use crate::user_namespace::UserNamespace;
use crate::{app_armor, sys};

/// Starts a command in the namespaces of the container whose init process is `pid`.
pub(crate) fn start(
    container: &Container,
    users: Option<&UserNamespace>,
    pid: i32,
    args: &[String],
    tty: bool,
    stdin: bool,
    options: ExecOptions,
) -> Result<(i32, Streams), StartFailure> {
    let ExecOptions { env, cwd, user, capabilities, window } = options;
    let container = &Container {
        env: env.unwrap_or_else(|| container.env.clone()),
        cwd: cwd.clone().unwrap_or_else(|| container.cwd.clone()),
        user: user.unwrap_or_else(|| container.user.clone()),
        capabilities: capabilities.unwrap_or_else(|| container.capabilities.clone()),
        ..container.clone()
    };
    let failed = |what: &str, error: std::io::Error| ("StartError".to_owned(), format!("{what}: {error}"));
    let (shim_streams, ends) = streams(tty, stdin).map_err(|error| failed("cannot create stdio streams", error))?;
    let (report, report_end) = sys::pipe().map_err(|error| failed("cannot create a pipe", error))?;
    let open = |kind: &str| File::open(format!("/proc/{pid}/ns/{kind}"));
    let namespaces = (|| Ok((open("mnt")?, open("cgroup")?)))();
    let (mounts, cgroup) = namespaces.map_err(|error| failed("the container has exited", error))?;
    let mut groups = Cgroups::new(&container.cgroups);
    let forked = fork_into_namespace_of(&mut groups, 0, pid);
    match forked.map_err(|error| failed("cannot join the container", error))? {
        None => {
            drop((report, shim_streams));
            let mut report = File::from(report_end);
            let _ = sys::set_non_dumpable();
            let _ = std::fs::write("/proc/self/oom_score_adj", container.oom_score_adj.to_string());
            let inside = groups
                .enter()
                .and_then(|()| app_armor::apply_on_exec(container.app_armor.as_deref()))
                .map_err(std::io::Error::other)
                .and_then(|()| rustix::process::setsid().map(drop).map_err(std::io::Error::from))
                .and_then(|()| sys::setns(cgroup.as_fd(), libc::CLONE_NEWCGROUP))
                .and_then(|()| sys::setns(mounts.as_fd(), libc::CLONE_NEWNS))
                .and_then(|()| ends.install(false, window))
                .and_then(|()| cwd.as_deref().map_or(Ok(()), require_directory))
                .and_then(|()| Filter::for_container(container).map_err(std::io::Error::other));
            let (reason, message) = match inside {
                Err(error) => ("StartError".to_owned(), format!("cannot enter the container: {error}")),
                Ok(filter) => {
                    Program { container, users, filter, args, tty, is_init: false, gate: None }.run(&mut report)
                }
            };
            let _ = write!(report, "{reason}\n{message}");
            sys::exit_now(126)
        }
        Some(child) => {
            drop((ends, report_end));
            wait_for_exec(report, child).map(|_| (child, shim_streams.finish()))
        }
    }
}

fn require_directory(path: &std::path::Path) -> std::io::Result<()> {
    std::env::set_current_dir(path)
        .map_err(|error| std::io::Error::other(format!("chdir to cwd ({path:?}) failed: {error}")))
}
