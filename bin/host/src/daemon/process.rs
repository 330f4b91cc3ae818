//! Starting the cluster process from this executable.

use std::collections::BTreeMap;
use std::ffi::{CString, OsStr, OsString};
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use std::process::Command;

use corten_base::{Program, THIS_BINARY};
use corten_upgrade::Installation;

/// Searched after the inherited `PATH`, which lacks the sbin directories under cron and plain `su`.
const SYSTEM_PATH: &str = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";

// Hidden flags of `corten up` that corten passes to itself.
#[derive(Clone, Copy, clap::Args)]
pub(crate) struct Mode {
    /// Run as the detached process: log to a file and report on standard output
    #[arg(long, hide = true)]
    pub(crate) background: bool,
    /// Use exactly the options of the previous start
    #[arg(long, hide = true, value_enum, requires = "data_dir")]
    pub(crate) resume: Option<Resume>,
}

#[derive(Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub(crate) enum Resume {
    /// Keep serving after the node's address or the cluster's settings changed.
    Serve,
    /// Stop the pods gracefully and exit.
    StopPods,
    /// Serve until the node is healthy, report that, and exit. The previous release passes this to the next.
    Trial,
}

impl Mode {
    pub(crate) fn is_trial(self) -> bool {
        self.resume == Some(Resume::Trial)
    }

    /// Whether the process exits once it has done one thing.
    pub(crate) fn is_brief(self) -> bool {
        matches!(self.resume, Some(Resume::StopPods | Resume::Trial))
    }

    /// Whether the process continues an earlier one, whose session and log it has.
    pub(crate) fn is_restart(self) -> bool {
        matches!(self.resume, Some(Resume::Serve | Resume::Trial))
    }
}

/// Returns a command for the installed program, with the environment that the cluster process needs.
pub(crate) fn command() -> Command {
    let installed = Installation::current().installed();
    command_for(if installed.exists() { installed } else { Path::new(THIS_BINARY) })
}

/// Returns the command that starts the staged binary on trial.
pub(super) fn trial(data_dir: &Path, mode: Mode) -> Command {
    resume(command_for(&Installation::current().staged()), "--resume=trial", data_dir, mode)
}

/// Replaces this process with one that has the same options. Returns only on failure.
pub(super) fn restart(data_dir: &Path, mode: Mode) -> anyhow::Error {
    let command =
        if mode.is_trial() { trial(data_dir, mode) } else { resume(command(), "--resume=serve", data_dir, mode) };
    anyhow::Error::new(exec(&command)).context("cannot restart")
}

/// Replaces this process with the program, arguments and variables of `command`. Returns only on failure.
///
/// `CommandExt::exec` first restores the default action of SIGPIPE. Other threads run until the kernel replaces the
/// process, and one that wrote to a closed connection in that time would kill it without a message.
#[expect(unsafe_code, reason = "the standard library has no exec that leaves SIGPIPE ignored")]
pub(crate) fn exec(command: &Command) -> io::Error {
    let mut variables: BTreeMap<OsString, OsString> = std::env::vars_os().collect();
    variables.extend(command.get_envs().filter_map(|(name, value)| Some((name.into(), value?.into()))));
    let variables = variables.iter().map(|(name, value)| CString::new([name.as_bytes(), value.as_bytes()].join(&b'=')));
    let arguments = [OsStr::new(Program::CORTEN.name)]
        .into_iter()
        .chain(command.get_args())
        .map(|word| CString::new(word.as_bytes()));
    let (Ok(program), Ok(arguments), Ok(variables)) = (
        CString::new(command.get_program().as_bytes()),
        arguments.collect::<Result<Vec<_>, _>>(),
        variables.collect::<Result<Vec<_>, _>>(),
    ) else {
        return io::ErrorKind::InvalidInput.into();
    };
    let pointers = |words: &[CString]| -> Vec<*const libc::c_char> {
        words.iter().map(|word| word.as_ptr()).chain([std::ptr::null()]).collect()
    };
    let (argv, envp) = (pointers(&arguments), pointers(&variables));
    // SAFETY: both arrays end with a null pointer, and all the strings outlive the call.
    unsafe { libc::execve(program.as_ptr(), argv.as_ptr(), envp.as_ptr()) };
    io::Error::last_os_error()
}

fn command_for(program: &Path) -> Command {
    let mut command = Program::CORTEN.command(program);
    command.env("PATH", search_path());
    command
}

fn resume(mut command: Command, flag: &str, data_dir: &Path, mode: Mode) -> Command {
    command.args(["up", flag, "--data-dir"]).arg(data_dir).args(mode.background.then_some("--background"));
    command
}

fn search_path() -> OsString {
    let inherited = std::env::var_os("PATH").unwrap_or_default();
    let mut directories: Vec<PathBuf> = Vec::new();
    for directory in std::env::split_paths(&inherited).chain(std::env::split_paths(SYSTEM_PATH)) {
        if directory.is_absolute() && !directories.contains(&directory) {
            directories.push(directory);
        }
    }
    std::env::join_paths(directories).unwrap_or(inherited)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Runs itself as a child process, which replaces itself with a shell.
    #[test]
    fn sigpipe_stays_ignored_during_a_restart() {
        const CHILD: &str = "CORTEN_TEST_RESTART";
        if std::env::var_os(CHILD).is_some() {
            let script = format!(r#"kill -PIPE $$; echo "$0 has ${CHILD} and $ADDED""#);
            panic!("{}", exec(Command::new("/bin/sh").args(["-c", &script]).env("ADDED", "b=c")));
        }
        let mut child = Command::new(THIS_BINARY);
        let output = child.arg("sigpipe_stays_ignored_during_a_restart").env(CHILD, "a").output().expect("started");
        assert!(output.status.success() && output.stdout.ends_with(b"corten has a and b=c\n"), "{output:?}");
    }
}
