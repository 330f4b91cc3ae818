//! `start` and `restart`. They run the services as the cluster has them, and do not read the files.

use std::collections::BTreeSet;

use anyhow::{bail, ensure};
use clap::Args;

use super::up::preflight;
use super::up::revision::{self, Restarts};
use super::up::rollout::{Rollout, Until};
use super::{Connection, Invocation, live, stop, wait_timeout};
use crate::cluster::Cluster;
use crate::object::{Kind, Object};
use crate::translate::Manifests;

#[derive(Args)]
pub(super) struct Start {
    /// Wait until the services are healthy
    #[arg(long)]
    wait: bool,
    /// Time limit for the services to start
    #[arg(long, value_name = "SECONDS")]
    wait_timeout: Option<u32>,
    /// Services to start, with their dependencies [default: all]
    #[arg(value_name = "SERVICE")]
    services: Vec<String>,
}

#[derive(Args, Default)]
pub(super) struct Restart {
    /// The command ends once the services are healthy.
    #[arg(skip)]
    waits: bool,
    /// Stop the containers first, and give them this time to exit
    #[arg(short, long, value_name = "SECONDS")]
    timeout: Option<u16>,
    /// Do not restart the services that depend on these with `restart: true`
    #[arg(long)]
    no_deps: bool,
    /// Services to restart [default: all]
    #[arg(value_name = "SERVICE")]
    services: Vec<String>,
}

impl Restart {
    /// Returns the restart of these services, which waits until they are healthy.
    pub(super) fn waiting(services: Vec<String>) -> Self {
        Self { waits: true, services, ..Self::default() }
    }
}

pub(super) async fn start(arguments: &Start, invocation: &Invocation<'_>) -> anyhow::Result<()> {
    let (cluster, connection) = invocation.connect().await?;
    let (mut manifests, mut ids) = read(&cluster, &arguments.services).await?;
    for workload in manifests.workloads.iter().rev() {
        if ids.contains(&workload.id) {
            ids.extend(workload.dependencies.iter().map(|dependency| cluster.scope.name(&dependency.name)));
        }
    }
    manifests.workloads.retain(|workload| ids.contains(&workload.id));
    preflight::check_ports(&cluster, &manifests, &[], connection.node.is_some()).await?;
    align(&cluster, &mut manifests, Restarts::new()).await?;
    let until = if arguments.wait { Until::Done } else { Until::Started };
    Rollout::start(&cluster, &manifests).await?.run(until, wait_timeout(arguments.wait_timeout)).await
}

pub(super) async fn restart(arguments: &Restart, cluster: &Cluster, connection: &Connection) -> anyhow::Result<()> {
    let (mut manifests, ids) = read(cluster, &arguments.services).await?;
    let mut restarts: Restarts = ids.into_iter().map(|id| (id, "of `restart`")).collect();
    if !arguments.no_deps {
        revision::add_dependents(&manifests.workloads, &mut restarts);
    }
    manifests.workloads.retain(|workload| restarts.contains_key(&workload.id));
    preflight::check_ports(cluster, &manifests, &[], connection.node.is_some()).await?;
    eprintln!("note: the containers are replaced, and lose their logs and their files outside volumes");
    if arguments.timeout.is_some() {
        stop::stop(cluster, &restarts.keys().cloned().collect(), arguments.timeout).await?;
    }
    align(cluster, &mut manifests, restarts).await?;
    Rollout::start(cluster, &manifests)
        .await?
        .run(if arguments.waits { Until::Done } else { Until::Started }, None)
        .await
}

/// Returns the manifests of all services, and the workload names of the named ones.
async fn read(cluster: &Cluster, services: &[String]) -> anyhow::Result<(Manifests, BTreeSet<String>)> {
    let objects = live::objects(cluster).await?;
    let ids = live::select(cluster, &objects, services)?;
    ensure!(!ids.is_empty(), "project {} has no services: create them with `up`", cluster.project);
    let is_unknown = |object: &&Object| object.is_stopped() && object.annotation(live::SETTINGS).is_empty();
    if let Some(workload) = objects.iter().filter(is_unknown).find(|workload| ids.contains(workload.name())) {
        bail!("{} was stopped by an earlier release, which did not record its ports: run `up`", workload.name());
    }
    Ok((live::manifests(cluster, &objects)?, ids))
}

async fn align(cluster: &Cluster, manifests: &mut Manifests, mut restarts: Restarts) -> anyhow::Result<()> {
    let live = cluster.list(&Kind::WORKLOADS).await?;
    let parts = cluster.list(&[Kind::Pod, Kind::ReplicaSet]).await?;
    revision::align(&mut manifests.workloads, &live, &parts, &mut restarts)
}
