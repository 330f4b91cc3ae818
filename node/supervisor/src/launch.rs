//! Runs a program outside corten's cgroup, directory and environment.

use std::os::fd::OwnedFd;
use std::path::Path;
use std::process::Stdio;
use std::sync::Arc;
use std::{fs, io};

use corten_base::{Program, try_blocking};
use tokio::process::{Child, Command};

/// The only variables that a process inherits.
const INHERITED_VARIABLES: [&str; 2] = ["SSL_CERT_FILE", "SSL_CERT_DIR"];

/// Moves a process, by PID, to a cgroup that outlives corten's.
pub type MoveToCgroup = Arc<dyn Fn(u32) -> io::Result<()> + Send + Sync>;

/// How to start a process.
pub struct Launch<'a> {
    /// What it runs.
    pub program: Program,
    /// The executable.
    pub binary: &'a Path,
    /// If set, the process runs an unlinked copy in this directory, so that `binary` can be overwritten while corten
    /// is stopped. It runs the original if the directory is full or mounted with `noexec`.
    pub copy_dir: Option<&'a Path>,
    /// Its standard input: a socket through which it is configured.
    pub stdin: OwnedFd,
    /// Keeps a service manager from stopping it with corten.
    pub move_to_cgroup: &'a MoveToCgroup,
}

impl Launch<'_> {
    pub(crate) async fn start(self) -> io::Result<Child> {
        let child = match self.copy_dir {
            Some(directory) => self.run_copy(directory).await.or_else(|_| self.run(self.binary))?,
            None => self.run(self.binary)?,
        };
        let pid = child.id().ok_or(io::ErrorKind::NotFound)?;
        let move_to_cgroup = Arc::clone(self.move_to_cgroup);
        if let Err(error) = try_blocking(move || move_to_cgroup(pid)).await {
            tracing::warn!(%error, "cannot move {} to its own cgroup; systemd may stop it with corten", self.program);
        }
        tracing::debug!(pid, "started {}", self.program);
        Ok(child)
    }

    async fn run_copy(&self, directory: &Path) -> io::Result<Child> {
        let copy = directory.join(self.program.name);
        let from = self.binary.to_owned();
        let to = copy.clone();
        let started = try_blocking(move || fs::copy(from, to)).await.and_then(|_| self.run(&copy));
        let _ = fs::remove_file(copy);
        started
    }

    fn run(&self, binary: &Path) -> io::Result<Child> {
        Command::from(self.program.command(binary))
            .envs(INHERITED_VARIABLES.into_iter().filter_map(|name| Some((name, std::env::var_os(name)?))))
            .stdin(self.stdin.try_clone()?)
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .spawn()
    }
}
