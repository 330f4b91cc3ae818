//! PodTopologyLabels: copies the node's region and zone labels to its pods.

use corten_api::names::Names;
use corten_api::status::Status;
use corten_store::Snapshot;
use serde_json::Value;

use super::{Attempt, Plugin, is_pod};
use crate::storage;
use crate::storage::filter::ObjectAttributes;

const LABELS: [&str; 2] = ["topology.kubernetes.io/region", "topology.kubernetes.io/zone"];

pub(super) struct PodTopologyLabels;

impl Plugin for PodTopologyLabels {
    fn mutates(&self, names: &Names) -> bool {
        is_pod(names)
    }

    /// Handles pods created with `spec.nodeName`. Other pods get the labels at binding.
    fn admit(&self, write: &Attempt<'_>, pod: &mut Value) -> Result<(), Status> {
        let node = pod["spec"]["nodeName"].as_str().filter(|node| write.old.is_none() && !node.is_empty());
        let Some(node) = node else { return Ok(()) };
        for (key, value) in for_node(write.snapshot, node) {
            pod["metadata"]["labels"][key] = value;
        }
        Ok(())
    }
}

/// Returns a node's topology labels; empty if the node does not exist.
pub(crate) fn for_node(snapshot: &Snapshot, node: &str) -> Vec<(&'static str, Value)> {
    let Some(node) = snapshot.get(&storage::key("minions", None, node)) else { return Vec::new() };
    // Runs for every binding, so only the node's metadata is parsed.
    let facts = ObjectAttributes::parse(&node.value);
    LABELS.into_iter().filter_map(|key| Some((key, facts.label(key)?.into()))).collect()
}
