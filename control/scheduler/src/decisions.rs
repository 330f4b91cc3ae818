//! Explanations of recent scheduling decisions: filter results and plugin scores per node.

use std::cmp::Reverse;
use std::collections::{HashMap, HashSet, VecDeque};
use std::sync::Arc;

use corten_base::Timestamp;
use corten_client::Key;
use parking_lot::Mutex;
use serde::Serialize;

use crate::cache::Cache;
use crate::framework::Rejection;
use crate::plugins::PLUGINS;
use crate::schedule::{NodeRejection, Scores};

/// Maximum number of retained decisions, and of node results across them. The oldest are evicted first.
const MAX_DECISIONS: usize = 2048;
const MAX_NODES: usize = 50_000;
/// Decisions are kept for at least this many deleted pods, and for at most twice as many.
const DELETED_PODS: usize = 50;
/// Maximum node results per decision: the best feasible nodes, and rejected nodes, for which up to half is reserved.
const MAX_NODES_PER_DECISION: usize = 100;

/// The latest decision for each recently scheduled pod. Clones share state.
#[derive(Clone, Debug, Default)]
pub struct Decisions(Arc<Mutex<Store>>);

#[derive(Debug, Default)]
struct Store {
    by_pod: HashMap<Key, Arc<Record>>,
    /// Records in insertion order, including superseded ones.
    by_age: VecDeque<Arc<Record>>,
    /// The UIDs of the deleted pods that still have records, the oldest first.
    deleted: VecDeque<String>,
    nodes: usize,
}

/// A stored decision: raw data from the scheduling cycle, formatted only on request.
#[derive(Debug, Default)]
pub(crate) struct Record {
    pub(crate) key: Key,
    pub(crate) uid: String,
    pub(crate) time: Timestamp,
    pub(crate) attempt: u32,
    pub(crate) node: Option<Arc<str>>,
    pub(crate) message: String,
    pub(crate) preempts: Vec<Key>,
    pub(crate) cluster_nodes: usize,
    pub(crate) evaluated_nodes: usize,
    pub(crate) results: NodeResults,
}

/// Per-node filter and score results.
#[derive(Debug, Default)]
pub(crate) struct NodeResults {
    /// The feasible nodes, their total scores, and each plugin's scores.
    scored: Vec<Arc<str>>,
    totals: Vec<i64>,
    by_plugin: Vec<(usize, Vec<i64>)>,
    rejected: Vec<(Arc<str>, usize, Rejection)>,
}

/// A scheduling decision and its explanation.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Decision {
    /// Namespace of the pod.
    pub namespace: String,
    /// Name of the pod.
    pub pod: String,
    /// UID of the pod.
    pub uid: String,
    /// Time of the decision.
    pub time: Timestamp,
    /// Number of scheduling attempts so far.
    pub attempt: u32,
    /// The node that was chosen.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub node: Option<String>,
    /// Why no node was chosen, or which claims the pod waits for.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub message: String,
    /// Preemption victims, as namespace/name.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub preempts: Vec<String>,
    /// Nodes in the cluster.
    pub cluster_nodes: usize,
    /// Number of nodes evaluated before the search stopped.
    pub evaluated_nodes: usize,
    /// Per-node results, best first; at most 100.
    pub nodes: Vec<NodeResult>,
}

/// The filter or score result for one node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct NodeResult {
    /// Name of the node.
    #[serde(serialize_with = "as_text")]
    pub node: Arc<str>,
    /// The plugin that rejected the node.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub rejected_by: Option<&'static str>,
    /// The reasons for the rejection.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub reasons: Vec<String>,
    /// Each plugin's weighted score; zero scores are omitted.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub scores: Vec<(&'static str, i64)>,
    /// Their sum.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub score: Option<i64>,
}

fn as_text<S: serde::Serializer>(text: &Arc<str>, to: S) -> Result<S::Ok, S::Error> {
    to.serialize_str(text)
}

impl Decisions {
    /// The last decision about a pod.
    #[must_use]
    pub fn get(&self, namespace: &str, pod: &str) -> Option<Decision> {
        let store = self.0.lock();
        let record = store.by_pod.get(&Key::new(namespace, pod)).cloned();
        drop(store);
        record.map(|record| record.to_decision())
    }

    /// Returns the response for a path below `/corten/v1/scheduling`: `namespaces/NAMESPACE/pods/POD`.
    #[must_use]
    pub fn get_json(&self, path: &[&str]) -> Option<serde_json::Value> {
        let ["namespaces", namespace, "pods", pod] = path else { return None };
        serde_json::to_value(self.get(namespace, pod)?).ok()
    }

    pub(crate) fn record(&self, record: Record) {
        let record = Arc::new(record);
        let mut store = self.0.lock();
        store.nodes += record.results.len();
        store.by_age.push_back(Arc::clone(&record));
        store.by_pod.insert(record.key.clone(), record);
        while store.by_age.len() > MAX_DECISIONS || store.nodes > MAX_NODES {
            let Some(oldest) = store.by_age.pop_front() else { break };
            store.nodes -= oldest.results.len();
            if store.by_pod.get(&oldest.key).is_some_and(|latest| Arc::ptr_eq(latest, &oldest)) {
                store.by_pod.remove(&oldest.key);
            }
        }
    }

    pub(crate) fn pod_deleted(&self, key: &Key) {
        let Store { by_pod, by_age, deleted, nodes } = &mut *self.0.lock();
        deleted.extend(by_pod.get(key).map(|record| record.uid.clone()));
        if deleted.len() > 2 * DELETED_PODS {
            let expired: HashSet<String> = deleted.drain(..DELETED_PODS).collect();
            by_pod.retain(|_, record| !expired.contains(&record.uid));
            by_age.retain(|record| !expired.contains(&record.uid));
            *nodes = by_age.iter().map(|record| record.results.len()).sum();
        }
    }
}

impl NodeResults {
    /// Collects the results of a successful scheduling cycle.
    pub(crate) fn from_scores(cache: &Cache, chosen: u32, scores: &Scores, rejections: Vec<NodeRejection>) -> Self {
        let Scores { nodes, totals, by_plugin } = scores;
        let rejected =
            rejections.len().min((MAX_NODES_PER_DECISION / 2).max(MAX_NODES_PER_DECISION.saturating_sub(nodes.len())));
        let max_scored = MAX_NODES_PER_DECISION - rejected;
        let mut best: Vec<usize> = (0..nodes.len()).collect();
        if best.len() > max_scored {
            let rank = |index: &usize| (nodes[*index] != chosen, Reverse(totals[*index]));
            best.select_nth_unstable_by_key(max_scored - 1, rank);
            best.truncate(max_scored);
        }
        let select = |scores: &[i64]| best.iter().map(|index| scores[*index]).collect();
        Self {
            scored: best.iter().map(|index| Arc::clone(&cache.node(nodes[*index]).attrs.name)).collect(),
            totals: select(totals),
            by_plugin: by_plugin.iter().map(|(plugin, scores)| (*plugin, select(scores))).collect(),
            ..Self::first_rejections(cache, rejections, rejected)
        }
    }

    /// Collects the results of a cycle without feasible nodes.
    pub(crate) fn from_rejections(cache: &Cache, rejections: Vec<NodeRejection>) -> Self {
        Self::first_rejections(cache, rejections, MAX_NODES_PER_DECISION)
    }

    fn first_rejections(cache: &Cache, rejections: Vec<NodeRejection>, limit: usize) -> Self {
        let few = rejections.into_iter().take(limit);
        let named =
            few.map(|rejection| (Arc::clone(&cache.node(rejection.slot).attrs.name), rejection.plugin, rejection.why));
        Self { rejected: named.collect(), ..Self::default() }
    }

    fn len(&self) -> usize {
        self.scored.len() + self.rejected.len()
    }

    /// Formats the results: `chosen` first, then by descending score.
    fn to_results(&self, chosen: Option<&Arc<str>>) -> Vec<NodeResult> {
        let mut order: Vec<usize> = (0..self.scored.len()).collect();
        order.sort_by_key(|index| (Some(&self.scored[*index]) != chosen, Reverse(self.totals[*index])));
        let scored = order.into_iter().map(|index| {
            let given = self.by_plugin.iter().map(|(plugin, scores)| (PLUGINS[*plugin].0, scores[index]));
            NodeResult {
                node: Arc::clone(&self.scored[index]),
                rejected_by: None,
                reasons: Vec::new(),
                scores: given.filter(|(_, score)| *score != 0).collect(),
                score: Some(self.totals[index]),
            }
        });
        let rejected = self.rejected.iter().map(|(node, plugin, why)| NodeResult {
            node: Arc::clone(node),
            rejected_by: Some(PLUGINS[*plugin].0),
            reasons: why.reasons().chain(why.detail()).map(ToOwned::to_owned).collect(),
            scores: Vec::new(),
            score: None,
        });
        scored.chain(rejected).collect()
    }
}

impl Record {
    fn to_decision(&self) -> Decision {
        Decision {
            namespace: self.key.namespace.clone(),
            pod: self.key.name.clone(),
            uid: self.uid.clone(),
            time: self.time,
            attempt: self.attempt,
            node: self.node.as_ref().map(ToString::to_string),
            message: self.message.clone(),
            preempts: self.preempts.iter().map(ToString::to_string).collect(),
            cluster_nodes: self.cluster_nodes,
            evaluated_nodes: self.evaluated_nodes,
            nodes: self.results.to_results(self.node.as_ref()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_latest_deleted_pods_keep_their_decisions() {
        let (decisions, key) = (Decisions::default(), |number: usize| Key::new("a", number.to_string()));
        (0..500).for_each(|number| {
            decisions.record(Record { key: key(number), uid: number.to_string(), ..Record::default() });
        });
        (1..500).for_each(|number| decisions.pod_deleted(&key(number)));
        let store = decisions.0.lock();
        assert_eq!([0, 399, 450].map(|number| store.by_pod.contains_key(&key(number))), [true, false, true]);
        assert_eq!(store.by_age.len(), store.by_pod.len());
    }
}
