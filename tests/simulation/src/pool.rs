//! Process pool: one process per seed, forked from the one that started the cluster.

#![expect(unsafe_code, reason = "forks")]

use std::collections::HashMap;
use std::fs::{self, File};
use std::io::{Read, Seek, Write};
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail};
use rustix::process::{Pid, Resource, Rlimit, WaitOptions, setrlimit, wait};
use tempfile::TempDir;

use crate::report::{Report, Violation};

/// CPU time limit, after which a seed is assumed to be in an endless loop. Debug builds are slower.
const MAX_CPU_SECONDS: u64 = if cfg!(debug_assertions) { 120 } else { 20 };

/// Processes that run seeds.
pub(crate) struct Pool {
    max_jobs: usize,
    running: HashMap<Pid, (u64, File)>,
    /// On tmpfs if available, because hollow nodes write files.
    dir: TempDir,
    /// In a child process, the file to write its report to.
    report_file: Option<File>,
}

impl Pool {
    /// Creates a pool that runs up to `max_jobs` processes at a time.
    pub(crate) fn new(max_jobs: usize) -> Result<Self> {
        let memory = Path::new("/dev/shm");
        let parent = if memory.is_dir() { memory.to_owned() } else { std::env::temp_dir() };
        let dir = tempfile::Builder::new().prefix("corten-simulation-").tempdir_in(parent);
        let dir = dir.context("cannot create a directory for the simulation")?;
        Ok(Self { max_jobs: max_jobs.max(1), running: HashMap::new(), dir, report_file: None })
    }

    /// Returns the simulation's working directory.
    pub(crate) fn dir(&self) -> PathBuf {
        self.dir.path().to_owned()
    }

    /// Waits until another process may start. Returns the reports of those that exited.
    pub(crate) fn wait_for_slot(&mut self) -> Result<Vec<Report>> {
        self.reap(self.max_jobs - 1)
    }

    /// Waits for all processes.
    pub(crate) fn wait(&mut self) -> Result<Vec<Report>> {
        self.reap(0)
    }

    fn reap(&mut self, max_running: usize) -> Result<Vec<Report>> {
        let mut reports = Vec::new();
        while self.running.len() > max_running {
            let Some((pid, status)) = wait(WaitOptions::empty()).context("cannot wait for a seed")? else { continue };
            let Some((seed, mut file)) = self.running.remove(&pid) else { continue };
            let mut text = String::new();
            file.rewind().and_then(|()| file.read_to_string(&mut text)).context("cannot read a report")?;
            reports.push(serde_json::from_str(&text).unwrap_or_else(|_| {
                let why = format!("the process exited without a report: {status:?}");
                Report { violation: Some(Violation::new(seed, 0, "every seed terminates", why)), ..Report::new(seed) }
            }));
            let _ = fs::remove_dir_all(self.dir.path().join(seed.to_string()));
        }
        Ok(reports)
    }

    /// Forks. Returns `true` in the child, which must run the seed and then call `exit`.
    pub(crate) fn fork(&mut self, seed: u64) -> Result<bool> {
        let report = tempfile::tempfile_in(self.dir.path()).context("cannot create a report file")?;
        let dir = self.dir.path().join(seed.to_string());
        fs::create_dir(&dir).context("cannot create a directory for a seed")?;
        // SAFETY: this process is single-threaded, so the child's state is consistent.
        match unsafe { libc::fork() } {
            -1 => bail!("cannot fork: {}", std::io::Error::last_os_error()),
            0 => {
                std::env::set_current_dir(&dir).context("cannot enter a seed's directory")?;
                let limit = Rlimit { current: Some(MAX_CPU_SECONDS), maximum: Some(MAX_CPU_SECONDS) };
                setrlimit(Resource::Cpu, limit).context("cannot limit a seed's CPU time")?;
                self.report_file = Some(report);
                Ok(true)
            }
            pid => {
                let pid = Pid::from_raw(pid).context("fork returned an invalid PID")?;
                self.running.insert(pid, (seed, report));
                Ok(false)
            }
        }
    }

    /// Writes the report and exits the child process.
    pub(crate) fn exit(&mut self, report: &Report) -> ! {
        let text = serde_json::to_vec(report).unwrap_or_default();
        let written = self.report_file.take().map(|mut file| file.write_all(&text));
        // SAFETY: `_exit` skips destructors, so the parent's resources, such as its directory, are not cleaned up.
        unsafe { libc::_exit(i32::from(!matches!(written, Some(Ok(()))))) }
    }
}
