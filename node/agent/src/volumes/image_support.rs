//! Publishes whether the node can create images, and how large, for the scheduler.

use corten_api::api::core::v1::Node;
use corten_api::local_volume::{SUPPORT_ANNOTATION, Support};
use corten_client::{Client, Informer, keep_node_annotations};
use corten_volume::Images;
use tokio::sync::watch;

use super::LocalVolumes;

/// A smaller change of the free space is published only when the node's volumes change, so an idle node does not write.
const MIN_CHANGE_BYTES: u64 = 128 << 20;
const MIN_CHANGE_DIVISOR: u64 = 20;

/// Measures at each of `passes`, and when `volumes` change. Returns when either ends.
pub(crate) async fn publish<T>(
    images: &Images,
    client: &Client,
    nodes: Informer<Node>,
    node: &str,
    mut passes: watch::Receiver<T>,
    mut volumes: watch::Receiver<LocalVolumes>,
) {
    nodes.synced().await;
    let mut published = nodes.get("", node).and_then(|node| Support::of(&node));
    let (sender, wanted) = watch::channel(Vec::new());
    let measure = async {
        let mut image_bytes = 0;
        loop {
            let before = std::mem::replace(&mut image_bytes, total_image_bytes(&volumes.borrow_and_update()));
            let images = images.clone();
            if let Ok(current) = corten_base::blocking(move || support(&images)).await {
                let is_close = |old: &Support| before == image_bytes && is_close(old, &current);
                let support = published.take().filter(is_close).unwrap_or(current);
                sender.send_replace(vec![(SUPPORT_ANNOTATION, serde_json::to_string(&support).ok())]);
                published = Some(support);
            }
            let changed = tokio::select! {
                changed = passes.changed() => changed,
                changed = volumes.changed() => changed,
            };
            if changed.is_err() {
                return;
            }
        }
    };
    tokio::select! {
        () = measure => {}
        () = keep_node_annotations(client, nodes.clone(), node, wanted) => {}
    }
}

fn total_image_bytes(volumes: &LocalVolumes) -> u64 {
    volumes.values().filter_map(|volume| volume.image_bytes).fold(0, u64::saturating_add)
}

fn support(images: &Images) -> Support {
    let available = corten_volume::check_support().and_then(|()| images.available_bytes());
    available.map_or_else(|error| Support::Unsupported(corten_base::chain(&error)), Support::Available)
}

fn is_close(old: &Support, new: &Support) -> bool {
    match (old, new) {
        (Support::Available(old), Support::Available(new)) => {
            old.abs_diff(*new) < MIN_CHANGE_BYTES.max(old / MIN_CHANGE_DIVISOR)
        }
        _ => old == new,
    }
}
