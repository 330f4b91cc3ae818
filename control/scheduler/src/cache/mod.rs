//! The scheduler cache: cluster state, updated incrementally.
//!
//! One task owns the cache, so there are no locks and no snapshots: a decision is a pure function of it. Nodes occupy
//! numbered slots, and per-node counts are vectors indexed by slot.
//!
//! Invariant: after any sequence of updates, the cache yields the same decisions as one built from the final state.

mod budgets;
mod images;
mod node_counts;
mod nodes;
mod nominated;
mod storage;
mod tallies;
mod terms;
mod topology;
mod workloads;

use std::cell::RefCell;
use std::collections::HashMap as StdHashMap;
use std::sync::Arc;

use corten_client::{Key, shrink_if_sparse};

use crate::model::{HashMap, Labels, NodeAttributes, NodeInfo, PodInfo};

pub(crate) use budgets::{Budget, Budgets};
pub(crate) use node_counts::NodeCounts;
pub(crate) use nominated::{DroppedNomination, Nominated};
pub(crate) use storage::{CapacityInfo, ClaimInfo, ClassInfo, Storage, VolumeInfo};
pub(crate) use tallies::{PodChange, Tally, TallyQuery};
pub(crate) use terms::TermIndex;
pub(crate) use topology::{Topologies, Topology};
pub(crate) use workloads::Workloads;

use images::Images;
use nodes::Nodes;
use tallies::Tallies;

/// The scheduler cache.
#[derive(Default)]
pub(crate) struct Cache {
    pub(crate) nodes: Nodes,
    /// Assigned and assumed pods.
    pods: StdHashMap<Key, AssignedPod>,
    /// Labels of namespaces.
    namespaces: HashMap<u64, Labels>,
    pub(crate) storage: Storage,
    pub(crate) workloads: Workloads,
    pub(crate) budgets: Budgets,
    pub(crate) nominated: Nominated,
    pub(crate) images: Images,
    pub(crate) node_counts: NodeCounts,
    /// The affinity terms of assigned pods.
    pub(crate) terms: TermIndex,
    topologies: RefCell<Topologies>,
    tallies: RefCell<Tallies>,
}

/// An assigned or assumed pod and its node slot.
struct AssignedPod {
    pod: Arc<PodInfo>,
    slot: u32,
    /// Scheduled here, but the binding has not been observed yet.
    assumed: bool,
}

impl Cache {
    /// How many nodes there are.
    pub(crate) fn len(&self) -> usize {
        self.nodes.order().len()
    }

    pub(crate) fn node(&self, slot: u32) -> &NodeInfo {
        self.nodes.at(slot)
    }

    /// Adds or updates a node and returns its previous attributes.
    pub(crate) fn set_node(&mut self, attrs: NodeAttributes) -> Option<Arc<NodeAttributes>> {
        let slot = self.nodes.get_or_allocate(&attrs.name);
        let attrs = Arc::new(attrs);
        let node = self.nodes.at(slot);
        let old = node.exists.then(|| Arc::clone(&node.attrs));
        let needs_recount = old.as_ref().is_none_or(|old| old.labels != attrs.labels || old.taints != attrs.taints);
        if needs_recount {
            self.tallies.get_mut().before_node_change(node, &self.namespaces);
        }
        let node = self.nodes.at_mut(slot);
        node.exists = true;
        node.attrs = Arc::clone(&attrs);
        if old.as_ref().is_none_or(|old| old.zone != attrs.zone) {
            self.nodes.invalidate_order();
        }
        self.images.replace(old.as_deref(), Some(&attrs));
        self.node_counts.replace(old.as_deref(), Some(&attrs));
        if needs_recount {
            self.recount(slot, Some(&attrs));
        }
        old
    }

    /// Removes a node. Its pods remain until they are removed themselves.
    pub(crate) fn remove_node(&mut self, name: &str) -> Option<Arc<NodeAttributes>> {
        let slot = self.nodes.slot(name).filter(|slot| self.nodes.at(*slot).exists)?;
        self.tallies.get_mut().before_node_change(self.nodes.at(slot), &self.namespaces);
        let node = self.nodes.at_mut(slot);
        node.exists = false;
        let old = Arc::clone(&node.attrs);
        self.nodes.invalidate_order();
        self.images.replace(Some(&old), None);
        self.node_counts.replace(Some(&old), None);
        self.recount(slot, None);
        self.nodes.release(slot);
        Some(old)
    }

    fn recount(&mut self, slot: u32, attrs: Option<&NodeAttributes>) {
        let topologies = self.topologies.get_mut();
        topologies.set(slot, attrs);
        self.tallies.get_mut().after_node_change(self.nodes.at(slot), topologies, &self.namespaces);
    }

    /// Adds or updates an assigned pod and returns its previous state.
    pub(crate) fn set_pod(&mut self, pod: Arc<PodInfo>) -> Option<Arc<PodInfo>> {
        self.put(pod, false)
    }

    /// Assumes a pod on its selected node, before the binding is observed.
    pub(crate) fn assume(&mut self, pod: Arc<PodInfo>) {
        self.put(pod, true);
    }

    /// Whether the pod is assumed and its binding has not been observed yet.
    pub(crate) fn is_assumed(&self, pod: &PodInfo) -> bool {
        self.pods.get(&pod.key).is_some_and(|placed| placed.assumed && placed.pod.uid == pod.uid)
    }

    /// Whether the cache has another pod with this name, or has this one on a node where it is not.
    pub(crate) fn contradicts(&self, pod: &PodInfo) -> bool {
        self.pods.get(&pod.key).is_some_and(|placed| {
            let is_being_bound = placed.assumed && pod.node.is_empty();
            placed.pod.uid != pod.uid || (placed.pod.node != pod.node && !is_being_bound)
        })
    }

    /// Forgets an assumed pod. Does nothing if its binding has been observed.
    pub(crate) fn forget(&mut self, pod: &PodInfo) {
        if self.is_assumed(pod) {
            self.remove_pod(&pod.key);
        }
    }

    fn put(&mut self, pod: Arc<PodInfo>, assumed: bool) -> Option<Arc<PodInfo>> {
        let slot = self.nodes.get_or_allocate(&pod.node);
        if let Some(placed) = self.pods.get_mut(&pod.key)
            && placed.slot == slot
            && has_same_accounting(&placed.pod, &pod)
        {
            // The common case: an assumed pod is confirmed, or only the status changed.
            let node = self.nodes.at_mut(slot);
            if let Some(cached) = node.pods.iter_mut().find(|cached| cached.uid == pod.uid) {
                *cached = Arc::clone(&pod);
            }
            placed.assumed = assumed;
            return Some(std::mem::replace(&mut placed.pod, pod));
        }
        let old = self.remove_pod(&pod.key);
        let slot = self.nodes.get_or_allocate(&pod.node);
        self.nodes.at_mut(slot).add(Arc::clone(&pod));
        self.count(&pod, slot, true);
        self.pods.insert(pod.key.clone(), AssignedPod { pod, slot, assumed });
        old
    }

    /// Removes a pod that was deleted or has terminated.
    pub(crate) fn remove_pod(&mut self, key: &Key) -> Option<Arc<PodInfo>> {
        let AssignedPod { pod, slot, .. } = self.pods.remove(key)?;
        shrink_if_sparse(&mut self.pods);
        self.nodes.at_mut(slot).remove(&pod);
        self.count(&pod, slot, false);
        self.nodes.release(slot);
        Some(pod)
    }

    fn count(&mut self, pod: &PodInfo, slot: u32, added: bool) {
        self.terms.count(pod, slot, added);
        self.tallies.get_mut().count(PodChange { pod, node: self.nodes.at(slot), added }, &self.namespaces);
        self.storage.use_claims(pod, added);
    }

    /// Whether the pod with this UID is on a node and not terminating.
    pub(crate) fn is_active(&self, pod: &PodInfo) -> bool {
        self.pods.get(&pod.key).is_some_and(|placed| placed.pod.uid == pod.uid && !placed.pod.deleting)
    }

    /// Labels of namespaces, by the hash of their names.
    pub(crate) fn namespaces(&self) -> &HashMap<u64, Labels> {
        &self.namespaces
    }

    /// Sets a namespace's labels, or removes it. Returns whether anything changed.
    pub(crate) fn set_namespace(&mut self, name: u64, labels: Option<Labels>) -> bool {
        let changed = self.namespaces.get(&name) != labels.as_ref();
        if changed {
            match labels {
                Some(labels) => drop(self.namespaces.insert(name, labels)),
                None => drop(self.namespaces.remove(&name)),
            }
            self.tallies.get_mut().namespaces_changed();
        }
        changed
    }

    /// Returns the topology domains of a label key.
    pub(crate) fn topology(&self, key: u64) -> Arc<Topology> {
        self.topologies.borrow_mut().get(key, &self.nodes)
    }

    /// Returns the number of matching pods in each topology domain.
    pub(crate) fn tally(&self, query: &TallyQuery) -> Tally {
        let topology = || self.topology(query.topology);
        self.tallies.borrow_mut().get(query, topology, &self.nodes, &self.namespaces)
    }
}

/// Whether two states of a pod are equal in everything that the cache counts.
fn has_same_accounting(old: &PodInfo, new: &PodInfo) -> bool {
    old.uid == new.uid
        && old.node == new.node
        && old.deleting == new.deleting
        && old.requests == new.requests
        && old.non_zero_cpu == new.non_zero_cpu
        && old.non_zero_memory == new.non_zero_memory
        && old.labels == new.labels
        && old.terms == new.terms
        && old.ports == new.ports
        && old.claims == new.claims
}
