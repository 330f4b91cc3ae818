//! State of a bundle's container: the files in its directory, and the status of its init process in /proc.
//!
//! ```text
//! <root>/<id>/process.json    the shim's input, reused for exec
//!             record.json     the cgroup and, once it exists, the init process
//!             start.sock      renamed when the container is started
//! ```

use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use corten_shim::bundle::{PROCESS_FILE, Process, START_SOCKET, State, Status};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::cgroup_paths::CgroupPaths;

const RECORD: &str = "record.json";

/// A container's init process and cgroup.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Record {
    #[serde(rename = "place")]
    pub(super) paths: CgroupPaths,
    /// PID of the init process; 0 until it exists.
    pub(super) pid: i32,
    /// Start time in clock ticks since boot, to detect PID reuse.
    pub(super) since: u64,
}

/// A container's state directory.
#[derive(Clone, Debug)]
pub(super) struct StateDir(pub(super) PathBuf);

impl StateDir {
    pub(super) fn process(&self) -> Result<Process, String> {
        read(&self.0.join(PROCESS_FILE))
    }

    pub(super) fn record(&self) -> Result<Record, String> {
        read(&self.0.join(RECORD))
    }

    /// Writes the record. `pid` is 0 if there is no init process yet.
    pub(super) fn save(&self, paths: &CgroupPaths, pid: i32) -> io::Result<()> {
        let record = Record { paths: paths.clone(), pid, since: read_stat(pid).map_or(0, |stat| stat.start_time) };
        corten_base::write_atomic_unsynced(&self.0.join(RECORD), &serde_json::to_vec(&record)?)
    }

    /// Returns the container's current state. `frozen` reports whether a cgroup is frozen.
    pub(super) fn state(&self, frozen: impl Fn(&Path) -> bool) -> Result<State, String> {
        let (initial, record) = (self.process()?.state, self.record()?);
        let awaits_start = self.0.join(START_SOCKET).exists();
        let status = match status(&record, read_stat(record.pid), awaits_start) {
            Status::Running if frozen(&record.paths.container) => Status::Paused,
            status => status,
        };
        Ok(initial.with_status(status, if status == Status::Stopped { 0 } else { record.pid }))
    }
}

fn read<T: DeserializeOwned>(path: &Path) -> Result<T, String> {
    let text = fs::read(path).map_err(|error| match error.kind() {
        io::ErrorKind::NotFound => "container does not exist".to_owned(),
        _ => format!("cannot read {}: {error}", path.display()),
    })?;
    serde_json::from_slice(&text).map_err(|error| format!("{}: {error}", path.display()))
}

/// Fields of `/proc/<pid>/stat`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct ProcStat {
    /// The process has exited but has not been reaped.
    pub(super) is_zombie: bool,
    pub(super) start_time: u64,
}

pub(super) fn read_stat(pid: i32) -> Option<ProcStat> {
    parse(&fs::read_to_string(format!("/proc/{pid}/stat")).ok()?)
}

fn parse(stat: &str) -> Option<ProcStat> {
    // Skip the command name, which is in parentheses and may contain any character.
    let mut fields = stat.rsplit_once(')')?.1.split_whitespace();
    let is_zombie = matches!(fields.next()?, "Z" | "X");
    Some(ProcStat { is_zombie, start_time: fields.nth(18)?.parse().ok()? })
}

/// Derives a container's status from its record and its init process.
fn status(record: &Record, stat: Option<ProcStat>, awaits_start: bool) -> Status {
    match stat {
        _ if record.pid == 0 => Status::Creating,
        Some(stat) if stat.is_zombie || stat.start_time != record.since => Status::Stopped,
        None => Status::Stopped,
        Some(_) if awaits_start => Status::Created,
        Some(_) => Status::Running,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn status_follows_the_init_process() {
        let record = |pid| Record { paths: CgroupPaths::default(), pid, since: 70 };
        let stat = |is_zombie, since| Some(ProcStat { is_zombie, start_time: since });
        for (pid, stat, awaits_start, expected) in [
            (0, None, false, Status::Creating),
            (0, stat(false, 70), true, Status::Creating),
            (5, stat(false, 70), true, Status::Created),
            (5, stat(false, 70), false, Status::Running),
            (5, stat(true, 70), false, Status::Stopped),
            (5, stat(true, 70), true, Status::Stopped),
            (5, stat(false, 71), false, Status::Stopped),
            (5, None, true, Status::Stopped),
        ] {
            assert_eq!(status(&record(pid), stat, awaits_start), expected, "{pid} {stat:?} {awaits_start}");
        }
    }

    #[test]
    fn stat_is_parsed_with_any_command_name() {
        let fields: Vec<String> = (4..=52).map(|number| number.to_string()).collect();
        let stat = |state: &str| format!("7 (a) Z (b) {state} {}", fields.join(" "));
        assert_eq!(parse(&stat("S")), Some(ProcStat { is_zombie: false, start_time: 22 }));
        assert_eq!(parse(&stat("Z")), Some(ProcStat { is_zombie: true, start_time: 22 }));
        assert_eq!(parse("nothing"), None);
    }
}
