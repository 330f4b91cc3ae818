//! The state at one revision.

use std::fmt;
use std::ops::{Bound, RangeBounds};

use bytes::Bytes;

use crate::model::{Entry, Keys, Revision};

/// Holds the [epoch](Snapshot::epoch) in decimal. As a key, it is replicated and imported into etcd like all data.
pub(crate) const EPOCH_KEY: &[u8] = b"/registry/corten/epoch";

pub(crate) fn epoch(keys: &Keys) -> u64 {
    keys.get(EPOCH_KEY).and_then(|entry| str::from_utf8(&entry.value).ok()?.parse().ok()).unwrap_or(0)
}

/// The state at one revision; immutable, cheap to clone, never blocks writers.
#[derive(Clone)]
pub struct Snapshot {
    revision: Revision,
    keys: Keys,
}

impl Snapshot {
    pub(crate) fn new(revision: Revision, keys: Keys) -> Self {
        Self { revision, keys }
    }

    /// Revision of this state.
    #[must_use]
    pub fn revision(&self) -> Revision {
        self.revision
    }

    /// See [`Store::epoch`](crate::Store::epoch).
    #[must_use]
    pub fn epoch(&self) -> u64 {
        epoch(&self.keys)
    }

    /// Entry of a key.
    #[must_use]
    pub fn get(&self, key: &[u8]) -> Option<&Entry> {
        self.keys.get(key)
    }

    /// Entries in key order.
    pub fn range(&self, keys: impl RangeBounds<Bytes>) -> impl Iterator<Item = (&Bytes, &Entry)> {
        self.keys.range(keys)
    }

    /// Entries whose keys start with `prefix`, by the rest of their keys.
    pub fn below<'a>(&'a self, prefix: &'a str) -> impl Iterator<Item = (&'a str, &'a Entry)> {
        let entries = self.prefix(prefix.as_bytes());
        entries.filter_map(|(key, entry)| Some((str::from_utf8(&key[prefix.len()..]).ok()?, entry)))
    }

    /// Entries whose keys start with `prefix`, in key order.
    pub fn prefix(&self, prefix: &[u8]) -> impl Iterator<Item = (&Bytes, &Entry)> {
        let prefix = Bytes::copy_from_slice(prefix);
        self.keys
            .range((Bound::Included(prefix.clone()), Bound::Unbounded))
            .take_while(move |(key, _)| key.starts_with(&prefix))
    }
}

impl fmt::Debug for Snapshot {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{} keys at revision {}", self.keys.len(), self.revision)
    }
}
