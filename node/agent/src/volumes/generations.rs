//! Records the generation of each built-in volume beside its data, and publishes which ones the node has.

use std::path::Path;
use std::sync::Arc;

use corten_api::Typed;
use corten_api::api::core::v1::{Node, PersistentVolume};
use corten_api::generation::{self, Hold, INVENTORY_ANNOTATION, Inventory};
use corten_api::local_volume;
use corten_api::replication::Replication;
use corten_api::well_known::MOVING_FROM_ANNOTATION;
use corten_base::{blocking, chain};
use corten_client::{Client, Informer, keep_node_annotations};
use corten_volume::Records;
use kube::ResourceExt;
use tokio::sync::{Mutex, Notify, watch};

/// Bounds the node's annotation. The claims whose data has moved last are listed.
const MAX_CLAIMS: usize = 400;

/// The records of one node.
pub(crate) struct Generations {
    records: Records,
    writing: Mutex<()>,
    changed: Notify,
}

impl Generations {
    pub(crate) fn new(volumes_dir: &Path) -> Arc<Self> {
        Arc::new(Self { records: Records::new(volumes_dir), writing: Mutex::new(()), changed: Notify::new() })
    }

    /// Records a volume of this node. A full disk must not keep its pod from starting, so a failure is only logged.
    pub(super) async fn record(&self, volume: &PersistentVolume) {
        let is_bound = volume.status.as_ref().and_then(|status| status.phase.as_deref()) == Some("Bound");
        if !is_bound || Hold::of(volume).is_some() || volume.annotations().contains_key(MOVING_FROM_ANNOTATION) {
            return;
        }
        let (records, mut volume) = (self.records.clone(), volume.clone());
        volume.metadata.managed_fields = None;
        let _writing = self.writing.lock().await;
        let write = move || {
            let saved = records.get(&volume.name_any()).and_then(|bytes| PersistentVolume::from_json(&bytes).ok());
            let is_needed = saved.is_none_or(|saved| supersedes(&volume, &saved));
            let record = volume.to_json().ok().filter(|_| is_needed);
            record.map(|record| records.put(&volume.name_any(), &record)).transpose()
        };
        if let Ok(Err(error)) = blocking(write).await {
            tracing::warn!(error = chain(&error), "cannot record the generation of a volume");
        }
        // Its directory may have been created since the record was.
        self.changed.notify_one();
    }

    /// Drops the record of a volume whose data has been deleted.
    pub(super) async fn forget(&self, volume: String) {
        let records = self.records.clone();
        // A record without data is ignored.
        let _ = blocking(move || records.remove(&volume)).await;
        self.changed.notify_one();
    }

    /// Keeps the node's annotation current, until the future is dropped.
    pub(crate) async fn publish(&self, client: &Client, nodes: Informer<Node>, node: &str) {
        let (sender, wanted) = watch::channel(Vec::new());
        let read = async {
            loop {
                let records = self.records.clone();
                if let Ok(inventory) = blocking(move || inventory(&records)).await {
                    let text = serde_json::to_string(&inventory).ok().filter(|_| !inventory.is_empty());
                    sender.send_replace(vec![(INVENTORY_ANNOTATION, text)]);
                }
                self.changed.notified().await;
            }
        };
        tokio::select! {
            () = read => {}
            () = keep_node_annotations(client, nodes, node, wanted) => {}
        }
    }
}

/// A restored object never replaces the record of later data.
fn supersedes(volume: &PersistentVolume, saved: &PersistentVolume) -> bool {
    let describe = |volume: &PersistentVolume| {
        let copies = Replication::of(volume).map(|record| Vec::from_iter(record.copies().map(|replica| replica.id)));
        (generation::of(volume), generation::claim(volume), local_volume::capacity(volume), copies)
    };
    generation::of(volume) >= generation::of(saved) && describe(volume) != describe(saved)
}

fn inventory(records: &Records) -> Inventory {
    let volumes = records.list().into_iter().filter_map(|bytes| PersistentVolume::from_json(&bytes).ok());
    let mut all = Vec::from_iter(volumes.filter_map(|it| Some((generation::of(&it), generation::claim(&it)?))));
    all.sort_unstable();
    let newest = all.split_off(all.len().saturating_sub(MAX_CLAIMS));
    newest.into_iter().map(|(generation, claim)| (claim, generation)).collect()
}
