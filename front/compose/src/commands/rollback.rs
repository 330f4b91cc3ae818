//! `rollback`: returns the project to its previous release.

use std::time::Duration;

use anyhow::{Context, ensure};
use clap::{Args, ValueEnum};

use super::application::Application;
use super::up::credentials::Credentials;
use super::up::revision::{self, Restarts};
use super::up::rollout::{Rollout, Until};
use super::up::{preflight, probe, prune};
use super::{Connection, bind_record, live, release, wait_timeout};
use crate::cluster::{Cluster, refusals};
use crate::object::{Kind, Object, pods};
use crate::translate::{Manifests, Workload};

#[derive(Args)]
pub(super) struct Arguments {
    /// Number of the release, from `corten app releases` [default: the previous one]
    #[arg(value_name = "RELEASE")]
    number: Option<u64>,
    /// Whether the release's migrations and other Jobs that services wait for run again [default: run for `compose`,
    /// skip for `app`]
    #[arg(long, value_enum, value_name = "WHETHER")]
    jobs: Option<Jobs>,
    /// Time limit for the services to start
    #[arg(long, value_name = "SECONDS")]
    wait_timeout: Option<u32>,
}

/// The policy for the Jobs that services wait for. An old migration may refuse the new schema, or undo it.
#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(super) enum Jobs {
    /// Run them; a failure is a warning
    Run,
    /// Leave them alone
    Skip,
}

pub(super) async fn run(
    arguments: &Arguments,
    jobs: Jobs,
    cluster: &Cluster,
    connection: &Connection,
) -> anyhow::Result<()> {
    let (records, current) = tokio::try_join!(release::records(cluster), Application::read(cluster))?;
    let number_of = |record: &Object| Some(release::decode(record).ok()?.application?.number);
    let index = match arguments.number {
        Some(number) => records.iter().rposition(|record| number_of(record) == Some(number)).with_context(|| {
            format!("cannot return to release {number}: `corten app releases` marks those that are stored")
        })?,
        None => records.len().checked_sub(1).with_context(|| {
            format!("project {} has no previous release: one is stored when a running project changes", cluster.project)
        })?,
    };
    let (kept, undone) = records.split_at(index);
    let mut release = release::decode(&undone[0])?;
    let (jobs, timeout) = (arguments.jobs.unwrap_or(jobs), wait_timeout(arguments.wait_timeout));
    let manifests = Box::pin(restore(cluster, connection, &release, jobs, timeout)).await?;
    if let Some(current) = current {
        // A release from before the project was an application has no settings of its own.
        let restored = release.application.take();
        let change = restored.as_ref().map_or_else(|| "rollback".to_owned(), |it| format!("rollback to {}", it.number));
        let (settings, definition) =
            restored.map_or((current.settings.clone(), None), |it| (it.settings, it.definition));
        let differences = settings.differences(&current.settings);
        if !differences.is_empty() {
            eprintln!("these settings are as they were then: {}", differences.join(", "));
        }
        release::announce(cluster, current.with(settings, definition), &change, kept).await?;
    }
    finish(cluster, connection, &manifests, undone).await
}

/// Deletes the records of the releases that have been undone, and what only these needed.
pub(super) async fn finish(
    cluster: &Cluster,
    connection: &Connection,
    manifests: &Manifests,
    records: &[Object],
) -> anyhow::Result<()> {
    for record in records {
        cluster.delete(record).await?;
    }
    prune::prune(cluster, &*connection.registries, manifests).await
}

/// Rolls a release out, and returns the manifests that it has applied.
pub(super) async fn restore(
    cluster: &Cluster,
    connection: &Connection,
    release: &release::Release,
    jobs: Jobs,
    timeout: Option<Duration>,
) -> anyhow::Result<Manifests> {
    let mut manifests = live::manifests(cluster, &release.objects)?;
    let live = cluster.list(&Kind::WORKLOADS).await?;
    let is_new = |object: &&Object| manifests.workloads.iter().all(|workload| workload.id != object.name());
    // The release may have had a Job that was not recorded, because a change of its variables had excluded it.
    let definition = release.application.as_ref().and_then(|application| application.definition.as_ref());
    let is_defined = |job: &Object| {
        job.kind() == Kind::Job && definition.is_some_and(|it| it.images.contains_key(pods::service(job)))
    };
    let (unrecorded, removed): (Vec<&Object>, Vec<&Object>) = live.iter().filter(is_new).partition(|it| is_defined(it));
    let is_same = |workload: &Workload, object: &Object| {
        object.name() == workload.id && revision::hash(live::revision(object)) == revision::hash(&workload.revision)
    };
    // A service that was stopped then, and still is, stays so.
    manifests.workloads.retain(|workload| {
        let is_stopped = |objects: &[Object]| objects.iter().any(|old| is_same(workload, old) && old.is_stopped());
        !(is_stopped(&live) && is_stopped(&release.objects))
    });
    let is_awaited = |workload: &Workload| workload.is_job() && workload.must_complete;
    let awaited = Vec::from_iter(manifests.workloads.iter().filter(|workload| is_awaited(workload)).cloned());
    let parts = cluster.list(&[Kind::Pod, Kind::ReplicaSet]).await?;
    let is_done = |workload: &Workload| {
        (workload.is_job() || workload.may_exit)
            && live.iter().any(|it| is_same(workload, it) && live::has_finished(it, &parts))
    };
    manifests.workloads.retain(|workload| jobs == Jobs::Run || !(is_awaited(workload) || is_done(workload)));
    check_mounts(cluster, &manifests).await?;
    // Volumes keep their class and size.
    super::up::claims::align(cluster, &mut manifests).await?;
    preflight::check_ports(cluster, &manifests, &removed, connection.node.is_some()).await?;

    let has_secret = |workload: &&mut Workload| workload.object.pod_spec().image_pull_secrets.is_some();
    let private = manifests.workloads.iter_mut().filter(has_secret);
    Credentials::collect(cluster, &*connection.registries, private).await?.store(cluster).await?;
    for workload in manifests.workloads.iter().filter(|workload| !live.iter().any(|old| is_same(workload, old))) {
        Box::pin(check_image(cluster, workload)).await?;
    }
    revision::align(&mut manifests.workloads, &live, &parts, &mut Restarts::new())?;

    eprintln!("returning to the release that ran until {:.0}", release.time);
    bind_record::update(cluster, &removed).await?;
    Box::pin(preflight::admit(cluster, &manifests, &removed)).await?;
    for object in &manifests.shared {
        cluster.apply(object).await?;
    }
    let mut rollout = Rollout::start(cluster, &manifests).await?;
    rollout.ignores_failed_jobs = true;
    rollout.run(Until::Done, timeout).await?;
    for job in cluster.list(&[Kind::Job]).await? {
        let workload = awaited.iter().find(|workload| workload.id == job.name());
        if workload.is_none() && unrecorded.iter().all(|other| other.name() != job.name()) {
            continue;
        }
        let (name, has_failed) = (pods::service(&job), job.condition("Failed").is_some());
        if has_failed || workload.is_none_or(|workload| !is_same(workload, &job)) {
            live::exclude(cluster, &job).await?;
        }
        if jobs == Jobs::Skip || workload.is_none() {
            eprintln!("{name}: not run again, so the data stays as it is");
        } else if has_failed {
            eprintln!(
                "warning: {name} failed, as a migration does that finds a newer schema; `logs {name}` has its output"
            );
        }
    }
    Ok(manifests)
}

/// Checks that the image of a service has not been pruned.
async fn check_image(cluster: &Cluster, workload: &Workload) -> anyhow::Result<()> {
    let image = pods::image(&workload.object);
    if !image.contains('@') {
        eprintln!("warning: {} named its image by tag, so it gets what {image} is on its node now", workload.name);
    }
    match probe::image_id(cluster, workload).await {
        // The running pods may use all of the quota.
        Err(error) if refusals::is_over_quota(&format!("{error:#}")) => match cluster.resolve_image(image).await? {
            Some(digest) => ensure!(digest.is_some(), "the cluster's registry no longer has {image}"),
            None => eprintln!("warning: the quota has no room for a pod that checks whether {image} still exists"),
        },
        result => drop(result?),
    }
    Ok(())
}

/// Checks that the volumes, secrets and configs of a release still exist.
async fn check_mounts(cluster: &Cluster, manifests: &Manifests) -> anyhow::Result<()> {
    for workload in &manifests.workloads {
        let template = &workload.object;
        for (kind, name) in pods::claims(template).map(|claim| (Kind::Claim, claim)).chain(pods::files(template)) {
            ensure!(
                cluster.get(kind, name).await?.is_some_and(|object| !object.is_terminating()),
                "the previous release of {} needs {} {name}, which has been deleted: run `up` with its files",
                workload.name,
                kind.name()
            );
        }
    }
    Ok(())
}
