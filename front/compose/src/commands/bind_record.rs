//! The record of where the bind mounts of removed services have their data.
//!
//! `down` writes it, so that the next `up` on another node does not start them on empty directories. Like a volume, it
//! stays until `down --volumes`. It has no project label, so nothing prunes it.

use std::collections::BTreeMap;

use anyhow::Context;
use kube::api::ListParams;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::cluster::{Cluster, Kind};
use crate::json::{label, name};
use crate::translate::names;

/// Name of the ConfigMap, which has a key for each service.
pub(super) const NAME: &str = "compose-bind-mounts";

/// Where one service had its data.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Location {
    pub(super) node: String,
    /// The source of each writable bind mount, by its target.
    pub(super) sources: BTreeMap<String, String>,
}

/// Returns the locations by workload name.
pub(super) async fn read(cluster: &Cluster) -> anyhow::Result<BTreeMap<String, Location>> {
    let record = cluster.get(Kind::ConfigMap, &cluster.scope.record(NAME)).await?.unwrap_or_default();
    let parse = |(service, text): (&String, &Value)| {
        let location = serde_json::from_str(text.as_str().unwrap_or_default())
            .with_context(|| format!("the key {service} of ConfigMap {} is invalid: remove it", name(&record)))?;
        Ok((service.clone(), location))
    };
    record["data"].as_object().into_iter().flatten().map(parse).collect()
}

/// Replaces the entries of these workloads.
pub(super) async fn update(cluster: &Cluster, workloads: &[&Value]) -> anyhow::Result<()> {
    let mut locations = read(cluster).await?;
    let existed = !locations.is_empty();
    for workload in workloads {
        locations.remove(name(workload));
        locations.extend(super::up::binds::location(workload).map(|location| (name(workload).to_owned(), location)));
    }
    if locations.is_empty() {
        return if existed { delete(cluster).await } else { Ok(()) };
    }
    // With one node, `down` should not keep the namespace for this.
    let is_ours = |namespace: Value| label(&namespace, names::PROJECT) == cluster.project;
    if !existed
        && cluster.search(Kind::Node, None, &ListParams::default()).await.is_ok_and(|(nodes, _)| nodes.len() < 2)
        && cluster.get(Kind::Namespace, &cluster.namespace).await?.is_some_and(is_ours)
    {
        return Ok(());
    }
    let mut record = object(cluster);
    for (service, location) in locations {
        record["data"][service] = json!(serde_json::to_string(&location)?);
    }
    cluster.apply(&record).await.map(drop)
}

pub(super) async fn delete(cluster: &Cluster) -> anyhow::Result<()> {
    cluster.delete(&object(cluster)).await
}

fn object(cluster: &Cluster) -> Value {
    json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": cluster.scope.record(NAME)}})
}
