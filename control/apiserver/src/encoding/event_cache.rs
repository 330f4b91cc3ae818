//! Cache of recent events, shared by all watchers: each event is encoded once per format and parsed once.

use std::collections::{HashMap, VecDeque};

use bytes::Bytes;
use corten_store::Revision;
use parking_lot::Mutex;

/// Values derived from objects, by object key, revision and variant (`W`). The oldest are evicted, so watchers that lag
/// further behind recompute them.
pub(crate) struct RevisionCache<W, V> {
    max_bytes: usize,
    inner: Mutex<Inner<W, V>>,
}

struct Inner<W, V> {
    entries: HashMap<Revision, Vec<CacheEntry<W, V>>>,
    /// Revisions, oldest first, with the bytes cached for each.
    order: VecDeque<(Revision, usize)>,
    bytes: usize,
}

struct CacheEntry<W, V> {
    key: Bytes,
    variant: W,
    value: V,
}

impl<W, V> Default for Inner<W, V> {
    fn default() -> Self {
        Self { entries: HashMap::new(), order: VecDeque::new(), bytes: 0 }
    }
}

impl<W: PartialEq, V: Clone> RevisionCache<W, V> {
    /// Creates a cache of at most `max_bytes`.
    pub(crate) fn new(max_bytes: usize) -> Self {
        Self { max_bytes, inner: Mutex::default() }
    }

    /// Removes all entries.
    pub(crate) fn clear(&self) {
        *self.inner.lock() = Inner::default();
    }

    /// Returns the cached value, computing it on a miss. `size` estimates its memory use.
    pub(crate) fn get_or_compute<E>(
        &self,
        revision: Revision,
        key: &Bytes,
        variant: W,
        size: impl FnOnce(&V) -> usize,
        make: impl FnOnce() -> Result<V, E>,
    ) -> Result<V, E> {
        let find = |inner: &Inner<W, V>, variant: &W| {
            let cached =
                inner.entries.get(&revision)?.iter().find(|cached| cached.variant == *variant && cached.key == key)?;
            Some(cached.value.clone())
        };
        if let Some(value) = find(&self.inner.lock(), &variant) {
            return Ok(value);
        }
        // Computed outside the lock: two watchers may duplicate the work, but neither blocks.
        let value = make()?;
        let size = size(&value) + 128;
        let mut inner = self.inner.lock();
        if find(&inner, &variant).is_none() {
            inner.add(revision, size, CacheEntry { key: key.clone(), variant, value: value.clone() });
            inner.evict(self.max_bytes);
        }
        Ok(value)
    }
}

impl<W, V> Inner<W, V> {
    fn add(&mut self, revision: Revision, size: usize, entry: CacheEntry<W, V>) {
        self.bytes += size;
        let all = self.entries.entry(revision).or_insert_with(|| Vec::with_capacity(1));
        if all.is_empty() {
            self.order.push_back((revision, size));
        } else if let Some((_, sum)) = self.order.iter_mut().rev().find(|(known, _)| *known == revision) {
            *sum += size;
        }
        all.push(entry);
    }

    fn evict(&mut self, max_bytes: usize) {
        while self.bytes > max_bytes && self.order.len() > 1 {
            let Some((oldest, size)) = self.order.pop_front() else { return };
            self.entries.remove(&oldest);
            self.bytes -= size;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::convert::Infallible;

    use super::*;

    #[test]
    fn values_are_computed_once_and_evicted() {
        let recent: RevisionCache<u8, Bytes> = RevisionCache::new(100 << 10);
        let mut computed = 0;
        let mut get = |revision: Revision, key: &'static [u8], what| {
            let make = || {
                computed += 1;
                Ok::<_, Infallible>(Bytes::from(vec![what; 1 << 10]))
            };
            let value =
                recent.get_or_compute(revision, &Bytes::from_static(key), what, Bytes::len, make).expect("created");
            assert_eq!(value[0], what);
            computed
        };
        assert_eq!(
            [get(1, b"a", 1), get(1, b"a", 1), get(1, b"b", 1), get(1, b"a", 2), get(2, b"a", 1)],
            [1, 1, 2, 3, 4]
        );
        for revision in 3..2000 {
            get(revision, b"a", 1);
        }
        let inner = recent.inner.lock();
        let kept = (100 << 10) / (1024 + 128);
        assert_eq!((inner.entries.len(), inner.order.len(), inner.bytes), (kept, kept, kept * (1024 + 128)));
        drop(inner);
        recent.clear();
        assert!(recent.inner.lock().entries.is_empty());
    }
}
