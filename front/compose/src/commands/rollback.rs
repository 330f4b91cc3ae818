//! `rollback`: returns the project to its previous release.

use std::time::Duration;

use anyhow::{Context, ensure};
use clap::Args;

use super::up::credentials::Credentials;
use super::up::revision::{self, Restarts};
use super::up::rollout::{Rollout, Until};
use super::up::{preflight, probe, prune};
use super::{Connection, Invocation, bind_record, live, release, wait_timeout};
use crate::cluster::{Cluster, refusals};
use crate::object::{Kind, Object, pods};
use crate::translate::{Manifests, Workload};

#[derive(Args)]
pub(super) struct Arguments {
    /// Time limit for the services to start
    #[arg(long, value_name = "SECONDS")]
    wait_timeout: Option<u32>,
}

pub(super) async fn run(arguments: &Arguments, invocation: &Invocation<'_>) -> anyhow::Result<()> {
    let (cluster, connection) = invocation.connect().await?;
    let (release, record) = release::previous(&cluster).await?.with_context(|| {
        format!(
            "project {} has no previous release: `up` stores one when it changes a running project",
            cluster.project
        )
    })?;
    Box::pin(restore(&cluster, &connection, &release, Some(&record), Jobs::Run, wait_timeout(arguments.wait_timeout)))
        .await
}

/// Whether the Jobs that services wait for run again. An old migration may refuse the new schema.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Jobs {
    Run,
    Skip,
}

/// Rolls a release out, and deletes its record.
pub(super) async fn restore(
    cluster: &Cluster,
    connection: &Connection,
    release: &release::Release,
    record: Option<&Object>,
    jobs: Jobs,
    timeout: Option<Duration>,
) -> anyhow::Result<()> {
    let mut manifests = live::manifests(cluster, &release.objects)?;
    let live = cluster.list(&[Kind::Deployment, Kind::Job]).await?;
    let is_new = |object: &&Object| manifests.workloads.iter().all(|workload| workload.id != object.name());
    let removed: Vec<&Object> = live.iter().filter(is_new).collect();
    let is_same = |workload: &Workload, object: &Object| {
        object.name() == workload.id && revision::hash(live::revision(object)) == revision::hash(&workload.revision)
    };
    // A service that was stopped then, and still is, stays so.
    manifests.workloads.retain(|workload| {
        let is_stopped = |objects: &[Object]| objects.iter().any(|old| is_same(workload, old) && old.is_stopped());
        !(is_stopped(&live) && is_stopped(&release.objects))
    });
    manifests.workloads.retain(|workload| !(jobs == Jobs::Skip && workload.is_job() && workload.must_complete));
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
    let parts = cluster.list(&[Kind::Pod, Kind::ReplicaSet]).await?;
    revision::align(&mut manifests.workloads, &live, &parts, &mut Restarts::new())?;

    eprintln!("returning to the release that ran until {:.0}", release.time);
    bind_record::update(cluster, &removed).await?;
    Box::pin(preflight::admit(cluster, &manifests, &removed)).await?;
    for object in &manifests.shared {
        cluster.apply(object).await?;
    }
    Rollout::start(cluster, &manifests).await?.run(Until::Done, timeout).await?;
    if let Some(record) = record {
        cluster.delete(record).await?;
    }
    prune::prune(cluster, &*connection.registries, &manifests).await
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
