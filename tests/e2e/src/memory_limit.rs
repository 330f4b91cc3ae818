//! A cgroup that limits the memory of the server process.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, ensure};
use tempfile::TempDir;

/// The cgroup. Drop it after its processes have ended.
pub struct MemoryLimit {
    cgroup: PathBuf,
    events: &'static str,
    files: TempDir,
}

impl MemoryLimit {
    /// Creates the cgroup, without swap.
    pub fn new(bytes: u64) -> Result<Self> {
        let (root, max, swap, events) = if Path::new("/sys/fs/cgroup/cgroup.controllers").exists() {
            ("/sys/fs/cgroup", "memory.max", "memory.swap.max", "memory.events")
        } else {
            ("/sys/fs/cgroup/memory", "memory.limit_in_bytes", "memory.swappiness", "memory.oom_control")
        };
        let cgroup = Path::new(root).join(format!("corten-limit-{}", std::process::id()));
        fs::create_dir(&cgroup).with_context(|| format!("cannot create {}: run as root", cgroup.display()))?;
        let limit = Self { cgroup, events, files: tempfile::tempdir_in("/var/tmp")? };
        fs::write(limit.cgroup.join(max), bytes.to_string())?;
        if limit.cgroup.join(swap).exists() {
            fs::write(limit.cgroup.join(swap), "0")?;
        }
        Ok(limit)
    }

    /// Returns a script that runs a program in the cgroup. The program is copied there, so that its pages count too.
    pub fn wrap(&self, program: &Path) -> Result<PathBuf> {
        let [copy, script] = ["corten", "limited"].map(|name| self.files.path().join(name));
        let enter = format!("set -e; echo $$ > {}/cgroup.procs", self.cgroup.display());
        let copied = Command::new("sh")
            .arg("-c")
            .arg(format!(r#"{enter}; cp "$0" "$1"; sync "$1""#))
            .args([program, &copy])
            .status()?;
        ensure!(copied.success(), "cannot copy {}", program.display());
        fs::write(&script, format!("#!/bin/sh\n{enter}\nexec {} \"$@\"\n", copy.display()))?;
        fs::set_permissions(&script, fs::Permissions::from_mode(0o755))?;
        Ok(script)
    }

    /// Fails unless the process is in the cgroup, and nothing there was killed.
    pub fn check(&self, pid: u32) -> Result<()> {
        let has_line =
            |file, line: &str| fs::read_to_string(self.cgroup.join(file)).map(|text| text.lines().any(|it| it == line));
        ensure!(has_line(self.events, "oom_kill 0")?, "a process was killed at the memory limit");
        ensure!(has_line("cgroup.procs", &pid.to_string())?, "the server has ended, or left its cgroup");
        Ok(())
    }
}

impl Drop for MemoryLimit {
    fn drop(&mut self) {
        if let Err(error) = fs::remove_dir(&self.cgroup) {
            eprintln!("warning: cannot remove {}: {error}", self.cgroup.display());
        }
    }
}
