//! The files of a store's directory.
//!
//! ```text
//! VERSION                   the format version
//! LOCK                      locked by the process that has the store open
//! MANIFEST                  which of the following files make up the store
//! checkpoint-<number>.ckp   the whole state at one log index
//! log-<number>.wal          a segment of the write-ahead log
//! reserve                   the segment that is used when the disk is full
//! replaced-<time>/          the files from before a repair, a restore or a new join
//! ```

use std::fs::{self, File, TryLockError};
use std::io;
use std::os::unix::fs::{DirBuilderExt, FileExt};
use std::path::{Path, PathBuf};

use super::manifest::{self, Checkpoint, Identity, Manifest, Position};
use super::{checkpoint, log};
use crate::error::OpenError;
use crate::frame;
use crate::keyring::Keyring;
use crate::machine::StateMachine;

const VERSION: u32 = 2;
const VERSION_FILE: &str = "VERSION";

/// A kind of numbered file.
#[derive(Clone, Copy)]
pub(crate) struct Series(&'static str, &'static str);

pub(crate) const SEGMENTS: Series = Series("log-", ".wal");
pub(crate) const CHECKPOINTS: Series = Series("checkpoint-", ".ckp");
pub(crate) const FORMAT_1_SEGMENTS: Series = Series("log-", "");
pub(crate) const FORMAT_1_CHECKPOINTS: Series = Series("checkpoint-", "");

impl Series {
    pub(crate) fn path(self, dir: &Path, number: u64) -> PathBuf {
        dir.join(format!("{}{number:016x}{}", self.0, self.1))
    }

    /// Returns the numbers of the files in a directory, in order.
    pub(crate) fn list(self, dir: &Path) -> io::Result<Vec<u64>> {
        let parse = |name: &str| u64::from_str_radix(name.strip_prefix(self.0)?.strip_suffix(self.1)?, 16).ok();
        let mut found = Vec::new();
        for entry in fs::read_dir(dir)? {
            found.extend(entry?.file_name().to_str().and_then(parse));
        }
        found.sort_unstable();
        Ok(found)
    }
}

/// The format of a directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Format {
    Empty,
    /// The format of release 0.1.0.
    One,
    Current,
}

pub(crate) fn format(dir: &Path) -> Result<Format, OpenError> {
    let path = dir.join(VERSION_FILE);
    let version = match fs::read(&path) {
        Ok(bytes) => String::from_utf8_lossy(&bytes).trim_matches(['\0', '\n', ' ']).to_owned(),
        Err(_) if !dir.exists() => return Ok(Format::Empty),
        Err(error) if error.kind() == io::ErrorKind::NotFound => String::new(),
        Err(error) => return Err(OpenError::io("read", path)(error)),
    };
    let has = |series: Series| series.list(dir).map(|files| !files.is_empty()).map_err(OpenError::io("list", dir));
    match version.parse::<u64>() {
        Ok(found) if found == u64::from(VERSION) => Ok(Format::Current),
        Ok(found) if found > u64::from(VERSION) => Err(OpenError::Version {
            what: format!("the store in {}", dir.display()),
            found: found.to_string(),
            known: VERSION,
        }),
        // The file may also be damaged: release 0.1.0 did not sync it.
        _ if has(FORMAT_1_SEGMENTS)? || has(FORMAT_1_CHECKPOINTS)? => Ok(Format::One),
        _ if dir.join(manifest::FILE).exists() || has(CHECKPOINTS)? => Ok(Format::Current),
        // An interrupted creation leaves only an empty segment.
        _ if has_frames_after(dir, 0).map_err(OpenError::io("list", dir))? => Ok(Format::Current),
        _ => Ok(Format::Empty),
    }
}

/// Whether a segment with a higher number than `segment` has been written to.
pub(crate) fn has_frames_after(dir: &Path, segment: u64) -> io::Result<bool> {
    let has_frame =
        |number: u64| fs::read(SEGMENTS.path(dir, number)).is_ok_and(|bytes| frame::at(&bytes, 0).is_some());
    Ok(SEGMENTS.list(dir)?.into_iter().filter(|number| *number > segment).any(has_frame))
}

/// Records the current format, unless that is done.
pub(crate) fn write_version(dir: &Path) -> io::Result<()> {
    let (path, text) = (dir.join(VERSION_FILE), format!("{VERSION}\n"));
    if fs::read(&path).is_ok_and(|found| found == text.as_bytes()) {
        return Ok(());
    }
    corten_base::write_atomic(&path, text.as_bytes(), 0o644)
}

/// Creates and locks the directory.
pub(crate) fn lock(dir: &Path) -> Result<File, OpenError> {
    fs::DirBuilder::new().recursive(true).mode(0o700).create(dir).map_err(OpenError::io("create directory", dir))?;
    let path = dir.join("LOCK");
    let lock = File::options().write(true).create(true).truncate(false).open(&path);
    let lock = lock.map_err(OpenError::io("open", &path))?;
    match lock.try_lock() {
        Ok(()) => {}
        Err(TryLockError::WouldBlock) => {
            let pid = fs::read_to_string(&path).unwrap_or_default();
            let holder = pid.trim().parse::<u32>().map_or("another process".to_owned(), |pid| format!("pid {pid}"));
            return Err(OpenError::InUse { dir: dir.to_owned(), holder });
        }
        Err(TryLockError::Error(error)) => return Err(OpenError::io("lock", &path)(error)),
    }
    // The ID only improves a message, and the disk may be full.
    let _ = lock.write_all_at(format!("{:<10}\n", std::process::id()).as_bytes(), 0);
    Ok(lock)
}

/// Atomically replaces the store's data with `machine`, and removes the old files.
pub(crate) fn rewrite(
    dir: &Path,
    keyring: &Keyring,
    machine: &StateMachine,
    identity: Identity,
    segment_bytes: u64,
) -> Result<(), OpenError> {
    keyring.ensure_key()?;
    let write = || {
        let next = |series: Series| series.list(dir).map(|numbers| numbers.last().map_or(1, |last| last + 1));
        let start = Position { segment: next(SEGMENTS)?, offset: 0 };
        let checkpoint = Checkpoint { number: next(CHECKPOINTS)?, index: machine.applied.index, start };
        if !checkpoint.is_empty() {
            checkpoint::write(&CHECKPOINTS.path(dir, checkpoint.number), machine, keyring)?;
        }
        let path = SEGMENTS.path(dir, start.segment);
        let segment = log::create(&path, segment_bytes).or_else(|_| log::create(&path, log::small(segment_bytes)))?;
        let manifest = Manifest::new(identity, checkpoint, segment.metadata()?.len());
        manifest.create(dir)?;
        write_version(dir)?;
        dir.parent().map_or(Ok(()), corten_base::sync_dir)?;
        remove_unlisted(dir, &manifest)
    };
    write().map_err(OpenError::io("write the store in", dir))
}

/// Removes the data files that are not part of the store.
pub(crate) fn remove_unlisted(dir: &Path, manifest: &Manifest) -> io::Result<()> {
    let remove_unless = |series: Series, is_listed: &dyn Fn(u64) -> bool| {
        let mut unlisted = series.list(dir)?.into_iter().filter(|number| !is_listed(*number));
        unlisted.try_for_each(|number| fs::remove_file(series.path(dir, number)))
    };
    let first = manifest.checkpoints.iter().map(|checkpoint| checkpoint.start.segment).min().unwrap_or(0);
    remove_unless(SEGMENTS, &|number| (first..=manifest.last_segment).contains(&number))?;
    remove_unless(CHECKPOINTS, &|number| manifest.checkpoints.iter().any(|listed| listed.number == number))?;
    remove_unless(FORMAT_1_SEGMENTS, &|_| false)?;
    remove_unless(FORMAT_1_CHECKPOINTS, &|_| false)?;
    // An interrupted checkpoint of format 1, which is not encrypted.
    let _ = fs::remove_file(dir.join("checkpoint.tmp"));
    Ok(())
}

/// Returns the files that hold or describe data.
fn data_files(dir: &Path) -> io::Result<Vec<PathBuf>> {
    let mut files = vec![dir.join(VERSION_FILE), dir.join(manifest::FILE)];
    for series in [SEGMENTS, CHECKPOINTS, FORMAT_1_SEGMENTS, FORMAT_1_CHECKPOINTS] {
        files.extend(series.list(dir)?.into_iter().map(|number| series.path(dir, number)));
    }
    files.retain(|file| file.exists());
    Ok(files)
}

/// Links the data files into a new subdirectory, where they outlive their replacement. Returns that directory.
pub(crate) fn archive(dir: &Path, now: corten_base::Timestamp) -> Result<PathBuf, OpenError> {
    let archive = dir.join(format!("replaced-{}", now.strftime("%Y%m%dT%H%M%S%.3fZ")));
    let link = || {
        fs::create_dir(&archive)?;
        for file in data_files(dir)? {
            fs::hard_link(&file, archive.join(file.file_name().unwrap_or_default()))?;
        }
        corten_base::sync_dir(&archive)
    };
    link().map_err(OpenError::io("create", &archive))?;
    Ok(archive)
}

/// Removes the store; only archives remain.
pub(crate) fn clear(dir: &Path) -> Result<(), OpenError> {
    let remove = || {
        let _ = fs::remove_file(dir.join(log::RESERVE));
        data_files(dir)?.iter().try_for_each(fs::remove_file)?;
        corten_base::sync_dir(dir)
    };
    remove().map_err(OpenError::io("remove the store in", dir))
}
