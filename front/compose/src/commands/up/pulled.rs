//! The record of the images that the project has pulled.
//!
//! It stands in for Docker's local images on a machine that is not a node, and has the times for `pull_policy: daily`.
//! Like those images it outlives `down`, so it has no project label. `down --volumes` deletes it.

use std::collections::BTreeMap;

use anyhow::Context;
use corten_base::Timestamp;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::cluster::{Cluster, Kind};

const NAME: &str = "compose-pulled-images";
/// The key of the ConfigMap, which has the version of the format.
const KEY: &str = "v1.json";

/// By image name.
pub(in crate::commands) type Pulled = BTreeMap<String, Pull>;

#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(in crate::commands) struct Pull {
    /// The name by digest.
    pub(super) reference: String,
    pub(super) time: Timestamp,
}

pub(super) async fn read(cluster: &Cluster) -> anyhow::Result<Pulled> {
    let record = cluster.get(Kind::ConfigMap, &cluster.scope.record(NAME)).await?.unwrap_or_default();
    serde_json::from_str(record["data"][KEY].as_str().unwrap_or("{}")).with_context(|| {
        format!("ConfigMap {} in namespace {} is invalid: delete it", crate::json::name(&record), cluster.namespace)
    })
}

pub(in crate::commands) async fn write(cluster: &Cluster, pulled: &Pulled) -> anyhow::Result<()> {
    if pulled.is_empty() {
        return delete(cluster).await;
    }
    let mut record = object(cluster);
    record["data"][KEY] = json!(serde_json::to_string(pulled)?);
    cluster.apply(&record).await.map(drop)
}

pub(in crate::commands) async fn delete(cluster: &Cluster) -> anyhow::Result<()> {
    cluster.delete(&object(cluster)).await
}

fn object(cluster: &Cluster) -> Value {
    json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": cluster.scope.record(NAME)}})
}
