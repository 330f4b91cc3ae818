//! Finds the cluster process by the lock that it holds while it runs, and signals it through a pidfd.
//!
//! Both directories are locked. The pid file in the run directory identifies the process; the lock file in the data
//! directory excludes a second process with a different run directory. A running process never removes either file, so
//! a lock always refers to the same inode. Owners lock exclusively. A command that only asks whether there is an owner
//! takes a shared lock for a moment, so nobody mistakes it for one.

use std::fs::{File, OpenOptions, TryLockError};
use std::io::{Read, Write};
use std::os::fd::OwnedFd;
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Context, bail};
use corten_config::Settings;
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::process::{Pid, PidfdFlags, Signal, pidfd_open, pidfd_send_signal};

use crate::network_namespace;
use crate::signals::Request;

const PID_FILE: &str = "corten.pid";
const LOCK_FILE: &str = "corten.lock";
/// Time allowed for a killed process to exit.
const EXIT_TIMEOUT: Duration = Duration::from_secs(2);
/// Time that the process gets to exit after each signal.
const STOP_TIMEOUT: Duration = Duration::from_secs(10);
/// Time allowed for other processes to finish testing a lock.
const PROBE_TIMEOUT: Duration = Duration::from_secs(10);

/// Another process holds a lock.
#[derive(Debug)]
pub(crate) struct InUse;

impl std::fmt::Display for InUse {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.write_str("stop it first (`corten down`), or choose another directory")
    }
}

/// Exclusive lock on a cluster's data and run directories, released on drop.
pub(crate) struct Lock {
    _run: File,
    _data: DataLock,
}

/// Exclusive lock on the data directory.
pub(crate) struct DataLock {
    _file: File,
}

impl Lock {
    /// Locks both directories. The error names the current holder.
    pub(crate) fn acquire(settings: &Settings) -> anyhow::Result<Self> {
        DataLock::acquire(settings)?.with_run(settings)
    }
}

impl DataLock {
    /// Locks the data directory. The error names the current holder.
    pub(crate) fn acquire(settings: &Settings) -> anyhow::Result<Self> {
        Ok(Self { _file: lock("--data-dir", &settings.paths.data_dir, LOCK_FILE)? })
    }

    /// Waits until the holder has released the data directory.
    pub(crate) fn wait_for_release(settings: &Settings) -> anyhow::Result<()> {
        let path = settings.paths.data_dir.join(LOCK_FILE);
        File::open(&path).and_then(|file| file.lock_shared()).with_context(|| format!("cannot lock {}", path.display()))
    }

    /// Also locks the run directory.
    pub(crate) fn with_run(self, settings: &Settings) -> anyhow::Result<Lock> {
        Ok(Lock { _run: lock("--run-dir", &settings.paths.run_dir, PID_FILE)?, _data: self })
    }
}

/// Locks the file `name` in `dir` and writes this process's ID to it.
fn lock(option: &str, dir: &Path, name: &str) -> anyhow::Result<File> {
    let path = dir.join(name);
    // The run directory is gone after a reboot.
    let created = std::fs::DirBuilder::new().recursive(true).mode(0o700).create(dir);
    created.with_context(|| format!("cannot create {option} {}", dir.display()))?;
    let locked = try_lock(&path).or_else(|error| if holder_has_exited(&path) { try_lock(&path) } else { Err(error) });
    let mut file = locked.with_context(|| in_use_message(option, dir, &path))?;
    // Overwritten in place, which needs no free space.
    let text = format!("{}\n", std::process::id());
    match file.write_all(text.as_bytes()).and_then(|()| file.set_len(text.len() as u64)) {
        Err(error) if name == PID_FILE || !corten_config::files::is_disk_full(&error) => {
            Err(error).context("cannot write the pid file")
        }
        _ => Ok(file),
    }
}

fn open(path: &Path) -> std::io::Result<File> {
    // Mode 0600, because any user who can open the file can lock it, and a held lock means that the cluster is running.
    OpenOptions::new().read(true).write(true).create(true).truncate(false).mode(0o600).open(path)
}

fn try_lock(path: &Path) -> anyhow::Result<File> {
    let file = open(path).with_context(|| format!("cannot open {}", path.display()))?;
    let started = Instant::now();
    loop {
        match file.try_lock() {
            Ok(()) => return Ok(file),
            Err(TryLockError::WouldBlock) if started.elapsed() < PROBE_TIMEOUT && !has_owner(&file) => {
                std::thread::sleep(Duration::from_millis(1));
            }
            Err(TryLockError::WouldBlock) => bail!(InUse),
            Err(TryLockError::Error(error)) => {
                return Err(error).with_context(|| format!("cannot lock {}", path.display()));
            }
        }
    }
}

/// Returns the process that last locked `file`.
fn holder(file: &Path) -> Option<Pid> {
    std::fs::read_to_string(file).ok()?.trim().parse().ok().and_then(Pid::from_raw)
}

/// Waits for the holder of `file` if it was killed: it keeps its locks until its last thread exits.
fn holder_has_exited(file: &Path) -> bool {
    let Some(pid) = holder(file) else { return false };
    let Ok(pidfd) = pidfd_open(pid, PidfdFlags::empty()) else { return true };
    let process = ClusterProcess { pid: pid.as_raw_nonzero().get(), pidfd };
    process.is_exiting() && process.wait_for_exit(EXIT_TIMEOUT).unwrap_or(false)
}

fn in_use_message(option: &str, dir: &Path, file: &Path) -> String {
    let holder = holder(file).map_or("another process".to_owned(), |pid| format!("process {}", pid.as_raw_nonzero()));
    format!("{option} {} is in use by {holder}", dir.display())
}

/// A running cluster process.
pub(crate) struct ClusterProcess {
    /// Process ID.
    pub(crate) pid: i32,
    pidfd: OwnedFd,
}

/// Returns the cluster process that holds the lock in `run_dir`, if any.
pub(crate) fn find(run_dir: &Path) -> anyhow::Result<Option<ClusterProcess>> {
    let path: PathBuf = run_dir.join(PID_FILE);
    let file = corten_base::if_found(OpenOptions::new().read(true).write(true).open(&path));
    let Some(mut file) = file.with_context(|| format!("cannot open {}", path.display()))? else { return Ok(None) };
    if !has_owner(&file) {
        return Ok(None);
    }
    let mut text = String::new();
    file.read_to_string(&mut text).with_context(|| format!("cannot read {}", path.display()))?;
    let Some(pid) = text.trim().parse().ok().and_then(Pid::from_raw) else {
        bail!("{} is locked but contains no process ID: try again", path.display());
    };
    let Ok(pidfd) = pidfd_open(pid, PidfdFlags::empty()) else { return Ok(None) };
    let running = ClusterProcess { pid: pid.as_raw_nonzero().get(), pidfd };
    // A killed process holds its locks and ports until its last thread exits, but no longer responds.
    if running.is_exiting() && running.wait_for_exit(EXIT_TIMEOUT)? {
        return Ok(None);
    }
    // Check the lock again after opening the pidfd, to rule out PID reuse.
    if !has_owner(&file) {
        return Ok(None);
    }
    Ok(Some(running))
}

fn has_owner(file: &File) -> bool {
    !file.try_lock_shared().is_ok_and(|()| file.unlock().is_ok())
}

/// Whether `/proc/PID/stat` and `/proc/PID/status` show that the main thread has exited or is exiting, or that SIGKILL
/// is pending.
fn is_exiting(stat: &str, status: &str) -> bool {
    const EXITING: u64 = 0x4;
    const KILL: u64 = 1 << 8;
    let Some((_, fields)) = stat.rsplit_once(')') else { return true };
    let fields: Vec<&str> = fields.split_whitespace().collect();
    let flags = fields.get(6).and_then(|flags| flags.parse::<u64>().ok()).unwrap_or(0);
    let pending = status.lines().filter_map(|line| line.strip_prefix("SigPnd:").or(line.strip_prefix("ShdPnd:")));
    let killed = pending.filter_map(|set| u64::from_str_radix(set.trim(), 16).ok()).any(|set| set & KILL != 0);
    matches!(fields.first(), None | Some(&("Z" | "X"))) || flags & EXITING != 0 || killed
}

impl ClusterProcess {
    /// Wraps a cluster process that is a child of this one.
    pub(crate) fn from_child(child: &std::process::Child) -> anyhow::Result<Self> {
        let pid = Pid::from_child(child);
        let pidfd = pidfd_open(pid, PidfdFlags::empty()).context("cannot open the child process")?;
        Ok(Self { pid: pid.as_raw_nonzero().get(), pidfd })
    }

    /// False if the process keeps running while this data directory is unlocked.
    pub(crate) fn uses_data_dir(&self, data_dir: &Path) -> bool {
        File::open(data_dir.join(LOCK_FILE)).ok().is_none_or(|file| has_owner(&file))
            || self.wait_for_exit(EXIT_TIMEOUT).unwrap_or(false)
    }

    /// Sends a request without waiting.
    pub(crate) fn request(&self, request: Request) -> anyhow::Result<()> {
        pidfd_send_signal(&self.pidfd, request.signal()).with_context(|| format!("cannot signal process {}", self.pid))
    }

    /// Stops the process, by force if needed, and waits for its exit. Containers keep running.
    pub(crate) fn stop(&self) -> anyhow::Result<()> {
        for signal in [Request::Stop.signal(), Signal::KILL] {
            match pidfd_send_signal(&self.pidfd, signal) {
                Ok(()) => {}
                Err(rustix::io::Errno::SRCH) => return Ok(()),
                Err(error) => return Err(error).with_context(|| format!("cannot signal process {}", self.pid)),
            }
            if self.wait_for_exit(STOP_TIMEOUT)? {
                return Ok(());
            }
        }
        bail!("process {} did not exit", self.pid)
    }

    /// Requests a graceful node shutdown and waits until the process has terminated all pods and exited.
    pub(crate) fn shut_down(&self) -> anyhow::Result<()> {
        self.request(Request::ShutDown)?;
        let mut fds = [PollFd::new(&self.pidfd, PollFlags::IN)];
        poll(&mut fds, None).context("cannot wait for the process").map(drop)
    }

    /// Whether the process is exiting or has been killed.
    fn is_exiting(&self) -> bool {
        let read = |file: &str| std::fs::read_to_string(format!("/proc/{}/{file}", self.pid)).unwrap_or_default();
        is_exiting(&read("stat"), &read("status"))
    }

    /// Opens the process's network namespace; `None` if the process has exited.
    pub(crate) fn network_namespace(&self) -> anyhow::Result<Option<File>> {
        match network_namespace::open(self.pid) {
            Ok(namespace) => Ok(Some(namespace)),
            Err(error) if self.wait_for_exit(EXIT_TIMEOUT)? => {
                tracing::debug!("process {} has exited: {error:#}", self.pid);
                Ok(None)
            }
            Err(error) => Err(error),
        }
    }

    /// Waits for the process to exit; false on timeout.
    pub(crate) fn wait_for_exit(&self, timeout: Duration) -> anyhow::Result<bool> {
        let mut fds = [PollFd::new(&self.pidfd, PollFlags::IN)];
        let timeout = Timespec::try_from(timeout).context("the timeout is too long")?;
        Ok(poll(&mut fds, Some(&timeout)).context("cannot wait for the process")? > 0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_killed_process_counts_as_exiting() {
        let stat = |state: &str, flags: u32| format!("7 (a) b) {state} 1 7 7 0 -1 {flags} 100 0 0 0");
        let status =
            |thread: &str, shared: &str| format!("Name:\ta\nSigPnd:\t{thread}\nShdPnd:\t{shared}\nSigBlk:\t0\n");
        let quiet = status("0000000000000000", "0000000000004000");
        assert!(!is_exiting(&stat("S", 0x40_0100), &quiet));
        assert!(is_exiting(&stat("R", 0x40_0104), &quiet), "PF_EXITING is set");
        assert!(is_exiting(&stat("Z", 0x40_0100), &quiet), "a zombie");
        assert!(is_exiting(&stat("S", 0), &status("0000000000000100", "0000000000000000")), "SIGKILL is pending");
        assert!(is_exiting("", ""), "gone");
        let read_self = |file: &str| std::fs::read_to_string(format!("/proc/self/{file}")).expect("readable");
        assert!(!is_exiting(&read_self("stat"), &read_self("status")), "the test process");
    }

    #[test]
    fn a_cluster_is_found_by_its_lock_only() {
        let dir = tempfile::tempdir().expect("a directory");
        let settings = Settings::with_dirs(dir.path(), dir.path());
        assert!(find(dir.path()).expect("looked").is_none());
        let held = Lock::acquire(&settings).expect("taken");
        let pid = i32::try_from(std::process::id()).expect("a pid");
        assert_eq!(find(dir.path()).expect("looked").map(|running| running.pid), Some(pid));
        let error = Lock::acquire(&settings).err().expect("refused");
        assert!(format!("{error:#}").contains(&format!("is in use by process {pid}: stop it first")), "{error:#}");
        assert!(error.is::<InUse>());
        drop(held);
        assert!(find(dir.path()).expect("looked").is_none());
    }

    #[test]
    fn a_command_that_looks_for_the_cluster_neither_seems_to_be_it_nor_prevents_its_start() {
        let dir = tempfile::tempdir().expect("a directory");
        let settings = Settings::with_dirs(dir.path(), dir.path());
        // As after a restart, the pid file names a live process.
        drop(Lock::acquire(&settings).expect("taken"));
        let probe = File::open(dir.path().join(PID_FILE)).expect("opened");
        probe.lock_shared().expect("locked");
        assert!(find(dir.path()).expect("looked").is_none());
        std::thread::spawn(move || {
            std::thread::sleep(Duration::from_millis(100));
            drop(probe);
        });
        Lock::acquire(&settings).expect("taken once the command has looked");
    }
}
