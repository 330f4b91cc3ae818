//! Reads from an informer. All results are sorted by key.

use std::sync::Arc;

use corten_api::api::core::v1::Pod;
use corten_api::meta::ObjectMeta;
use corten_api::selector::Labels;

use crate::index::{Index, Selecting, Term};
use crate::informer::Informer;
use crate::key::{Key, Kind};
use crate::store::{Cached, Found};

/// Pods by the node that they are bound to.
pub static PODS_BY_NODE: Index<Pod> =
    Index { name: "node", values: |pod| pod.spec.iter().filter_map(|spec| spec.node_name.clone()).collect() };

impl<K: Kind> Informer<K> {
    /// Returns an object by namespace and name.
    #[must_use]
    pub fn get(&self, namespace: &str, name: &str) -> Option<Arc<K>> {
        self.by_key(&Key::new(namespace, name))
    }

    /// Returns an object by key.
    #[must_use]
    pub fn by_key(&self, key: &Key) -> Option<Arc<K>> {
        let found = self.read().get(key)?;
        match found {
            (_, Cached::Typed(object)) => Some(object),
            packed => self.decode_matching(vec![packed], &|_| true).pop(),
        }
    }

    /// Returns all objects.
    #[must_use]
    pub fn list(&self) -> Vec<Arc<K>> {
        self.find(|_| true)
    }

    /// Returns all objects in a namespace.
    #[must_use]
    pub fn list_in(&self, namespace: &str) -> Vec<Arc<K>> {
        self.labelled(namespace, &Labels::default())
    }

    /// Returns the objects that match `predicate`. Decodes every object.
    #[must_use]
    pub fn find(&self, predicate: impl Fn(&K) -> bool) -> Vec<Arc<K>> {
        let found = self.read().all(None);
        self.decode_matching(found, &predicate)
    }

    /// Returns the objects in a namespace that one of these owners (by UID) controls.
    #[must_use]
    pub fn controlled_by(&self, namespace: &str, owners: &[String]) -> Vec<Arc<K>> {
        self.search(&controller_terms(namespace, owners), &|_| true)
    }

    /// Like [`Self::controlled_by`], with the orphans that may match a selector.
    #[must_use]
    pub fn claimable(&self, namespace: &str, owners: &[String], selector: &Labels) -> Vec<Arc<K>> {
        let (mut alternatives, mut orphans) = (controller_terms(namespace, owners), label_terms(namespace, selector));
        orphans.push(Term::controller(namespace, None));
        alternatives.push(orphans);
        self.search(&alternatives, &|_| true)
    }

    /// Returns the objects in a namespace that match a selector. Decodes the whole namespace if it requires no label.
    #[must_use]
    pub fn labelled(&self, namespace: &str, selector: &Labels) -> Vec<Arc<K>> {
        let terms = label_terms(namespace, selector);
        let found = if terms.is_empty() { self.read().all(Some(namespace)) } else { self.read().find(&[terms]) };
        self.decode_matching(found, &|object| selector.matches_optional(object.meta().labels.as_ref()))
    }

    /// Returns the objects whose selectors match another object.
    #[must_use]
    pub fn selecting(&self, other: &ObjectMeta) -> Vec<Arc<K>>
    where
        K: Selecting,
    {
        if self.read().postings.selector.is_none() {
            let mut store = self.write();
            store.postings.selector = Some(K::selector);
            store.reindex();
        }
        let namespace = other.namespace.as_deref().unwrap_or_default();
        let labels = other.labels.iter().flatten().map(|(key, value)| Some((&**key, &**value)));
        let alternatives: Vec<_> = labels.chain([None]).map(|label| vec![Term::selector(namespace, label)]).collect();
        self.search(&alternatives, &|object| {
            object.selector().is_some_and(|it| it.matches_optional(other.labels.as_ref()))
        })
    }

    /// Adds an index unless it exists. That decodes all objects, so do it early for a kind that can have very many.
    pub fn add_index(&self, index: &'static Index<K>) {
        let is_in = |all: &[&Index<K>]| all.iter().any(|other| other.name == index.name);
        if !is_in(&self.read().postings.custom) {
            let mut store = self.write();
            if !is_in(&store.postings.custom) {
                store.postings.custom.push(index);
                store.reindex();
            }
        }
    }

    /// Returns the objects that have a value in an index, which is added on first use.
    #[must_use]
    pub fn indexed(&self, index: &'static Index<K>, value: &str) -> Vec<Arc<K>> {
        self.add_index(index);
        self.search(&[vec![Term::custom(index.name, value)]], &|_| true)
    }

    /// Like [`Self::indexed`], without decoding the objects.
    #[must_use]
    pub fn indexed_keys(&self, index: &'static Index<K>, value: &str) -> Vec<Key> {
        self.add_index(index);
        self.read().postings.keys(Term::custom(index.name, value)).map(|key| Key::clone(key)).collect()
    }

    fn search(&self, alternatives: &[Vec<Term>], predicate: &dyn Fn(&K) -> bool) -> Vec<Arc<K>> {
        let found = self.read().find(alternatives);
        self.decode_matching(found, predicate)
    }

    /// Decodes the objects one at a time and returns those that match. Only matches stay decoded in the store.
    fn decode_matching(&self, found: Found<K>, predicate: &dyn Fn(&K) -> bool) -> Vec<Arc<K>> {
        let (mut objects, mut unpacked) = (Vec::new(), Vec::new());
        for (key, cached) in found {
            let Some(object) = cached.decode().filter(|object| predicate(object)) else { continue };
            if let Cached::Packed(packed) = cached {
                unpacked.push((key, packed, Arc::clone(&object)));
            }
            objects.push(object);
        }
        if !unpacked.is_empty() {
            self.write().promote(unpacked);
        }
        objects
    }
}

impl Informer<Pod> {
    /// Returns the pods bound to a node.
    #[must_use]
    pub fn on_node(&self, node: &str) -> Vec<Arc<Pod>> {
        self.indexed(&PODS_BY_NODE, node)
    }
}

fn controller_terms(namespace: &str, owners: &[String]) -> Vec<Vec<Term>> {
    owners.iter().map(|uid| vec![Term::controller(namespace, Some(uid))]).collect()
}

fn label_terms(namespace: &str, selector: &Labels) -> Vec<Term> {
    selector.required().map(|label| Term::label(namespace, label)).collect()
}

#[cfg(test)]
mod tests {
    use corten_api::Typed;
    use corten_api::api::apps::v1::ReplicaSet;
    use proptest::collection::{btree_map, vec};
    use proptest::prelude::*;
    use serde_json::json;

    use super::*;

    static BY_LABEL_KEY: Index<ReplicaSet> =
        Index { name: "key", values: |set| set.metadata.labels.iter().flatten().map(|(key, _)| key.clone()).collect() };

    prop_compose! {
        fn replica_set()(
            namespace in "[mn]", name in "[a-d]", owner in "[uv]", is_controller: bool,
            labels in btree_map("[xyz]", "[12]", 0..3), selector in btree_map("[xyz]", "[12]", 0..3),
        ) -> ReplicaSet {
            let owners = [json!({"uid": owner, "controller": is_controller})];
            let metadata = json!({"namespace": namespace, "name": name, "labels": labels, "ownerReferences": owners});
            ReplicaSet::from_value(json!({"metadata": metadata, "spec": {"selector": {"matchLabels": selector}}})).unwrap()
        }
    }

    proptest! {
        #[test]
        fn indexes_agree_with_a_scan(initial in vec(replica_set(), 0..4), steps in vec((replica_set(), 0..4), 1..20)) {
            let cache = Informer::fixed(initial);
            let selects = |set: &ReplicaSet, other: &ReplicaSet| {
                set.selector().unwrap().matches_optional(other.metadata.labels.as_ref())
            };
            for (probe, action) in steps {
                let (key, selector) = (Key::from_object(&probe), probe.selector().unwrap());
                match action {
                    0 => cache.write().remove(&key),
                    _ => cache.write().insert(key.clone(), Arc::new(probe.clone()), 0),
                };
                let scan = |test: &dyn Fn(&ReplicaSet) -> bool| {
                    cache.find(|set| set.metadata.namespace == probe.metadata.namespace && test(set))
                };
                prop_assert_eq!(cache.labelled(&key.namespace, &selector), scan(&|set| selects(&probe, set)));
                prop_assert_eq!(cache.selecting(&probe.metadata), scan(&|set| selects(set, &probe)));
                let claimable = scan(&|set| {
                    let owner = &set.metadata.owner_references.as_ref().unwrap()[0];
                    if owner.controller == Some(true) { owner.uid == "u" } else { selects(&probe, set) }
                });
                prop_assert_eq!(cache.claimable(&key.namespace, &["u".into(), "u".into()], &selector), claimable);
                let with_key = cache.find(|set| set.metadata.labels.as_ref().unwrap().contains_key("x"));
                prop_assert_eq!(cache.indexed(&BY_LABEL_KEY, "x"), with_key);
            }
        }
    }
}
