//! Fast placement of new processes in their cgroups.
//!
//! Migrating another process or a whole thread group makes the kernel wait for every CPU, which takes milliseconds. So
//! a child is cloned directly into its v2 cgroup, and moves its only thread into the v1 cgroups itself.

use std::fs::File;
use std::io;
use std::os::fd::AsFd;
use std::path::{Path, PathBuf};

use crate::sys;

/// The cgroups that a new process will join.
pub(crate) struct Cgroups {
    /// `tasks` files of the v1 cgroups.
    threads: Vec<PathBuf>,
    /// Directory of the v2 cgroup.
    unified: Option<PathBuf>,
    /// Whether the child was cloned directly into `unified`.
    cloned_into: bool,
}

impl Cgroups {
    /// Creates the set from `cgroup.procs` paths.
    pub(crate) fn new(procs: &[PathBuf]) -> Self {
        let mut cgroups = Self { threads: Vec::new(), unified: None, cloned_into: false };
        for dir in procs.iter().filter_map(|path| path.parent()) {
            let threads = dir.join("tasks");
            // Only cgroup v1 has this file.
            if threads.exists() {
                cgroups.threads.push(threads);
            } else {
                cgroups.unified = Some(dir.to_owned());
            }
        }
        cgroups
    }

    /// Whether any of them is a v1 cgroup.
    pub(crate) fn has_v1(&self) -> bool {
        !self.threads.is_empty()
    }

    /// Forks with new namespaces. The child must call `enter` next.
    pub(crate) fn fork(&mut self, namespaces: libc::c_int) -> io::Result<Option<i32>> {
        if let Some(dir) = self.unified.as_ref().and_then(|dir| File::open(dir).ok()) {
            self.cloned_into = true;
            if let Ok(forked) = sys::clone_into(namespaces, dir.as_fd()) {
                return Ok(forked);
            }
            self.cloned_into = false;
        }
        sys::clone(namespaces)
    }

    /// Moves this single-threaded process into all the cgroups.
    pub(crate) fn enter(&self) -> Result<(), String> {
        let enter =
            |path: &Path| std::fs::write(path, "0").map_err(|error| format!("cannot join {}: {error}", path.display()));
        self.threads.iter().try_for_each(|path| enter(path))?;
        match &self.unified {
            Some(dir) if !self.cloned_into => enter(&dir.join("cgroup.procs")),
            _ => Ok(()),
        }
    }
}

/// Kills every process in the cgroups identified by these `cgroup.procs` files.
pub(crate) fn kill_all(procs: &[PathBuf]) {
    for path in procs {
        if path.parent().is_some_and(|dir| std::fs::write(dir.join("cgroup.kill"), "1").is_ok()) {
            return;
        }
    }
    for path in procs {
        let text = std::fs::read_to_string(path).unwrap_or_default();
        for pid in text.lines().filter_map(|line| line.parse().ok()).filter(|pid| *pid > 0) {
            let _ = sys::kill(pid, libc::SIGKILL);
        }
    }
}
