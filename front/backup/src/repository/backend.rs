//! rustic_core's view of the repository's files.

use std::collections::{HashMap, VecDeque};

use anyhow::{Context, anyhow, ensure};
use bytes::Bytes;
use corten_backup::{Location, Objects};
use corten_base::Timestamp;
use parking_lot::Mutex;
use rustic_core::{BytesList, ErrorKind, FileType, Id, ReadBackend, RusticError, RusticResult, WriteBackend};

/// A small blob in a bucket is read with those that follow it, which are likely to be next.
const READ_AHEAD_BYTES: u32 = 512 << 10;
const MAX_CACHE_BYTES: usize = 16 << 20;

pub(super) struct Backend {
    pub(super) files: Objects,
    /// The library writes a snapshot after each place. Only the one that is [published](Self::publish) is stored.
    drafts: Mutex<HashMap<Id, Bytes>>,
    last_draft: Mutex<Option<Id>>,
    /// File, offset and content, oldest first.
    cache: Mutex<VecDeque<(Id, u32, Bytes)>>,
    /// The first failed write. The library goes on after one, and reports another error.
    failure: Mutex<Option<String>>,
    /// Until when other programs respect our lock.
    pub(super) locked_until: Mutex<Option<Timestamp>>,
}

impl Backend {
    pub(super) fn new(files: Objects) -> Self {
        let (drafts, last_draft, cache, failure, locked_until) = Default::default();
        Self { files, drafts, last_draft, cache, failure, locked_until }
    }

    /// Fails if a write has failed.
    pub(super) fn check(&self) -> anyhow::Result<()> {
        self.failure.lock().clone().map_or(Ok(()), |failure| Err(anyhow!(failure)))
    }

    /// Stores the last snapshot that the library has written, and returns its ID.
    pub(super) fn publish(&self) -> anyhow::Result<Id> {
        let id = self.last_draft.lock().context("there is no snapshot")?;
        let bytes = self.drafts.lock().get(&id).cloned().unwrap_or_default();
        self.change(|| self.files.put(&name(FileType::Snapshot, &id), vec![bytes])).map(|()| id)
    }

    fn change(&self, change: impl FnOnce() -> anyhow::Result<()>) -> anyhow::Result<()> {
        self.check()?;
        let is_locked = self.locked_until.lock().is_none_or(|end| Timestamp::now() < end);
        let changed =
            if is_locked { change() } else { Err(anyhow!("the repository's lock could not be renewed in time")) };
        changed.inspect_err(|error| _ = self.failure.lock().get_or_insert(format!("{error:#}")))
    }

    fn is_remote(&self) -> bool {
        matches!(self.files.location(), Location::S3 { .. })
    }

    fn get(&self, kind: FileType, id: &Id, range: Option<std::ops::Range<u64>>) -> anyhow::Result<Bytes> {
        let name = name(kind, id);
        self.files.get(&name, range)?.with_context(|| format!("{} is missing", self.files.location().join(&name)))
    }

    fn remember(&self, id: &Id, offset: u32, bytes: &Bytes) {
        let mut cache = self.cache.lock();
        cache.push_back((*id, offset, bytes.clone()));
        let mut total: usize = cache.iter().map(|(.., bytes)| bytes.len()).sum();
        while total > MAX_CACHE_BYTES {
            total -= cache.pop_front().map_or(total, |(.., bytes)| bytes.len());
        }
    }

    fn read_range(&self, kind: FileType, id: &Id, offset: u32, length: u32) -> anyhow::Result<Bytes> {
        let part = |(cached, start, bytes): &(Id, u32, Bytes)| {
            let at = offset.checked_sub(*start).filter(|_| cached == id)? as usize;
            (at + length as usize <= bytes.len()).then(|| bytes.slice(at..at + length as usize))
        };
        if let Some(bytes) = self.cache.lock().iter().rev().find_map(part) {
            return Ok(bytes);
        }
        let reads_ahead = self.is_remote() && length < READ_AHEAD_BYTES / 4;
        let end = u64::from(offset) + u64::from(if reads_ahead { READ_AHEAD_BYTES } else { length });
        let bytes = self.get(kind, id, Some(offset.into()..end))?;
        ensure!(bytes.len() >= length as usize, "{} is truncated", self.files.location().join(&name(kind, id)));
        if reads_ahead {
            self.remember(id, offset, &bytes);
        }
        Ok(bytes.slice(..length as usize))
    }
}

impl ReadBackend for Backend {
    fn location(&self) -> String {
        self.files.location().to_string()
    }

    fn list_with_size(&self, kind: FileType) -> RusticResult<Vec<(Id, u32)>> {
        if kind == FileType::Config {
            let config = self.files.get(kind.dirname(), None).map_err(failed)?;
            return Ok(config.map(|bytes| (Id::default(), bytes.len() as u32)).into_iter().collect());
        }
        let files = self.files.list(kind.dirname()).map_err(failed)?.into_iter();
        let is_id = |name: &str| name.len() == 64;
        Ok(files
            .filter(|(name, _)| is_id(name))
            .filter_map(|(name, size)| Some((name.parse().ok()?, size as u32)))
            .collect())
    }

    fn read_full(&self, kind: FileType, id: &Id) -> RusticResult<Bytes> {
        // The index is read again after each place that has added to it.
        let is_cached = kind == FileType::Index && self.is_remote();
        let cached =
            || self.cache.lock().iter().find(|(cached, ..)| is_cached && cached == id).map(|found| found.2.clone());
        if let Some(bytes) = self.drafts.lock().get(id).cloned().or_else(cached) {
            return Ok(bytes);
        }
        let bytes = self.get(kind, id, None).map_err(failed)?;
        if is_cached {
            self.remember(id, 0, &bytes);
        }
        Ok(bytes)
    }

    fn read_partial(&self, kind: FileType, id: &Id, _: bool, offset: u32, length: u32) -> RusticResult<Bytes> {
        self.read_range(kind, id, offset, length).map_err(failed)
    }

    fn warmup_path(&self, kind: FileType, id: &Id) -> String {
        name(kind, id)
    }
}

impl WriteBackend for Backend {
    fn write_bytes(&self, kind: FileType, id: &Id, _: bool, content: BytesList) -> RusticResult<()> {
        if kind == FileType::Snapshot {
            self.drafts.lock().insert(*id, content.into_vec().concat().into());
            *self.last_draft.lock() = Some(*id);
            return Ok(());
        }
        self.change(|| self.files.put(&name(kind, id), content.into_vec())).map_err(failed)
    }

    fn remove(&self, kind: FileType, id: &Id, _: bool) -> RusticResult<()> {
        self.change(|| self.files.delete(&name(kind, id))).map_err(failed)
    }
}

fn name(kind: FileType, id: &Id) -> String {
    let hex = id.to_hex();
    match kind {
        FileType::Config => kind.dirname().to_owned(),
        FileType::Pack => format!("{}/{}/{}", kind.dirname(), &hex[..2], hex.as_str()),
        _ => format!("{}/{}", kind.dirname(), hex.as_str()),
    }
}

fn failed(error: anyhow::Error) -> Box<RusticError> {
    RusticError::new(ErrorKind::Backend, format!("{error:#}"))
}
