//! Pure planning for a ReplicaSet or ReplicationController.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use corten_api::api::apps::v1::ReplicaSetStatus;
use corten_api::api::core::v1::Pod;
use corten_base::Timestamp;
use kube::ResourceExt;

use super::kinds::Replicated;
use super::{finished, rejection_backoff, status};
use crate::controller_ref::Claims;
use crate::owners;
use crate::pod_control;
use crate::pods::{available_in, is_active, is_ready, is_terminal, max_restarts, phase, ready_since};

/// Maximum pods created or deleted per reconcile.
const BURST: usize = 500;
/// Annotation with a pod's deletion cost; cheaper pods are deleted first.
pub(super) const DELETION_COST: &str = "controller.kubernetes.io/pod-deletion-cost";

/// Changes to make for a set.
#[derive(Debug)]
pub(super) struct Plan {
    pub(super) claims: Claims<Pod>,
    pub(super) create: Vec<Pod>,
    pub(super) delete: Vec<Arc<Pod>>,
    /// The finished pods to record, if they have changed.
    pub(super) finished: Option<Vec<String>>,
    /// The status computed from the current pods, with unchanged conditions.
    pub(super) status: ReplicaSetStatus,
    /// Time until a pod becomes available or may be replaced.
    pub(super) requeue_after: Option<Duration>,
}

/// Plans for a set. `pods` holds the pods that it may claim and those of its related sets, whose UIDs are `related`.
pub(super) fn plan<K: Replicated>(set: &K, pods: &[Arc<Pod>], related: &[String], now: Timestamp) -> Plan {
    let claims = Claims { owned: Vec::new(), adopt: Vec::new(), release: Vec::new() };
    let mut plan = Plan {
        claims,
        create: Vec::new(),
        delete: Vec::new(),
        finished: None,
        status: set.status(),
        requeue_after: None,
    };
    let Some(spec) = set.replica_spec() else { return plan };
    plan.claims = Claims::new(set.meta(), &spec.selector, pods.iter().filter(|pod| is_active(pod)));
    let active = &plan.claims.owned;
    let mut replaced_in = None;
    if set.meta().deletion_timestamp.is_none() {
        let finished = finished::names(set.meta(), spec.replicas, pods);
        let missing = spec.replicas.saturating_sub(active.len() + finished.len());
        if missing > 0 {
            let delays = rejection_backoff::remaining_delays(set.meta(), spec.replicas, pods, now);
            replaced_in = delays.get(delays.len().saturating_sub(missing)).copied();
            let count = missing.saturating_sub(delays.len()).min(BURST);
            plan.create = vec![pod_control::from_template(set, spec.template); count];
        }
        let surplus = active.len().saturating_sub(spec.replicas).min(BURST);
        if surplus > 0 {
            let mut ranked = active.clone();
            let colocated = related_pods_per_node(pods, related);
            ranked.sort_by_cached_key(|pod| deletion_rank(pod, colocated.get(node_of(pod)).copied().unwrap_or(0), now));
            plan.delete = ranked.into_iter().take(surplus).collect();
        }
        // Those that were scaled away would otherwise take the place of new replicas later.
        let is_surplus = |pod: &&Arc<Pod>| {
            owners::is_controlled_by(&pod.metadata, set.meta())
                && finished::has_finished(pod)
                && finished.len() == spec.replicas
                && !finished.contains(&pod.name_any())
        };
        plan.delete.extend(pods.iter().filter(is_surplus).cloned());
        plan.finished = (finished != finished::recorded(set.meta())).then_some(finished);
    }
    let waits: Vec<i64> = active.iter().filter_map(|pod| available_in(pod, spec.min_ready_seconds, now)).collect();
    let soonest = waits.iter().copied().filter(|wait| *wait > 0).chain(replaced_in).min();
    plan.requeue_after = soonest.map(|wait| Duration::from_secs(wait.unsigned_abs()));
    let available = waits.iter().filter(|&&wait| wait == 0).count();
    let is_terminating = |pod: &&Arc<Pod>| {
        let owned = owners::is_controlled_by(&pod.metadata, set.meta());
        owned && pod.metadata.deletion_timestamp.is_some() && !is_terminal(pod)
    };
    let terminating = K::REPORTS_TERMINATING.then(|| pods.iter().filter(is_terminating).count());
    plan.status = status::compute(set, &spec, active, available, terminating);
    plan
}

fn node_of(pod: &Pod) -> &str {
    pod.spec.as_ref().and_then(|spec| spec.node_name.as_deref()).unwrap_or_default()
}

/// Counts the pods of related sets on each node.
fn related_pods_per_node<'a>(pods: &'a [Arc<Pod>], related: &[String]) -> BTreeMap<&'a str, usize> {
    let mut on_node = BTreeMap::new();
    for pod in pods.iter().filter(|pod| is_active(pod)) {
        if owners::controller(&pod.metadata).is_some_and(|owner| related.contains(&owner.uid)) {
            *on_node.entry(node_of(pod)).or_default() += 1;
        }
    }
    on_node
}

/// Sort key for deletion, lowest first: unscheduled, pending, unready, low cost, colocated with many related pods,
/// recently ready, most restarts, newest. Ages are compared on a logarithmic scale.
fn deletion_rank(pod: &Pod, colocated: usize, now: Timestamp) -> impl Ord + use<> {
    let cost = pod.metadata.annotations.as_ref().and_then(|all| all.get(DELETION_COST));
    let cost: i32 = cost.and_then(|text| text.parse().ok()).unwrap_or(0);
    let phase = match phase(pod) {
        "Pending" => 0,
        "Running" => 2,
        _ => 1,
    };
    let magnitude = |since: Option<Timestamp>| {
        since.map(|since| (now.as_second() - since.as_second()).max(0).unsigned_abs().checked_ilog2())
    };
    (
        !node_of(pod).is_empty(),
        phase,
        is_ready(pod),
        cost,
        std::cmp::Reverse(colocated),
        magnitude(ready_since(pod)),
        std::cmp::Reverse(max_restarts(pod)),
        magnitude(pod.metadata.creation_timestamp.as_ref().map(|time| time.0)),
        pod.uid(),
    )
}
