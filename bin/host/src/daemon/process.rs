//! Starting the cluster process from this executable.

use std::ffi::OsString;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::Command;

use corten_upgrade::Installation;

const THIS_PROGRAM: &str = "/proc/self/exe";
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
    command_for(if installed.exists() { installed } else { Path::new(THIS_PROGRAM) })
}

/// Returns the command that starts the staged binary on trial.
pub(super) fn trial(data_dir: &Path, mode: Mode) -> Command {
    resume(command_for(&Installation::current().staged()), "--resume=trial", data_dir, mode)
}

/// Replaces this process with one that has the same options. Returns only on failure.
pub(super) fn restart(data_dir: &Path, mode: Mode) -> anyhow::Error {
    let mut command =
        if mode.is_trial() { trial(data_dir, mode) } else { resume(command(), "--resume=serve", data_dir, mode) };
    anyhow::Error::new(command.exec()).context("cannot restart")
}

fn command_for(program: &Path) -> Command {
    let mut command = Command::new(program);
    command.arg0("corten").env("PATH", search_path());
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
