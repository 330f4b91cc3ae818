//! The pod selectors of all autoscalers, to find those that share pods. Each would scale on the load of the other's target.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use corten_api::selector::Labels;
use corten_client::Key;

/// A namespace, and a label that a selector requires if it requires any.
type Bucket = (String, Option<(String, String)>);

fn bucket(namespace: &str, label: Option<(&str, &str)>) -> Bucket {
    (namespace.to_owned(), label.map(|(key, value)| (key.to_owned(), value.to_owned())))
}

/// A selected pod has all labels that a selector requires, so one of them is enough to find the selector.
#[derive(Default)]
pub(super) struct Selectors {
    bucket_of: HashMap<Key, Bucket>,
    buckets: HashMap<Bucket, HashMap<String, Labels>>,
}

impl Selectors {
    pub(super) fn set(&mut self, key: &Key, selector: Labels) {
        self.remove(key);
        let required = selector.required().map(|label| bucket(&key.namespace, Some(label)));
        let smallest = required.min_by_key(|bucket| self.buckets.get(bucket).map_or(0, HashMap::len));
        let chosen = smallest.unwrap_or_else(|| bucket(&key.namespace, None));
        self.buckets.entry(chosen.clone()).or_default().insert(key.name.clone(), selector);
        self.bucket_of.insert(key.clone(), chosen);
    }

    pub(super) fn remove(&mut self, key: &Key) {
        let Some(bucket) = self.bucket_of.remove(key) else { return };
        let Some(selectors) = self.buckets.get_mut(&bucket) else { return };
        selectors.remove(&key.name);
        if selectors.is_empty() {
            self.buckets.remove(&bucket);
        }
    }

    /// Returns the sorted names of the other autoscalers that select a pod with one of these sets of labels.
    pub(super) fn conflicts(&self, key: &Key, pods: &BTreeSet<Option<&BTreeMap<String, String>>>) -> Vec<String> {
        let labels = pods.iter().copied().flatten().flatten().map(|(key, value)| Some((&**key, &**value)));
        let labels: BTreeSet<_> = labels.chain([None]).collect();
        let candidates = labels.into_iter().filter_map(|label| self.buckets.get(&bucket(&key.namespace, label)));
        let mut names: Vec<String> = candidates
            .flatten()
            .filter(|(name, selector)| **name != key.name && pods.iter().any(|pod| selector.matches_optional(*pod)))
            .map(|(name, _)| name.clone())
            .collect();
        names.sort();
        names
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn autoscalers_conflict_if_they_select_the_same_pod() {
        let mut selectors = Selectors::default();
        let all = [
            ("a", "web", "app=web,team=x"),
            ("a", "team", "team=x"),
            ("a", "any", "app"),
            ("a", "canary", "app=web,track=canary"),
            ("a", "db", "app=db,team=x"),
            ("b", "elsewhere", "app=web"),
        ];
        for (namespace, name, selector) in all {
            selectors.set(&Key::new(namespace, name), Labels::parse(selector).unwrap());
        }
        let pod = BTreeMap::from([("app", "web"), ("team", "x")].map(|(key, value)| (key.into(), value.into())));
        let (web, pods) = (Key::new("a", "web"), BTreeSet::from([Some(&pod), None]));
        assert_eq!(selectors.conflicts(&web, &pods), ["any", "team"]);
        assert!(selectors.conflicts(&web, &BTreeSet::new()).is_empty());
        selectors.set(&Key::new("a", "team"), Labels::parse("team=y").unwrap());
        selectors.set(&Key::new("a", "db"), Labels::parse("app=web").unwrap());
        selectors.remove(&Key::new("a", "any"));
        assert_eq!(selectors.conflicts(&web, &pods), ["db"]);
        for (namespace, name, _) in all {
            selectors.remove(&Key::new(namespace, name));
        }
        assert!(selectors.buckets.is_empty() && selectors.bucket_of.is_empty());
    }
}
