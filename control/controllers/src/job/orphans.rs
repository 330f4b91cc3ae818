//! Removes the tracking finalizer from pods that no Job will count: their Job is deleted or finished, or has released
//! them.

use corten_api::api::batch::v1::Job;
use corten_api::api::core::v1::Pod;
use corten_api::meta::OwnerReference;
use corten_client::{Api, Informer, Key, Next};
use kube::ResourceExt;
use kube::api::{Patch, PatchParams};

use super::members::{has_tracking_finalizer, is_managed_externally};
use super::{finished_condition, remove_finalizer_patch};
use crate::context::{Context, Error, ignore_not_found};
use crate::owners;

fn is_job(owner: &OwnerReference) -> bool {
    owner.kind == "Job" && owner.api_version == "batch/v1"
}

/// Whether `job` is this owner and will count its pods.
fn will_count(job: &Job, owner: &OwnerReference) -> bool {
    job.metadata.uid.as_ref() == Some(&owner.uid) && (is_managed_externally(job) || finished_condition(job).is_none())
}

/// Whether, according to the cache, no Job will count the pod.
pub(super) fn is_orphaned(pod: &Pod, jobs: &Informer<Job>) -> bool {
    let Some(owner) = owners::controller(&pod.metadata) else { return true };
    let job = jobs.get(&pod.namespace().unwrap_or_default(), &owner.name);
    is_job(owner) && job.is_none_or(|job| !will_count(&job, owner))
}

pub(super) async fn sync(cx: Context, pods: Informer<Pod>, key: Key) -> Result<Next, Error> {
    let Some(pod) = pods.by_key(&key).filter(|pod| has_tracking_finalizer(pod)) else { return Ok(Next::Wait) };
    if let Some(owner) = owners::controller(&pod.metadata) {
        // Check with the API server: the cache may not have a new Job yet.
        let jobs: Api<Job> = Api::namespaced(cx.client.clone(), &key.namespace);
        if !is_job(owner) || jobs.get_opt(&owner.name).await?.is_some_and(|job| will_count(&job, owner)) {
            return Ok(Next::Wait);
        }
    }
    let mut patch = remove_finalizer_patch(&pod);
    // Require the cached resourceVersion: the pod may have been adopted since.
    patch["metadata"]["resourceVersion"] = pod.resource_version().into();
    ignore_not_found(cx.api(&*pod).patch(&pod.name_any(), &PatchParams::default(), &Patch::Strategic(patch)).await)?;
    Ok(Next::Wait)
}
