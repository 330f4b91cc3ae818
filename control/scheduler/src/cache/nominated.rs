//! Nominated pods: preemptors that count on their nominated node when pods of equal or lower priority are scheduled.

use std::collections::BTreeMap;
use std::sync::Arc;

use corten_client::Key;

use crate::model::{HashMap, PodInfo, hashed};

#[derive(Default)]
pub(crate) struct Nominated {
    by_node: HashMap<u64, Vec<Arc<PodInfo>>>,
    /// The hash of the node's name, and the name.
    nodes: BTreeMap<Key, (u64, Arc<str>)>,
}

/// A dropped nomination: the pod and its former node. Other pods may now fit there.
pub(crate) type DroppedNomination = (Arc<PodInfo>, Arc<str>);

impl Nominated {
    /// Nominates a pod to a node. Returns its previous nomination if that was to another node.
    pub(crate) fn set(&mut self, pod: &Arc<PodInfo>, node: &str) -> Option<DroppedNomination> {
        let dropped = self.remove(&pod.key);
        let hash = hashed(node);
        self.nodes.insert(pod.key.clone(), (hash, node.into()));
        self.by_node.entry(hash).or_default().push(Arc::clone(pod));
        dropped.filter(|(_, old)| **old != *node)
    }

    /// Updates the stored state of a nominated pod.
    pub(crate) fn update(&mut self, pod: &Arc<PodInfo>) {
        let node = self.nodes.get(&pod.key);
        let pods = node.and_then(|(hash, _)| self.by_node.get_mut(hash)).into_iter().flatten();
        pods.filter(|existing| existing.key == pod.key).for_each(|existing| *existing = Arc::clone(pod));
    }

    /// Removes a pod's nomination.
    pub(crate) fn remove(&mut self, key: &Key) -> Option<DroppedNomination> {
        let (hash, node) = self.nodes.remove(key)?;
        let pods = self.by_node.get_mut(&hash)?;
        let at = pods.iter().position(|pod| pod.key == *key)?;
        let pod = pods.remove(at);
        if pods.is_empty() {
            self.by_node.remove(&hash);
        }
        Some((pod, node))
    }

    /// Returns the pods nominated to a node.
    pub(crate) fn pods_on(&self, node: u64) -> &[Arc<PodInfo>] {
        self.by_node.get(&node).map_or(&[], Vec::as_slice)
    }

    /// Returns the name hash of a pod's nominated node.
    pub(crate) fn node_of(&self, key: &Key) -> Option<u64> {
        self.nodes.get(key).map(|(hash, _)| *hash)
    }
}
