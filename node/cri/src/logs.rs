//! Container log rotation. A CRI runtime writes the logs but leaves rotation to its client.
//!
//! Files are named as by the built-in runtime (`node/shim/src/log.rs`), so log readers work with both.

use std::collections::HashMap;
use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use corten_agent::ports::PortError;
use corten_grpc::cri::ReopenContainerLogRequest;
use parking_lot::Mutex;

use crate::client::{Client, call_required};
use crate::watch::Watcher;

/// Interval between checks, as upstream.
const INTERVAL: Duration = Duration::from_secs(10);

/// Rotates the logs of running containers. Clones share their state.
#[derive(Clone)]
pub(crate) struct LogRotator {
    client: Client,
    /// Size in bytes at which a file is rotated.
    max_size: u64,
    /// Maximum number of files per log, including the current one.
    max_files: u64,
    /// Log paths by container ID.
    paths: Arc<Mutex<HashMap<String, PathBuf>>>,
}

impl LogRotator {
    pub(crate) fn new(client: Client, (size, files): (u64, u64)) -> Self {
        Self { client, max_size: size, max_files: files, paths: Arc::default() }
    }

    /// Tracks a container's log for as long as the container is watched.
    pub(crate) fn add(&self, id: &str, log: &str) {
        if !log.is_empty() {
            self.paths.lock().insert(id.to_owned(), log.into());
        }
    }

    /// Checks the logs periodically.
    pub(crate) async fn run(self, watcher: Watcher) {
        loop {
            tokio::time::sleep(INTERVAL).await;
            self.paths.lock().retain(|id, _| watcher.is_watching(id));
            self.rotate_full_logs().await;
        }
    }

    pub(crate) async fn rotate_full_logs(&self) {
        let all = self.paths.lock().clone();
        for (id, log) in all {
            let rotated = match fs::metadata(&log) {
                Ok(metadata) if metadata.len() >= self.max_size => self.rotate(&id, &log).await,
                // The agent crashed between renaming the file and reopening it.
                Err(error) if error.kind() == io::ErrorKind::NotFound => reopen(&self.client, &id).await,
                _ => Ok(()),
            };
            if let Err(error) = rotated {
                tracing::warn!(container = id, %error, "cannot rotate container log");
            }
        }
    }

    async fn rotate(&self, id: &str, log: &Path) -> Result<(), PortError> {
        let failed = |error: io::Error| PortError { reason: "LogError", message: error.to_string() };
        let rotated = rotate_file(log, self.max_files).map_err(failed)?;
        let reopened = reopen(&self.client, id).await;
        if reopened.is_err() && !log.exists() {
            // The runtime still writes to the old file, so restore its name.
            fs::rename(rotated, log).map_err(failed)?;
        }
        reopened
    }
}

/// Makes the runtime reopen a container's log file.
pub(crate) async fn reopen(client: &Client, id: &str) -> Result<(), PortError> {
    let request = ReopenContainerLogRequest { container_id: id.to_owned() };
    call_required("LogError", client.runtime().reopen_container_log(request)).await.map(drop)
}

/// Renames a log to the next number and removes the oldest files. Returns the new path.
fn rotate_file(log: &Path, files: u64) -> io::Result<PathBuf> {
    let (Some(dir), Some(name)) = (log.parent(), log.file_name()) else {
        return Err(io::ErrorKind::InvalidInput.into());
    };
    let prefix = format!("{}.", name.to_string_lossy());
    let number = |entry: fs::DirEntry| entry.file_name().to_str()?.strip_prefix(&prefix)?.parse::<u64>().ok();
    let numbers: Vec<u64> = fs::read_dir(dir)?.flatten().filter_map(number).collect();
    let next = numbers.iter().max().map_or(1, |last| last + 1);
    let named = |number: u64| dir.join(format!("{prefix}{number}"));
    fs::rename(log, named(next))?;
    for old in numbers.into_iter().filter(|number| number + files <= next + 1) {
        let _ = fs::remove_file(named(old));
    }
    Ok(named(next))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rotation_numbers_files_and_removes_the_oldest() {
        let dir = tempfile::tempdir().expect("a directory");
        let log = dir.path().join("0.log");
        for number in 1..=5 {
            fs::write(&log, number.to_string()).expect("written");
            assert_eq!(rotate_file(&log, 3).expect("rotated"), dir.path().join(format!("0.log.{number}")));
        }
        let entries = fs::read_dir(dir.path()).expect("read").flatten();
        let mut left: Vec<_> = entries.map(|entry| entry.file_name()).collect();
        left.sort();
        assert_eq!(left, ["0.log.4", "0.log.5"]);
    }
}
