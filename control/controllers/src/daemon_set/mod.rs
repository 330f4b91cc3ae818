//! DaemonSet controller: runs one pod of each DaemonSet on every eligible node.
//!
//! Spec: <https://kubernetes.io/docs/concepts/workloads/controllers/daemonset/> Behaviour: pkg/controller/daemon of
//! Kubernetes v1.36. Invariant: never binds pods itself; each pod has a node affinity, and the scheduler binds it.

mod plan;
mod rollout;
mod status;
mod template;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use corten_api::api::apps::v1::{ControllerRevision, DaemonSet};
use corten_api::api::core::v1::{Node, Pod};
use corten_api::meta::LabelSelector;
use corten_api::placement::target_node;
use corten_api::selector::Labels;
use corten_client::{Informer, Key, Next};
use kube::ResourceExt;
use kube::api::Patch;
use serde_json::json;
use tokio::time::Instant;

use crate::context::{Context, Error};
use crate::controller_ref;
use crate::failed_pod_backoff::FailedPodBackoff;
use crate::history::{self, History, REVISION_HASH_LABEL};
use crate::pods::phase;
use crate::{owners, pod_control, statuses};
use plan::{Plan, View, plan};

struct Caches {
    sets: Informer<DaemonSet>,
    pods: Informer<Pod>,
    nodes: Informer<Node>,
    revisions: Informer<ControllerRevision>,
    backoff: FailedPodBackoff,
}

pub(crate) async fn run(cx: Context) {
    let caches = Arc::new(Caches {
        sets: cx.informers.get(),
        pods: cx.informers.get(),
        nodes: cx.informers.get(),
        revisions: cx.informers.get(),
        backoff: FailedPodBackoff::default(),
    });
    owners::enqueue_on_change(&cx.queue, &caches.sets, &caches.pods);
    let (queue, set_cache) = (cx.queue.clone(), caches.sets.clone());
    caches.nodes.on_change(move |old, new| {
        // Ignore heartbeats; only labels and taints affect eligibility.
        let relevant_fields =
            |node: &Node| (node.metadata.labels.clone(), node.spec.as_ref().and_then(|spec| spec.taints.clone()));
        if old.map(relevant_fields) != new.map(relevant_fields) {
            set_cache.list().iter().for_each(|set| queue.add(Key::from_object(&**set)));
        }
    });
    let Caches { sets, pods, nodes, revisions, .. } = &*caches;
    tokio::join!(sets.synced(), pods.synced(), nodes.synced(), revisions.synced());
    cx.run_workers(2, move |cx, key| sync(cx, Arc::clone(&caches), key)).await;
}

/// Reconciles a DaemonSet and returns the requeue delay.
async fn sync(cx: Context, caches: Arc<Caches>, key: Key) -> Result<Next, Error> {
    let Some(set) = caches.sets.by_key(&key) else { return Ok(Next::Wait) };
    let (cx, set) = (&cx, &*set);
    let Some(spec) = &set.spec else { return Ok(Next::Wait) };
    let Ok(selector) = Labels::from_selector(&spec.selector) else { return Ok(Next::Wait) };
    if spec.selector == LabelSelector::default() {
        let message = "This daemon set is selecting all pods. A non-empty selector is required.";
        cx.warning(set, "SelectingAll", message);
        return Ok(Next::Wait);
    }
    if set.metadata.deletion_timestamp.is_some() {
        return Ok(Next::Wait);
    }
    let pods = controller_ref::claim(cx, set, &selector, &caches.pods).await?;
    let revisions = history::sorted(controller_ref::claim(cx, set, &selector, &caches.revisions).await?);

    let before = set.status.clone().unwrap_or_default();
    let history = History { cx, owner: set, label: REVISION_HASH_LABEL };
    let mut collisions = before.collision_count;
    let current = history.record(&revisions, &spec.template, &mut collisions).await?;
    let hash = hash_of(&current);
    let is_duplicate = |revision: &Arc<ControllerRevision>| {
        revision.data == current.data && revision.metadata.name != current.metadata.name
    };
    let (duplicates, revisions): (Vec<_>, Vec<_>) = revisions.into_iter().partition(is_duplicate);
    if !duplicates.is_empty() {
        // Remove duplicates, or a rollback would return to the current template.
        relabel_pods(cx, &pods, &duplicates, &hash).await?;
        history.delete(duplicates).await?;
    }
    let view = View {
        set,
        spec,
        nodes: caches.nodes.list(),
        backoff: failed_pod_delays(set, &pods, &caches.backoff),
        pods,
        hash: &hash,
        collisions,
    };
    let plan = plan(&view, cx.config.clock.now());
    let (requeue_after, status) = (plan.requeue_after, plan.status.clone());
    let result = execute(cx, set, plan).await;
    let written = statuses::update_if_changed(cx, set, &before, &status).await;
    result.and(written)?;
    let live = history::referenced_by(view.pods.iter().map(|pod| &pod.metadata));
    let is_live = |revision: &ControllerRevision| {
        live.contains(&*hash_of(revision)) || revision.metadata.name == current.metadata.name
    };
    history.delete(history::revisions_to_prune(&revisions, spec.revision_history_limit, is_live)).await?;
    Ok(requeue_after.map_or(Next::Wait, Next::RequeueAfter))
}

/// Returns the hash that pods use to refer to a revision.
fn hash_of(revision: &ControllerRevision) -> String {
    revision.labels().get(REVISION_HASH_LABEL).cloned().unwrap_or_else(|| revision.name_any())
}

/// Relabels the pods of `revisions` with `hash`.
async fn relabel_pods(
    cx: &Context,
    pods: &[Arc<Pod>],
    revisions: &[Arc<ControllerRevision>],
    hash: &str,
) -> Result<(), Error> {
    let others: Vec<String> = revisions.iter().map(|other| hash_of(other)).filter(|other| other != hash).collect();
    for pod in
        pods.iter().filter(|pod| pod.labels().get(REVISION_HASH_LABEL).is_some_and(|label| others.contains(label)))
    {
        let patch = Patch::Merge(json!({"metadata": {"uid": pod.uid(), "labels": {REVISION_HASH_LABEL: hash}}}));
        cx.patch(&**pod, patch).await?;
    }
    Ok(())
}

/// Returns the remaining backoff of each failed pod, by UID.
fn failed_pod_delays(set: &DaemonSet, pods: &[Arc<Pod>], backoff: &FailedPodBackoff) -> BTreeMap<String, Duration> {
    let prefix = format!("{}/{}", set.uid().unwrap_or_default(), set.metadata.generation.unwrap_or(0));
    let failed = pods.iter().filter(|pod| phase(pod) == "Failed" && pod.metadata.deletion_timestamp.is_none());
    failed
        .filter_map(|pod| {
            let (uid, node) = (pod.uid()?, target_node(pod.spec.as_ref()?)?);
            let remaining = backoff.remaining(&format!("{prefix}/{node}"), &uid, Instant::now());
            Some((uid, remaining))
        })
        .collect()
}

async fn execute(cx: &Context, set: &DaemonSet, plan: Plan) -> Result<(), Error> {
    for (pod, node) in &plan.terminal {
        let name = format!("{}/{}", pod.namespace().unwrap_or_default(), pod.name_any());
        if phase(pod) == "Failed" {
            let message = format!("Found failed daemon pod {name} on node {node}, will try to kill it");
            cx.warning(set, "FailedDaemonPod", message);
        } else {
            let message = format!("Found succeeded daemon pod {name} on node {node}, will try to delete it");
            cx.normal(set, "SucceededDaemonPod", message);
        }
    }
    let deleted = pod_control::delete(cx, set, &plan.delete).await;
    let created = pod_control::create(cx, set, plan.create).await;
    created.and(deleted)
}
