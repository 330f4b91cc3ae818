//! Tallies: incrementally maintained counts of matching pods per topology domain, used for topology spread and
//! inter-pod affinity.

use std::sync::Arc;

use super::nodes::Nodes;
use super::topology::{Topologies, Topology};
use crate::model::{HashMap, Labels, NodeAttributes, NodeInfo, PodGroup, PodInfo, RequiredNodeAffinity, Tolerations};

/// Maximum number of maintained tallies; the least recently used is evicted.
const MAX_TALLIES: usize = 512;

/// The addition of a pod to a node, or its removal.
#[derive(Clone, Copy)]
pub(crate) struct PodChange<'a> {
    pub(crate) pod: &'a PodInfo,
    pub(crate) node: &'a NodeInfo,
    pub(crate) added: bool,
}

/// Defines a tally: which pods to count, by which topology key, and on which nodes.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct TallyQuery {
    /// A pod counts if it is in all of these.
    pub(crate) groups: Vec<PodGroup>,
    /// Whether to exclude terminating pods.
    pub(crate) exclude_terminating: bool,
    /// The topology key.
    pub(crate) topology: u64,
    /// Other label keys that a node must have to count.
    pub(crate) labelled: Vec<u64>,
    /// Only nodes that match this affinity count.
    pub(crate) required: RequiredNodeAffinity,
    /// If set, nodes with taints that these do not tolerate do not count.
    pub(crate) tolerations: Option<Tolerations>,
}

impl TallyQuery {
    fn counts(&self, pod: &PodInfo, namespaces: &HashMap<u64, Labels>) -> bool {
        !(self.exclude_terminating && pod.deleting)
            && self.groups.iter().all(|group| group.contains(pod.namespace, &pod.labels, namespaces))
    }

    fn counts_on(&self, node: &NodeAttributes) -> bool {
        self.labelled.iter().all(|key| node.labels.get(*key).is_some())
            && self.required.matches(node)
            && self.tolerations.as_ref().is_none_or(|tolerations| tolerations.untolerated_taint(node).is_none())
    }

    /// Updates the tally for an added or removed pod. Returns whether the pod counts.
    pub(crate) fn count(&self, tally: &mut Tally, change: PodChange<'_>, namespaces: &HashMap<u64, Labels>) -> bool {
        let PodChange { pod, node, added } = change;
        let Some(domain) = tally.topology.domain(node.slot) else { return false };
        let counts = self.counts(pod, namespaces) && self.counts_on(&node.attrs);
        if counts {
            tally.change(domain, Count { pods: 1, nodes: 0 }, added);
        }
        counts
    }

    /// Updates the tally for an added or removed node and its pods.
    fn count_node(&self, tally: &mut Tally, node: &NodeInfo, added: bool, namespaces: &HashMap<u64, Labels>) {
        let Some(domain) = tally.topology.domain(node.slot) else { return };
        if node.exists && self.counts_on(&node.attrs) {
            let pods = node.pods.iter().filter(|pod| self.counts(pod, namespaces)).count();
            tally.change(domain, Count { pods: u32::try_from(pods).unwrap_or(0), nodes: 1 }, added);
        }
    }
}

/// The counted pods and nodes of a domain.
#[derive(Clone, Copy, Debug, Default)]
struct Count {
    pods: u32,
    nodes: u32,
}

/// The number of pods in each domain. Clones are copy-on-write.
#[derive(Clone, Debug)]
pub(crate) struct Tally {
    topology: Arc<Topology>,
    counts: Arc<Vec<Count>>,
}

impl Tally {
    fn change(&mut self, domain: usize, by: Count, added: bool) {
        let count = &mut Arc::make_mut(&mut self.counts)[domain];
        let change = |current: u32, by: u32| if added { current + by } else { current.saturating_sub(by) };
        *count = Count { pods: change(count.pods, by.pods), nodes: change(count.nodes, by.nodes) };
    }

    /// Returns the pod count of the node's domain, or `None` if the node is in no domain.
    pub(crate) fn at(&self, slot: u32) -> Option<u32> {
        self.topology.domain(slot).map(|domain| self.counts[domain].pods)
    }

    /// Returns each domain that has eligible nodes, with its pod count.
    pub(crate) fn domains(&self) -> impl Iterator<Item = (usize, u32)> {
        self.counts.iter().enumerate().filter(|(_, count)| count.nodes > 0).map(|(domain, count)| (domain, count.pods))
    }

    /// How many domains these nodes are in.
    pub(crate) fn domains_of(&self, slots: impl Iterator<Item = u32>) -> usize {
        let mut seen = vec![false; self.counts.len()];
        let domains = slots.filter_map(|slot| self.topology.domain(slot));
        domains.filter(|domain| !std::mem::replace(&mut seen[*domain], true)).count()
    }
}

#[derive(Default)]
pub(super) struct Tallies {
    /// Each tally and the value of `tick` at its last use.
    all: HashMap<TallyQuery, (Tally, u64)>,
    tick: u64,
}

impl Tallies {
    pub(super) fn count(&mut self, change: PodChange<'_>, namespaces: &HashMap<u64, Labels>) {
        for (query, (tally, _)) in &mut self.all {
            query.count(tally, change, namespaces);
        }
    }

    /// Drops the tallies that depend on namespace labels.
    pub(super) fn namespaces_changed(&mut self) {
        self.all.retain(|query, _| !query.groups.iter().any(PodGroup::has_namespace_selector));
    }

    /// Subtracts a node before it is added or removed or its labels or taints change. [`Self::after_node_change`] must
    /// follow.
    pub(super) fn before_node_change(&mut self, node: &NodeInfo, namespaces: &HashMap<u64, Labels>) {
        for (query, (tally, _)) in &mut self.all {
            query.count_node(tally, node, false, namespaces);
            // Release the topology so that it can be updated without copying.
            tally.topology = Arc::default();
        }
    }

    /// Adds the node back in its new state.
    pub(super) fn after_node_change(
        &mut self,
        node: &NodeInfo,
        topologies: &Topologies,
        namespaces: &HashMap<u64, Labels>,
    ) {
        for (query, (tally, _)) in &mut self.all {
            tally.topology = topologies.cached(query.topology);
            if tally.counts.len() < tally.topology.len() {
                Arc::make_mut(&mut tally.counts).resize(tally.topology.len(), Count::default());
            }
            query.count_node(tally, node, true, namespaces);
        }
    }

    pub(super) fn get(
        &mut self,
        query: &TallyQuery,
        topology: impl FnOnce() -> Arc<Topology>,
        nodes: &Nodes,
        namespaces: &HashMap<u64, Labels>,
    ) -> Tally {
        self.tick += 1;
        if let Some((tally, last_used)) = self.all.get_mut(query) {
            *last_used = self.tick;
            return tally.clone();
        }
        if self.all.len() >= MAX_TALLIES {
            let oldest = self.all.values().map(|(_, last_used)| *last_used).min().unwrap_or(0);
            self.all.retain(|_, (_, last_used)| *last_used != oldest);
        }
        let topology = topology();
        let mut tally = Tally { counts: Arc::new(vec![Count::default(); topology.len()]), topology };
        nodes.all().iter().for_each(|node| query.count_node(&mut tally, node, true, namespaces));
        self.all.insert(query.clone(), (tally.clone(), self.tick));
        tally
    }
}
