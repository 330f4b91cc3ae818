//! Revision history: a ring of commits, and periodic snapshots from which older revisions are rebuilt.

use std::collections::VecDeque;
use std::sync::Arc;

use crate::error::RevisionError;
use crate::machine::Keys;
use crate::model::{Event, Options, Revision};
use crate::prefixes::TouchedPrefixes;

/// Commits between snapshots. An old revision is rebuilt from the nearest earlier snapshot by replaying at most this
/// many commits.
const SNAPSHOT_INTERVAL: u64 = 256;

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
    base_keys: Keys,
    newest: Revision,
    commits: VecDeque<Commit>,
    /// Number of commits ever pushed.
    pushed: u64,
    snapshots: VecDeque<(Revision, Keys)>,
    bytes: usize,
    pub(crate) retention: Retention,
}

impl History {
    pub(crate) fn new(base: Revision, base_keys: Keys, retention: Retention) -> Self {
        let (commits, snapshots) = (VecDeque::new(), VecDeque::new());
        Self { base, base_keys, newest: base, commits, pushed: 0, snapshots, bytes: 0, retention }
    }

    /// The oldest revision that can be read.
    pub(crate) fn oldest(&self) -> Revision {
        self.base
    }

    /// Appends a revision; `keys` is the resulting state. Compacts commits beyond the age or size limit.
    pub(crate) fn push(
        &mut self,
        revision: Revision,
        events: Vec<Event>,
        keys: &Keys,
        at_millis: i64,
        touched: &mut TouchedPrefixes,
    ) {
        self.newest = revision;
        if events.is_empty() {
            return;
        }
        touched.record_changed(&events);
        let bytes = events.iter().map(size).sum();
        self.bytes += bytes;
        self.commits.push_back(Commit { revision, at_millis, events: events.into(), bytes });
        self.pushed += 1;
        if self.pushed.is_multiple_of(SNAPSHOT_INTERVAL) {
            self.snapshots.push_back((revision, keys.clone()));
        }
        let horizon = at_millis.saturating_sub(self.retention.millis);
        while self.commits.front().is_some_and(|first| first.at_millis < horizon || self.bytes > self.retention.bytes)
            && self.commits.len() > 1
        {
            self.compact_oldest(touched);
        }
    }

    /// Compacts history before `revision`.
    pub(crate) fn compact(&mut self, revision: Revision, touched: &mut TouchedPrefixes) {
        while self.commits.front().is_some_and(|first| first.revision <= revision) {
            self.compact_oldest(touched);
        }
        self.base = self.base.max(revision.min(self.newest));
    }

    fn compact_oldest(&mut self, touched: &mut TouchedPrefixes) {
        let Some(first) = self.commits.pop_front() else { return };
        self.bytes -= first.bytes;
        self.base = first.revision;
        touched.record_compacted(&first.events, self.base);
        match self.snapshots.pop_front_if(|(revision, _)| *revision == first.revision) {
            Some((_, keys)) => self.base_keys = keys,
            None => replay(&mut self.base_keys, &first.events),
        }
    }

    /// The state at `revision`, which must not be newer than the newest.
    pub(crate) fn keys_at(&self, requested: Revision) -> Result<Keys, RevisionError> {
        if requested < self.base {
            return Err(RevisionError::Compacted { requested, oldest: self.base });
        }
        let snapshot = self.snapshots.iter().rev().find(|(revision, _)| *revision <= requested);
        let (from, mut keys) =
            snapshot.map_or_else(|| (self.base, self.base_keys.clone()), |(at, keys)| (*at, keys.clone()));
        let range = self.index(from)..self.index(requested);
        self.commits.range(range).for_each(|commit| replay(&mut keys, &commit.events));
        Ok(keys)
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

fn replay(keys: &mut Keys, events: &[Event]) {
    for event in events {
        match &event.entry {
            Some(entry) => keys.insert(event.key.clone(), entry.clone()),
            None => keys.remove(&event.key),
        };
    }
}

/// Estimates the memory that only history retains for an event.
fn size(event: &Event) -> usize {
    128 + event.key.len() + event.previous.as_ref().map_or(0, |entry| entry.value.len())
}
