//! Pure planning for a DaemonSet.
//!
//! Invariant: a node has one pod of the set, and a second only during a surge update.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use corten_api::api::apps::v1::{DaemonSet, DaemonSetSpec, DaemonSetStatus};
use corten_api::api::core::v1::{Node, Pod};
use corten_api::placement::target_node;
use corten_base::Timestamp;
use kube::ResourceExt;

use super::rollout::{Limits, rolling_update};
use super::status;
use super::template::{Eligibility, is_updated, node_eligibility, pod_for, template};
use crate::pods::{available_in, is_ready, is_terminal, node_of, phase};

/// Maximum pods created or deleted per reconcile.
const BURST: usize = 250;

/// Observed state of a DaemonSet.
pub(super) struct View<'a> {
    pub(super) set: &'a DaemonSet,
    pub(super) spec: &'a DaemonSetSpec,
    pub(super) nodes: Vec<Arc<Node>>,
    /// The set's pods.
    pub(super) pods: Vec<Arc<Pod>>,
    /// The hash of the current template's revision.
    pub(super) hash: &'a str,
    pub(super) collisions: Option<i32>,
    /// Remaining backoff of failed pods, by UID.
    pub(super) backoff: BTreeMap<String, Duration>,
}

/// Changes to make for a DaemonSet.
#[derive(Debug, Default)]
pub(super) struct Plan {
    pub(super) create: Vec<Pod>,
    pub(super) delete: Vec<Arc<Pod>>,
    /// The pods in `delete` that failed or succeeded, each with its node.
    pub(super) terminal: Vec<(Arc<Pod>, String)>,
    pub(super) status: DaemonSetStatus,
    pub(super) requeue_after: Option<Duration>,
}

/// A node and its daemon pods, oldest first, excluding terminal pods that are being deleted.
pub(super) struct NodePods {
    pub(super) node_name: String,
    pub(super) eligibility: Eligibility,
    pub(super) pods: Vec<Arc<Pod>>,
}

/// A DaemonSet with its pods grouped by node.
pub(super) struct SetState<'a> {
    pub(super) view: &'a View<'a>,
    pub(super) nodes: Vec<NodePods>,
    pub(super) now: Timestamp,
}

impl SetState<'_> {
    pub(super) fn is_new(&self, pod: &Pod) -> bool {
        is_updated(self.view.set, pod, self.view.hash)
    }

    /// Returns the seconds until the pod is available; 0 if it already is.
    pub(super) fn available_in(&self, pod: &Pod) -> Option<i64> {
        available_in(pod, self.view.spec.min_ready_seconds.unwrap_or(0), self.now)
    }

    pub(super) fn is_available(&self, pod: &Pod) -> bool {
        self.available_in(pod) == Some(0)
    }
}

pub(super) fn plan(view: &View<'_>, now: Timestamp) -> Plan {
    let template = template(view.set, view.hash);
    let mut by_node: BTreeMap<String, Vec<Arc<Pod>>> = BTreeMap::new();
    for pod in &view.pods {
        let is_finished = is_terminal(pod) && pod.metadata.deletion_timestamp.is_some();
        if let Some(node) = pod.spec.as_ref().and_then(target_node).filter(|_| !is_finished) {
            by_node.entry(node.to_owned()).or_default().push(Arc::clone(pod));
        }
    }
    by_node.values_mut().for_each(|pods| pods.sort_by_cached_key(|pod| sort_key(pod)));
    let spec = template.spec.clone().unwrap_or_default();
    let node_pods = |node: &Arc<Node>| {
        let name = node.name_any();
        let pods = by_node.remove(&name).unwrap_or_default();
        NodePods { eligibility: node_eligibility(&spec, node), pods, node_name: name }
    };
    let state = SetState { view, nodes: view.nodes.iter().map(node_pods).collect(), now };
    let limits = Limits::new(&state);
    let (status, requeue_after) = status::status(&state);
    let mut plan = Plan { status, requeue_after, ..Plan::default() };
    if view.set.metadata.deletion_timestamp.is_some() {
        return plan;
    }
    let mut create_on = Vec::new();
    for node in &state.nodes {
        plan_node(&state, node, limits.allows_surge(), &mut create_on, &mut plan);
    }
    // Delete unscheduled pods whose node no longer exists; the pod GC handles scheduled ones.
    let waiting = by_node
        .into_values()
        .flatten()
        .filter(|pod| node_of(pod).is_none() && pod.metadata.deletion_timestamp.is_none());
    plan.delete.extend(waiting);
    // Continue a rollout only when every node has its pod.
    if create_on.is_empty() && plan.delete.is_empty() && limits.is_rolling() {
        rolling_update(&state, &limits, &mut create_on, &mut plan.delete);
    }
    plan.delete.truncate(BURST);
    plan.create = create_on.into_iter().take(BURST).map(|node| pod_for(view.set, &template, node)).collect();
    plan
}

/// Sort key for the pods of one node: scheduled ones first, then the oldest.
fn sort_key(pod: &Pod) -> impl Ord + use<> {
    (node_of(pod).is_none(), pod.metadata.creation_timestamp.as_ref().map(|time| time.0), pod.name_any())
}

/// Ensures that a node has exactly one pod, if it should have one.
fn plan_node<'a>(
    state: &SetState<'_>,
    node: &'a NodePods,
    surges: bool,
    create_on: &mut Vec<&'a str>,
    plan: &mut Plan,
) {
    let not_terminating = |pod: &&Arc<Pod>| pod.metadata.deletion_timestamp.is_none();
    match node.eligibility {
        Eligibility::ShouldRun if node.pods.is_empty() => create_on.push(&node.node_name),
        Eligibility::Ineligible => plan.delete.extend(node.pods.iter().filter(not_terminating).cloned()),
        Eligibility::ShouldRun | Eligibility::KeepRunning => {
            let (terminal, alive): (Vec<&Arc<Pod>>, Vec<&Arc<Pod>>) =
                node.pods.iter().filter(not_terminating).partition(|pod| is_terminal(pod));
            for pod in terminal {
                let failed = phase(pod) == "Failed";
                let backoff = pod
                    .uid()
                    .and_then(|uid| state.view.backoff.get(&uid))
                    .filter(|remaining| failed && !remaining.is_zero());
                match backoff {
                    // Back off, because the node may reject the pod repeatedly.
                    Some(&remaining) => {
                        plan.requeue_after = Some(plan.requeue_after.map_or(remaining, |before| before.min(remaining)));
                    }
                    None => {
                        plan.terminal.push((Arc::clone(pod), node.node_name.clone()));
                        plan.delete.push(Arc::clone(pod));
                    }
                }
            }
            let kept: BTreeSet<Option<String>> =
                if surges { keep_surge_pair(state, &alive) } else { keep_oldest(&alive) };
            plan.delete.extend(alive.into_iter().filter(|pod| !kept.contains(&pod.uid())).cloned());
        }
    }
}

fn keep_oldest(alive: &[&Arc<Pod>]) -> BTreeSet<Option<String>> {
    alive.first().map(|pod| pod.uid()).into_iter().collect()
}

/// Returns the pods to keep in a surge update: the oldest updated pod, and the oldest outdated pod while it is ready
/// and the updated one is not yet available.
fn keep_surge_pair(state: &SetState<'_>, alive: &[&Arc<Pod>]) -> BTreeSet<Option<String>> {
    if alive.len() <= 1 {
        return keep_oldest(alive);
    }
    let new = alive.iter().find(|pod| state.is_new(pod));
    let old = alive.iter().find(|pod| !state.is_new(pod));
    let is_replaced = |old: &Pod| new.is_some_and(|new| !is_ready(old) || state.is_available(new));
    let old = old.filter(|old| !is_replaced(old));
    [new, old].into_iter().flatten().map(|pod| pod.uid()).collect()
}
