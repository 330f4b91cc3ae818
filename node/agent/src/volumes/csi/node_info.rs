//! Publishes each driver's `NodeGetInfo` result to the CSINode object and the Node's labels and annotations.
//!
//! Behaviour: pkg/volume/csi/nodeinfomanager of Kubernetes v1.36.

use std::collections::BTreeMap;
use std::sync::Arc;

use corten_api::api::core::v1::Node;
use corten_api::api::storage::v1::{CSINode, CSINodeDriver, CSINodeSpec, VolumeNodeResources};
use corten_api::meta::ObjectMeta;
use corten_client::{Api, error_message};
use corten_grpc::csi::NodeGetInfoResponse;
use kube::ResourceExt;
use kube::api::{Patch, PatchParams, PostParams};
use serde_json::json;
use tokio::sync::Mutex;

use crate::sources::Sources;

/// Node annotation in which older drivers look up their node ID.
const NODE_ID_ANNOTATION: &str = "csi.volume.kubernetes.io/nodeid";
/// Maximum number of write attempts. Other writers are rare, so more conflicts than this indicate a fault.
const MAX_ATTEMPTS: u32 = 10;

/// Writes driver node info, one driver at a time.
pub(super) struct NodeInfoManager {
    sources: Arc<Sources>,
    write_lock: Mutex<()>,
}

impl NodeInfoManager {
    pub(super) fn new(sources: Arc<Sources>) -> Self {
        Self { sources, write_lock: Mutex::default() }
    }

    /// Adds or updates a driver's node info.
    pub(super) async fn install(&self, driver: &str, info: NodeGetInfoResponse) -> Result<(), String> {
        let NodeGetInfoResponse { node_id, max_volumes_per_node, accessible_topology } = info;
        if node_id.is_empty() {
            return Err("the driver's NodeGetInfo returned an empty node_id".to_owned());
        }
        let topology: BTreeMap<String, String> =
            accessible_topology.into_iter().flat_map(|topology| topology.segments).collect();
        let keys: Vec<String> = topology.keys().cloned().collect();
        let count = i32::try_from(max_volumes_per_node).ok().filter(|count| *count > 0);
        let entry = CSINodeDriver {
            name: driver.to_owned(),
            node_id: node_id.clone(),
            topology_keys: (!keys.is_empty()).then_some(keys),
            allocatable: count.map(|count| VolumeNodeResources { count: Some(count) }),
        };
        let _guard = self.write_lock.lock().await;
        self.update_node(driver, Some(&node_id), &topology).await?;
        self.update_csi_node(|existing| with_driver(existing, &entry)).await
    }

    /// Removes a driver's node info. Its topology labels stay, as upstream.
    pub(super) async fn uninstall(&self, driver: &str) -> Result<(), String> {
        let _guard = self.write_lock.lock().await;
        self.update_csi_node(|existing| existing.iter().filter(|entry| entry.name != driver).cloned().collect())
            .await?;
        self.update_node(driver, None, &BTreeMap::new()).await
    }

    async fn update_node(
        &self,
        driver: &str,
        id: Option<&str>,
        topology: &BTreeMap<String, String>,
    ) -> Result<(), String> {
        let node = self.sources.fetch_node().await?;
        let labels = node.metadata.labels.clone().unwrap_or_default();
        check_topology_collision(&labels, topology)?;
        let annotation = node.annotations().get(NODE_ID_ANNOTATION).cloned().unwrap_or_default();
        let ids = with_id(&annotation, driver, id);
        if ids == annotation && topology.iter().all(|(key, value)| labels.get(key) == Some(value)) {
            return Ok(());
        }
        let ids = Some(ids).filter(|ids| !ids.is_empty());
        let patch = json!({"metadata": {"labels": topology, "annotations": {NODE_ID_ANNOTATION: ids}}});
        let nodes: Api<Node> = Api::all(self.sources.client().clone());
        let written = nodes.patch(&node.name_any(), &PatchParams::default(), &Patch::Merge(patch)).await;
        written.map(drop).map_err(|error| format!("cannot label the node: {}", error_message(&error)))
    }

    /// Applies `next` to the CSINode's drivers until they no longer change.
    async fn update_csi_node(&self, next: impl Fn(&[CSINodeDriver]) -> Vec<CSINodeDriver>) -> Result<(), String> {
        let api: Api<CSINode> = Api::all(self.sources.client().clone());
        let failed = |error: &kube::Error| format!("cannot write the CSINode: {}", error_message(error));
        let name = self.sources.node_name();
        let owner = crate::node_info::owner_reference(&self.sources.fetch_node().await?);
        for _ in 0..MAX_ATTEMPTS {
            let found = api.get_opt(name).await.map_err(|error| failed(&error))?;
            let drivers = next(found.as_ref().map_or(&[], |found| &found.spec.drivers));
            // The CSINode of a recreated Node still has the old owner, and would be garbage-collected.
            let owners = found.as_ref().and_then(|found| found.metadata.owner_references.as_ref());
            let is_owned = owners.into_iter().flatten().any(|reference| reference.uid == owner.uid);
            let written = match found {
                Some(found) if found.spec.drivers == drivers && is_owned => return Ok(()),
                None if drivers.is_empty() => return Ok(()),
                Some(found) => {
                    let version = found.resource_version();
                    let metadata = json!({"resourceVersion": version, "ownerReferences": [owner]});
                    let patch = json!({"metadata": metadata, "spec": {"drivers": drivers}});
                    api.patch(name, &PatchParams::default(), &Patch::Merge(patch)).await
                }
                None => {
                    let owner_references = Some(vec![owner.clone()]);
                    let metadata =
                        ObjectMeta { name: Some(name.to_owned()), owner_references, ..ObjectMeta::default() };
                    api.create(&PostParams::default(), &CSINode { metadata, spec: CSINodeSpec { drivers } }).await
                }
            };
            match written {
                Ok(_) => {}
                Err(kube::Error::Api(status)) if status.code == 409 => {}
                Err(error) => return Err(failed(&error)),
            }
        }
        Err(format!("cannot write the CSINode {name}: too many conflicts"))
    }
}

/// Returns the driver list with `entry` added or updated. Node ID and topology keys are immutable, so an entry that
/// changes them is removed first and added by the next call.
fn with_driver(existing: &[CSINodeDriver], entry: &CSINodeDriver) -> Vec<CSINodeDriver> {
    let mut drivers = existing.to_vec();
    match drivers.iter().position(|other| other.name == entry.name) {
        None => drivers.push(entry.clone()),
        Some(at) if drivers[at].node_id == entry.node_id && drivers[at].topology_keys == entry.topology_keys => {
            drivers[at] = entry.clone();
        }
        Some(at) => drop(drivers.remove(at)),
    }
    drivers
}

/// Fails if the driver's topology conflicts with an existing node label.
fn check_topology_collision(
    labels: &BTreeMap<String, String>,
    topology: &BTreeMap<String, String>,
) -> Result<(), String> {
    for (key, value) in topology {
        if let Some(existing) = labels.get(key).filter(|existing| *existing != value) {
            return Err(format!(
                "detected topology value collision: driver reported {key:?}:{value:?} but existing label is {key:?}:{existing:?}"
            ));
        }
    }
    Ok(())
}

/// Returns the node ID annotation with a driver's ID set or removed; empty if no driver remains.
fn with_id(annotation: &str, driver: &str, id: Option<&str>) -> String {
    let mut ids: BTreeMap<String, String> = serde_json::from_str(annotation).unwrap_or_default();
    match id {
        Some(id) => drop(ids.insert(driver.to_owned(), id.to_owned())),
        None => drop(ids.remove(driver)),
    }
    if ids.is_empty() { String::new() } else { json!(ids).to_string() }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn drivers_are_added_updated_and_replaced() {
        let driver = |name: &str, id: &str, count: Option<i32>| CSINodeDriver {
            name: name.to_owned(),
            node_id: id.to_owned(),
            allocatable: count.map(|count| VolumeNodeResources { count: Some(count) }),
            topology_keys: None,
        };
        let (a, b) = (driver("a", "1", None), driver("b", "1", None));
        assert_eq!(with_driver(&[], &a), std::slice::from_ref(&a));
        assert_eq!(with_driver(std::slice::from_ref(&b), &a), [b.clone(), a.clone()]);
        let larger = driver("a", "1", Some(5));
        assert_eq!(with_driver(&[a.clone(), b.clone()], &larger), [larger, b.clone()]);
        let moved = driver("a", "2", None);
        let between = with_driver(&[a, b.clone()], &moved);
        assert_eq!(between, std::slice::from_ref(&b));
        assert_eq!(with_driver(&between, &moved), [b, moved]);
    }

    #[test]
    fn conflicting_topology_labels_are_rejected() {
        let map = |value: &str| BTreeMap::from([("example.com/zone".to_owned(), value.to_owned())]);
        assert!(
            check_topology_collision(&BTreeMap::new(), &map("a")).is_ok()
                && check_topology_collision(&map("a"), &map("a")).is_ok()
        );
        assert!(check_topology_collision(&map("a"), &map("b")).is_err());
    }

    #[test]
    fn the_annotation_names_all_drivers() {
        let one = with_id("", "a", Some("1"));
        assert_eq!(one, r#"{"a":"1"}"#);
        assert_eq!(with_id(&one, "b", Some("2")), r#"{"a":"1","b":"2"}"#);
        assert_eq!(with_id(&one, "a", None), "");
        assert_eq!(with_id("damaged", "a", Some("1")), one);
    }
}
