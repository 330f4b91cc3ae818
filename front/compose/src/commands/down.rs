//! `down`.

use std::collections::BTreeSet;

use anyhow::Context;
use clap::Args;
use corten_api::meta::ObjectMeta;
use kube::api::ListParams;

use super::application::{Application, history};
use super::deploy::old_images;
use super::live::Settings;
use super::up::claims::is_external;
use super::up::{prune, pulled};
use super::{Invocation, bind_record, stop};
use crate::cluster::Cluster;
use crate::load;
use crate::names;
use crate::object::{Kind, Object, entry, pods, text};
use crate::translate::claim_name;

#[derive(Args)]
pub(super) struct Arguments {
    /// Also delete the project's volumes and their data, and the settings and images of an application
    #[arg(short, long)]
    volumes: bool,
    /// Remove services that are no longer in the file, which `down` always does
    #[arg(long)]
    remove_orphans: bool,
    /// Time that a container gets to exit [default: its `stop_grace_period`]
    #[arg(short, long, value_name = "SECONDS")]
    timeout: Option<u16>,
    /// Services to remove, with those that depend on them [default: the whole project]
    #[arg(value_name = "SERVICE")]
    services: Vec<String>,
}

/// The options for removing the services of a project.
pub(super) struct Removal {
    pub(super) claims: Vec<Object>,
    pub(super) certificates: Vec<Object>,
    /// The records that outlast `down` go too, and so do an application's settings and images.
    pub(super) is_final: bool,
    /// The images go even if it is not an application.
    pub(super) frees_images: bool,
    pub(super) timeout: Option<u16>,
}

pub(super) async fn run(arguments: &Arguments, invocation: &Invocation<'_>) -> anyhow::Result<()> {
    let cluster = invocation.cluster().await?;
    let mut claims = Vec::new();
    if arguments.volumes {
        // Files that do not load may declare a volume external, so nothing is deleted then.
        let external = load::external_volumes(invocation.options, &invocation.environment)
            .context("no volume was deleted; `corten app remove` removes a project without its files")?;
        claims = own_claims(&cluster, &external).await?;
    }
    if !arguments.services.is_empty() {
        let workloads = cluster.list(&Kind::WORKLOADS).await?;
        let ids = invocation.select_existing(&cluster, &workloads, &arguments.services)?;
        return remove_services(arguments, &cluster, &workloads, ids, claims).await;
    }
    let removal = Removal {
        claims,
        certificates: Vec::new(),
        is_final: arguments.volumes,
        frees_images: false,
        timeout: arguments.timeout,
    };
    remove_project(&cluster, &removal).await
}

/// Returns the project's claims, without those that it created before its files declared them `external`.
pub(super) async fn own_claims(cluster: &Cluster, external: &[(String, load::Node)]) -> anyhow::Result<Vec<Object>> {
    let mut claims = cluster.list(&[Kind::Claim]).await?;
    claims.retain(|claim| !is_external(claim));
    claims.retain(|claim| external.iter().all(|(key, volume)| claim_name(&cluster.scope, key, volume) != claim.name()));
    Ok(claims)
}

pub(super) async fn remove_project(cluster: &Cluster, removal: &Removal) -> anyhow::Result<()> {
    let (workloads, application) =
        tokio::try_join!(cluster.list(&Kind::WORKLOADS), Application::read_if_allowed(cluster))?;
    let (workloads, claims) = (Vec::from_iter(&workloads), &removal.claims);
    let mut images = BTreeSet::new();
    if removal.is_final {
        if removal.frees_images || application.is_some() {
            images = old_images::built_by(cluster, &workloads, application.as_ref()).await?;
        }
        bind_record::delete(cluster).await?;
        pulled::write(cluster, &pulled::Pulled::new()).await?;
    } else {
        bind_record::update(cluster, &workloads).await?;
    }
    super::deploy::lock::clear(cluster).await?;
    let params = ListParams::default().labels(&format!("{}={},{}", names::PROJECT, cluster.project, names::ONE_OFF));
    for job in cluster.select(Kind::Job, &params).await? {
        cluster.delete(&job).await?;
    }
    for pod in cluster.list(&[Kind::Pod]).await?.iter().filter(|pod| pods::is_one_off(pod, &[])) {
        stop::delete_pod(cluster, pod, removal.timeout).await?;
    }
    let mut left = Vec::new();
    for group in stop::order(workloads) {
        for workload in &group {
            stop::delete_workload(cluster, workload, removal.timeout).await?;
        }
        left.extend(cluster.delete_workloads(&group).await?);
        group.iter().for_each(|workload| eprintln!("{}: removed", workload.name()));
    }
    let kinds = [Kind::ReplicaSet, Kind::Pod, Kind::Ingress, Kind::Service, Kind::Secret, Kind::ConfigMap];
    for object in cluster.list(&kinds).await?.iter().chain(&removal.certificates) {
        cluster.delete(object).await?;
    }
    if application.as_ref().is_some_and(|application| application.number > 0) {
        history::update(cluster, None, &BTreeSet::new()).await?;
    }
    left.extend(cluster.wait_or_leave(|pod| left.iter().all(|known| known.name() != pod.name())).await?);
    if let Some(pod) = left.first() {
        // The pod may still run, and a terminating namespace or volume would block the next `up`.
        anyhow::ensure!(claims.is_empty(), "the volumes are kept, because {}", pods::describe_stuck(pod));
        eprintln!("namespace {}: kept for Pod {}", cluster.namespace, pod.name());
        return Ok(());
    }
    for policy in cluster.list(&[Kind::Policy]).await? {
        cluster.delete(&policy).await?;
    }
    for claim in claims {
        cluster.delete(claim).await?;
        eprintln!("volume {}: removed", claim.name());
    }
    if !images.is_empty()
        && let Err(error) = old_images::free(cluster, &images).await
    {
        eprintln!("warning: cannot delete the project's images: {error:#}");
    }
    if removal.is_final && application.is_some() {
        Application::delete(cluster).await?;
    }
    let is_deleted = |name: &str| claims.iter().any(|deleted| deleted.name() == name);
    if removal.is_final
        && let Some(expiry) = cluster.expiry().await?
    {
        cluster.delete(expiry).await?;
    }
    remove_namespace(cluster, is_deleted).await?;
    cluster.wait_until_gone(Kind::Claim, |claim| is_deleted(claim.name())).await
}

/// Removes the named services and their dependents, and those of `claims` that only they mount.
async fn remove_services(
    arguments: &Arguments,
    cluster: &Cluster,
    workloads: &[Object],
    mut ids: BTreeSet<String>,
    mut claims: Vec<Object>,
) -> anyhow::Result<()> {
    let is_dependent = |workload: &Object, ids: &BTreeSet<String>| {
        let mut removed = workloads.iter().filter(|other| ids.contains(other.name()));
        Settings::read(workload).is_ok_and(|settings| removed.any(|other| settings.depends_on(other)))
    };
    while let Some(next) = workloads.iter().find(|other| !ids.contains(other.name()) && is_dependent(other, &ids)) {
        ids.insert(next.name().to_owned());
    }
    let (removed, kept): (Vec<&Object>, Vec<&Object>) = workloads.iter().partition(|other| ids.contains(other.name()));
    bind_record::update(cluster, &removed).await?;
    for group in stop::order(removed.clone()) {
        for workload in &group {
            stop::delete_workload(cluster, workload, arguments.timeout).await?;
        }
        prune::remove_orphans(cluster, &group).await?;
    }
    let pods = cluster.list(&[Kind::Pod]).await?;
    let mounts = |pod: &Object, claim: &Object| pods::claims(pod).any(|mounted| mounted == claim.name());
    claims.retain(|claim| removed.iter().any(|workload| mounts(workload, claim)));
    for claim in &claims {
        if let Some(user) = kept.iter().copied().chain(&pods).find(|pod| mounts(pod, claim)) {
            eprintln!("volume {}: kept for {}", claim.name(), pods::service(user));
            continue;
        }
        cluster.remove(claim).await?;
        eprintln!("volume {}: removed", claim.name());
    }
    Ok(())
}

/// Deletes the namespace if `up` created it and it holds neither volumes nor other owners' objects.
async fn remove_namespace(cluster: &Cluster, is_deleted: impl Fn(&str) -> bool) -> anyhow::Result<()> {
    let is_ours = |metadata: &ObjectMeta| entry(&metadata.labels, names::PROJECT) == cluster.project;
    let namespace = cluster.get(Kind::Namespace, &cluster.namespace).await?;
    let Some(namespace) = namespace.filter(|it| is_ours(it.metadata())) else { return Ok(()) };
    let is_kept = |kind: &str, metadata: &ObjectMeta| match (kind, text(&metadata.name)) {
        ("PersistentVolumeClaim", name) => !is_ours(metadata) || !is_deleted(name),
        // The cluster creates these.
        ("Event" | "Endpoints", _) | ("ConfigMap", "kube-root-ca.crt") | ("ServiceAccount", "default") => false,
        _ => !is_ours(metadata) && metadata.owner_references.as_ref().is_none_or(Vec::is_empty),
    };
    let reason = match cluster.find_any(is_kept).await {
        Ok(found) => found.map(|(kind, name)| format!(" for {kind} {name}")),
        Err(error) => Some(format!(": {error:#}")),
    };
    if let Some(reason) = reason {
        eprintln!("namespace {}: kept{reason}", cluster.namespace);
        return Ok(());
    }
    cluster.remove(&namespace).await
}
