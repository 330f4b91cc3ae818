//! Faults of one machine: signals to its process, and a full disk.

use std::fs;
use std::io::{ErrorKind, Write};
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use rustix::mount::{MountFlags, mount};
use rustix::process::{Pid, Signal, kill_process};

use super::{Sandbox, cleanup, eventually};

const KILL_TIMEOUT: Duration = Duration::from_secs(5);
const STOP_TIMEOUT: Duration = Duration::from_secs(30);

impl Sandbox {
    /// Sends SIGKILL to the cluster's process and waits for it to exit.
    pub fn kill(&self) -> Result<()> {
        wait_for_exit(self.signal(Signal::KILL)?, KILL_TIMEOUT)
    }

    /// Sends SIGTERM to the cluster's process, as systemd does, and waits for it to exit. Containers keep running.
    pub fn terminate(&self) -> Result<()> {
        wait_for_exit(self.signal(Signal::TERM)?, STOP_TIMEOUT)
    }

    /// Kills every process, containers included, and removes what a reboot would: mounts, links and rules.
    pub fn power_off(&self) -> Result<()> {
        if self.is_running() {
            self.kill()?;
        }
        cleanup::kill_processes(&self.name);
        self.corten("down", [""; 0]).run().map(drop)
    }

    /// Sends SIGSTOP to the cluster's process.
    pub fn pause(&self) -> Result<()> {
        self.signal(Signal::STOP).map(drop)
    }

    /// Sends SIGCONT to the cluster's process.
    pub fn unpause(&self) -> Result<()> {
        self.signal(Signal::CONT).map(drop)
    }

    /// Returns whether the cluster's process exists.
    #[must_use]
    pub fn is_running(&self) -> bool {
        self.pid().is_ok_and(is_alive)
    }

    fn signal(&self, signal: Signal) -> Result<i32> {
        let pid = self.pid()?;
        kill_process(Pid::from_raw(pid).context("no process id")?, signal)
            .with_context(|| format!("cannot signal corten on {}", self.node_name))?;
        Ok(pid)
    }

    /// Puts the data directory, which must not exist yet, on a tmpfs of this size. It is unmounted with the sandbox.
    pub fn limit_disk(&self, mebibytes: u32) -> Result<()> {
        let target = self.data_dir();
        fs::create_dir(&target).with_context(|| format!("cannot create {}", target.display()))?;
        let options = std::ffi::CString::new(format!("mode=700,size={mebibytes}m"))?;
        mount("tmpfs", &target, "tmpfs", MountFlags::empty(), options.as_c_str())
            .with_context(|| format!("cannot mount {}", target.display()))
    }

    /// Takes all space that is free on the disk of [`Sandbox::limit_disk`]. Call it again to take space freed since.
    pub fn fill_disk(&self) -> Result<()> {
        let device = |path: &Path| rustix::fs::stat(path).map(|stat| stat.st_dev);
        ensure!(device(&self.data_dir())? != device(&self.dir())?, "the data directory is on the host's disk");
        let mut file = fs::File::options().create(true).append(true).open(self.filler())?;
        let zeros = vec![0; 1 << 20];
        loop {
            match file.write_all(&zeros) {
                Ok(()) => {}
                Err(error) if error.kind() == ErrorKind::StorageFull => return Ok(()),
                Err(error) => return Err(error).context("cannot fill the disk"),
            }
        }
    }

    /// Releases the space that [`Sandbox::fill_disk`] took.
    pub fn free_disk(&self) -> Result<()> {
        fs::remove_file(self.filler()).context("cannot free the disk")
    }

    fn filler(&self) -> PathBuf {
        self.data_dir().join("filler")
    }
}

/// A thread that has exited has no namespaces. The last one, which need not be the first, releases the process's files.
fn is_alive(pid: i32) -> bool {
    let mut threads = fs::read_dir(format!("/proc/{pid}/task")).into_iter().flatten().flatten();
    threads.any(|thread| thread.path().join("ns/net").exists())
}

fn wait_for_exit(pid: i32, timeout: Duration) -> Result<()> {
    eventually("corten exits", timeout, || {
        ensure!(!is_alive(pid), "the process still exists");
        Ok(())
    })
}
