//! TTL-after-finished controller: deletes finished Jobs after `ttlSecondsAfterFinished`.
//!
//! Spec: <https://kubernetes.io/docs/concepts/workloads/controllers/ttlafterfinished/>

use std::time::Duration;

use corten_api::api::batch::v1::Job;
use corten_base::Timestamp;
use corten_client::{Informer, Key, Next};
use kube::api::DeleteParams;

use crate::context::{Context, Error};
use crate::job::finished_condition;

pub(crate) async fn run(cx: Context) {
    let jobs = cx.informers.get::<Job>();
    cx.enqueue_if(&jobs, |job| expiry(job).is_some());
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
    match cx.delete_unchanged(&*job, DeleteParams::foreground()).await {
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
