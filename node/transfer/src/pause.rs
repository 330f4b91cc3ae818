//! Freezes containers for a limited time.
//!
//! Three parties end a pause: its owner; a guard process, if the owner dies or hangs; and the node's next start, if both
//! were killed. The last two find the cgroups in the pause file.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::{self, Write};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use corten_base::{Program, THIS_BINARY};
use corten_runtime::Freezer;
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::io::Errno;
use serde::{Deserialize, Serialize};

use crate::layout::Layout;

/// The program that runs [`guard_main`].
pub const GUARD_PROGRAM: Program = Program::attached("corten-thaw");
/// Time after the owner's deadline at which the guard thaws.
const GUARD_DELAY: Duration = Duration::from_millis(250);

#[derive(Serialize, Deserialize)]
struct Record {
    root: PathBuf,
    cgroups: BTreeSet<PathBuf>,
}

/// Frozen containers. Dropping it thaws them.
pub(crate) struct Pause {
    /// Locked, so that a node has one pause at a time.
    file: File,
    path: PathBuf,
    guard: Child,
    pub(crate) started: Instant,
}

impl Pause {
    /// Returns once all processes of the cgroups have stopped.
    pub(crate) fn start(
        layout: &Layout,
        freezer: &Freezer,
        mut cgroups: BTreeSet<PathBuf>,
        limit: Duration,
    ) -> anyhow::Result<Self> {
        let path = layout.pause_file.clone();
        let file = lock(&path).with_context(|| format!("cannot lock {}", path.display()))?;
        thaw(&path)?;
        // A container that the user has paused stays so.
        cgroups.retain(|cgroup| !freezer.is_frozen(cgroup));
        let mut guard = GUARD_PROGRAM.command(THIS_BINARY);
        guard.arg(&path).arg(limit.as_millis().to_string()).process_group(0);
        let guard = guard.stdin(Stdio::piped()).stdout(Stdio::null()).spawn().context("cannot start a process")?;
        let mut pause = Self { file, path, guard, started: Instant::now() };
        // Stopping the service kills its own cgroup.
        corten_runtime::move_to_auxiliary_cgroup(&layout.cgroup_root, pause.guard.id())?;
        let record = Record { root: layout.cgroup_root.clone(), cgroups };
        pause.file.write_all(&serde_json::to_vec(&record)?)?;
        let is_gone = |cgroup: &Path| !freezer.is_populated(cgroup);
        for cgroup in &record.cgroups {
            freezer.set(cgroup, true).or_else(|error| if is_gone(cgroup) { Ok(()) } else { Err(error) })?;
        }
        while !record.cgroups.iter().all(|cgroup| freezer.is_frozen(cgroup) || is_gone(cgroup)) {
            ensure!(pause.started.elapsed() < limit, "its containers did not stop within backup-max-pause");
            std::thread::sleep(Duration::from_millis(1));
        }
        Ok(pause)
    }
}

impl Drop for Pause {
    fn drop(&mut self) {
        // If this fails, the guard tries again.
        let _ = thaw(&self.path);
        drop(self.guard.stdin.take());
        let _ = self.guard.wait();
    }
}

/// Thaws whenever the limit has passed, and when standard input closes. The arguments are the pause file and the limit.
pub fn guard_main() -> anyhow::Result<()> {
    let mut arguments = std::env::args_os().skip(1);
    let path = PathBuf::from(arguments.next().context("the pause file is missing")?);
    let millis = arguments.next().and_then(|limit| limit.to_str()?.parse().ok()).context("the limit is missing")?;
    let timeout = Timespec::try_from(Duration::from_millis(millis) + GUARD_DELAY)?;
    let input = io::stdin();
    // The record stays, because an owner that was held up may freeze its cgroups later.
    while matches!(poll(&mut [PollFd::new(&input, PollFlags::IN)], Some(&timeout)), Ok(0) | Err(Errno::INTR)) {
        let _ = fs::read(&path).and_then(|record| thaw_recorded(&record));
    }
    Ok(thaw(&path)?)
}

/// Ends a pause whose processes were all killed.
pub fn thaw_leftovers(pause_file: &Path) -> io::Result<()> {
    match File::open(pause_file) {
        Ok(file) if file.try_lock().is_ok() => thaw(pause_file),
        _ => Ok(()),
    }
}

fn lock(path: &Path) -> io::Result<File> {
    fs::create_dir_all(path.parent().unwrap_or(path))?;
    let file = File::options().append(true).create(true).open(path)?;
    file.lock().map(|()| file)
}

/// Thaws the recorded cgroups, and empties the file.
fn thaw(path: &Path) -> io::Result<()> {
    let record = fs::read(path)?;
    thaw_recorded(&record)?;
    if record.is_empty() { Ok(()) } else { fs::write(path, "") }
}

fn thaw_recorded(record: &[u8]) -> io::Result<()> {
    // A partial record precedes any freezing.
    if let Ok(Record { root, cgroups }) = serde_json::from_slice(record) {
        let freezer = Freezer::open(&root)?;
        let failed = |cgroup: &&PathBuf| freezer.set(cgroup, false).is_err() && freezer.is_frozen(cgroup);
        if let Some(cgroup) = cgroups.iter().filter(failed).collect::<Vec<_>>().first() {
            return Err(io::Error::other(format!("cannot thaw the cgroup {}", cgroup.display())));
        }
    }
    Ok(())
}
