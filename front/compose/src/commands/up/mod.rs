//! `up`: builds and pulls images, checks everything that can be checked, rolls the services out, and prunes.

pub(super) mod binds;
pub(super) mod build;
pub(super) mod claims;
pub(super) mod credentials;
pub(super) mod docker_volumes;
mod dry_run;
pub(super) mod fill;
pub(super) mod images;
mod networks;
pub(super) mod plan;
pub(super) mod preflight;
pub(super) mod probe;
pub(super) mod progress;
pub(super) mod prune;
pub(super) mod pulled;
pub(super) mod revision;
pub(super) mod rollout;
mod ship;
pub(super) mod stored;

use clap::Args;

use super::{Invocation, Opened, Signals, live, logs, release, stop, wait_timeout};
use crate::cluster::{Cluster, Watcher};
use crate::object::{Kind, Object};
use crate::translate::{Manifests, Workload};
use plan::{Plan, Request};
use rollout::Until;

#[derive(Args)]
pub(super) struct Arguments {
    /// Return once the services are created, instead of following their logs
    #[arg(short, long)]
    detach: bool,
    /// Wait until the services are running and healthy, and roll a failed update back; implies --detach
    #[arg(long)]
    wait: bool,
    /// Time limit for the services to start
    #[arg(long, value_name = "SECONDS")]
    wait_timeout: Option<u32>,
    #[command(flatten)]
    images: images::Options,
    #[command(flatten)]
    volumes: docker_volumes::Options,
    /// Replace the containers even if nothing has changed
    #[arg(long)]
    force_recreate: bool,
    /// Leave the dependencies of the named services alone
    #[arg(long)]
    no_deps: bool,
    /// Change nothing; show what would change, and which services would be interrupted
    #[arg(long)]
    dry_run: bool,
    /// Remove services that are no longer in the file
    #[arg(long)]
    remove_orphans: bool,
    /// Set the number of replicas; repeatable
    #[arg(long, value_name = "SERVICE=N", value_parser = parse_scale)]
    scale: Vec<(String, u64)>,
    /// Services to start, with their dependencies [default: all]
    #[arg(value_name = "SERVICE")]
    services: Vec<String>,
}

pub(super) fn parse_scale(text: &str) -> Result<(String, u64), &'static str> {
    let parsed =
        text.split_once('=').and_then(|(name, count)| Some((name.to_owned(), count.parse::<u16>().ok()?.into())));
    parsed.ok_or("expected SERVICE=N")
}

pub(super) async fn run(arguments: &Arguments, invocation: &Invocation<'_>) -> anyhow::Result<()> {
    let Opened { project, cluster, connection, application } = invocation.open(&arguments.services, None).await?;
    let project = project.prepare()?;
    let request = Request {
        services: &arguments.services,
        images: arguments.images,
        volumes: arguments.volumes.clone(),
        scale: &arguments.scale,
        no_deps: arguments.no_deps,
        remove_orphans: arguments.remove_orphans,
        force_recreate: arguments.force_recreate,
        is_one_off: false,
        is_dry_run: arguments.dry_run,
        application: application.as_ref(),
    };
    let mut plan = Box::pin(Plan::new(&project, cluster, &connection, &request)).await?;
    if arguments.dry_run {
        return Box::pin(dry_run::report(&plan)).await;
    }
    if plan.cluster.expiry().await?.is_some() {
        eprintln!("warning: project {} is a preview, and will be removed with its volumes", project.name);
    }
    release::begin(&plan.cluster).await?;
    Box::pin(plan.admit()).await?;

    let Plan { cluster, manifests, .. } = &plan;
    let until = if arguments.wait { Until::Done } else { Until::Applied };
    let converge = async {
        plan.rollout().await?.run(until, wait_timeout(arguments.wait_timeout)).await?;
        plan.finish(&connection, "compose up").await?;
        print_urls(cluster, manifests).await
    };
    if arguments.detach || arguments.wait {
        Box::pin(converge).await
    } else {
        foreground(cluster, manifests, Box::pin(converge)).await
    }
}

/// Prints the URL of each route, with a hint if it has no certificate.
async fn print_urls(cluster: &Cluster, manifests: &Manifests) -> anyhow::Result<()> {
    for workload in &manifests.workloads {
        for route in manifests.routes.iter().filter(|route| route.service == workload.name) {
            eprintln!("{}: {}", workload.id, route.address.url());
            let has_host = |ingress: &&Object| ingress.tls_secret(&route.address.host).is_some();
            if let Some((secret, ingress)) = route.secret.as_ref().zip(workload.network.iter().find(has_host))
                && cluster.get(Kind::Secret, secret).await?.is_none()
            {
                eprintln!(
                    "hint: it has no certificate yet; `corten deploy` waits for one, and \
                     `kubectl describe ingress {} -n {}` shows the progress",
                    ingress.name(),
                    cluster.namespace
                );
            }
        }
    }
    Ok(())
}

/// Follows the logs until a signal stops the services, or until all of them have ended.
async fn foreground(
    cluster: &Cluster,
    manifests: &Manifests,
    converge: impl Future<Output = anyhow::Result<()>>,
) -> anyhow::Result<()> {
    let mut signals = Signals::new()?;
    let (done, finished) = tokio::sync::oneshot::channel::<()>();
    let work = async {
        let _done = done;
        tokio::select! {
            result = async { converge.await?; all_ended(cluster, manifests).await } => return result,
            () = signals.next() => {}
        }
        eprintln!("stopping; press Ctrl-C again to stop waiting");
        let ids = manifests.workloads.iter().map(|workload| workload.id.clone()).collect();
        tokio::select! {
            result = stop::stop(cluster, &ids, None) => result,
            () = signals.next() => anyhow::bail!("interrupted while the services were stopping"),
        }
    };
    let attached: Vec<String> =
        manifests.workloads.iter().filter(|workload| workload.attach).map(|workload| workload.name.clone()).collect();
    let follow = async {
        if attached.is_empty() {
            return Ok(());
        }
        logs::print(&logs::Arguments::following(attached), cluster, async { drop(finished.await) }).await
    };
    tokio::try_join!(work, follow).map(drop)
}

/// Waits until all services have finished, or have been stopped or removed.
async fn all_ended(cluster: &Cluster, manifests: &Manifests) -> anyhow::Result<()> {
    let mut watcher = Watcher::start(cluster, &[Kind::Job, Kind::Deployment, Kind::ReplicaSet, Kind::Pod]).await?;
    let have_ended = |watcher: &Watcher| {
        let parts: Vec<&Object> = watcher.objects(Kind::Pod).chain(watcher.objects(Kind::ReplicaSet)).collect();
        let has_ended = |workload: &Workload| {
            watcher.get(workload.object.kind(), &workload.id).is_none_or(|live| live::has_ended(live, &parts))
        };
        Ok(manifests.workloads.iter().all(has_ended).then_some(()))
    };
    watcher.until(have_ended).await
}
