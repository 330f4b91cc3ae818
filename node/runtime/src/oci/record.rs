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

use corten_shim::bundle::{Process, START, State, Status, TOLD};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::place::Place;

const RECORD: &str = "record.json";

/// A container's init process and cgroup.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Record {
    pub(super) place: Place,
    /// PID of the init process; 0 until it exists.
    pub(super) pid: i32,
    /// Start time in clock ticks since boot, to detect PID reuse.
    pub(super) since: u64,
}

/// A container's state directory.
#[derive(Clone, Debug)]
pub(super) struct Folder(pub(super) PathBuf);

impl Folder {
    pub(super) fn process(&self) -> Result<Process, String> {
        read(&self.0.join(TOLD))
    }

    pub(super) fn record(&self) -> Result<Record, String> {
        read(&self.0.join(RECORD))
    }

    /// Writes the record. `pid` is 0 if there is no init process yet.
    pub(super) fn keep(&self, place: &Place, pid: i32) -> io::Result<()> {
        let record = Record { place: place.clone(), pid, since: look(pid).map_or(0, |life| life.since) };
        let temporary = self.0.join("record.tmp");
        fs::write(&temporary, serde_json::to_vec(&record)?)?;
        fs::rename(&temporary, self.0.join(RECORD))
    }

    /// Returns the container's current state. `frozen` reports whether a cgroup is frozen.
    pub(super) fn state(&self, frozen: impl Fn(&Path) -> bool) -> Result<State, String> {
        let (told, record) = (self.process()?.state, self.record()?);
        let waits = self.0.join(START).exists();
        let status = match status(&record, look(record.pid), waits) {
            Status::Running if frozen(&record.place.own) => Status::Paused,
            status => status,
        };
        Ok(told.at(status, if status == Status::Stopped { 0 } else { record.pid }))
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
pub(super) struct Life {
    /// The process has exited but has not been reaped.
    pub(super) is_over: bool,
    pub(super) since: u64,
}

pub(super) fn look(pid: i32) -> Option<Life> {
    parse(&fs::read_to_string(format!("/proc/{pid}/stat")).ok()?)
}

fn parse(stat: &str) -> Option<Life> {
    // Skip the command name, which is in parentheses and may contain any character.
    let mut fields = stat.rsplit_once(')')?.1.split_whitespace();
    let is_over = matches!(fields.next()?, "Z" | "X");
    Some(Life { is_over, since: fields.nth(18)?.parse().ok()? })
}

/// Derives a container's status from its record and its init process.
fn status(record: &Record, life: Option<Life>, waits: bool) -> Status {
    match life {
        _ if record.pid == 0 => Status::Creating,
        Some(life) if life.is_over || life.since != record.since => Status::Stopped,
        None => Status::Stopped,
        Some(_) if waits => Status::Created,
        Some(_) => Status::Running,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_container_is_where_its_first_process_is() {
        let record = |pid| Record { place: Place::default(), pid, since: 70 };
        let life = |is_over, since| Some(Life { is_over, since });
        for (pid, life, waits, expected) in [
            (0, None, false, Status::Creating),
            (0, life(false, 70), true, Status::Creating),
            (5, life(false, 70), true, Status::Created),
            (5, life(false, 70), false, Status::Running),
            (5, life(true, 70), false, Status::Stopped),
            (5, life(true, 70), true, Status::Stopped),
            (5, life(false, 71), false, Status::Stopped),
            (5, None, true, Status::Stopped),
        ] {
            assert_eq!(status(&record(pid), life, waits), expected, "{pid} {life:?} {waits}");
        }
    }

    #[test]
    fn processes_are_read_whatever_their_names() {
        let fields: Vec<String> = (4..=52).map(|number| number.to_string()).collect();
        let stat = |state: &str| format!("7 (a) Z (b) {state} {}", fields.join(" "));
        assert_eq!(parse(&stat("S")), Some(Life { is_over: false, since: 22 }));
        assert_eq!(parse(&stat("Z")), Some(Life { is_over: true, since: 22 }));
        assert_eq!(parse("nothing"), None);
    }
}
