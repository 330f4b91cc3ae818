//! Watches on key prefixes.

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::Bytes;

use crate::error::RevisionError;
use crate::history::Next;
use crate::model::{Event, Revision};
use crate::prefixes::PrefixState;
use crate::view::View;

/// Maximum number of commits fetched from history at a time.
const BATCH: usize = 64;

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
    /// State of the tracked prefix that covers `prefix`.
    prefix_state: Arc<PrefixState>,
    /// Signals changes under the tracked prefix.
    changes: tokio::sync::watch::Receiver<Revision>,
}

impl Watch {
    pub(crate) fn new(view: Arc<View>, prefix: Bytes, after: Revision) -> Result<Self, RevisionError> {
        let prefix_state = view.prefix_state(&prefix);
        // Compaction of other prefixes does not affect this watch.
        if after < prefix_state.compacted() {
            let oldest = view.read(|inner| inner.history.oldest());
            return Err(RevisionError::Compacted { requested: after, oldest });
        }
        let changes = prefix_state.subscribe();
        Ok(Self { view, prefix, position: after, fetched: VecDeque::new(), prefix_state, changes })
    }

    /// Returns all matching changes of the next revision that has any. Cancel-safe.
    pub async fn next(&mut self) -> Result<Arc<[Event]>, RevisionError> {
        loop {
            if let Some((_, events)) = self.fetched.pop_front() {
                return Ok(events);
            }
            self.changes.borrow_and_update();
            self.fetch()?;
            // The sender lives in the view that this watcher holds.
            if self.fetched.is_empty() && self.changes.changed().await.is_err() {
                std::future::pending::<()>().await;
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
            // Watchers are not woken for other prefixes, so compaction may pass the cursor without losing any of its
            // events.
            if self.prefix_state.compacted() <= self.position {
                self.position = self.position.max(inner.history.oldest());
            }
            while self.fetched.len() < BATCH {
                match inner.history.next(&self.prefix, self.position) {
                    Ok(Next::Events(revision, events)) => {
                        self.position = revision;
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
