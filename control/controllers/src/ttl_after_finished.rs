//! TTL-after-finished controller: deletes finished Jobs after `ttlSecondsAfterFinished`.
//!
//! Spec: <https://kubernetes.io/docs/concepts/workloads/controllers/ttlafterfinished/>

use std::time::Duration;

use corten_api::api::batch::v1::Job;
use corten_base::Timestamp;
use corten_client::{Api, Informer, Key, Next};
use kube::ResourceExt;
use kube::api::{DeleteParams, Preconditions};

use crate::context::{Context, Error, ignore_not_found};
use crate::job::finished_condition;

pub(crate) async fn run(cx: Context) {
    let jobs = cx.informers.get::<Job>();
    let queue = cx.queue.clone();
    jobs.on_change(move |_, new| {
        new.filter(|job| expiry(job).is_some()).into_iter().for_each(|job| queue.add(Key::from_object(job)));
    });
    jobs.synced().await;
    cx.run_workers(2, move |cx, key| sync(cx, jobs.clone(), key)).await;
}

/// Returns when a Job's TTL expires.
fn expiry(job: &Job) -> Option<Timestamp> {
    let seconds = job.spec.as_ref()?.ttl_seconds_after_finished?;
    let end = finished_condition(job).filter(|_| job.metadata.deletion_timestamp.is_none())?;
    let end = end.last_transition_time.as_ref()?.0;
    end.checked_add(Duration::from_secs(seconds.max(0).unsigned_abs().into())).ok()
}

async fn sync(cx: Context, jobs: Informer<Job>, key: Key) -> Result<Next, Error> {
    let cached = jobs.by_key(&key);
    let Some((job, expiry)) = cached.and_then(|job| expiry(&job).map(|expiry| (job, expiry))) else {
        return Ok(Next::Wait);
    };
    let remaining = Duration::try_from(expiry.duration_since(cx.config.clock.now())).unwrap_or_default();
    if !remaining.is_zero() {
        return Ok(Next::RequeueAfter(remaining));
    }
    // Delete only the cached version. If the TTL has changed, the watch enqueues the Job again.
    let preconditions = Preconditions { uid: job.uid(), resource_version: job.resource_version() };
    let api: Api<Job> = Api::namespaced(cx.client.clone(), &key.namespace);
    match ignore_not_found(api.delete(&key.name, &DeleteParams::foreground().preconditions(preconditions)).await) {
        Err(kube::Error::Api(status)) if status.code == 409 => {}
        result => drop(result?),
    }
    Ok(Next::Wait)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn only_finished_jobs_with_a_ttl_expire() {
        let job = |ttl: Option<i32>, end: Option<&str>| {
            let conditions: Vec<_> = end
                .iter()
                .map(|end| json!({"type": end, "status": "True", "lastTransitionTime": "2026-01-01T00:00:00Z"}))
                .collect();
            let object = json!({"metadata": {}, "spec": {"ttlSecondsAfterFinished": ttl, "template": {}}, "status": {"conditions": conditions}});
            expiry(&serde_json::from_value(object).expect("a job")).map(|at| at.to_string())
        };
        assert_eq!(job(Some(90), Some("Complete")).as_deref(), Some("2026-01-01T00:01:30Z"));
        assert_eq!(job(Some(0), Some("Failed")).as_deref(), Some("2026-01-01T00:00:00Z"));
        assert_eq!(job(Some(0), Some("SuccessCriteriaMet")), None);
        assert_eq!(job(None, Some("Complete")), None);
        assert_eq!(job(Some(90), None), None);
    }
}
