//! The list of an application's releases. It is a ConfigMap without any value, so that the role `view` can read it.

use std::collections::BTreeSet;

use corten_api::api::core::v1::ConfigMap;
use corten_base::Timestamp;
use serde::{Deserialize, Serialize};
use serde_json::json;

use crate::cluster::Cluster;
use crate::object::{Kind, Object, entry};

pub(super) const NAME: &str = "compose-releases";
/// The key of the ConfigMap, which has the version of the format.
const KEY: &str = "v1.json";
const MAX_ENTRIES: usize = 50;
const MAX_TEXT_CHARS: usize = 200;

#[derive(Clone, Serialize, Deserialize)]
pub(in crate::commands) struct Entry {
    pub(in crate::commands) number: u64,
    pub(in crate::commands) time: Timestamp,
    pub(in crate::commands) author: String,
    /// The command that made it, without values.
    pub(in crate::commands) change: String,
    /// A rollback can return to it.
    pub(in crate::commands) restorable: bool,
}

/// Returns the releases, oldest first.
pub(in crate::commands) async fn read(cluster: &Cluster) -> anyhow::Result<Vec<Entry>> {
    Ok(cluster.get(Kind::ConfigMap, &cluster.scope.record(NAME)).await?.as_ref().map(parse).unwrap_or_default())
}

/// Returns the releases in a ConfigMap. An invalid list is empty, and is replaced by the next release.
pub(in crate::commands) fn parse(record: &Object) -> Vec<Entry> {
    let text = record.typed::<ConfigMap>().map_or("", |record| entry(&record.data, KEY));
    let mut entries: Vec<Entry> = serde_json::from_str(text).unwrap_or_default();
    for text in entries.iter_mut().flat_map(|entry| [&mut entry.author, &mut entry.change]) {
        *text = printable(text);
    }
    entries
}

/// Adds a release if there is one, and marks those with these numbers as `restorable`.
pub(in crate::commands) async fn update(
    cluster: &Cluster,
    added: Option<Entry>,
    restorable: &BTreeSet<u64>,
) -> anyhow::Result<()> {
    let mut entries = read(cluster).await?;
    entries.extend(added.map(|entry| Entry { change: printable(&entry.change), ..entry }));
    entries.drain(..entries.len().saturating_sub(MAX_ENTRIES));
    entries.iter_mut().for_each(|entry| entry.restorable = restorable.contains(&entry.number));
    let body = json!({"data": {KEY: json!(entries).to_string()}});
    cluster.apply(&super::record(cluster, Kind::ConfigMap, NAME, body)?).await.map(drop)
}

fn printable(text: &str) -> String {
    text.chars().filter(|c| !c.is_control()).take(MAX_TEXT_CHARS).collect()
}
