//! Rolling updates: which old pods to delete, and which nodes get a surge pod.

use std::sync::Arc;

use corten_api::api::core::v1::Pod;

use super::plan::{NodePods, SetState};
use super::template::Eligibility;
use crate::int_or_percent;

/// Resolved `maxUnavailable` and `maxSurge`.
#[derive(Clone, Copy, Debug)]
pub(super) struct Limits {
    rolling: bool,
    unavailable: usize,
    surge: usize,
}

impl Limits {
    pub(super) fn new(state: &SetState<'_>) -> Self {
        let strategy = state.view.spec.update_strategy.as_ref();
        let rolling = strategy.and_then(|strategy| strategy.rolling_update.as_ref());
        let nodes = state.nodes.iter().filter(|node| node.eligibility == Eligibility::ShouldRun).count();
        let nodes = i32::try_from(nodes).unwrap_or(i32::MAX);
        let amount = |amount| usize::try_from(int_or_percent::scale(nodes, amount, true)).unwrap_or(0);
        let unavailable = amount(rolling.and_then(|rolling| rolling.max_unavailable.as_ref()));
        let surge = amount(rolling.and_then(|rolling| rolling.max_surge.as_ref()));
        Self {
            rolling: strategy.and_then(|strategy| strategy.type_.as_deref()) != Some("OnDelete"),
            // With both at zero, the rollout could never progress.
            unavailable: if unavailable == 0 && surge == 0 { 1 } else { unavailable },
            surge,
        }
    }

    pub(super) fn is_rolling(&self) -> bool {
        self.rolling
    }

    /// Whether a node may temporarily have two pods.
    pub(super) fn allows_surge(&self) -> bool {
        self.rolling && self.surge > 0
    }
}

/// An updated pod and an outdated pod.
type Pair<'a> = (Option<&'a Arc<Pod>>, Option<&'a Arc<Pod>>);

/// Returns a node's updated and outdated pod; `None` if it has several of either, which `plan_node` resolves.
fn new_and_old_pod<'a>(state: &SetState<'_>, node: &'a NodePods) -> Option<Pair<'a>> {
    let alive = node.pods.iter().filter(|pod| pod.metadata.deletion_timestamp.is_none());
    let (new, old): (Vec<_>, Vec<_>) = alive.partition(|pod| state.is_new(pod));
    (new.len() <= 1 && old.len() <= 1).then(|| (new.first().copied(), old.first().copied()))
}

/// Plans one step of a rolling update.
pub(super) fn rolling_update<'a>(
    state: &'a SetState<'_>,
    limits: &Limits,
    create_on: &mut Vec<&'a str>,
    delete: &mut Vec<Arc<Pod>>,
) {
    // Skip nodes that may keep their pod but would not get a replacement.
    let eligible = || state.nodes.iter().filter(|node| node.eligibility == Eligibility::ShouldRun);
    if limits.allows_surge() {
        surge(state, limits.surge, eligible(), create_on, delete);
    } else {
        replace(state, limits.unavailable, eligible(), delete);
    }
}

/// Deletes old pods within `max_unavailable`. Unavailable old pods are always deleted.
fn replace<'a>(
    state: &SetState<'_>,
    max_unavailable: usize,
    nodes: impl Iterator<Item = &'a NodePods>,
    delete: &mut Vec<Arc<Pod>>,
) {
    let (mut unavailable, mut candidates) = (0, Vec::new());
    for node in nodes {
        match new_and_old_pod(state, node) {
            Some((None, Some(old))) if state.is_available(old) => candidates.push(Arc::clone(old)),
            Some((None, Some(old))) => {
                unavailable += 1;
                delete.push(Arc::clone(old));
            }
            Some((Some(new), None)) if state.is_available(new) => {}
            _ => unavailable += 1,
        }
    }
    delete.extend(candidates.into_iter().take(max_unavailable.saturating_sub(unavailable)));
}

/// Creates surge pods, and deletes each old pod once its replacement is available.
fn surge<'a>(
    state: &SetState<'_>,
    max_surge: usize,
    nodes: impl Iterator<Item = &'a NodePods>,
    create_on: &mut Vec<&'a str>,
    delete: &mut Vec<Arc<Pod>>,
) {
    let (mut surging, mut candidates) = (0, Vec::new());
    for node in nodes {
        match new_and_old_pod(state, node) {
            None => surging += 1,
            Some((_, None)) => {}
            Some((None, Some(old))) if state.is_available(old) => candidates.push(&*node.node_name),
            // The old pod is unavailable, so its replacement does not count against the limit.
            Some((None, Some(_))) => create_on.push(&node.node_name),
            Some((Some(new), Some(old))) if state.is_available(new) => delete.push(Arc::clone(old)),
            Some((Some(_), Some(_))) => surging += 1,
        }
    }
    create_on.extend(candidates.into_iter().take(max_surge.saturating_sub(surging)));
}
