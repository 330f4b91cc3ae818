//! Index of pods by label, for the metrics that each autoscaler requests periodically.

use std::collections::{BTreeSet, HashMap};
use std::hash::{BuildHasher, RandomState};

use bytes::Bytes;
use corten_store::Entry;

use super::Storage;
use super::filter::{Filter, ObjectAttributes};
use super::synced_index::Index;

/// Up to this many pods are scanned, so that a small cluster never builds the index.
const MAX_SCANNED: usize = 100;

/// Store keys of pods, by the hashes of their labels.
#[derive(Default)]
pub(crate) struct PodsByLabel {
    hasher: RandomState,
    /// Each pod's hashes, sorted.
    by_pod: HashMap<Bytes, Box<[u64]>>,
    by_label: BTreeSet<(u64, Bytes)>,
}

impl Index for PodsByLabel {
    const PREFIXES: &'static [&'static str] = &["/registry/pods/"];

    fn set(&mut self, key: &Bytes, entry: Option<&Entry>) {
        let pod = entry.map(|entry| ObjectAttributes::parse(&entry.value));
        let labels = pod.iter().flat_map(ObjectAttributes::labels);
        let mut hashes: Box<[u64]> = labels.map(|label| self.hasher.hash_one(label)).collect();
        hashes.sort_unstable();
        if self.by_pod.get(key) == Some(&hashes) {
            return;
        }
        for hash in self.by_pod.remove(key).into_iter().flatten() {
            self.by_label.remove(&(hash, key.clone()));
        }
        if !hashes.is_empty() {
            self.by_label.extend(hashes.iter().map(|hash| (*hash, key.clone())));
            self.by_pod.insert(key.clone(), hashes);
        }
    }
}

impl PodsByLabel {
    /// Returns the sorted keys under `prefix` that have the rarest of some labels, in time proportional to their number.
    fn keys_with_rarest(&self, labels: &[(&str, &str)], prefix: &Bytes) -> Vec<Bytes> {
        let keys = |label: &(&str, &str)| {
            let hash = self.hasher.hash_one(label);
            let from = self.by_label.range((hash, prefix.clone())..);
            from.take_while(move |(other, key)| *other == hash && key.starts_with(prefix)).map(|(_, key)| key)
        };
        let mut remaining: Vec<_> = labels.iter().map(keys).collect();
        let rarest = (0..labels.len()).cycle().find(|at| remaining[*at].next().is_none());
        rarest.into_iter().flat_map(|at| keys(&labels[at])).cloned().collect()
    }
}

impl Storage {
    /// Returns the current pods that match a filter, in key order.
    pub(crate) fn select_pods(&self, namespace: Option<&str>, filter: &Filter) -> Vec<Bytes> {
        let (prefix, snapshot) = (super::prefix("pods", namespace), self.snapshot());
        let labels: Vec<_> = filter.required_labels().collect();
        let selected = |entry: &Entry| filter.matches(&entry.value).then(|| entry.value.clone());
        if labels.is_empty() || snapshot.prefix(&prefix).nth(MAX_SCANNED).is_none() {
            return snapshot.prefix(&prefix).filter_map(|(_, entry)| selected(entry)).collect();
        }
        let keys = self.pods_by_label.read(|index| index.keys_with_rarest(&labels, &prefix));
        keys.iter().filter_map(|key| selected(snapshot.get(key)?)).collect()
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn key(name: &str) -> Bytes {
        format!("/registry/pods/{name}").into()
    }

    fn set(pods: &mut PodsByLabel, name: &str, labels: &Value) {
        let value = json!({"metadata": {"labels": labels}}).to_string().into();
        let entry = Entry { value, create_revision: 1, mod_revision: 1, version: 1, lease: 0, stamp: None };
        pods.set(&key(name), Some(&entry));
    }

    #[test]
    fn only_the_pods_with_the_rarest_label_are_candidates() {
        const WEB: [(&str, &str); 2] = [("release", "shop"), ("app", "web")];
        let mut pods = PodsByLabel::default();
        for (name, app) in [("a/1", "web"), ("a/2", "db"), ("a/3", "db"), ("ab/4", "web")] {
            set(&mut pods, name, &json!({"release": "shop", "app": app}));
        }
        assert_eq!(pods.keys_with_rarest(&WEB, &key("a/")), [key("a/1")]);
        assert_eq!(pods.keys_with_rarest(&WEB, &key("")), [key("a/1"), key("ab/4")]);
        assert!(pods.keys_with_rarest(&[("app", "shop")], &key("")).is_empty());
        set(&mut pods, "a/1", &json!({"release": "shop"}));
        set(&mut pods, "a/3", &json!({"release": "shop", "app": "web"}));
        assert_eq!(pods.keys_with_rarest(&WEB, &key("a/")), [key("a/3")]);
        set(&mut pods, "a/1", &Value::Null);
        for name in ["a/2", "a/3", "ab/4", "a/9"] {
            pods.set(&key(name), None);
        }
        assert!(pods.by_pod.is_empty() && pods.by_label.is_empty());
    }
}
