//! Index of pods by node, for the Node authorizer and for the list with which each node starts.

use std::borrow::Cow;
use std::collections::{BTreeSet, HashMap};
use std::ops::Bound;
use std::sync::Arc;

use bytes::Bytes;
use corten_store::{Entry, Revision, Snapshot};
use futures::FutureExt;
use serde::Deserialize;

use super::Storage;
use super::filter::Filter;
use super::synced_index::Index;

/// Store keys of pods, indexed by the node that they are bound to.
///
/// `spec.nodeName` is immutable once set, so later updates of a bound pod are not decoded.
#[derive(Default)]
pub(crate) struct PodsByNode {
    /// Each pod's node and create revision.
    by_pod: HashMap<Bytes, (Arc<str>, Revision)>,
    by_node: HashMap<Arc<str>, BTreeSet<Bytes>>,
}

/// The pod fields that the index needs.
#[derive(Deserialize)]
struct PartialPod<'a> {
    #[serde(borrow, default)]
    spec: Spec<'a>,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Spec<'a> {
    #[serde(borrow, default)]
    node_name: Option<Cow<'a, str>>,
}

impl Index for PodsByNode {
    const PREFIXES: &'static [&'static str] = &["/registry/pods/"];

    fn set(&mut self, key: &Bytes, entry: Option<&Entry>) {
        let known = self.by_pod.get(key).map(|(_, created)| *created);
        if known.is_some() && known == entry.map(|entry| entry.create_revision) {
            return;
        }
        self.remove(key);
        let Some(entry) = entry else { return };
        let Ok(pod) = serde_json::from_slice::<PartialPod<'_>>(&entry.value) else { return };
        if let Some(node) = pod.spec.node_name.filter(|node| !node.is_empty()) {
            let node =
                self.by_node.get_key_value(&*node).map_or_else(|| Arc::from(&*node), |(node, _)| Arc::clone(node));
            self.by_node.entry(Arc::clone(&node)).or_default().insert(key.clone());
            self.by_pod.insert(key.clone(), (node, entry.create_revision));
        }
    }
}

impl PodsByNode {
    fn remove(&mut self, key: &Bytes) {
        let Some((node, _)) = self.by_pod.remove(key) else { return };
        if let Some(keys) = self.by_node.get_mut(&node) {
            keys.remove(key);
            if keys.is_empty() {
                self.by_node.remove(&node);
            }
        }
    }

    /// The node of a pod.
    pub(crate) fn node_of(&self, key: &Bytes) -> Option<&str> {
        self.by_pod.get(key).map(|(node, _)| &**node)
    }

    /// Returns the keys of a node's pods that start with `prefix`.
    pub(crate) fn keys_on_node(&self, node: &str, prefix: &Bytes) -> Vec<Bytes> {
        let Some(keys) = self.by_node.get(node) else { return Vec::new() };
        let from = keys.range((Bound::Included(prefix.clone()), Bound::Unbounded));
        from.take_while(|key| key.starts_with(prefix)).cloned().collect()
    }
}

impl Storage {
    /// Returns the entries under `prefix` that may match a filter, in key order from `start`.
    pub(crate) fn candidates<'a>(
        &self,
        snapshot: &'a Snapshot,
        filter: &Filter,
        prefix: &'a Bytes,
        start: Bytes,
    ) -> Box<dyn Iterator<Item = (&'a Bytes, &'a Entry)> + 'a> {
        let Some(mut keys) = filter.node().and_then(|node| self.keys_on_node_since(node, prefix, snapshot.revision()))
        else {
            return Box::new(snapshot.range(start..).take_while(move |(key, _)| key.starts_with(prefix)));
        };
        Box::new(keys.split_off(&start).into_iter().flat_map(move |key| snapshot.range(key.clone()..=key)))
    }

    /// Returns a superset of the keys of a node's pods at a revision; `None` if that is compacted.
    fn keys_on_node_since(&self, node: &str, prefix: &Bytes, revision: Revision) -> Option<BTreeSet<Bytes>> {
        let mut keys = BTreeSet::from_iter(self.pods.read(|pods| pods.keys_on_node(node, prefix)));
        // The index is at the latest revision, so it lacks the pods that were deleted since.
        let mut changes = self.store.watch(prefix.clone(), revision).ok()?;
        while let Some(events) = changes.next().now_or_never() {
            keys.extend(events.ok()?.iter().filter(|event| event.entry.is_none()).map(|event| event.key.clone()));
        }
        Some(keys)
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn set(pods: &mut PodsByNode, key: &str, node: Option<&str>, created: Revision) {
        let value = json!({"metadata": {"name": "p"}, "spec": {"nodeName": node, "containers": []}}).to_string();
        let entry =
            Entry { value: value.into(), create_revision: created, mod_revision: 9, version: 1, lease: 0, stamp: None };
        pods.set(&Bytes::from(format!("/registry/pods/{key}")), Some(&entry));
    }

    fn on(pods: &PodsByNode, node: &str, prefix: &str) -> String {
        let keys = pods.keys_on_node(node, &Bytes::from(format!("/registry/pods/{prefix}")));
        let names = keys.iter().map(|key| String::from_utf8_lossy(key).replace("/registry/pods/", ""));
        names.collect::<Vec<_>>().join(" ")
    }

    #[test]
    fn pods_are_indexed_by_node() {
        let mut pods = PodsByNode::default();
        set(&mut pods, "a/1", Some("n"), 1);
        set(&mut pods, "a/2", None, 2);
        set(&mut pods, "ab/3", Some("n"), 3);
        set(&mut pods, "a/4", Some("m"), 4);
        assert_eq!((on(&pods, "n", "a/"), on(&pods, "n", "")), ("a/1".to_owned(), "a/1 ab/3".to_owned()));
        set(&mut pods, "a/2", Some("n"), 2);
        assert_eq!(on(&pods, "n", "a/"), "a/1 a/2");
        // Pods recreated under the same name.
        set(&mut pods, "a/1", None, 5);
        set(&mut pods, "a/4", Some("n"), 6);
        assert_eq!((on(&pods, "n", ""), on(&pods, "m", "")), ("a/2 a/4 ab/3".to_owned(), String::new()));
        for key in ["a/2", "a/4", "ab/3", "a/9"] {
            pods.set(&Bytes::from(format!("/registry/pods/{key}")), None);
        }
        assert!(pods.by_pod.is_empty() && pods.by_node.is_empty());
    }
}
