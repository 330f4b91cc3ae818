//! PodTopologyLabels: pods say in which region and zone they run, as their node does.

use corten_api::names::Names;
use corten_api::status::Status;
use corten_store::Snapshot;
use serde_json::Value;

use super::{Attempt, Plugin, is_pod};
use crate::storage;
use crate::storage::filter::Facts;

const LABELS: [&str; 2] = ["topology.kubernetes.io/region", "topology.kubernetes.io/zone"];

pub(super) struct PodTopologyLabels;

impl Plugin for PodTopologyLabels {
    fn changes(&self, names: &Names) -> bool {
        is_pod(names)
    }

    /// Pods that are made for a node. The others get theirs when they are bound to one.
    fn admit(&self, write: &Attempt<'_>, pod: &mut Value) -> Result<(), Status> {
        let node = pod["spec"]["nodeName"].as_str().filter(|node| write.old.is_none() && !node.is_empty());
        let Some(node) = node else { return Ok(()) };
        for (key, value) in of_node(write.snapshot, node) {
            if pod["metadata"]["labels"].get(key).is_none() {
                pod["metadata"]["labels"][key] = value;
            }
        }
        Ok(())
    }
}

/// What a node tells its pods about its place: nothing if it is not there.
pub(crate) fn of_node(snapshot: &Snapshot, node: &str) -> Vec<(&'static str, Value)> {
    let Some(node) = snapshot.get(&storage::key("minions", None, node)) else { return Vec::new() };
    // Each pod that is bound asks: no more is read of the node than its metadata.
    let facts = Facts::of(&node.value);
    LABELS.into_iter().filter_map(|key| Some((key, facts.label(key)?.into()))).collect()
}
