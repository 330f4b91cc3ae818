//! The steps of a deployment, and the way back from each.

use std::cell::Cell;

use anyhow::{Context, anyhow, ensure};
use tokio::sync::{OnceCell, oneshot};

use super::review::{self, Review};
use super::site::Sites;
use super::{Checks, app_command, findings, old_images};
use crate::cluster::{Cluster, Watcher};
use crate::commands::application::Application;
use crate::commands::release::Release;
use crate::commands::up::plan::{Plan, Request, Reviewer};
use crate::commands::up::rollout::{Rollout, Until};
use crate::commands::up::stored::Purpose;
use crate::commands::up::{images, prune};
use crate::commands::{Connection, Signals, live, release, rollback, wait_timeout};
use crate::load::Project;
use crate::object::{Kind, Object, count};
use crate::translate::Manifests;

pub(in crate::commands) struct Update<'a> {
    pub(in crate::commands) source: Source<'a>,
    /// The record with the new settings, and as it was read.
    pub(in crate::commands) application: &'a Application,
    pub(in crate::commands) previous: &'a Application,
    /// The description of the release in the history.
    pub(in crate::commands) summary: &'a str,
    pub(in crate::commands) checks: &'a Checks,
    pub(in crate::commands) cluster: &'a Cluster,
    pub(in crate::commands) connection: &'a Connection,
    pub(in crate::commands) sites: &'a Sites<'a>,
}

/// Where the services come from.
#[derive(Clone, Copy)]
pub(in crate::commands) enum Source<'a> {
    Files { project: &'a Project, remove_orphans: bool, is_confirmed: bool },
    Stored,
}

#[derive(Debug, thiserror::Error)]
#[error("interrupted")]
struct Interrupted;

impl Update<'_> {
    pub(in crate::commands) async fn run(&self, signals: &mut Signals) -> anyhow::Result<()> {
        let (prepared, record) =
            tokio::join!(interruptible(signals, Box::pin(self.prepare())), release::begin(self.cluster));
        let (mut plan, existing, watcher) = match prepared {
            Ok(prepared) => record.map(|_| prepared)?,
            Err(error) => {
                if let Ok(Some(record)) = record {
                    // If it stays, the next deployment uses it.
                    let _ = self.cluster.delete(&record).await;
                }
                eprintln!("no service has changed");
                return Err(error);
            }
        };
        match &mut plan.manifests.workloads[..] {
            [] => eprintln!("no running service is affected"),
            // It waits for no other service, so its first exit is a failure.
            [only] => only.restarts = false,
            _ => {}
        }
        let mut result = Box::pin(self.roll_out(&mut plan, &existing, watcher, signals)).await;
        if result.is_ok() {
            let finished = plan.finish(self.connection, self.summary).await;
            result = finished.context("the new release is serving, but the cleanup failed");
        } else if let Err(error) = interruptible(signals, Box::pin(self.restore(&plan, &existing))).await {
            eprintln!("warning: cannot roll back: {error:#}; run `{}`", app_command(self.cluster, "rollback"));
            return result;
        }
        if !plan.is_stored
            && let Err(error) = interruptible(signals, Box::pin(old_images::prune(&plan))).await
        {
            eprintln!("warning: cannot delete the images of earlier deployments: {error:#}");
        }
        result
    }

    /// Builds the images and checks the new host names. Returns the project's objects too.
    async fn prepare(&self) -> anyhow::Result<(Plan, Vec<Object>, Watcher)> {
        let (done, mut finished) = oneshot::channel::<()>();
        let existing = OnceCell::new();
        let work = async {
            let _done = done;
            tokio::try_join!(Box::pin(self.plan(&existing)), existing.get_or_try_init(|| self.read_existing()))
        };
        let watch = async {
            let mut watcher = Rollout::watch(self.cluster).await?;
            loop {
                tokio::select! {
                    changed = watcher.changed() => changed?,
                    _ = &mut finished => return anyhow::Ok(watcher),
                }
            }
        };
        let ((plan, existing), watcher) = tokio::try_join!(work, watch)?;
        Ok((plan, existing.clone(), watcher))
    }

    async fn read_existing(&self) -> anyhow::Result<Vec<Object>> {
        let cluster = self.cluster;
        let shared = cluster.list(&[Kind::Claim, Kind::Secret, Kind::ConfigMap]);
        let user = async { Ok(cluster.user().await) };
        let (objects, shared, current, _) =
            tokio::try_join!(live::objects(cluster), shared, Application::read(cluster), user)?;
        ensure!(
            current.and_then(|current| current.resource_version) == self.previous.resource_version,
            "the application has changed since this command began: run it again"
        );
        Ok([objects, shared].concat())
    }

    async fn plan(&self, existing: &OnceCell<Vec<Object>>) -> anyhow::Result<Plan> {
        let (cluster, application) = (self.cluster, self.application);
        let Source::Files { project, remove_orphans, is_confirmed } = self.source else {
            let plan =
                Plan::stored(application, Purpose::Update(self.previous), cluster.clone(), self.connection).await?;
            return self.sites.prepare(&plan.manifests).await.map(|()| plan);
        };
        let (reviewed, draft) = oneshot::channel();
        let reviewed = &Cell::new(Some(reviewed));
        let review: &Reviewer<'_> = &move |project: Project, draft: Manifests| {
            Box::pin(async move {
                let review = Review {
                    project: &project,
                    draft: &draft,
                    existing: existing.get_or_try_init(|| self.read_existing()).await?,
                    previous: self.previous.definition.as_ref(),
                    repository: review::repository(&project.directory),
                    author: cluster.user().await,
                    prefix: &cluster.scope.record(""),
                    removes_orphans: remove_orphans,
                };
                review::confirm(&review.consequences(), is_confirmed).await?;
                if let Some(reviewed) = reviewed.take() {
                    let _ = reviewed.send(draft);
                }
                Ok(())
            })
        };
        let images = images::Options::always_build();
        let request = Request { images, remove_orphans, application: Some(application), ..Request::default() };
        let plan = Box::pin(Plan::reviewed(project, cluster.clone(), self.connection, &request, review));
        Ok(tokio::try_join!(plan, async { self.sites.prepare(&draft.await?).await })?.0)
    }

    /// Rolls the services out and requests their URLs. A failure restores the updates that have not finished.
    async fn roll_out(
        &self,
        plan: &mut Plan,
        existing: &[Object],
        watcher: Watcher,
        signals: &mut Signals,
    ) -> anyhow::Result<()> {
        let changes_only_workloads = plan.changes_only_workloads(existing);
        if changes_only_workloads {
            plan.admit_workloads(existing).await?;
        } else {
            interruptible(signals, Box::pin(plan.admit())).await?;
        }
        let mut rollout = plan.rollout_with(watcher);
        rollout.existing = changes_only_workloads.then_some(existing);
        let attempt = async {
            rollout.attempt(Until::Done, wait_timeout(self.checks.wait_timeout)).await?;
            if changes_only_workloads {
                // They may have lost fields.
                plan.apply_shared().await?;
            }
            if existing.iter().any(|object| prune::is_superseded(&plan.manifests, object)) {
                prune::release_routes(self.cluster, &plan.manifests).await?;
            }
            self.sites.check().await
        };
        let Err(error) = interruptible(signals, Box::pin(attempt)).await else { return Ok(()) };
        if !error.is::<Interrupted>() {
            findings::print(self.cluster, plan.manifests.objects()).await;
        }
        if let Err(error) = interruptible(signals, Box::pin(rollout.roll_back())).await {
            eprintln!("warning: {error:#}");
        }
        Err(error)
    }

    /// Returns the whole project to its last release, if that was serving.
    async fn restore(&self, plan: &Plan, existing: &[Object]) -> anyhow::Result<()> {
        let cluster = self.cluster;
        let has_failed_before = self.previous.definition.is_some() && !self.previous.is_complete();
        if has_failed_before || existing.iter().all(|object| count(object.deployment_status().ready_replicas) == 0) {
            // The failed release stays, so that `app env set` can repair it.
            if let Some(mut application) = plan.application.clone()
                && !cluster.list(&Kind::WORKLOADS).await?.is_empty()
            {
                application.definition.iter_mut().for_each(|definition| definition.revisions.clear());
                let summary = format!("{} (failed)", self.summary);
                release::announce(cluster, application, &summary, &release::records(cluster).await?).await?;
            }
            eprintln!("there is no release to return to; see `{}`", app_command(cluster, "logs"));
            return Ok(());
        }

        let before = live::all_portable(existing.iter().filter(|it| release::is_recorded(it)))?;
        // A quota may have left no room for the record.
        let (recorded, record) = release::previous(cluster).await?.filter(|(_, it)| release::is_pending(it)).unzip();
        let mut release = recorded.unwrap_or_else(|| Release::new(before.clone()));
        // The record is older if a deployment has lost its connection, and the cluster has finished it.
        if existing.iter().all(is_rolled_out)
            && release::identity(cluster, &before)? != release::identity(cluster, &release.objects)?
        {
            release.objects = before;
        }
        if !release::is_current(cluster, &release).await? {
            let manifests = rollback::restore(cluster, self.connection, &release, rollback::Jobs::Skip, None).await?;
            rollback::finish(cluster, self.connection, &manifests, record.as_slice()).await?;
        } else if let Some(record) = &record {
            cluster.delete(record).await?;
        }
        eprintln!("rolled back to the previous release");
        Ok(())
    }
}

fn is_rolled_out(object: &Object) -> bool {
    let status = object.deployment_status();
    let counts = [status.replicas, status.updated_replicas, status.ready_replicas];
    object.kind() != Kind::Deployment || counts.map(count) == [object.scale(); 3]
}

async fn interruptible<T>(signals: &mut Signals, work: impl Future<Output = anyhow::Result<T>>) -> anyhow::Result<T> {
    tokio::select! {
        result = work => result,
        () = signals.next() => Err(anyhow!(Interrupted)),
    }
}
