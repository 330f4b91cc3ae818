//! CronJob controller: creates Jobs on schedule and enforces the history limits.
//!
//! Spec: <https://kubernetes.io/docs/concepts/workloads/controllers/cron-jobs/>
//! Behaviour: pkg/controller/cronjob of Kubernetes v1.36.

mod plan;
#[cfg(test)]
mod tests;

use corten_api::api::batch::v1::{CronJob, Job};
use corten_client::{Api, Informer, Key, Next};
use kube::ResourceExt;
use kube::api::{DeleteParams, PostParams};

use crate::context::{Context, Error};
use crate::{owners, statuses};
use plan::{Plan, plan, with_started};

pub(crate) async fn run(cx: Context) {
    let (crons, jobs) = (cx.informers.get::<CronJob>(), cx.informers.get::<Job>());
    let queue = cx.queue.clone();
    crons.on_change(move |old, new| new.or(old).into_iter().for_each(|cron| queue.add(Key::from_object(cron))));
    let queue = cx.queue.clone();
    jobs.on_change(move |old, new| {
        for job in [old, new].into_iter().flatten() {
            if let Some(owner) = owners::controller(&job.metadata).filter(|owner| owner.kind == "CronJob") {
                queue.add(Key::new(job.namespace().unwrap_or_default(), &*owner.name));
            }
        }
    });
    tokio::join!(crons.synced(), jobs.synced());
    cx.run_workers(5, move |cx, key| sync(cx, crons.clone(), jobs.clone(), key)).await;
}

async fn sync(cx: Context, crons: Informer<CronJob>, jobs: Informer<Job>, key: Key) -> Result<Next, Error> {
    let Some(cron) = crons.by_key(&key) else { return Ok(Next::Wait) };
    let owned = jobs.controlled_by(&key.namespace, cron.metadata.uid.as_slice());
    let plan = plan(&cron, &owned, cx.config.clock.now());
    let requeue_after = plan.requeue_after;
    execute(&cx, &cron, plan).await?;
    Ok(requeue_after.map_or(Next::Wait, Next::RequeueAfter))
}

async fn execute(cx: &Context, cron: &CronJob, plan: Plan) -> Result<(), Error> {
    let api: Api<Job> = Api::namespaced(cx.client.clone(), &cron.namespace().unwrap_or_default());
    plan.events.iter().for_each(|event| cx.emit(cron, event));
    for job in &plan.delete {
        match cx.delete(&**job, DeleteParams::background()).await {
            Ok(None) => {}
            Ok(Some(terminating)) => {
                terminating.iter().for_each(|job| cx.record(job));
                cx.normal(cron, "SuccessfulDelete", format!("Deleted job {}", job.name_any()));
            }
            Err(error) => {
                cx.warning(cron, "FailedDelete", format!("Deleted job: {error}"));
                return Err(error.into());
            }
        }
    }
    let mut status = plan.status;
    if let Some((new, at)) = &plan.create {
        let started = match api.create(&PostParams::default(), new).await {
            Ok(job) => {
                cx.normal(cron, "SuccessfulCreate", format!("Created job {}", job.name_any()));
                Some(job)
            }
            // Either created earlier but not recorded in the status, or owned by something else and taken to cover this
            // run.
            Err(kube::Error::Api(status)) if status.reason == "AlreadyExists" => api
                .get_opt(&new.name_any())
                .await?
                .filter(|job| owners::is_controlled_by(&job.metadata, &cron.metadata)),
            Err(error) => {
                cx.warning(cron, "FailedCreate", format!("Error creating job: {error}"));
                return Err(error.into());
            }
        };
        if let Some(job) = started {
            cx.record(&job);
            status = with_started(status, &job, *at);
        }
    }
    let before = cron.status.clone().unwrap_or_default();
    statuses::update_if_changed(cx, cron, &before, &status).await
}
