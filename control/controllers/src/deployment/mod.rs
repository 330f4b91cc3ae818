//! Deployment controller: rolls out pod templates through ReplicaSets.
//!
//! Spec: <https://kubernetes.io/docs/concepts/workloads/controllers/deployment/>
//! Behaviour: pkg/controller/deployment of Kubernetes v1.36.

mod plan;
mod status;
#[cfg(test)]
mod tests;

use std::sync::Arc;

use corten_api::api::apps::v1::{Deployment, ReplicaSet};
use corten_api::api::core::v1::Pod;
use corten_api::meta::LabelSelector;
use corten_api::selector::Labels;
use corten_client::{Api, Informer, Key, Next};
use kube::ResourceExt;
use kube::api::{DeleteParams, Patch, PatchParams, PostParams, Preconditions};
use serde_json::json;

use crate::context::{Context, Error, ignore_not_found, is_namespace_terminating};
use crate::controller_ref;
use crate::{owners, statuses};
use plan::{Op, Plan, View, is_recreate, plan};
use status::{CREATE_ERROR, with_create_error};

pub(crate) async fn run(cx: Context) {
    let (deployments, sets) = (cx.informers.get::<Deployment>(), cx.informers.get::<ReplicaSet>());
    let pods = cx.informers.get::<Pod>();
    owners::enqueue_on_change(&cx.queue, &deployments, &sets);
    // The Recreate strategy waits until the last old pod is deleted.
    let (queue, set_cache) = (cx.queue.clone(), sets.clone());
    pods.on_change(move |old, new| {
        let (Some(pod), None) = (old, new) else { return };
        let Some(owner) = owners::controller(&pod.metadata).filter(|owner| owner.kind == "ReplicaSet") else { return };
        let namespace = pod.namespace().unwrap_or_default();
        let set = set_cache.get(&namespace, &owner.name);
        if let Some(owner) = set.as_ref().and_then(|set| owners::controller(&set.metadata)) {
            queue.add(Key::new(namespace, &*owner.name));
        }
    });
    tokio::join!(deployments.synced(), sets.synced(), pods.synced());
    let caches = Arc::new(Caches { deployments, sets, pods });
    cx.run_workers(8, move |cx, key| sync(cx, Arc::clone(&caches), key)).await;
}

struct Caches {
    deployments: Informer<Deployment>,
    sets: Informer<ReplicaSet>,
    pods: Informer<Pod>,
}

/// Reconciles a Deployment and returns the requeue delay.
async fn sync(cx: Context, caches: Arc<Caches>, key: Key) -> Result<Next, Error> {
    let Some(deployment) = caches.deployments.by_key(&key) else { return Ok(Next::Wait) };
    let (cx, deployment) = (&cx, &deployment);
    let Some(spec) = &deployment.spec else { return Ok(Next::Wait) };
    let Ok(selector) = Labels::from_selector(&spec.selector) else { return Ok(Next::Wait) };
    if spec.selector == LabelSelector::default() {
        let message = "This deployment is selecting all pods. A non-empty selector is required.";
        cx.warning(&**deployment, "SelectingAll", message);
        return Ok(Next::Wait);
    }
    let namespace = deployment.namespace().unwrap_or_default();
    let owned = controller_ref::claim(cx, &**deployment, &selector, &caches.sets).await?;
    let sets: Vec<String> = owned.iter().filter_map(|set| set.uid()).collect();
    // A rolling update needs only the ReplicaSets, so avoid reading the pods, which may be many.
    let pods = if is_recreate(spec) { caches.pods.claimable(&namespace, &sets, &selector) } else { Vec::new() };
    let view = View { sets: owned, pods, deployment: Arc::clone(deployment) };
    let Plan { ops, requeue_after: again } = plan(&view, cx.config.clock.now());
    execute(cx, deployment, ops).await?;
    Ok(again.map_or(Next::Wait, Next::RequeueAfter))
}

async fn execute(cx: &Context, deployment: &Arc<Deployment>, ops: Vec<Op>) -> Result<(), Error> {
    let namespace = deployment.namespace().unwrap_or_default();
    let sets: Api<ReplicaSet> = Api::namespaced(cx.client.clone(), &namespace);
    let params = PatchParams::default();
    let before = deployment.status.clone().unwrap_or_default();
    // Status updates are conditional on the cached object, or on the result of an earlier patch here.
    let mut latest = Arc::clone(deployment);
    for op in ops {
        match op {
            Op::CreateSet(set) => {
                if !controller_ref::is_owner_live(cx, &**deployment).await? || !create(cx, deployment, &set).await? {
                    return Ok(());
                }
            }
            Op::PatchSet { name, patch } => {
                let patched = sets.patch(&name, &params, &Patch::Strategic(patch)).await;
                ignore_not_found(patched)?.iter().for_each(|set| cx.record(set));
            }
            Op::DeleteSet(set) => {
                let preconditions = Some(Preconditions { uid: set.uid, resource_version: set.resource_version });
                let params = DeleteParams { preconditions, ..DeleteParams::background() };
                // If it has changed it may have pods again; the conflict causes a retry.
                drop(ignore_not_found(sets.delete(&set.name.unwrap_or_default(), &params).await)?);
            }
            Op::Annotate(annotations) => {
                let metadata = json!({"annotations": annotations, "resourceVersion": latest.resource_version()});
                let patch = Patch::Merge(json!({"metadata": metadata}));
                latest = cx.patch(&**deployment, patch).await?.map_or(latest, Arc::new);
            }
            Op::Event(message) => {
                cx.normal(&**deployment, "ScalingReplicaSet", message);
            }
            Op::Status(status) => {
                statuses::update_if_changed(cx, &*latest, &before, &*status).await?;
            }
        }
    }
    Ok(())
}

/// Creates the ReplicaSet for a template and returns whether it did. After a name collision, the next reconcile uses
/// another hash.
async fn create(cx: &Context, deployment: &Deployment, set: &ReplicaSet) -> Result<bool, Error> {
    let api: Api<ReplicaSet> = Api::namespaced(cx.client.clone(), &deployment.namespace().unwrap_or_default());
    let before = deployment.status.clone().unwrap_or_default();
    let mut after = before.clone();
    let error = match api.create(&PostParams::default(), set).await {
        Ok(set) => {
            cx.record(&set);
            return Ok(true);
        }
        Err(error) if is_namespace_terminating(&error) => return Ok(false),
        Err(kube::Error::Api(status)) if status.reason == "AlreadyExists" => {
            let existing = api.get_opt(&set.name_any()).await?;
            let is_owned = |existing: &ReplicaSet| owners::is_controlled_by(&existing.metadata, &deployment.metadata);
            let template = |set: &ReplicaSet| set.spec.as_ref().and_then(|spec| spec.template.clone());
            if let Some(existing) =
                existing.filter(|existing| is_owned(existing) && template(existing) == template(set))
            {
                // Created earlier; the cache is stale.
                cx.record(&existing);
                return Ok(false);
            }
            // Hash collision with another template: increment the count to get a new hash.
            after.collision_count = Some(before.collision_count.unwrap_or(0).saturating_add(1));
            None
        }
        Err(error) => {
            let (error, name) = (Error::from(error), set.name_any());
            // The create may have succeeded with its response lost, and the next plan must count the set's pods.
            api.get_opt(&name).await.iter().flatten().for_each(|created| cx.record(created));
            let message = format!("Failed to create new replica set {name:?}: {error}");
            cx.warning(deployment, CREATE_ERROR, message);
            let deadline = deployment.spec.as_ref().and_then(|spec| spec.progress_deadline_seconds);
            if deadline.is_some_and(|seconds| seconds < i32::MAX) {
                after = with_create_error(&before, &name, &error.to_string(), cx.config.clock.now());
            }
            Some(error)
        }
    };
    statuses::update_if_changed(cx, deployment, &before, &after).await?;
    error.map_or(Ok(false), Err)
}
