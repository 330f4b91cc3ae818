//! CronJob controller: creates Jobs on schedule and enforces the history limits.
//!
//! Spec: <https://kubernetes.io/docs/concepts/workloads/controllers/cron-jobs/>
//! Behaviour: pkg/controller/cronjob of Kubernetes v1.36.

mod plan;
#[cfg(test)]
mod tests;

use corten_api::api::batch::v1::{CronJob, Job};
use corten_client::{Api, Informer, Key, Next, Writes, reference};
use kube::ResourceExt;
use kube::api::{DeleteParams, PostParams, Preconditions};

use crate::context::{Context, Error, ignore_not_found};
use crate::{owners, statuses};
use plan::{Event, Plan, plan, with_started};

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
    let mut writes = Writes::default();
    let result = execute(&cx, &cron, plan, &crons, &jobs, &mut writes).await;
    writes.wait_for_caches().await;
    result?;
    Ok(requeue_after.map_or(Next::Wait, Next::RequeueAfter))
}

async fn execute(
    cx: &Context,
    cron: &CronJob,
    plan: Plan,
    crons: &Informer<CronJob>,
    jobs: &Informer<Job>,
    writes: &mut Writes,
) -> Result<(), Error> {
    let api: Api<Job> = Api::namespaced(cx.client.clone(), &cron.namespace().unwrap_or_default());
    let events = plan.events.iter();
    events.for_each(|event| record_event(cx, cron, event));
    for job in &plan.delete {
        let preconditions = Preconditions { uid: job.uid(), resource_version: None };
        match ignore_not_found(
            api.delete(&job.name_any(), &DeleteParams::background().preconditions(preconditions)).await,
        ) {
            Ok(None) => {}
            Ok(Some(terminating)) => {
                terminating.iter().for_each(|job| writes.record(jobs, job));
                record_event(cx, cron, &Event::normal("SuccessfulDelete", format!("Deleted job {}", job.name_any())));
            }
            Err(error) => {
                record_event(cx, cron, &Event::warning("FailedDelete", format!("Deleted job: {error}")));
                return Err(error.into());
            }
        }
    }
    let mut status = plan.status;
    if let Some((new, at)) = &plan.create {
        let started = match api.create(&PostParams::default(), new).await {
            Ok(job) => {
                record_event(cx, cron, &Event::normal("SuccessfulCreate", format!("Created job {}", job.name_any())));
                Some(job)
            }
            // Either created earlier but not recorded in the status, or owned by something else and taken to cover this
            // run.
            Err(kube::Error::Api(status)) if status.reason == "AlreadyExists" => api
                .get_opt(&new.name_any())
                .await?
                .filter(|job| owners::is_controlled_by(&job.metadata, &cron.metadata)),
            Err(error) => {
                record_event(cx, cron, &Event::warning("FailedCreate", format!("Error creating job: {error}")));
                return Err(error.into());
            }
        };
        if let Some(job) = started {
            writes.record(jobs, &job);
            status = with_started(status, &job, *at);
        }
    }
    let before = cron.status.clone().unwrap_or_default();
    statuses::update_if_changed(cx, cron, &before, &status, crons, writes).await
}

fn record_event(cx: &Context, cron: &CronJob, event: &Event) {
    let (clock, cron) = (&cx.config.clock, reference(cron));
    if event.warning {
        cx.recorder.warning(clock, cron, event.reason, &*event.message);
    } else {
        cx.recorder.normal(clock, cron, event.reason, &*event.message);
    }
}
