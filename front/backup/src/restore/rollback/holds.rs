//! Makes the nodes confirm the volumes of a snapshot, for which the replaced store cannot always vouch. Pure.

use std::time::Duration;

use corten_api::generation::{HOLD_ANNOTATION, Hold, INVENTORY_ANNOTATION, REQUESTED};
use corten_api::well_known::HOLLOW_NODE_LABEL;
use corten_base::Timestamp;

use crate::json::{self, label};
use crate::objects::{Edit, NODES, Objects, VOLUMES};
use crate::views::Lease;

/// A server that has been stopped for longer may have missed the restore or the move of a volume.
const MAX_AGE: Duration = Duration::from_mins(10);

/// Whether a store has followed its cluster until shortly before `now`.
pub(super) fn was_current(store: &Objects, now: Timestamp) -> bool {
    let mut heartbeats = store.list("leases/kube-node-lease");
    heartbeats.any(|lease| Lease(&lease).renewed().parse().is_ok_and(|time: Timestamp| time + MAX_AGE > now))
}

/// Asks each node for its data. Unless the restore `is_informed`, the volumes wait for the responses; those that have got
/// their data since `started` do not.
pub(super) fn plan(objects: &Objects, is_informed: bool, started: Timestamp) -> Vec<Edit> {
    let mut edits = Vec::new();
    for (key, mut node) in objects.entries(NODES).filter(|(_, node)| label(node, HOLLOW_NODE_LABEL).is_empty()) {
        json::set_annotation(&mut node, INVENTORY_ANNOTATION, REQUESTED);
        edits.push((key.clone(), Some(node)));
    }
    for (key, mut volume) in objects.entries(VOLUMES) {
        let is_in_use = json::data_node(&volume).is_some() && json::phase(&volume) == "Bound";
        if is_in_use && json::generation(&volume) < started && (!is_informed || json::hold(&volume).is_some()) {
            json::set_annotation(&mut volume, HOLD_ANNOTATION, Hold::Unconfirmed.encode());
            edits.push((key.clone(), Some(volume)));
        }
    }
    edits
}
