//! The record of where the bind mounts of removed services have their data.
//!
//! `down` writes it, so that the next `up` on another node does not start them on empty directories. Like a volume, it
//! stays until `down --volumes`.

use std::collections::BTreeMap;

use anyhow::Context;
use kube::api::ListParams;
use serde::{Deserialize, Serialize};
use serde_json::json;

use crate::cluster::Cluster;
use crate::names;
use crate::object::{Kind, Object};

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
    let parse = |(service, text): (String, String)| {
        let invalid = || format!("the key {service} of ConfigMap {} is invalid: remove it", cluster.scope.record(NAME));
        let location = serde_json::from_str(&text).with_context(invalid)?;
        Ok((service, location))
    };
    cluster.read_record(NAME).await?.into_iter().map(parse).collect()
}

/// Replaces the entries of these workloads.
pub(super) async fn update(cluster: &Cluster, workloads: &[&Object]) -> anyhow::Result<()> {
    let mut locations = read(cluster).await?;
    let existed = !locations.is_empty();
    for workload in workloads {
        locations.remove(workload.name());
        locations.extend(super::up::binds::location(workload).map(|location| (workload.name().to_owned(), location)));
    }
    if locations.is_empty() {
        return if existed { delete(cluster).await } else { Ok(()) };
    }
    // With one node, `down` should not keep the namespace for this.
    let is_ours = |namespace: Object| namespace.label(names::PROJECT) == cluster.project;
    if !existed
        && cluster.search(Kind::Node, None, &ListParams::default()).await.is_ok_and(|(nodes, _)| nodes.len() < 2)
        && cluster.get(Kind::Namespace, &cluster.namespace).await?.is_some_and(is_ours)
    {
        return Ok(());
    }
    let data = locations.into_iter().map(|(service, location)| (service, json!(location).to_string()));
    cluster.write_record(NAME, &data.collect()).await
}

pub(super) async fn delete(cluster: &Cluster) -> anyhow::Result<()> {
    cluster.write_record(NAME, &BTreeMap::new()).await
}
