//! Informer store: recently used objects are held decoded, the rest compressed ("packed").
//!
//! A decoded pod is several times the size of its JSON. A small cluster holds all objects decoded, and a large one only
//! its working set. Every other object costs a few hundred bytes, plus index entries to find it without unpacking.

use std::any::TypeId;
use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;

use corten_api::api::core::v1::Node;

use crate::index::{Postings, Term};
use crate::key::{Key, Kind};
use crate::packer::{Packed, Packer};

/// Maximum size of the decoded objects of a kind, each counted as its JSON and its outermost struct. Nodes are exempt,
/// because plans that read nodes read all of them.
const MAX_TYPED_BYTES: usize = 6 << 20;

/// Number of objects sampled for the compression dictionary.
const SAMPLES: usize = 32;

/// The objects of one kind, by key.
pub(crate) struct Store<K: 'static> {
    slots: BTreeMap<Arc<Key>, Slot<K>>,
    pub(crate) postings: Postings<K>,
    /// The keys and sizes of the decoded objects, in order of insertion or unpacking.
    lru: BTreeMap<u64, (Arc<Key>, usize)>,
    typed_bytes: usize,
    sequence: u64,
    /// List generation. Objects missing from the latest list are removed.
    generation: u32,
    /// Created when the first object is packed.
    packer: Option<Arc<Packer>>,
}

struct Slot<K> {
    object: Cached<K>,
    terms: Box<[Term]>,
    /// Its position in `lru`, while it is decoded.
    last_used: u64,
    /// List generation in which the object was last stored.
    generation: u32,
}

/// A stored object, decoded or packed.
pub(crate) enum Cached<K> {
    Typed(Arc<K>),
    Packed(Packed),
}

/// The result of a query, sorted by key.
pub(crate) type Found<K> = Vec<(Arc<Key>, Cached<K>)>;

impl<K: Kind> Cached<K> {
    /// Returns the object, decoding it if it is packed.
    pub(crate) fn decode(&self) -> Option<Arc<K>> {
        match self {
            Self::Typed(object) => Some(Arc::clone(object)),
            Self::Packed(packed) => packed
                .unpack()
                .inspect_err(|error| tracing::error!(kind = %K::kind(&()), %error, "cannot decode cached object"))
                .ok()
                .map(Arc::new),
        }
    }
}

impl<K> Default for Store<K> {
    fn default() -> Self {
        let (slots, postings, lru) = Default::default();
        Self { slots, postings, lru, typed_bytes: 0, sequence: 0, generation: 0, packer: None }
    }
}

impl<K: Kind> Store<K> {
    pub(crate) fn get(&self, key: &Key) -> Option<(Arc<Key>, Cached<K>)> {
        self.slots.get_key_value(key).map(share)
    }

    /// Returns the objects in one or all namespaces.
    pub(crate) fn all(&self, namespace: Option<&str>) -> Found<K> {
        let from = self.slots.range(Key::new(namespace.unwrap_or_default(), "")..);
        from.take_while(|(key, _)| namespace.is_none_or(|name| key.namespace == name)).map(share).collect()
    }

    /// Returns the objects that have all terms of one of the alternatives.
    pub(crate) fn find(&self, alternatives: &[Vec<Term>]) -> Found<K> {
        let mut found = Vec::new();
        for terms in alternatives {
            let keys = self.postings.rarest(terms).into_iter().flat_map(|term| self.postings.keys(term));
            let slots = keys.filter_map(|key| self.slots.get_key_value(key));
            found.extend(slots.filter(|(_, slot)| terms.iter().all(|term| slot.terms.binary_search(term).is_ok())));
        }
        found.sort_by_key(|(key, _)| *key);
        found.dedup_by_key(|(key, _)| Arc::as_ptr(key));
        found.into_iter().map(share).collect()
    }

    /// Inserts an object whose JSON has this length, and returns the previous one.
    pub(crate) fn insert(&mut self, key: Key, object: Arc<K>, length: usize) -> Option<Cached<K>> {
        let (key, before) = match self.slots.get_key_value(&key) {
            Some((key, slot)) => (Arc::clone(key), &*slot.terms),
            None => (Arc::new(key), &[][..]),
        };
        let terms = self.postings.terms(&key.namespace, &object, before);
        self.postings.update(&key, before, &terms);
        let last_used = self.touch(Arc::clone(&key), length);
        let slot = Slot { object: Cached::Typed(object), terms, last_used, generation: self.generation };
        let before = self.slots.insert(key, slot).map(|slot| self.release(slot));
        self.pack_unused();
        before
    }

    pub(crate) fn remove(&mut self, key: &Key) -> Option<Cached<K>> {
        let (key, slot) = self.slots.remove_entry(key)?;
        self.postings.update(&key, &slot.terms, &[]);
        // Without packed objects, the dictionary and its tables are not needed.
        self.packer.take_if(|_| self.slots.len() < SAMPLES && self.slots.len() <= self.lru.len());
        Some(self.release(slot))
    }

    /// Recomputes the terms of all objects, after an index was added.
    pub(crate) fn reindex(&mut self) {
        for (key, slot) in &mut self.slots {
            let Some(object) = slot.object.decode() else { continue };
            let terms = self.postings.terms(&key.namespace, &object, &slot.terms);
            self.postings.update(key, &slot.terms, &terms);
            slot.terms = terms;
        }
    }

    /// Stores unpacked objects in decoded form, except those that have changed in the meantime.
    pub(crate) fn promote(&mut self, unpacked: Vec<(Arc<Key>, Packed, Arc<K>)>) {
        // A large scan is unlikely to revisit its objects soon.
        if unpacked.iter().map(|(_, packed, _)| size_of::<K>() + packed.length()).sum::<usize>() > MAX_TYPED_BYTES / 2 {
            return;
        }
        for (key, packed, object) in unpacked {
            let Some(slot) = self.slots.get_mut(&key) else { continue };
            if matches!(&slot.object, Cached::Packed(current) if current.ptr_eq(&packed)) {
                (slot.object, slot.last_used) = (Cached::Typed(object), self.sequence + 1);
                self.touch(key, packed.length());
            }
        }
        self.pack_unused();
    }

    /// Starts a new list generation.
    pub(crate) fn begin_list(&mut self) {
        self.generation = self.generation.wrapping_add(1);
    }

    /// Returns the keys of the objects missing from the latest list.
    pub(crate) fn stale_keys(&self) -> Vec<Arc<Key>> {
        self.slots.iter().filter(|(_, slot)| slot.generation != self.generation).map(|(key, _)| key.clone()).collect()
    }

    fn touch(&mut self, key: Arc<Key>, length: usize) -> u64 {
        self.sequence += 1;
        self.typed_bytes += size_of::<K>() + length;
        self.lru.insert(self.sequence, (key, size_of::<K>() + length));
        self.sequence
    }

    fn release(&mut self, slot: Slot<K>) -> Cached<K> {
        self.typed_bytes -= self.lru.remove(&slot.last_used).map_or(0, |(_, bytes)| bytes);
        slot.object
    }

    fn pack_unused(&mut self) {
        while self.typed_bytes > MAX_TYPED_BYTES && TypeId::of::<K>() != TypeId::of::<Node>() {
            let Some((_, (key, bytes))) = self.lru.pop_first() else { return };
            self.typed_bytes -= bytes;
            if let Err(error) = self.pack(&key) {
                // It stays decoded, which only costs memory.
                tracing::error!(kind = %K::kind(&()), %key, %error, "cannot compress cached object");
            }
        }
    }

    fn pack(&mut self, key: &Key) -> io::Result<()> {
        let packer = match &self.packer {
            Some(packer) => Arc::clone(packer),
            None => {
                let typed = self.slots.values().filter_map(|slot| match &slot.object {
                    Cached::Typed(object) => Some(&**object),
                    Cached::Packed(_) => None,
                });
                Arc::clone(self.packer.insert(Packer::from_samples(typed.step_by(self.lru.len() / SAMPLES + 1))?))
            }
        };
        if let Some(slot) = self.slots.get_mut(key)
            && let Cached::Typed(object) = &slot.object
        {
            slot.object = Cached::Packed(packer.pack(&**object)?);
        }
        Ok(())
    }
}

fn share<K>((key, slot): (&Arc<Key>, &Slot<K>)) -> (Arc<Key>, Cached<K>) {
    let object = match &slot.object {
        Cached::Typed(object) => Cached::Typed(Arc::clone(object)),
        Cached::Packed(packed) => Cached::Packed(packed.clone()),
    };
    (Arc::clone(key), object)
}

#[cfg(test)]
mod tests {
    use corten_api::api::core::v1::ConfigMap;

    use super::*;

    /// Three such objects fit.
    const LENGTH: usize = MAX_TYPED_BYTES / 4;

    fn map(value: &str) -> Arc<ConfigMap> {
        Arc::new(ConfigMap { data: Some([("key".into(), value.repeat(LENGTH))].into()), ..ConfigMap::default() })
    }

    fn filled() -> Store<ConfigMap> {
        let mut store = Store::default();
        for name in ["a", "b", "c", "d"] {
            store.insert(Key::new("", name), map(name), LENGTH);
        }
        store
    }

    fn typed(store: &Store<ConfigMap>) -> String {
        let all = store.all(None).into_iter();
        all.filter(|(_, cached)| matches!(cached, Cached::Typed(_))).map(|(key, _)| key.name.clone()).collect()
    }

    #[test]
    fn least_recently_used_object_is_packed_losslessly() {
        let mut store = filled();
        let Some((key, Cached::Packed(packed))) = store.get(&Key::new("", "a")) else { panic!("it is still typed") };
        assert!(packed.unpack::<ConfigMap>().unwrap() == *map("a"));
        store.promote(vec![(key, packed, map("a"))]);
        assert_eq!(typed(&store), "acd");
        for _ in 0..10 {
            store.insert(Key::new("", "d"), map("x"), LENGTH);
        }
        assert_eq!(typed(&store), "acd", "updates of one object displace no others");
        ["a", "b", "c", "d"].iter().for_each(|name| drop(store.remove(&Key::new("", *name))));
        assert_eq!((store.typed_bytes, store.lru.len(), store.packer.is_none()), (0, 0, true));
        assert_eq!(store.postings.keys(Term::controller("", None)).count(), 0);
    }

    #[test]
    fn promoting_a_stale_read_does_not_undo_an_update() {
        let mut store = filled();
        let Some((key, Cached::Packed(packed))) = store.get(&Key::new("", "a")) else { panic!("it is still typed") };
        store.insert(Key::new("", "a"), map("2"), LENGTH);
        store.promote(vec![(key.clone(), packed, map("a"))]);
        assert!(store.get(&key).unwrap().1.decode() == Some(map("2")));
    }
}
