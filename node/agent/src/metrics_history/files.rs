//! Segment files: appending, rotation, retention and reading.
//!
//! A file is named `SEQUENCE-START.v2`: its position in the order of writing, the Unix time of its first frame, and
//! the format version. It is never appended to after a restart or an error, so only its end can be torn.

use std::fs::{self, File};
use std::io::{self, Write};
use std::path::{Path, PathBuf};

use corten_base::if_found;

use super::segment::{self, Encoder, Subject, Values};

const EXTENSION: &str = ".v2";
/// A segment of version 1 is also valid in version 2.
const OLD_EXTENSION: &str = ".v1";
/// Maximum time range of a segment, in seconds.
const SPAN: u64 = 3600;
const RETAINED_SPANS: usize = 24;
const MAX_SEGMENT_BYTES: u64 = 1 << 20;
/// Files are counted in whole blocks.
const BLOCK: u64 = 4096;

/// Appends frames, and keeps the directory within its size.
pub(super) struct Writer {
    dir: PathBuf,
    max_bytes: u64,
    current: Option<OpenSegment>,
}

struct OpenSegment {
    file: File,
    encoder: Encoder,
    start: u64,
    /// Bytes that may still be appended.
    room: u64,
}

struct SegmentFile {
    sequence: u64,
    start: u64,
    bytes: u64,
    path: PathBuf,
}

impl Writer {
    pub(super) fn new(dir: PathBuf, max_bytes: u64) -> Self {
        Self { dir, max_bytes, current: None }
    }

    /// Appends a frame, without syncing it.
    pub(super) fn append(&mut self, time: u64, samples: &[(Subject, Values)]) -> io::Result<()> {
        let fitting = self.current.take().filter(|open| (open.start..open.start + SPAN).contains(&time));
        let fitting = fitting.and_then(|mut open| {
            let frame = open.encoder.frame(time, samples);
            (frame.len() as u64 <= open.room).then_some((open, frame))
        });
        let (mut open, frame) = match fitting {
            Some(fitting) => fitting,
            None => self.rotate(time, samples)?,
        };
        open.file.write_all(&frame)?;
        open.room -= frame.len() as u64;
        self.current = Some(open);
        Ok(())
    }

    /// Makes room for a new segment, creates it and encodes its first frame.
    fn rotate(&self, time: u64, samples: &[(Subject, Values)]) -> io::Result<(OpenSegment, Vec<u8>)> {
        let mut encoder = Encoder::default();
        let frame = encoder.frame(time, samples);
        let room = (self.max_bytes / 8).min(MAX_SEGMENT_BYTES).max(frame.len() as u64).next_multiple_of(BLOCK);
        let too_small = || io::Error::other("one sample is larger than --metrics-history-size");
        let mut budget = Some(self.max_bytes.checked_sub(room).ok_or_else(too_small)?);
        fs::create_dir_all(&self.dir)?;
        let existing = list(&self.dir)?;
        for (newer, file) in existing.iter().rev().enumerate() {
            budget = budget.and_then(|budget| budget.checked_sub(file.bytes.max(1).next_multiple_of(BLOCK)));
            // The newest segments do not expire, so that a clock that jumps ahead cannot erase the history.
            let is_expired = newer >= RETAINED_SPANS && time.abs_diff(file.start) > SPAN * (RETAINED_SPANS as u64 + 1);
            if budget.is_none() || is_expired {
                fs::remove_file(&file.path)?;
            }
        }
        let sequence = existing.last().map_or(0, |last| last.sequence.saturating_add(1));
        let file = File::create(self.dir.join(format!("{sequence}-{time}{EXTENSION}")))?;
        Ok((OpenSegment { file, encoder, start: time, room }, frame))
    }
}

/// Decodes the segments that may have frames at or after `since`, one at a time; see [`segment::decode`].
pub(super) fn read(
    dir: &Path,
    since: u64,
    select: impl Fn(&Subject) -> bool,
    mut visit: impl FnMut(u64, Values),
) -> io::Result<()> {
    for file in list(dir)?.iter().filter(|file| file.start.saturating_add(SPAN) > since) {
        // The writer may just have removed it.
        if let Some(bytes) = if_found(fs::read(&file.path))? {
            segment::decode(&bytes, &select, &mut visit);
        }
    }
    Ok(())
}

/// Lists the segments of the known format versions, oldest first.
fn list(dir: &Path) -> io::Result<Vec<SegmentFile>> {
    let Some(entries) = if_found(fs::read_dir(dir))? else { return Ok(Vec::new()) };
    let parse = |entry: fs::DirEntry| {
        let name = entry.file_name();
        let stem =
            [EXTENSION, OLD_EXTENSION].into_iter().find_map(|extension| name.to_str()?.strip_suffix(extension))?;
        let (sequence, start) = stem.split_once('-')?;
        let bytes = entry.metadata().ok()?.len();
        Some(SegmentFile { sequence: sequence.parse().ok()?, start: start.parse().ok()?, bytes, path: entry.path() })
    };
    let mut files: Vec<SegmentFile> = entries.flatten().filter_map(parse).collect();
    files.sort_by_key(|file| file.sequence);
    Ok(files)
}
