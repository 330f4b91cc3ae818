//! Informer store: recently used objects are held decoded, the rest compressed ("packed").
//!
//! A decoded pod is several times the size of its JSON. A small cluster holds all objects decoded, and a large one only
//! its working set. Every other object costs a few hundred bytes, plus index keys to find it without unpacking.

use std::any::{Any, TypeId};
use std::collections::{BTreeMap, VecDeque};
use std::hash::{DefaultHasher, Hash, Hasher};
use std::io;
use std::sync::Arc;

use corten_api::api::core::v1::{Node, Pod};

use crate::informer::{Key, Kind};
use crate::packer::{Packed, Packer};

/// Maximum number of decoded objects per kind. Nodes are exempt, because plans that read nodes read all of them.
pub(crate) const MAX_TYPED: usize = 1024;

/// Number of objects sampled for the compression dictionary.
const SAMPLES: usize = 32;

/// The objects of one kind, by key.
pub(crate) struct Store<K> {
    slots: BTreeMap<Key, Slot<K>>,
    /// LRU queue: keys in order of insertion or unpacking, each with a sequence number. Only a key's last entry counts.
    lru: VecDeque<(Key, u64)>,
    sequence: u64,
    /// List generation. Objects missing from the latest list are removed.
    generation: u32,
    /// Created when the first object is packed.
    packer: Option<Arc<Packer>>,
}

struct Slot<K> {
    object: Cached<K>,
    index: IndexKeys,
    /// Sequence number of the last insertion or unpacking.
    last_used: u64,
    /// List generation in which the object was last stored.
    generation: u32,
}

/// A stored object, decoded or packed.
pub(crate) enum Cached<K> {
    Typed(Arc<K>),
    Packed(Packed),
}

impl<K> Clone for Cached<K> {
    fn clone(&self) -> Self {
        match self {
            Self::Typed(object) => Self::Typed(Arc::clone(object)),
            Self::Packed(packed) => Self::Packed(packed.clone()),
        }
    }
}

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

/// Index keys that can be checked without unpacking the object. All are hashes; 0 means none.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct IndexKeys {
    /// UID of the controller owner.
    controller: u64,
    /// Name of a pod's node.
    node: u64,
    /// Bloom filter with two bits per label key and value.
    labels: u64,
}

impl IndexKeys {
    pub(crate) fn from_object<K: Kind>(object: &K) -> Self {
        let meta = object.meta();
        let controller = meta.owner_references.iter().flatten().find(|owner| owner.controller == Some(true));
        let pod = (object as &dyn Any).downcast_ref::<Pod>();
        Self {
            controller: controller.map_or(0, |owner| index_key(&owner.uid)),
            node: pod.and_then(|pod| pod.spec.as_ref()?.node_name.as_deref()).map_or(0, index_key),
            labels: meta.labels.as_ref().map_or(0, label_bits),
        }
    }

    /// Whether the object is an orphan or is controlled by one of these owners.
    pub(crate) fn is_claimable(&self, owners: &[u64]) -> bool {
        self.controller == 0 || owners.contains(&self.controller)
    }

    pub(crate) fn is_on_node(&self, node: u64) -> bool {
        self.node == node
    }

    /// Whether the object may have all of these labels. False positives are possible.
    pub(crate) fn may_have_labels(&self, labels: u64) -> bool {
        self.labels & labels == labels
    }
}

/// Returns the index key of a UID or name; never 0.
pub(crate) fn index_key(text: &str) -> u64 {
    hash(text) | 1
}

/// Returns the Bloom filter bits of a label set.
pub(crate) fn label_bits(labels: &BTreeMap<String, String>) -> u64 {
    let bits_of = |label| {
        let hash = hash(label);
        1_u64 << (hash & 63) | 1_u64 << (hash >> 6 & 63)
    };
    labels.iter().map(bits_of).fold(0, |all, bits| all | bits)
}

fn hash(value: impl Hash) -> u64 {
    let mut hasher = DefaultHasher::new();
    value.hash(&mut hasher);
    hasher.finish()
}

impl<K> Default for Store<K> {
    fn default() -> Self {
        Self { slots: BTreeMap::new(), lru: VecDeque::new(), sequence: 0, generation: 0, packer: None }
    }
}

impl<K: Kind> Store<K> {
    pub(crate) fn get(&self, key: &Key) -> Option<Cached<K>> {
        self.slots.get(key).map(|slot| slot.object.clone())
    }

    /// Returns the objects in one or all namespaces whose index keys match, sorted by key. Packed objects come with
    /// their key.
    pub(crate) fn find(
        &self,
        namespace: Option<&str>,
        matches_index: impl Fn(&IndexKeys) -> bool,
    ) -> Vec<(Option<Key>, Cached<K>)> {
        let start = Key::new(namespace.unwrap_or_default(), "");
        let in_namespace =
            self.slots.range(start..).take_while(|(key, _)| namespace.is_none_or(|name| key.namespace == name));
        in_namespace
            .filter(|(_, slot)| matches_index(&slot.index))
            .map(|(key, slot)| (matches!(slot.object, Cached::Packed(_)).then(|| key.clone()), slot.object.clone()))
            .collect()
    }

    /// Inserts an object and returns the previous one.
    pub(crate) fn insert(&mut self, key: Key, object: Arc<K>) -> Option<Cached<K>> {
        let index = IndexKeys::from_object(&*object);
        let last_used = self.touch(key.clone());
        let slot = Slot { object: Cached::Typed(object), index, last_used, generation: self.generation };
        let before = self.slots.insert(key, slot).map(|slot| slot.object);
        self.pack_unused();
        before
    }

    pub(crate) fn remove(&mut self, key: &Key) -> Option<Cached<K>> {
        self.slots.remove(key).map(|slot| slot.object)
    }

    /// Stores an unpacked object in decoded form, unless it has changed in the meantime.
    pub(crate) fn promote(&mut self, key: Key, packed: &Packed, object: Arc<K>) {
        let used = self.sequence + 1;
        let Some(slot) = self.slots.get_mut(&key) else { return };
        if matches!(&slot.object, Cached::Packed(current) if current.ptr_eq(packed)) {
            (slot.object, slot.last_used) = (Cached::Typed(object), used);
            self.touch(key);
            self.pack_unused();
        }
    }

    /// Starts a new list generation.
    pub(crate) fn begin_list(&mut self) {
        self.generation = self.generation.wrapping_add(1);
    }

    /// Returns the keys of the objects missing from the latest list.
    pub(crate) fn stale_keys(&self) -> Vec<Key> {
        self.slots.iter().filter(|(_, slot)| slot.generation != self.generation).map(|(key, _)| key.clone()).collect()
    }

    fn touch(&mut self, key: Key) -> u64 {
        self.sequence += 1;
        self.lru.push_back((key, self.sequence));
        self.sequence
    }

    fn pack_unused(&mut self) {
        while self.lru.len() > MAX_TYPED {
            let Some((key, used)) = self.lru.pop_front() else { return };
            if TypeId::of::<K>() != TypeId::of::<Node>()
                && self.slots.get(&key).is_some_and(|slot| slot.last_used == used)
                && let Err(error) = self.pack(&key)
            {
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
                Arc::clone(self.packer.insert(Packer::from_samples(typed.step_by(MAX_TYPED / SAMPLES))?))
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

#[cfg(test)]
mod tests {
    use corten_api::api::core::v1::ConfigMap;
    use serde_json::json;

    use super::*;

    fn map(name: &str, value: usize) -> Arc<ConfigMap> {
        let object = json!({"metadata": {"name": name, "namespace": "a"}, "data": {"value": value.to_string()}});
        Arc::new(serde_json::from_value(object).expect("a map"))
    }

    fn is_typed(store: &Store<ConfigMap>, key: &Key) -> bool {
        matches!(store.get(key), Some(Cached::Typed(_)))
    }

    #[test]
    fn least_recently_used_object_is_packed_losslessly() {
        let mut store = Store::default();
        let key = |number: usize| Key::new("a", format!("{number:05}"));
        for number in 0..=MAX_TYPED {
            store.insert(key(number), map(&key(number).name, number));
        }
        let Some(Cached::Packed(packed)) = store.get(&key(0)) else { panic!("the first is still typed") };
        assert!(is_typed(&store, &key(1)));
        let decoded = store.get(&key(0)).and_then(|cached| cached.decode()).expect("it opens");
        assert_eq!(decoded, map("00000", 0));
        // Using it promotes it, and the next oldest is packed.
        store.promote(key(0), &packed, decoded);
        assert_eq!([0, 1, 2].map(|number| is_typed(&store, &key(number))), [true, false, true]);
        // Repeated updates of one object do not grow the store.
        for value in 0..3 * MAX_TYPED {
            store.insert(key(2), map("00002", value));
        }
        assert!(is_typed(&store, &key(2)));
        assert_eq!((store.slots.len(), store.lru.len()), (MAX_TYPED + 1, MAX_TYPED));
    }

    #[test]
    fn promoting_a_stale_read_does_not_undo_an_update() {
        let mut store = Store::default();
        let key = Key::new("a", "x");
        store.insert(key.clone(), map("x", 1));
        store.pack(&key).expect("it packs");
        let Some(Cached::Packed(packed)) = store.get(&key) else { panic!("it is packed") };
        store.insert(key.clone(), map("x", 2));
        store.promote(key.clone(), &packed, map("x", 1));
        assert_eq!(store.get(&key).and_then(|cached| cached.decode()), Some(map("x", 2)));
    }

    #[test]
    fn index_keys_match_by_owner_node_and_labels() {
        let pod: Pod = serde_json::from_value(json!({
            "metadata": {"labels": {"app": "web", "tier": "front"}, "ownerReferences": [
                {"apiVersion": "v1", "kind": "X", "name": "x", "uid": "other"},
                {"apiVersion": "v1", "kind": "X", "name": "x", "uid": "me", "controller": true},
            ]},
            "spec": {"nodeName": "n1", "containers": []},
        }))
        .expect("a pod");
        let index = IndexKeys::from_object(&pod);
        assert_eq!(["me", "other"].map(|uid| index.is_claimable(&[index_key(uid)])), [true, false]);
        assert_eq!(["n1", "n2"].map(|node| index.is_on_node(index_key(node))), [true, false]);
        let has = |app: &str| index.may_have_labels(label_bits(&BTreeMap::from([("app".to_owned(), app.to_owned())])));
        assert_eq!(["web", "db"].map(has), [true, false]);
        assert!(IndexKeys::from_object(&Pod::default()).is_claimable(&[]));
    }
}
