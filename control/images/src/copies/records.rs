//! The records of built and imported images in the store.
//!
//! An inventory is a claim, which its node repeats whenever the record changes. A name outlives its holders, so that
//! the next import outranks a lost one, and a failed pull can say that the image was lost.

use std::collections::{BTreeMap, BTreeSet};

use corten_admin_api::images::{HeldImage, Inventory};
use corten_server::NODES_PREFIX;
use corten_store::{Record, Snapshot};

/// Also has the records of the registry.
pub(super) const IMAGES: &str = "/registry/corten-images/";
pub(super) const IMPORTS: &str = "/registry/corten-images/imports/";
/// By node. An unreadable inventory claims nothing, and its node replaces it.
pub(crate) static INVENTORIES: Record<Inventory> =
    Record::new("the nodes' built and imported images", "/registry/corten-images/imports/nodes/", 1);
/// By image key, the highest time of a tag or digest that a workload names.
pub(crate) static NAMES: Record<u64> =
    Record::new("the imported images in use", "/registry/corten-images/imports/names/", 1);

/// Whether the cluster has a Node with this name.
pub(super) fn node_exists(snapshot: &Snapshot, node: &str) -> bool {
    snapshot.get(format!("{NODES_PREFIX}{node}").as_bytes()).is_some()
}

/// Returns the inventories of the nodes that exist.
pub(super) fn inventories(snapshot: &Snapshot) -> BTreeMap<String, Inventory> {
    let existing = INVENTORIES.all(snapshot).filter(|(node, _)| node_exists(snapshot, node));
    existing.map(|(node, inventory)| (node.to_owned(), inventory.unwrap_or_default())).collect()
}

/// Returns the tags in use whose image only one of several nodes has, each with that node.
pub(super) fn single_copies(snapshot: &Snapshot) -> Vec<(String, String)> {
    let inventories = inventories(snapshot);
    let held = || inventories.iter().flat_map(|(node, held)| held.images.iter().map(move |image| (node, image)));
    let mut holders: BTreeMap<&str, BTreeSet<&str>> = BTreeMap::new();
    for (node, image) in held() {
        holders.entry(&image.digest).or_default().insert(node);
    }
    let is_in_use = |image: &HeldImage| image.is_tag() && time(snapshot, &image.name) == Some(image.time);
    let single =
        held().filter(|(_, image)| inventories.len() > 1 && holders[&*image.digest].len() == 1 && is_in_use(image));
    single.map(|(node, image)| (image.name.clone(), node.clone())).collect()
}

/// Returns the time of a name, if a workload uses it. The planner replaces an unreadable one.
pub(super) fn time(snapshot: &Snapshot, key: &str) -> Option<u64> {
    NAMES.named(key).read(snapshot).unwrap_or(Some(0))
}
