//! `up`: builds and pulls images, checks everything that can be checked, rolls the services out, and prunes.

pub(super) mod binds;
mod build;
mod fill;
mod networks;
mod preflight;
mod progress;
mod prune;
mod rollout;

use std::time::Duration;

use anyhow::{Context, ensure};
use clap::Args;
use corten_api::well_known::HOSTNAME_LABEL;
use kube::api::ListParams;
use serde_json::{Value, json};
use tokio::signal::unix::{SignalKind, signal};

use super::{Invocation, bind_record, logs, warn};
use crate::cluster::{Cluster, Kind, Watcher, pods};
use crate::json::{condition, items, label, name, text};
use crate::load::is_enabled;
use crate::translate::{Manifests, Target, names, translate};
use rollout::Rollout;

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
    /// Build images even if they exist
    #[arg(long, conflicts_with = "no_build")]
    build: bool,
    /// Never build an image
    #[arg(long)]
    no_build: bool,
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

fn parse_scale(text: &str) -> Result<(String, u64), &'static str> {
    let parsed =
        text.split_once('=').and_then(|(name, count)| Some((name.to_owned(), count.parse::<u16>().ok()?.into())));
    parsed.ok_or("expected SERVICE=N")
}

pub(super) async fn run(arguments: &Arguments, invocation: &Invocation<'_>) -> anyhow::Result<()> {
    let project = invocation.load(&arguments.services)?.prepare()?;
    for (service, _) in &arguments.scale {
        ensure!(project.order.contains(service), "--scale: no such service: {service}");
    }
    let connection = invocation.host.connect().await?;
    let cluster = Cluster::new(connection.client.clone(), &project.name);
    let (nodes, _) = cluster.search(Kind::Node, None, &ListParams::default()).await.or_else(|error| {
        // A user who is confined to a namespace may not list nodes.
        if connection.node.is_none() { Ok(Default::default()) } else { Err(error) }
    })?;
    let node = nodes.iter().find(|node| Some(name(node)) == connection.node.as_deref());
    let mut target = Target {
        node: node.map(|node| label(node, HOSTNAME_LABEL).to_owned()),
        address: node.and_then(internal_address),
        scale: arguments.scale.iter().cloned().collect(),
        has_other_nodes: nodes.len() > 1,
        has_extensions: true,
        images_pending: true,
        ..Target::default()
    };
    let live = cluster.list(&[Kind::Deployment, Kind::Job]).await?;
    target.observe(&nodes, &live);
    let draft = translate(&project, &target)?;
    warn(&draft.warnings);

    let remove_orphans = arguments.remove_orphans || is_enabled(&project.variables, "COMPOSE_REMOVE_ORPHANS");
    let is_defined =
        |workload: &&Value| project.defined.keys().any(|service| names::dns_label(service) == name(workload));
    let orphans: Vec<&Value> = live.iter().filter(|workload| !is_defined(workload)).collect();
    let (removed, kept) = if remove_orphans { (&orphans[..], &[][..]) } else { (&[][..], &orphans[..]) };
    if !kept.is_empty() && !is_enabled(&project.variables, "COMPOSE_IGNORE_ORPHANS") {
        let list: Vec<&str> = kept.iter().map(|workload| name(workload)).collect();
        eprintln!("warning: found orphan services ({}): remove them with --remove-orphans", list.join(", "));
    }
    preflight::check_mounts(&project, &draft, kept)?;
    warn(&binds::check(&draft, &live, removed)?);
    if target.has_other_nodes {
        warn(&binds::check_recorded(&draft, &live, &bind_record::read(&cluster).await?)?);
        preflight::check_volume_nodes(&cluster, &draft, connection.node.as_deref()).await?;
    }
    preflight::check_ports(&cluster, &draft, removed, node.is_some()).await?;

    target.images = build::prepare(&project, connection.images.as_deref(), arguments, target.has_other_nodes).await?;
    target.images_pending = false;
    let mut manifests = translate(&project, &target)?;
    manifests.warnings.retain(|warning| !draft.warnings.contains(warning));
    warn(&manifests.warnings);
    preflight::admit(&cluster, &manifests, removed).await?;

    let timeout =
        arguments.wait_timeout.filter(|seconds| *seconds > 0).map(|seconds| Duration::from_secs(seconds.into()));
    let converge = async {
        for object in &manifests.shared {
            cluster.apply(object).await?;
        }
        Rollout::start(&cluster, &manifests, &target).await?.run(arguments.wait, timeout).await?;
        prune::prune(&cluster, &manifests).await?;
        print_urls(&cluster, &manifests).await
    };
    if arguments.detach || arguments.wait {
        Box::pin(converge).await
    } else {
        foreground(&cluster, &manifests, Box::pin(converge)).await
    }
}

/// Prints the URL of each Ingress, with a hint if it has no certificate.
async fn print_urls(cluster: &Cluster, manifests: &Manifests) -> anyhow::Result<()> {
    for ingress in manifests.objects().filter(|object| Kind::of(object) == Kind::Ingress) {
        let (host, secret) =
            (text(&ingress["spec"]["rules"][0]["host"]), ingress["spec"]["tls"][0]["secretName"].as_str());
        eprintln!("{}: {}://{host}", label(ingress, names::SERVICE), if secret.is_some() { "https" } else { "http" });
        if let Some(secret) = secret
            && cluster.get(Kind::Secret, secret).await?.is_none()
        {
            eprintln!(
                "hint: it has no certificate yet, and gets one only if the servers run with --acme-email; \
                 see `kubectl describe ingress {} -n {}`",
                name(ingress),
                cluster.namespace
            );
        }
    }
    Ok(())
}

fn internal_address(node: &Value) -> Option<String> {
    let address = items(&node["status"]["addresses"]).iter().find(|address| address["type"] == "InternalIP")?;
    Some(address["address"].as_str()?.to_owned())
}

/// Follows the logs until a signal stops the services, or until all of them are Jobs that have ended.
async fn foreground(
    cluster: &Cluster,
    manifests: &Manifests,
    converge: impl Future<Output = anyhow::Result<()>>,
) -> anyhow::Result<()> {
    let (mut interrupt, mut terminate) = (signal(SignalKind::interrupt())?, signal(SignalKind::terminate())?);
    let mut stopped = async || {
        tokio::select! {
            _ = interrupt.recv() => {}
            _ = terminate.recv() => {}
        }
    };
    let (done, finished) = tokio::sync::oneshot::channel::<()>();
    let work = async {
        let _done = done;
        tokio::select! {
            result = async { converge.await?; jobs_ended(cluster, manifests).await } => return result,
            () = stopped() => {}
        }
        eprintln!("stopping; press Ctrl-C again to stop waiting");
        tokio::select! {
            result = stop(cluster, manifests) => result,
            () = stopped() => anyhow::bail!("interrupted while the services were stopping"),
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

/// Waits until all services have ended, which only Jobs do.
async fn jobs_ended(cluster: &Cluster, manifests: &Manifests) -> anyhow::Result<()> {
    let mut watcher = Watcher::start(cluster, &[Kind::Job]).await?;
    let has_ended = |job: &Value| condition(job, "Complete").or(condition(job, "Failed")).is_some();
    while !manifests.workloads.iter().all(|workload| watcher.get(Kind::Job, &workload.id).is_some_and(has_ended)) {
        watcher.changed().await?;
    }
    Ok(())
}

/// Stops the containers and frees the published ports. The next `up` starts them again.
async fn stop(cluster: &Cluster, manifests: &Manifests) -> anyhow::Result<()> {
    let mut live = cluster.list(&[Kind::Deployment, Kind::Job, Kind::Service]).await?;
    live.retain(|object| manifests.workloads.iter().any(|workload| label(object, names::SERVICE) == workload.id));
    let (with_data, others): (Vec<&Value>, Vec<&Value>) = live.iter().partition(|object| super::down::has_data(object));
    for group in [others, with_data] {
        let mut stopping = Vec::new();
        for object in group {
            match Kind::of(object) {
                Kind::Deployment => cluster.merge(object, &json!({"spec": {"replicas": 0}})).await?,
                Kind::Job => cluster.delete(object).await?,
                _ if object["spec"]["type"] == "LoadBalancer" => cluster.delete(object).await?,
                _ => {}
            }
            stopping.extend((Kind::of(object) != Kind::Service).then(|| name(object)));
        }
        let gone = cluster.wait_or_leave(|pod| stopping.iter().any(|id| pods::belongs_to(pod, id)));
        gone.await.context("cannot wait for the services to stop")?;
        stopping.iter().for_each(|id| eprintln!("{id}: stopped"));
    }
    Ok(())
}
