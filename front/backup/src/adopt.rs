//! `corten volume accept` for a claim whose restored volume is held, because a node has newer data.

use anyhow::{Context, ensure};
use corten_api::api::core::v1::Node;
use corten_api::generation;
use corten_api::replication::{self, Replication};
use corten_api::well_known::LOCAL_PATH_STATE_ANNOTATION;
use corten_base::Timestamp;
use corten_transfer::Place;
use serde::Deserialize;
use serde_json::Value;

use crate::cluster::Cluster;
use crate::convert::Class;
use crate::json::{self, claim_of, name};
use crate::workloads;

/// Gives a volume the newest data that `node` has of its claim. `confirm` gets what that means, and fails to prevent it.
pub(crate) fn adopt_data(
    cluster: &Cluster,
    volume: &Value,
    node: &Value,
    nodes: &[Value],
    confirm: impl FnOnce(&str) -> anyhow::Result<()>,
) -> anyhow::Result<()> {
    let (claim, on) = (claim_of(volume).unwrap_or_default(), name(node));
    let records = cluster.connect(on)?.volume_records()?;
    let records = records.iter().filter_map(|bytes| serde_json::from_slice::<Value>(bytes).ok());
    let found = records.filter(|record| claim_of(record).as_ref() == Some(&claim)).max_by_key(json::generation);
    let found = found.with_context(|| format!("{on} has no data of {claim}: see `corten volume ls`"))?;
    let (class, copies) = (Class::of(&found), json::replication(&found).filter(|it| it.copies().next().is_some()));
    let since = json::generation(&found);
    let others = nodes.iter().filter(|other| name(other) != on).map(Node::deserialize);
    let newer = describe_newer(&claim, since, &others.collect::<Result<Vec<_>, _>>()?);
    confirm(&format!(
        "{claim} continues with the data that {on} has had since {since:.0}. \
         {newer}The claim's other data stays on the disks."
    ))?;

    if name(&found) != name(volume) {
        let other = cluster.current(&found)?.filter(|other| json::phase(other) == "Bound");
        ensure!(other.is_none(), "that data is in the volume {}, which another claim uses", name(&found));
        let holders = copies.as_ref().map_or(vec![on], |record| record.copies().map(|copy| &*copy.node).collect());
        let clients = holders.into_iter().map(|holder| cluster.connect(holder)).collect::<anyhow::Result<Vec<_>>>()?;
        for client in clients {
            client.set_aside(&Place::Volume(name(volume).to_owned()))?;
            client.rename_volume(name(&found), name(volume))?;
        }
    }
    let _deferred = cluster.defer_signals()?;
    workloads::assign(cluster, name(volume), node, |volume| {
        let revision = json::replication(volume).unwrap_or_default().revision;
        class.convert_volume(volume, node);
        volume["spec"]["capacity"] = found["spec"]["capacity"].clone();
        json::set_annotation(volume, LOCAL_PATH_STATE_ANNOTATION, "created");
        json::start_generation(volume);
        if let Some(copies) = &copies {
            // Both nodes compare their copies.
            let mut record = Replication { revision, ..copies.clone() };
            record.doubt();
            json::set_annotation(volume, replication::ANNOTATION, record.next());
        }
    })?;
    class.convert_claim_of(cluster, volume)?;
    let mut pods = workloads::active_pods(cluster)?;
    pods.retain(|pod| !json::node_of(pod).is_empty() && json::uses(pod, volume));
    workloads::restart(cluster, &pods)?;
    say!("{claim} now has its data on {on}.");
    Ok(())
}

/// Returns a sentence for each node that has, or may have, data of the claim from after `since`.
fn describe_newer(claim: &str, since: Timestamp, nodes: &[Node]) -> String {
    let describe = |node: &Node| {
        let name = node.metadata.name.as_deref()?;
        let Some(inventory) = generation::inventory(node) else {
            return Some(format!("{name} has not reported since the restore, and may have newer data. "));
        };
        let time = inventory.get(claim).filter(|time| **time > since)?;
        Some(format!("{name} has newer data, since {time:.0}. "))
    };
    nodes.iter().filter_map(describe).collect()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn the_nodes_that_may_have_newer_data_are_named() {
        let node = |(name, inventory): (&str, &str)| {
            let annotations = json!({generation::INVENTORY_ANNOTATION: inventory});
            Node::deserialize(json!({"metadata": {"name": name, "annotations": annotations}})).unwrap()
        };
        let nodes = [
            ("older", r#"{"a/b": "2030-01-01T00:00:00Z", "a/c": "2030-01-03T00:00:00Z"}"#),
            ("standby", r#"{"a/b": "2030-01-02T00:00:00Z"}"#),
            ("newer", r#"{"a/b": "2030-01-03T00:00:00Z"}"#),
            ("down", generation::REQUESTED),
        ];
        assert_eq!(
            describe_newer("a/b", "2030-01-02T00:00:00Z".parse().unwrap(), &nodes.map(node)),
            "newer has newer data, since 2030-01-03T00:00:00Z. \
             down has not reported since the restore, and may have newer data. "
        );
    }
}
