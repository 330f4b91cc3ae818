//! Starting the cluster process from this executable.

use std::ffi::OsString;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::Context;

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
}

/// The path of this program, read before an upgrade can replace the file.
pub(crate) struct Executable(PathBuf);

impl Executable {
    pub(crate) fn current() -> anyhow::Result<Self> {
        std::env::current_exe().map(Self).context("cannot find this program")
    }

    /// A command for this program, with the environment that the cluster process needs.
    pub(crate) fn command(&self) -> Command {
        let mut command = Command::new(if self.0.exists() { &self.0 } else { Path::new("/proc/self/exe") });
        command.arg0("corten").env("PATH", search_path());
        command
    }

    /// Replaces this process with one that has the same options. Returns only on failure.
    pub(super) fn restart(&self, data_dir: &Path, mode: Mode) -> anyhow::Error {
        let mut command = self.command();
        command.args(["up", "--resume=serve", "--data-dir"]).arg(data_dir);
        anyhow::Error::new(command.args(mode.background.then_some("--background")).exec()).context("cannot restart")
    }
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
