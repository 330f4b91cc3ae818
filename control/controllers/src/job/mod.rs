//! Job controller: runs the pods of each Job to completion and counts each finished pod exactly once.
//!
//! Spec: <https://kubernetes.io/docs/concepts/workloads/controllers/job/> Behaviour: pkg/controller/job of Kubernetes
//! v1.36. Invariant: a finished pod is recorded in the status before its finalizer is removed, so none is counted twice
//! or lost.

mod backoff;
mod conditions;
mod indexes;
mod members;
mod orphans;
mod plan;
mod policy;
mod retries;
mod template;
#[cfg(test)]
mod tests;

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use corten_api::api::batch::v1::Job;
use corten_api::api::core::v1::Pod;
use corten_client::{Api, Informer, Key, Next, Queue, Selecting};
use futures::future::join_all;
use kube::ResourceExt;
use kube::api::{ListParams, Patch};
use parking_lot::Mutex;
use serde_json::{Value, json};

use crate::context::{Context, Error, is_namespace_terminating};
use crate::controller_ref::{self, Claims};
use crate::pods::is_active;
use crate::{owners, pod_control, statuses};
use backoff::Backoff;
pub(crate) use conditions::{COMPLETE, finished_condition};
use members::{FINALIZER, has_tracking_finalizer, is_managed_externally};
use plan::{Plan, count, plan};
use template::Identity;

/// Requeue delay while the cache lags behind this controller's last write.
const STALE_CACHE_RETRY: Duration = Duration::from_millis(100);

pub(crate) async fn run(cx: Context) {
    let (jobs, pods) = (cx.informers.get::<Job>(), cx.informers.get::<Pod>());
    let orphans = Queue::default();
    let (queue, orphan_queue, pod_cache) = (cx.queue.clone(), orphans.clone(), pods.clone());
    jobs.on_change(move |old, new| {
        new.or(old).into_iter().for_each(|job| queue.add(Key::from_object(job)));
        let Some(deleted) = old.filter(|old| new.is_none_or(|new| new.uid() != old.uid())) else { return };
        let owned = pod_cache.controlled_by(&deleted.namespace().unwrap_or_default(), deleted.metadata.uid.as_slice());
        owned
            .iter()
            .filter(|pod| has_tracking_finalizer(pod))
            .for_each(|pod| orphan_queue.add(Key::from_object(&**pod)));
    });
    let (queue, orphan_queue, job_cache) = (cx.queue.clone(), orphans.clone(), jobs.clone());
    pods.on_change(move |old, new| {
        for pod in [old, new].into_iter().flatten() {
            let namespace = pod.namespace().unwrap_or_default();
            match owners::controller(&pod.metadata) {
                Some(owner) if owner.kind == "Job" => queue.add(Key::new(namespace, &*owner.name)),
                Some(_) => {}
                // An orphan may be adopted.
                None => {
                    let all = job_cache.selecting(&pod.metadata);
                    let candidates = all.iter().filter(|job| finished_condition(job).is_none());
                    candidates.for_each(|job| queue.add(Key::from_object(&**job)));
                }
            }
        }
        if let Some(pod) = new.filter(|pod| has_tracking_finalizer(pod) && orphans::is_orphaned(pod, &job_cache)) {
            orphan_queue.add(Key::from_object(pod));
        }
    });
    tokio::join!(jobs.synced(), pods.synced());
    let caches = Caches { jobs, pods, states: Arc::default() };
    let orphan_cx = cx.with_queue("job-orphan-pods", orphans);
    let pods = caches.pods.clone();
    tokio::join!(
        cx.run_workers(8, move |cx, key| sync(cx, caches.clone(), key)),
        orphan_cx.run_workers(2, move |cx, key| orphans::sync(cx, pods.clone(), key)),
    );
}

/// Releases the tracking finalizer while the controller is disabled.
pub(crate) async fn run_disabled(cx: Context) {
    crate::finalizers::release::<Pod>(cx, FINALIZER).await;
}

#[derive(Clone)]
struct Caches {
    jobs: Informer<Job>,
    pods: Informer<Pod>,
    states: Arc<Mutex<HashMap<Key, JobState>>>,
}

/// In-memory state of a Job.
#[derive(Clone, Debug, Default)]
struct JobState {
    uid: String,
    backoff: Backoff,
    /// The resourceVersion of this controller's last write to the Job.
    version: u64,
}

impl Caches {
    fn state_of(&self, key: &Key, uid: &str) -> Option<JobState> {
        let states = self.states.lock();
        states.get(key).filter(|state| state.uid == uid).cloned()
    }

    fn set_state(&self, key: &Key, state: Option<JobState>) {
        let mut all = self.states.lock();
        match state {
            Some(state) => drop(all.insert(key.clone(), state)),
            None => drop(all.remove(key)),
        }
    }
}

fn version(job: &Job) -> u64 {
    job.resource_version().and_then(|version| version.parse().ok()).unwrap_or(0)
}

async fn sync(cx: Context, caches: Caches, key: Key) -> Result<Next, Error> {
    let job = caches.jobs.by_key(&key).filter(|job| finished_condition(job).is_none());
    let Some(job) = job.filter(|job| !is_managed_externally(job)) else {
        caches.set_state(&key, None);
        return Ok(Next::Wait);
    };
    let uid = job.uid().unwrap_or_default();
    let state = caches.state_of(&key, &uid);
    // A stale status may not count pods whose finalizer has already been removed.
    if state.as_ref().is_some_and(|state| version(&job) < state.version) {
        return Ok(Next::RequeueAfter(STALE_CACHE_RETRY));
    }
    Ok(reconcile(&cx, &caches, &key, &job, state).await?.map_or(Next::Wait, Next::RequeueAfter))
}

async fn reconcile(
    cx: &Context,
    caches: &Caches,
    key: &Key,
    job: &Job,
    state: Option<JobState>,
) -> Result<Option<Duration>, Error> {
    let owned = claim_pods(cx, job, &caches.pods).await?;
    let mut plan = plan(job, &owned, state.as_ref().map(|state| &state.backoff), cx.config.clock.now());
    if plan.untrack_before_delete {
        delete_uncounted(cx, job, &plan.delete).await?;
    } else {
        pod_control::delete(cx, job, &plan.delete).await?;
    }
    let (missing, failure) = create(cx, job, &plan).await;
    if let Some(status) = plan.status.as_mut().filter(|_| missing > 0) {
        status.active = status.active.map(|active| active - count(missing)).filter(|active| *active > 0);
    }
    let mut new_state = JobState {
        uid: job.uid().unwrap_or_default(),
        backoff: plan.backoff.clone(),
        version: state.map_or(0, |state| state.version),
    };
    if let Some(status) = plan.status.as_ref().filter(|status| job.status.as_ref() != Some(*status)) {
        let before = job.status.clone().unwrap_or_default();
        let written = statuses::update(cx, job, &before, status).await?;
        let Some(written) = written else { return Ok(None) };
        new_state.version = version(&written);
    }
    caches.set_state(key, Some(new_state));
    plan.events.iter().for_each(|event| cx.emit(job, event));
    remove_finalizers(cx, &plan.untrack).await?;
    failure.map_or(Ok(plan.requeue_after), Err)
}

/// Returns a Job's pods, adopting matching orphans and releasing pods that no longer match.
async fn claim_pods(cx: &Context, job: &Job, pods: &Informer<Pod>) -> Result<Vec<Arc<Pod>>, Error> {
    let Some(selector) = job.selector() else { return Ok(Vec::new()) };
    let mut claims = Claims::new(&job.metadata, &selector, &controller_ref::candidates(&job.metadata, &selector, pods));
    // Adopt only active pods: a finished one may have been counted before it was orphaned.
    claims.adopt.retain(|pod| is_active(pod));
    claims.owned.retain(|pod| is_active(pod) || owners::is_controlled_by(&pod.metadata, &job.metadata));
    controller_ref::adopt_and_release(cx, job, &claims, &[FINALIZER]).await?;
    Ok(claims.owned)
}

/// Removes the finalizer from pods that must not be counted, then deletes them. A pod that differs from the cached
/// version is kept and causes an error: it may have succeeded in the meantime, and its work would be repeated.
async fn delete_uncounted(cx: &Context, job: &Job, pods: &[Arc<Pod>]) -> Result<(), Error> {
    let unchanged = pods.iter().map(|pod| {
        let mut patch = remove_finalizer_patch(pod);
        patch["metadata"]["resourceVersion"] = pod.resource_version().into();
        cx.patch(&**pod, Patch::Strategic(patch))
    });
    let (mut untracked, mut failure) = (Vec::new(), None);
    for result in join_all(unchanged).await {
        match result {
            Ok(pod) => untracked.extend(pod.map(Arc::new)),
            Err(error) => failure = Some(error.into()),
        }
    }
    pod_control::delete(cx, job, &untracked).await?;
    failure.map_or(Ok(()), Err)
}

/// Removes the tracking finalizer from these pods.
async fn remove_finalizers(cx: &Context, pods: &[Arc<Pod>]) -> kube::Result<()> {
    let patches = pods.iter().map(|pod| cx.patch(&**pod, Patch::Strategic(remove_finalizer_patch(pod))));
    join_all(patches).await.into_iter().try_for_each(|result| result.map(drop))
}

fn remove_finalizer_patch(pod: &Pod) -> Value {
    json!({"metadata": {"uid": pod.uid(), "$deleteFromPrimitiveList/finalizers": [FINALIZER]}})
}

/// Creates the planned pods. Returns how many were not created, and the error, if any.
async fn create(cx: &Context, job: &Job, plan: &Plan) -> (usize, Option<Error>) {
    let Some(spec) = &job.spec else { return (0, None) };
    let api: Api<Pod> = Api::namespaced(cx.client.clone(), &job.namespace().unwrap_or_default());
    let mut unattempted = plan.create.len();
    for current in pod_control::slow_start(&plan.create) {
        unattempted -= current.len();
        let new = |identity: &Identity| template::pod(job, spec, identity);
        let (mut refused, mut failure, mut is_unsure) = (0, None, false);
        for result in pod_control::create_batch(&api, current.iter().map(new)).await {
            match result {
                Ok(pod) => {
                    cx.record(&pod);
                    cx.normal(job, "SuccessfulCreate", format!("Created pod: {}", pod.name_any()));
                }
                Err(error) => {
                    is_unsure |= !matches!(&error, kube::Error::Api(status) if status.code < 500);
                    (refused, failure) = (refused + 1, Some(error));
                }
            }
        }
        if is_unsure {
            // A create may have succeeded with its response lost. Wait for such pods in the cache, or they would be
            // created twice.
            let params =
                ListParams { label_selector: job.selector().map(|params| params.to_string()), ..ListParams::default() };
            api.list(&params).await.iter().flatten().for_each(|pod| cx.record(pod));
        }
        if let Some(error) = failure {
            // A terminating namespace is not an error.
            let is_terminating = is_namespace_terminating(&error);
            if !is_terminating {
                cx.warning(job, "FailedCreate", format!("Error creating: {error}"));
            }
            return (refused + unattempted, (!is_terminating).then_some(error.into()));
        }
    }
    (0, None)
}
