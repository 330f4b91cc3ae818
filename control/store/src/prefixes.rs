//! Per-prefix watch notification: a watcher wakes only for changes under its key prefix.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use parking_lot::RwLock;
use tokio::sync::watch;

use crate::model::{Event, Revision};

/// Unwatched prefixes are dropped once more than this many prefixes are tracked.
const MAX_IDLE_PREFIXES: usize = 256;

/// Returns a key up to and including its third slash, such as `/registry/pods/`, or `None` if it has fewer.
pub(crate) fn resource_prefix(key: &[u8]) -> Option<&[u8]> {
    let third = key.iter().enumerate().filter(|(_, byte)| **byte == b'/').nth(2)?.0;
    Some(&key[..=third])
}

/// The watch state of one key prefix.
#[derive(Debug)]
pub(crate) struct PrefixState {
    /// Upper bound on the revision of the latest change. Updated with the store's state, before watchers are woken.
    last: AtomicU64,
    /// Upper bound on the revision of the latest compacted change.
    compacted: AtomicU64,
    wake: watch::Sender<Revision>,
}

impl PrefixState {
    pub(crate) fn new(last: Revision, compacted: Revision) -> Arc<Self> {
        Arc::new(Self {
            last: AtomicU64::new(last),
            compacted: AtomicU64::new(compacted),
            wake: watch::Sender::new(last),
        })
    }

    /// Returns an upper bound on the revision of the latest change.
    pub(crate) fn last(&self) -> Revision {
        self.last.load(Ordering::Acquire)
    }

    /// Returns an upper bound on the revision of the latest compacted change.
    pub(crate) fn compacted(&self) -> Revision {
        self.compacted.load(Ordering::Acquire)
    }

    /// Records the latest change without waking watchers.
    pub(crate) fn touch(&self, revision: Revision) {
        self.last.store(revision, Ordering::Release);
    }

    /// Records the latest compacted change.
    pub(crate) fn set_compacted(&self, revision: Revision) {
        self.compacted.store(revision, Ordering::Release);
    }

    /// Wakes watchers.
    pub(crate) fn wake(&self) {
        let last = self.last();
        self.wake.send_if_modified(|seen| std::mem::replace(seen, last) != last);
    }

    /// Subscribes to the revision of the latest published change.
    pub(crate) fn subscribe(&self) -> watch::Receiver<Revision> {
        self.wake.subscribe()
    }
}

/// The state of each key prefix that is or was watched.
#[derive(Debug, Default)]
pub(crate) struct WatchedPrefixes(RwLock<HashMap<Box<[u8]>, Arc<PrefixState>>>);

impl WatchedPrefixes {
    /// Returns the state of a prefix, creating it with the bounds `last` and `compacted` if it is not tracked yet.
    pub(crate) fn get(&self, prefix: &[u8], last: Revision, compacted: Revision) -> Arc<PrefixState> {
        let mut prefixes = self.0.write();
        if prefixes.len() > MAX_IDLE_PREFIXES {
            prefixes.retain(|_, state| Arc::strong_count(state) > 1);
        }
        Arc::clone(prefixes.entry(prefix.into()).or_insert_with(|| PrefixState::new(last, compacted)))
    }

    /// Returns the states of all tracked prefixes.
    pub(crate) fn all(&self) -> Vec<Arc<PrefixState>> {
        self.0.read().values().cloned().collect()
    }

    /// Updates the tracked prefixes and returns those that changed.
    pub(crate) fn update(&self, touched: &TouchedPrefixes, revision: Revision) -> Vec<Arc<PrefixState>> {
        let prefixes = self.0.read();
        for (prefix, revision) in &touched.compacted {
            if let Some(state) = prefixes.get(&prefix[..]) {
                state.set_compacted(*revision);
            }
        }
        let changed = touched.changed.iter().filter_map(|prefix| prefixes.get(&prefix[..]).cloned());
        changed.inspect(|state| state.touch(revision)).collect()
    }
}

/// The key prefixes affected by a batch of commits.
#[derive(Debug, Default)]
pub(crate) struct TouchedPrefixes {
    changed: BTreeSet<Bytes>,
    /// The latest compacted revision of each prefix.
    compacted: BTreeMap<Bytes, Revision>,
}

impl TouchedPrefixes {
    /// Records new events.
    pub(crate) fn record_changed(&mut self, events: &[Event]) {
        for event in events {
            if let Some(name) = resource_prefix(&event.key)
                && !self.changed.contains(name)
            {
                self.changed.insert(event.key.slice(..name.len()));
            }
        }
    }

    /// Records that the events of `revision` were compacted.
    pub(crate) fn record_compacted(&mut self, events: &[Event], revision: Revision) {
        for event in events {
            if let Some(name) = resource_prefix(&event.key) {
                match self.compacted.get_mut(name) {
                    Some(newest) => *newest = revision,
                    None => drop(self.compacted.insert(event.key.slice(..name.len()), revision)),
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn prefixes_end_at_the_third_slash() {
        assert_eq!(resource_prefix(b"/registry/pods/default/a"), Some(&b"/registry/pods/"[..]));
        assert_eq!(resource_prefix(b"/registry/pods/"), Some(&b"/registry/pods/"[..]));
        assert_eq!(resource_prefix(b"/registry/pods"), None);
        assert_eq!(resource_prefix(b""), None);
    }

    #[test]
    fn only_watchers_of_changed_prefixes_are_woken() {
        let prefixes = WatchedPrefixes::default();
        let (pods, nodes) = (prefixes.get(b"/registry/pods/", 1, 0), prefixes.get(b"/registry/nodes/", 1, 0));
        let (for_pods, for_nodes) = (pods.subscribe(), nodes.subscribe());
        let event = |key| Event { key: Bytes::from_static(key), entry: None, previous: None, revision: 7 };
        let mut touched = TouchedPrefixes::default();
        touched.record_changed(&[event(b"/registry/pods/a/b"), event(b"x"), event(b"/registry/unknown/a")]);
        touched.record_compacted(&[event(b"/registry/nodes/a")], 3);
        prefixes.update(&touched, 7).iter().for_each(|state| state.wake());
        assert!(for_pods.has_changed().expect("open") && !for_nodes.has_changed().expect("open"));
        assert_eq!((pods.last(), nodes.last(), pods.compacted(), nodes.compacted()), (7, 1, 0, 3));
    }

    #[test]
    fn unwatched_prefixes_are_dropped() {
        let prefixes = WatchedPrefixes::default();
        let watched = prefixes.get(b"/a/kept/", 1, 0);
        for number in 0..2 * MAX_IDLE_PREFIXES {
            prefixes.get(format!("/a/{number}/").as_bytes(), 1, 0);
        }
        assert!(prefixes.0.read().len() <= MAX_IDLE_PREFIXES + 1);
        assert!(Arc::ptr_eq(&watched, &prefixes.get(b"/a/kept/", 9, 0)));
    }
}
