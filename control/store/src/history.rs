//! Revision history: a ring of commits. An older revision is rebuilt by undoing the commits after it.

use std::collections::{HashMap, VecDeque};
use std::sync::Arc;

use parking_lot::Mutex;

use crate::error::RevisionError;
use crate::model::{Event, Keys, Revision};
use crate::options::Options;
use crate::topics::resource_prefix;

/// Rebuilt revisions are cached for the next page of a list: this many, for this long after their last use.
const MAX_REBUILT: usize = 8;
const REBUILT_MILLIS: i64 = 10_000;
/// The least size limit per key of the state, because a list of more objects takes longer.
const BYTES_PER_KEY: usize = 256;
/// Resources whose compaction is tracked separately.
const MAX_RESOURCES: usize = 4096;

/// Limits of the history.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Retention {
    millis: i64,
    bytes: usize,
}

impl From<&Options> for Retention {
    fn from(options: &Options) -> Self {
        Self { millis: options.history.as_millis().try_into().unwrap_or(i64::MAX), bytes: options.history_bytes }
    }
}

/// The changes of one revision.
#[derive(Clone, Debug)]
struct Commit {
    revision: Revision,
    at_millis: i64,
    events: Arc<[Event]>,
    bytes: usize,
}

/// History from `base` to `newest`. A revision has no commit if it changed only foreign keys of an external etcd.
#[derive(Debug)]
pub(crate) struct History {
    /// The oldest revision that can be read.
    base: Revision,
    newest: Revision,
    commits: VecDeque<Commit>,
    bytes: usize,
    /// The latest revision at which the history was large. Commits up to it are released early.
    burst_end: Revision,
    /// The latest compacted revision by resource prefix, and an upper bound for all other resources.
    compacted: (HashMap<Box<[u8]>, Revision>, Revision),
    /// With the time of their last use, the oldest first.
    rebuilt: Mutex<VecDeque<(Revision, Keys, i64)>>,
    pub(crate) retention: Retention,
}

/// A state and the commits to undo, the oldest first.
pub(crate) struct Rewind(Keys, Vec<Arc<[Event]>>);

impl Rewind {
    pub(crate) fn run(self) -> Keys {
        let Self(mut keys, commits) = self;
        for event in commits.iter().flat_map(|events| events.iter()).rev() {
            match &event.previous {
                Some(entry) => keys.insert(event.key.clone(), entry.clone()),
                None => keys.remove(&event.key),
            };
        }
        keys
    }
}

impl History {
    pub(crate) fn new(base: Revision, retention: Retention) -> Self {
        let (commits, rebuilt) = Default::default();
        Self {
            base,
            newest: base,
            commits,
            bytes: 0,
            burst_end: 0,
            compacted: (HashMap::new(), base),
            rebuilt,
            retention,
        }
    }

    /// The oldest revision that can be read.
    pub(crate) fn oldest(&self) -> Revision {
        self.base
    }

    /// Returns an upper bound on the revision of the latest compacted change under a prefix.
    pub(crate) fn compacted(&self, prefix: &[u8]) -> Revision {
        let (by_resource, others) = &self.compacted;
        resource_prefix(prefix).map_or(self.base, |resource| *by_resource.get(resource).unwrap_or(others))
    }

    /// Appends a revision, and returns its events if there are any. Compacts commits beyond the age or size limit.
    pub(crate) fn push(
        &mut self,
        revision: Revision,
        events: Vec<Event>,
        keys: &Keys,
        at_millis: i64,
    ) -> Option<Arc<[Event]>> {
        self.newest = revision;
        if events.is_empty() {
            return None;
        }
        let (bytes, events) = (events.iter().map(size).sum(), Arc::from(events));
        self.bytes += bytes;
        self.commits.push_back(Commit { revision, at_millis, events: Arc::clone(&events), bytes });
        let limit = self.retention.bytes.max(keys.len() * BYTES_PER_KEY);
        if self.bytes > limit / 16 {
            self.burst_end = revision;
        }
        while let Some(first) = self.commits.front().filter(|_| self.commits.len() > 1) {
            let max_age = self.retention.millis / if first.revision <= self.burst_end { 4 } else { 1 };
            if self.bytes <= limit && at_millis.saturating_sub(first.at_millis) <= max_age {
                break;
            }
            self.compact_oldest();
        }
        if self.commits.len() < self.commits.capacity() / 4 {
            self.commits.shrink_to(2 * self.commits.len());
        }
        self.rebuilt
            .get_mut()
            .retain(|(revision, _, used)| *revision >= self.base && at_millis - used < REBUILT_MILLIS);
        Some(events)
    }

    /// Compacts history before `revision`.
    pub(crate) fn compact(&mut self, revision: Revision) {
        while self.commits.front().is_some_and(|first| first.revision <= revision) {
            self.compact_oldest();
        }
        self.base = self.base.max(revision.min(self.newest));
    }

    fn compact_oldest(&mut self) {
        let Some(first) = self.commits.pop_front() else { return };
        self.bytes -= first.bytes;
        self.base = first.revision;
        for resource in first.events.iter().filter_map(|event| resource_prefix(&event.key)) {
            match self.compacted.0.get_mut(resource) {
                Some(revision) => *revision = self.base,
                None => drop(self.compacted.0.insert(resource.into(), self.base)),
            }
        }
        if self.compacted.0.len() > MAX_RESOURCES {
            self.compacted = (HashMap::new(), self.base);
        }
    }

    /// Prepares to rebuild a revision, which must not be newer than the newest. `current` is the newest state.
    pub(crate) fn rewind(&self, requested: Revision, current: &Keys) -> Result<Rewind, RevisionError> {
        if requested < self.base {
            return Err(RevisionError::Compacted { requested, oldest: self.base });
        }
        let rebuilt = self.rebuilt.lock();
        let nearest =
            rebuilt.iter().filter(|(revision, ..)| *revision >= requested).min_by_key(|(revision, ..)| revision);
        let (from, keys) = nearest.map_or((self.newest, current), |(revision, keys, _)| (*revision, keys));
        let commits = self.commits.range(self.index(requested)..self.index(from));
        Ok(Rewind(keys.clone(), commits.map(|commit| Arc::clone(&commit.events)).collect()))
    }

    /// Caches the result of a [`Rewind`].
    pub(crate) fn remember(&self, revision: Revision, keys: Keys) {
        let Some(last) = self.commits.back().filter(|_| (self.base..self.newest).contains(&revision)) else { return };
        let mut rebuilt = self.rebuilt.lock();
        rebuilt.retain(|(other, ..)| *other != revision);
        if rebuilt.len() == MAX_REBUILT {
            rebuilt.pop_front();
        }
        rebuilt.push_back((revision, keys, last.at_millis));
    }

    /// Returns the number of commits up to and including `revision`.
    fn index(&self, revision: Revision) -> usize {
        let without_gaps = usize::try_from(revision.saturating_sub(self.base)).unwrap_or(usize::MAX);
        if self.newest - self.base == self.commits.len() as Revision {
            return without_gaps.min(self.commits.len());
        }
        self.commits.partition_point(|commit| commit.revision <= revision)
    }

    /// Returns the first commit after `after` that touches the prefix, or the revision up to which there is none.
    pub(crate) fn next(&self, prefix: &[u8], after: Revision) -> Result<Next, RevisionError> {
        if after < self.base {
            return Err(RevisionError::Compacted { requested: after, oldest: self.base });
        }
        for commit in self.commits.range(self.index(after)..) {
            let matching = commit.events.iter().filter(|event| event.key.starts_with(prefix)).count();
            if matching == 0 {
                continue;
            }
            let events = if matching == commit.events.len() {
                Arc::clone(&commit.events)
            } else {
                commit.events.iter().filter(|event| event.key.starts_with(prefix)).cloned().collect()
            };
            return Ok(Next::Events(commit.revision, events));
        }
        Ok(Next::Nothing(self.newest.max(after)))
    }
}

/// The result of [`History::next`].
#[derive(Debug)]
pub(crate) enum Next {
    /// Changes, and their revision.
    Events(Revision, Arc<[Event]>),
    /// No changes up to this revision.
    Nothing(Revision),
}

/// Estimates the memory that only history retains for an event.
fn size(event: &Event) -> usize {
    const OVERHEAD: usize = size_of::<Event>() + 2 * size_of::<Commit>() + 64;
    OVERHEAD + event.key.len() + event.previous.as_ref().map_or(0, |entry| entry.value.len())
}
