//! `down`.

use clap::Args;
use serde_json::Value;

use super::{Invocation, bind_record};
use crate::cluster::{Cluster, Kind, pods};
use crate::json::{items, label, name, text};
use crate::load;
use crate::translate::{claim_name, names};

#[derive(Args)]
pub(super) struct Arguments {
    /// Also delete the project's volumes and their data
    #[arg(short, long)]
    volumes: bool,
    /// Remove services that are no longer in the file, which `down` always does
    #[arg(long)]
    remove_orphans: bool,
}

pub(super) async fn run(arguments: &Arguments, invocation: &Invocation<'_>) -> anyhow::Result<()> {
    let (cluster, claims) = if arguments.volumes {
        let (project, external) = load::external_volumes(invocation.options, &invocation.environment)?;
        let cluster = Cluster::new(invocation.host.connect().await?.client, &project);
        // The project may have created a volume before the file declared it external.
        let mut claims = cluster.list(&[Kind::Claim]).await?;
        claims.retain(|claim| external.iter().all(|(key, volume)| claim_name(key, volume) != name(claim)));
        (cluster, claims)
    } else {
        (invocation.cluster().await?, Vec::new())
    };
    let workloads = cluster.list(&[Kind::Deployment, Kind::Job]).await?;
    if arguments.volumes {
        bind_record::delete(&cluster).await?;
    } else {
        bind_record::update(&cluster, &workloads).await?;
    }
    // Services with data stop last, because the others may use them while they shut down.
    let (with_data, others): (Vec<&Value>, Vec<&Value>) = workloads.iter().partition(|workload| has_data(workload));
    let mut left = Vec::new();
    for group in [others, with_data] {
        left.extend(cluster.delete_workloads(&group).await?);
        group.iter().for_each(|workload| eprintln!("{}: removed", name(workload)));
    }
    for object in cluster.list(&[Kind::Pod, Kind::Ingress, Kind::Service, Kind::Secret, Kind::ConfigMap]).await? {
        cluster.delete(&object).await?;
    }
    left.extend(cluster.wait_or_leave(|pod| left.iter().all(|known| name(known) != name(pod))).await?);
    if let Some(pod) = left.first() {
        // The pod may still run, and a terminating namespace or volume would block the next `up`.
        anyhow::ensure!(claims.is_empty(), "the volumes are kept, because {}", pods::describe_stuck(pod));
        eprintln!("namespace {}: kept for Pod {}", cluster.namespace, name(pod));
        return Ok(());
    }
    for policy in cluster.list(&[Kind::Policy]).await? {
        cluster.delete(&policy).await?;
    }
    for claim in &claims {
        cluster.delete(claim).await?;
        eprintln!("volume {}: removed", name(claim));
    }
    let is_deleted = |claim: &Value| claims.iter().any(|deleted| name(deleted) == name(claim));
    remove_namespace(&cluster, is_deleted).await?;
    cluster.wait_until_gone(Kind::Claim, is_deleted).await
}

pub(super) fn has_data(workload: &Value) -> bool {
    workload["spec"]["strategy"]["type"] == "Recreate"
}

/// Deletes the namespace if `up` created it and it holds neither volumes nor other owners' objects.
async fn remove_namespace(cluster: &Cluster, is_deleted: impl Fn(&Value) -> bool) -> anyhow::Result<()> {
    let is_ours = |object: &Value| label(object, names::PROJECT) == cluster.project;
    let Some(namespace) = cluster.get(Kind::Namespace, &cluster.namespace).await?.filter(is_ours) else {
        return Ok(());
    };
    let is_kept = |object: &Value| match (text(&object["kind"]), name(object)) {
        ("PersistentVolumeClaim", _) => !is_ours(object) || !is_deleted(object),
        // The cluster creates these.
        ("Event" | "Endpoints", _) | ("ConfigMap", "kube-root-ca.crt") | ("ServiceAccount", "default") => false,
        _ => !is_ours(object) && items(&object["metadata"]["ownerReferences"]).is_empty(),
    };
    let reason = match cluster.find_any(is_kept).await {
        Ok(object) => object.map(|object| format!(" for {} {}", text(&object["kind"]), name(&object))),
        Err(error) => Some(format!(": {error:#}")),
    };
    if let Some(reason) = reason {
        eprintln!("namespace {}: kept{reason}", cluster.namespace);
        return Ok(());
    }
    cluster.delete(&namespace).await?;
    cluster.wait_until_gone(Kind::Namespace, |object| name(object) == cluster.namespace).await
}
