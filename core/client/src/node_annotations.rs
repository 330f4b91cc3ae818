//! Publishes the state of a node's component in annotations of its Node.

use std::sync::Arc;
use std::time::Duration;

use corten_api::api::core::v1::Node;
use kube::ResourceExt;
use kube::api::{Patch, PatchParams};
use serde_json::{Value, json};
use tokio::sync::{Notify, watch};

use crate::{Api, Client, Informer};

const RETRY_DELAY: Duration = Duration::from_secs(5);

/// Values by key; `None` removes the annotation.
pub type NodeAnnotations = Vec<(&'static str, Option<String>)>;

/// Keeps the annotations of a Node as `wanted`. Returns when their sender is dropped.
pub async fn keep_node_annotations(
    client: &Client,
    nodes: Informer<Node>,
    name: &str,
    mut wanted: watch::Receiver<NodeAnnotations>,
) {
    let node_changed = Arc::new(Notify::new());
    let (listener, own_name) = (Arc::clone(&node_changed), name.to_owned());
    nodes.on_change(move |_, node| {
        if node.is_some_and(|node| node.metadata.name.as_ref() == Some(&own_name)) {
            listener.notify_one();
        }
    });
    loop {
        let annotations = wanted.borrow_and_update().clone();
        if let Some(patch) = nodes.get("", name).and_then(|node| plan(&node, annotations)) {
            let api = Api::<Node>::all(client.clone());
            if let Err(error) = api.patch(name, &PatchParams::default(), &Patch::Merge(patch)).await {
                tracing::debug!(%error, "cannot annotate the node");
                tokio::time::sleep(RETRY_DELAY).await;
                continue;
            }
        }
        tokio::select! {
            () = node_changed.notified() => {}
            changed = wanted.changed() => if changed.is_err() { return },
        }
    }
}

fn plan(node: &Node, wanted: NodeAnnotations) -> Option<Value> {
    let is_current = wanted.iter().all(|(key, value)| node.annotations().get(*key) == value.as_ref());
    (!is_current).then(|| json!({"metadata": {"annotations": Value::from_iter(wanted)}}))
}
