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
pub(crate) const MOST_TYPED: usize = 1024;

/// Number of objects sampled for the compression dictionary.
const SAMPLES: usize = 32;

/// The objects of one kind, by key.
pub(crate) struct Kept<K> {
    slots: BTreeMap<Key, Slot<K>>,
    /// LRU queue: keys in order of insertion or unpacking, each with a sequence number. Only a key's last entry counts.
    used: VecDeque<(Key, u64)>,
    uses: u64,
    /// List generation. Objects missing from the latest list are removed.
    round: u32,
    /// Created when the first object is packed.
    packer: Option<Arc<Packer>>,
}

struct Slot<K> {
    held: Held<K>,
    marks: Marks,
    /// Sequence number of the last insertion or unpacking.
    used: u64,
    /// List generation in which the object was last stored.
    round: u32,
}

/// A stored object, decoded or packed.
pub(crate) enum Held<K> {
    Typed(Arc<K>),
    Packed(Packed),
}

impl<K> Clone for Held<K> {
    fn clone(&self) -> Self {
        match self {
            Self::Typed(object) => Self::Typed(Arc::clone(object)),
            Self::Packed(packed) => Self::Packed(packed.clone()),
        }
    }
}

impl<K: Kind> Held<K> {
    /// Returns the object, decoding it if it is packed.
    pub(crate) fn open(&self) -> Option<Arc<K>> {
        match self {
            Self::Typed(object) => Some(Arc::clone(object)),
            Self::Packed(packed) => packed
                .open()
                .inspect_err(|error| tracing::error!(kind = %K::kind(&()), %error, "cannot decode cached object"))
                .ok()
                .map(Arc::new),
        }
    }
}

/// Index keys that can be checked without unpacking the object. All are hashes; 0 means none.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Marks {
    /// UID of the controller owner.
    controller: u64,
    /// Name of a pod's node.
    node: u64,
    /// Bloom filter with two bits per label key and value.
    labels: u64,
}

impl Marks {
    pub(crate) fn of<K: Kind>(object: &K) -> Self {
        let meta = object.meta();
        let controller = meta.owner_references.iter().flatten().find(|owner| owner.controller == Some(true));
        let pod = (object as &dyn Any).downcast_ref::<Pod>();
        Self {
            controller: controller.map_or(0, |owner| mark(&owner.uid)),
            node: pod.and_then(|pod| pod.spec.as_ref()?.node_name.as_deref()).map_or(0, mark),
            labels: meta.labels.as_ref().map_or(0, bits),
        }
    }

    /// Whether the object is an orphan or is controlled by one of these owners.
    pub(crate) fn is_claimable(&self, owners: &[u64]) -> bool {
        self.controller == 0 || owners.contains(&self.controller)
    }

    pub(crate) fn is_on(&self, node: u64) -> bool {
        self.node == node
    }

    /// Whether the object may have all of these labels. False positives are possible.
    pub(crate) fn may_have(&self, labels: u64) -> bool {
        self.labels & labels == labels
    }
}

/// Returns the index key of a UID or name; never 0.
pub(crate) fn mark(text: &str) -> u64 {
    hash(text) | 1
}

/// Returns the Bloom filter bits of a label set.
pub(crate) fn bits(labels: &BTreeMap<String, String>) -> u64 {
    let of = |label| {
        let hash = hash(label);
        1_u64 << (hash & 63) | 1_u64 << (hash >> 6 & 63)
    };
    labels.iter().map(of).fold(0, |all, own| all | own)
}

fn hash(value: impl Hash) -> u64 {
    let mut hasher = DefaultHasher::new();
    value.hash(&mut hasher);
    hasher.finish()
}

impl<K> Default for Kept<K> {
    fn default() -> Self {
        Self { slots: BTreeMap::new(), used: VecDeque::new(), uses: 0, round: 0, packer: None }
    }
}

impl<K: Kind> Kept<K> {
    pub(crate) fn get(&self, key: &Key) -> Option<Held<K>> {
        self.slots.get(key).map(|slot| slot.held.clone())
    }

    /// Returns the objects in one or all namespaces whose index keys match, sorted by key. Packed objects come with
    /// their key.
    pub(crate) fn find(&self, namespace: Option<&str>, wanted: impl Fn(&Marks) -> bool) -> Vec<(Option<Key>, Held<K>)> {
        let start = Key::new(namespace.unwrap_or_default(), "");
        let here = self.slots.range(start..).take_while(|(key, _)| namespace.is_none_or(|own| key.namespace == own));
        here.filter(|(_, slot)| wanted(&slot.marks))
            .map(|(key, slot)| (matches!(slot.held, Held::Packed(_)).then(|| key.clone()), slot.held.clone()))
            .collect()
    }

    /// Inserts an object and returns the previous one.
    pub(crate) fn insert(&mut self, key: Key, object: Arc<K>) -> Option<Held<K>> {
        let marks = Marks::of(&*object);
        let used = self.note(key.clone());
        let slot = Slot { held: Held::Typed(object), marks, used, round: self.round };
        let before = self.slots.insert(key, slot).map(|slot| slot.held);
        self.pack_unused();
        before
    }

    pub(crate) fn remove(&mut self, key: &Key) -> Option<Held<K>> {
        self.slots.remove(key).map(|slot| slot.held)
    }

    /// Stores an unpacked object in decoded form, unless it has changed in the meantime.
    pub(crate) fn reopened(&mut self, key: Key, packed: &Packed, object: Arc<K>) {
        let used = self.uses + 1;
        let Some(slot) = self.slots.get_mut(&key) else { return };
        if matches!(&slot.held, Held::Packed(own) if own.is(packed)) {
            (slot.held, slot.used) = (Held::Typed(object), used);
            self.note(key);
            self.pack_unused();
        }
    }

    /// Starts a new list generation.
    pub(crate) fn begin(&mut self) {
        self.round = self.round.wrapping_add(1);
    }

    /// Returns the keys of the objects missing from the latest list.
    pub(crate) fn stale(&self) -> Vec<Key> {
        self.slots.iter().filter(|(_, slot)| slot.round != self.round).map(|(key, _)| key.clone()).collect()
    }

    fn note(&mut self, key: Key) -> u64 {
        self.uses += 1;
        self.used.push_back((key, self.uses));
        self.uses
    }

    fn pack_unused(&mut self) {
        while self.used.len() > MOST_TYPED {
            let Some((key, used)) = self.used.pop_front() else { return };
            if TypeId::of::<K>() != TypeId::of::<Node>()
                && self.slots.get(&key).is_some_and(|slot| slot.used == used)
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
                let typed = self.slots.values().filter_map(|slot| match &slot.held {
                    Held::Typed(object) => Some(&**object),
                    Held::Packed(_) => None,
                });
                Arc::clone(self.packer.insert(Packer::like(typed.step_by(MOST_TYPED / SAMPLES))?))
            }
        };
        if let Some(slot) = self.slots.get_mut(key)
            && let Held::Typed(object) = &slot.held
        {
            slot.held = Held::Packed(packer.pack(&**object)?);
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

    fn is_typed(kept: &Kept<ConfigMap>, key: &Key) -> bool {
        matches!(kept.get(key), Some(Held::Typed(_)))
    }

    #[test]
    fn what_was_not_used_for_long_is_packed_and_comes_back_whole() {
        let mut kept = Kept::default();
        let key = |number: usize| Key::new("a", format!("{number:05}"));
        for number in 0..=MOST_TYPED {
            kept.insert(key(number), map(&key(number).name, number));
        }
        let Some(Held::Packed(packed)) = kept.get(&key(0)) else { panic!("the first is still typed") };
        assert!(is_typed(&kept, &key(1)));
        let back = kept.get(&key(0)).and_then(|held| held.open()).expect("it opens");
        assert_eq!(back, map("00000", 0));
        // Using it promotes it, and the next oldest is packed.
        kept.reopened(key(0), &packed, back);
        assert_eq!([0, 1, 2].map(|number| is_typed(&kept, &key(number))), [true, false, true]);
        // Repeated updates of one object do not grow the store.
        for value in 0..3 * MOST_TYPED {
            kept.insert(key(2), map("00002", value));
        }
        assert!(is_typed(&kept, &key(2)));
        assert_eq!((kept.slots.len(), kept.used.len()), (MOST_TYPED + 1, MOST_TYPED));
    }

    #[test]
    fn a_change_is_not_undone_by_who_read_before_it() {
        let mut kept = Kept::default();
        let key = Key::new("a", "x");
        kept.insert(key.clone(), map("x", 1));
        kept.pack(&key).expect("it packs");
        let Some(Held::Packed(packed)) = kept.get(&key) else { panic!("it is packed") };
        kept.insert(key.clone(), map("x", 2));
        kept.reopened(key.clone(), &packed, map("x", 1));
        assert_eq!(kept.get(&key).and_then(|held| held.open()), Some(map("x", 2)));
    }

    #[test]
    fn marks_find_pods_by_owner_node_and_labels() {
        let pod: Pod = serde_json::from_value(json!({
            "metadata": {"labels": {"app": "web", "tier": "front"}, "ownerReferences": [
                {"apiVersion": "v1", "kind": "X", "name": "x", "uid": "other"},
                {"apiVersion": "v1", "kind": "X", "name": "x", "uid": "me", "controller": true},
            ]},
            "spec": {"nodeName": "n1", "containers": []},
        }))
        .expect("a pod");
        let marks = Marks::of(&pod);
        assert_eq!(["me", "other"].map(|uid| marks.is_claimable(&[mark(uid)])), [true, false]);
        assert_eq!(["n1", "n2"].map(|node| marks.is_on(mark(node))), [true, false]);
        let has = |app: &str| marks.may_have(bits(&BTreeMap::from([("app".to_owned(), app.to_owned())])));
        assert_eq!(["web", "db"].map(has), [true, false]);
        assert!(Marks::of(&Pod::default()).is_claimable(&[]));
    }
}
