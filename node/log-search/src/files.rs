//! The files of a log, which holds the output of one attempt of a container.
//!
//! Rotation renames `0.log` to `0.log.1`, the next one to `0.log.2`, and so on. The current file therefore has a number
//! too: the one that it will get.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use corten_base::{Timestamp, if_found};
use corten_log_query::{Line, MAX_LINE_BYTES};

use crate::entry::STREAMS;
use crate::pod::Pod;

/// Size of one read. It fits the processor's cache, because a block is searched several times.
pub(crate) const BLOCK_BYTES: usize = 256 << 10;
/// Larger entries are skipped. Runtimes split lines at 16 KiB unless configured otherwise.
pub(crate) const MAX_ENTRY_BYTES: usize = 2 << 20;

/// A position in a log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Position {
    pub(crate) file: u64,
    pub(crate) offset: u64,
}

/// A log and the numbers of the files that it had when it was listed.
#[derive(Clone)]
pub(crate) struct Log {
    pub(crate) pod: Arc<Pod>,
    pub(crate) container: String,
    pub(crate) attempt: u32,
    pub(crate) files: BTreeSet<u64>,
}

impl Log {
    /// Lists the logs of one container of a pod or, with an empty name, of all.
    pub(crate) fn list(pod: &Arc<Pod>, container: &str) -> io::Result<Vec<Self>> {
        let mut logs: BTreeMap<(String, u32), BTreeSet<u64>> = BTreeMap::new();
        // In this order, a file that moves meanwhile is seen at least once.
        for root in pod.live_dir.iter().chain([&pod.archive_dir]) {
            for name in containers(root)?.into_iter().filter(|name| container.is_empty() || name == container) {
                for file in list(&root.join(&name))? {
                    logs.entry((name.clone(), file.attempt)).or_default().insert(file.number);
                }
            }
        }
        let log = |((container, attempt), files)| Self { pod: Arc::clone(pod), container, attempt, files };
        Ok(logs.into_iter().map(log).collect())
    }

    /// Opens a file wherever it is by now; `None` if it was deleted.
    pub(crate) fn open(&self, number: u64) -> io::Result<Option<File>> {
        let name = numbered_name(self.attempt, number);
        if let Some(dir) = self.pod.live_dir.as_ref().map(|dir| dir.join(&self.container)) {
            let current = if_found(File::open(dir.join(format!("{}.log", self.attempt))))?;
            // Listed after it was opened, so that a rotation in between is noticed.
            let is_current = |file: &LogFile| file.is_current && (file.attempt, file.number) == (self.attempt, number);
            if current.is_some() && list(&dir)?.iter().any(is_current) {
                return Ok(current);
            }
            if let Some(rotated) = if_found(File::open(dir.join(&name)))? {
                return Ok(Some(rotated));
            }
        }
        if_found(File::open(self.pod.archive_dir.join(&self.container).join(name)))
    }

    /// Returns the position after the last complete entry, and when the log was last written.
    pub(crate) fn end(&self) -> io::Result<(Position, Timestamp)> {
        let number = self.files.last().copied().unwrap_or_default();
        let Some(file) = self.open(number)? else { return Ok((Position { file: number, offset: 0 }, Timestamp::MAX)) };
        let metadata = file.metadata()?;
        let (mut offset, mut buffer) = (metadata.len(), [0; 512]);
        while offset > 0 {
            let start = offset.saturating_sub(buffer.len() as u64);
            let part = &mut buffer[..(offset - start) as usize];
            file.read_exact_at(part, start)?;
            let line_break = memchr::memrchr(b'\n', part);
            offset = start + line_break.map_or(0, |at| at as u64 + 1);
            if line_break.is_some() {
                break;
            }
        }
        Ok((Position { file: number, offset }, metadata.modified()?.try_into().unwrap_or(Timestamp::MAX)))
    }

    /// Creates a result.
    pub(crate) fn line(&self, time: Timestamp, stream: usize, text: &[u8]) -> Line {
        Line {
            time,
            namespace: self.pod.info.namespace.clone(),
            pod: self.pod.info.name.clone(),
            container: self.container.clone(),
            node: String::new(),
            stream: STREAMS[stream],
            text: String::from_utf8_lossy(&text[..text.len().min(MAX_LINE_BYTES)]).into_owned(),
            deleted: self.pod.live_dir.is_none(),
            context: None,
            adjacent: false,
        }
    }
}

/// A file in a container's directory.
pub(crate) struct LogFile {
    pub(crate) path: PathBuf,
    pub(crate) attempt: u32,
    pub(crate) number: u64,
    pub(crate) is_current: bool,
}

/// Returns the name that a file has once it is rotated or archived.
pub(crate) fn numbered_name(attempt: u32, number: u64) -> String {
    format!("{attempt}.log.{number}")
}

/// Returns the names of the subdirectories of a directory that may be missing.
pub(crate) fn containers(pod_dir: &Path) -> io::Result<Vec<String>> {
    children(pod_dir, fs::FileType::is_dir)
}

/// Lists the log files of a container's directory, oldest first.
pub(crate) fn list(dir: &Path) -> io::Result<Vec<LogFile>> {
    let parse = |name: String| {
        let (attempt, suffix) = name.split_once(".log")?;
        let is_current = suffix.is_empty();
        let number = if is_current { 1 } else { suffix.strip_prefix('.')?.parse::<u32>().ok()?.into() };
        Some(LogFile { path: dir.join(&name), attempt: attempt.parse().ok()?, number, is_current })
    };
    let mut files: Vec<LogFile> = children(dir, fs::FileType::is_file)?.into_iter().filter_map(parse).collect();
    files.sort_unstable_by_key(|file| (file.attempt, file.is_current, file.number));
    for index in 1..files.len() {
        if files[index].is_current && files[index].attempt == files[index - 1].attempt {
            files[index].number = files[index - 1].number + 1;
        }
    }
    Ok(files)
}

fn children(dir: &Path, is_wanted: fn(&fs::FileType) -> bool) -> io::Result<Vec<String>> {
    let entries = if_found(fs::read_dir(dir))?.into_iter().flatten().flatten();
    let wanted = entries.filter(|entry| entry.file_type().is_ok_and(|kind| is_wanted(&kind)));
    Ok(wanted.filter_map(|entry| entry.file_name().into_string().ok()).collect())
}
