//! Watches on key prefixes.

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::Bytes;

use crate::error::RevisionError;
use crate::history::Next;
use crate::model::{Event, Revision};
use crate::topics::{Interest, Topic};
use crate::view::View;

/// Commits are fetched from history until they have this size. A stalled watcher retains them.
const BATCH_BYTES: usize = 64 << 10;

/// A stream of changes in order of revision, without gaps or repeats.
///
/// All watchers read the same ring of commits; each is a cursor into it. A watcher whose events were compacted gets
/// [`RevisionError::Slow`].
#[derive(Debug)]
pub struct Watch {
    view: Arc<View>,
    prefix: Bytes,
    /// All matching changes up to this revision have been fetched.
    position: Revision,
    /// Fetched, but not returned yet.
    fetched: VecDeque<(Revision, Arc<[Event]>)>,
    topic: Arc<Topic>,
}

impl Drop for Watch {
    fn drop(&mut self) {
        self.view.topics.lock().unsubscribe(&self.topic);
    }
}

impl Watch {
    pub(crate) fn new(
        view: Arc<View>,
        prefix: Bytes,
        interest: Interest<'_>,
        after: Revision,
    ) -> Result<Self, RevisionError> {
        let topic = view.read(|inner| {
            // Compaction of other resources does not affect this watch.
            if after < inner.history.compacted(&prefix) {
                return Err(RevisionError::Compacted { requested: after, oldest: inner.history.oldest() });
            }
            Ok(view.topics.lock().subscribe(&prefix, interest, inner.machine.revision))
        })?;
        Ok(Self { view, prefix, position: after, fetched: VecDeque::new(), topic })
    }

    /// Returns all matching changes of the next revision that has any. Cancel-safe.
    pub async fn next(&mut self) -> Result<Arc<[Event]>, RevisionError> {
        loop {
            if let Some((_, events)) = self.fetched.pop_front() {
                return Ok(events);
            }
            let topic = Arc::clone(&self.topic);
            let changed = topic.changed.notified();
            self.fetch()?;
            if self.fetched.is_empty() {
                changed.await;
            }
        }
    }

    /// Returns the revision up to which `next` has returned every change; safe to use for a bookmark.
    #[must_use]
    pub fn progress(&mut self) -> Revision {
        if self.fetched.is_empty() {
            // The next call to `next` reports a compaction error.
            let _ = self.fetch();
        }
        self.fetched.front().map_or(self.position, |(revision, _)| revision - 1)
    }

    fn fetch(&mut self) -> Result<(), RevisionError> {
        self.view.read(|inner| {
            // Compaction may pass the cursor without losing any of its events.
            if self.position < inner.history.oldest() && inner.history.compacted(&self.prefix) <= self.position {
                self.position = inner.history.oldest();
            }
            let mut bytes = 0;
            while bytes < BATCH_BYTES {
                self.position = self.topic.unchanged_until(self.position, inner.machine.revision);
                match inner.history.next(&self.prefix, self.position) {
                    Ok(Next::Events(revision, events)) => {
                        self.position = revision;
                        let entries = events.iter().flat_map(|event| event.entry.iter().chain(&event.previous));
                        bytes += size_of_val(&*events) + entries.map(|entry| entry.value.len()).sum::<usize>();
                        self.fetched.push_back((revision, events));
                    }
                    Ok(Next::Nothing(revision)) => {
                        self.position = revision;
                        break;
                    }
                    // Deliver the events already fetched first.
                    Err(_) if !self.fetched.is_empty() => break,
                    Err(_) => return Err(RevisionError::Slow),
                }
            }
            Ok(())
        })
    }
}
