//! Indexes over stored objects that catch up with the store on each read.
//!
//! There is no background task. Invariant: a read reflects at least everything committed before it began.

use bytes::Bytes;
use corten_store::{Entry, Revision, RevisionError, Store, Watch};
use futures::FutureExt;
use parking_lot::RwLock;

/// An index over the objects under some key prefixes. Its state must not depend on the order of updates.
pub(crate) trait Index: Default {
    /// The key prefixes to index.
    const PREFIXES: &'static [&'static str];

    /// Applies a key's new value; `None` is a deletion.
    fn set(&mut self, key: &Bytes, entry: Option<&Entry>);
}

/// An index kept in sync with the store.
pub(crate) struct SyncedIndex<I> {
    store: Store,
    state: RwLock<State<I>>,
}

#[derive(Default)]
struct State<I> {
    index: I,
    /// The store revision that the index reflects.
    revision: Revision,
    watches: Vec<Watch>,
}

impl<I: Index> State<I> {
    /// Applies the changes committed since the last sync.
    fn catch_up(&mut self, store: &Store) {
        let target = store.revision();
        if self.watches.is_empty() || self.drain_watches().is_err() {
            self.reload(store);
        } else {
            self.revision = target;
        }
    }

    fn drain_watches(&mut self) -> Result<(), RevisionError> {
        for watch in &mut self.watches {
            // Committed events are available immediately, so there is no need to wait.
            while let Some(events) = watch.next().now_or_never() {
                for event in events?.iter() {
                    self.index.set(&event.key, event.entry.as_ref());
                }
            }
        }
        Ok(())
    }

    fn reload(&mut self, store: &Store) {
        let snapshot = store.snapshot();
        self.index = I::default();
        self.revision = snapshot.revision();
        for prefix in I::PREFIXES {
            for (key, entry) in snapshot.prefix(prefix.as_bytes()) {
                self.index.set(key, Some(entry));
            }
        }
        let watch = |prefix: &&'static str| store.watch(prefix.as_bytes().into(), self.revision);
        // If the snapshot's revision is already compacted, the next sync reloads.
        self.watches = I::PREFIXES.iter().map(watch).collect::<Result<_, _>>().unwrap_or_default();
    }
}

impl<I: Index> SyncedIndex<I> {
    pub(crate) fn new(store: Store) -> Self {
        Self { store, state: RwLock::default() }
    }

    /// Brings the index up to date and passes it to the closure.
    pub(crate) fn read<R>(&self, look: impl FnOnce(&I) -> R) -> R {
        let now = self.store.revision();
        let state = self.state.read();
        if state.revision >= now {
            return look(&state.index);
        }
        drop(state);
        let mut state = self.state.write();
        if state.revision < now {
            state.catch_up(&self.store);
        }
        drop(state);
        look(&self.state.read().index)
    }
}
