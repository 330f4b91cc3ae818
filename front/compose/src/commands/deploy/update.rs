//! The steps of a deployment, and the way back from each.

use anyhow::{Context, anyhow};

use super::site::Sites;
use super::{Arguments, compose_command, findings, old_images};
use crate::cluster::{Cluster, Watcher};
use crate::commands::release::Release;
use crate::commands::up::images;
use crate::commands::up::plan::{Plan, Request};
use crate::commands::up::rollout::{Rollout, Until};
use crate::commands::{Connection, Signals, live, release, rollback, wait_timeout};
use crate::load::Project;
use crate::object::{Kind, Object, count};

pub(super) struct Update<'a> {
    pub(super) arguments: &'a Arguments,
    pub(super) project: &'a Project,
    pub(super) cluster: &'a Cluster,
    pub(super) connection: &'a Connection,
    pub(super) sites: &'a Sites<'a>,
}

#[derive(Debug, thiserror::Error)]
#[error("interrupted")]
struct Interrupted;

impl Update<'_> {
    pub(super) async fn run(&self, signals: &mut Signals) -> anyhow::Result<()> {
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
        if let [only] = &mut plan.manifests.workloads[..] {
            // It waits for no other service, so its first exit is a failure.
            only.restarts = false;
        }
        warn_of_lost_variables(&plan, &existing);
        let mut result = Box::pin(self.roll_out(&mut plan, &existing, watcher, signals)).await;
        if result.is_ok() {
            result = plan.finish(self.connection).await.context("the new release is serving, but the cleanup failed");
        } else if let Err(error) = interruptible(signals, Box::pin(self.restore(&existing))).await {
            eprintln!("warning: cannot roll back: {error:#}; run `{} rollback`", compose_command(self.cluster));
            return result;
        }
        if let Err(error) = interruptible(signals, Box::pin(old_images::prune(&plan))).await {
            eprintln!("warning: cannot delete the images of earlier deployments: {error:#}");
        }
        result
    }

    /// Builds the images and checks the new host names. Returns the project's objects too.
    async fn prepare(&self) -> anyhow::Result<(Plan, Vec<Object>, Watcher)> {
        let remove_orphans = self.arguments.remove_orphans;
        let request = Request { images: images::Options::always_build(), remove_orphans, ..Request::default() };
        let (done, mut finished) = tokio::sync::oneshot::channel::<()>();
        let work = async {
            let _done = done;
            tokio::try_join!(
                Box::pin(Plan::new(self.project, self.cluster.clone(), self.connection, &request)),
                live::objects(self.cluster),
                self.cluster.list(&[Kind::Claim, Kind::Secret, Kind::ConfigMap]),
                Box::pin(self.sites.prepare()),
            )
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
        let ((plan, mut existing, shared, ()), watcher) = tokio::try_join!(work, watch)?;
        existing.extend(shared);
        Ok((plan, existing, watcher))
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
            plan.admit_workloads().await?;
        } else {
            interruptible(signals, Box::pin(plan.admit())).await?;
        }
        let mut rollout = plan.rollout_with(watcher);
        rollout.existing = changes_only_workloads.then_some(existing);
        let attempt = async {
            rollout.attempt(Until::Done, wait_timeout(self.arguments.wait_timeout)).await?;
            if changes_only_workloads {
                // They may have lost fields.
                plan.apply_shared().await?;
            }
            self.sites.check().await
        };
        let Err(error) = interruptible(signals, Box::pin(attempt)).await else { return Ok(()) };
        if !error.is::<Interrupted>() {
            findings::print(self.cluster, &plan.manifests).await;
        }
        if let Err(error) = interruptible(signals, Box::pin(rollout.roll_back())).await {
            eprintln!("warning: {error:#}");
        }
        Err(error)
    }

    /// Returns the whole project to its last release, if that was serving.
    async fn restore(&self, existing: &[Object]) -> anyhow::Result<()> {
        let cluster = self.cluster;
        if existing.iter().all(|object| count(object.deployment_status().ready_replicas) == 0) {
            eprintln!("there is no release to return to; see `{} logs`, or use `down`", compose_command(cluster));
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
            rollback::restore(cluster, self.connection, &release, record.as_ref(), rollback::Jobs::Skip, None).await?;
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

/// Options are not stored, so a forgotten `--env` removes its variable.
fn warn_of_lost_variables(plan: &Plan, existing: &[Object]) {
    fn variables(workload: &Object) -> impl Iterator<Item = &str> {
        workload.container().env.iter().flatten().map(|variable| &*variable.name)
    }
    for workload in &plan.manifests.workloads {
        let before = existing.iter().filter(|old| old.name() == workload.id).flat_map(variables);
        let lost: Vec<&str> = before.filter(|old| variables(&workload.object).all(|new| new != *old)).collect();
        if !lost.is_empty() {
            eprintln!("warning: {} no longer has the variables {}", workload.name, lost.join(", "));
        }
    }
}
