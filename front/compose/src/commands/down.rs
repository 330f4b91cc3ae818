//! `down`.

use clap::Args;
use kube::api::ListParams;
use serde_json::Value;

use crate::cluster::{Cluster, Kind};
use crate::json::{label, name};
use crate::translate::names;

#[derive(Args)]
pub(super) struct Arguments {
    /// Also delete the project's volumes and their data
    #[arg(short, long)]
    volumes: bool,
    /// Remove services that are no longer in the file, which `down` always does
    #[arg(long)]
    remove_orphans: bool,
}

pub(super) async fn run(arguments: &Arguments, cluster: &Cluster) -> anyhow::Result<()> {
    let workloads = cluster.list(&[Kind::Deployment, Kind::Job]).await?;
    // Services with data stop last, because the others may use them while they shut down.
    let (with_data, others): (Vec<&Value>, Vec<&Value>) = workloads.iter().partition(|workload| has_data(workload));
    for group in [others, with_data] {
        cluster.delete_workloads(&group).await?;
        group.iter().for_each(|workload| eprintln!("{}: removed", name(workload)));
    }
    for object in cluster.list(&[Kind::Pod, Kind::Service, Kind::Secret, Kind::ConfigMap]).await? {
        cluster.delete(&object).await?;
    }
    cluster.wait_until_gone(Kind::Pod, |_| true).await?;
    let kinds: &[Kind] = if arguments.volumes { &[Kind::Policy, Kind::Claim] } else { &[Kind::Policy] };
    for object in cluster.list(kinds).await? {
        cluster.delete(&object).await?;
        if Kind::of(&object) == Kind::Claim {
            eprintln!("volume {}: removed", name(&object));
        }
    }
    remove_namespace(cluster, arguments.volumes).await?;
    if arguments.volumes {
        cluster.wait_until_gone(Kind::Claim, |_| true).await?;
    }
    Ok(())
}

pub(super) fn has_data(workload: &Value) -> bool {
    workload["spec"]["strategy"]["type"] == "Recreate"
}

/// Deletes the namespace if `up` created it and it holds neither volumes nor other owners' objects.
async fn remove_namespace(cluster: &Cluster, volumes_are_deleted: bool) -> anyhow::Result<()> {
    let is_ours = |object: &Value| label(object, names::PROJECT) == cluster.project;
    let Some(namespace) = cluster.get(Kind::Namespace, &cluster.namespace).await?.filter(is_ours) else {
        return Ok(());
    };
    for kind in [
        Kind::Claim,
        Kind::Secret,
        Kind::ConfigMap,
        Kind::Service,
        Kind::Deployment,
        Kind::Job,
        Kind::Pod,
        Kind::Policy,
    ] {
        let (objects, _) = cluster.search(kind, Some(&cluster.namespace), &ListParams::default()).await?;
        let is_kept = |object: &&Value| {
            if is_ours(object) {
                kind == Kind::Claim && !volumes_are_deleted
            } else {
                name(object) != "kube-root-ca.crt"
            }
        };
        if let Some(object) = objects.iter().find(is_kept) {
            eprintln!("namespace {}: kept for {} {}", cluster.namespace, kind.name(), name(object));
            return Ok(());
        }
    }
    cluster.delete(&namespace).await?;
    cluster.wait_until_gone(Kind::Namespace, |object| name(object) == cluster.namespace).await
}
