//! The record of the images that the project has pulled.
//!
//! It stands in for Docker's local images on a machine that is not a node, and has the times for `pull_policy: daily`.
//! Like those images it outlives `down`, so it has no project label. `down --volumes` deletes it.

use std::collections::BTreeMap;

use anyhow::Context;
use corten_base::Timestamp;
use serde::{Deserialize, Serialize};

use crate::cluster::Cluster;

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
    let record = cluster.read_record(NAME).await?;
    serde_json::from_str(record.get(KEY).map_or("{}", String::as_str)).with_context(|| {
        format!("ConfigMap {} in namespace {} is invalid: delete it", cluster.scope.record(NAME), cluster.namespace)
    })
}

/// Replaces the record, or deletes it if `pulled` is empty.
pub(in crate::commands) async fn write(cluster: &Cluster, pulled: &Pulled) -> anyhow::Result<()> {
    let entry = (KEY.to_owned(), serde_json::to_string(pulled)?);
    cluster.write_record(NAME, &[entry].into_iter().filter(|_| !pulled.is_empty()).collect()).await
}
