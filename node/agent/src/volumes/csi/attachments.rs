//! Tracks volumes that must be attached to this node before they are mounted.
//!
//! The attach/detach controller writes `status.volumesAttached` and the node writes `status.volumesInUse`; only volumes
//! that are not in use are detached. A volume is therefore mounted only once it appears in both.
//!
//! Behaviour: pkg/kubelet/volumemanager of Kubernetes v1.36.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use corten_api::api::core::v1::Node;
use corten_api::api::storage::v1::VolumeAttachment;
use corten_api::attachment::VOLUME_PREFIX;
use corten_client::{Api, error_message};
use kube::ResourceExt;
use kube::api::{Patch, PatchParams};
use serde_json::json;
use tokio::sync::watch;

use super::record::Record;
use crate::sources::Sources;

/// How long to wait for an attachment before reporting an error for the pod.
const ATTACH_TIMEOUT: Duration = Duration::from_secs(120);
const RETRY_DELAY: Duration = Duration::from_secs(1);

pub(super) struct Attachments {
    sources: Arc<Sources>,
    /// IDs of the volumes in use, each with the directory of its record.
    used: watch::Sender<BTreeSet<(String, PathBuf)>>,
    status: watch::Sender<NodeVolumeStatus>,
}

/// Volume fields of the Node's status.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct NodeVolumeStatus {
    node_exists: bool,
    attached: BTreeSet<String>,
    in_use: Vec<String>,
}

impl NodeVolumeStatus {
    fn from_node(node: Option<&Node>) -> Self {
        let status = node.and_then(|node| node.status.clone()).unwrap_or_default();
        Self {
            node_exists: node.is_some(),
            attached: status.volumes_attached.into_iter().flatten().map(|volume| volume.name).collect(),
            in_use: status.volumes_in_use.unwrap_or_default(),
        }
    }
}

impl Attachments {
    pub(super) fn new(sources: Arc<Sources>) -> Self {
        Self { sources, used: watch::Sender::default(), status: watch::Sender::default() }
    }

    /// Keeps `status.volumesInUse` up to date until the future is dropped. `records` are the volumes in use before the
    /// agent restarted.
    pub(super) async fn run(&self, records: Vec<(PathBuf, Record)>) {
        for (dir, volume) in records.into_iter().filter(|(_, volume)| volume.attachment.is_some()) {
            self.used.send_if_modified(|used| used.insert((volume.id(), dir)));
        }
        let (status, node_name) = (self.status.clone(), self.sources.node_name().to_owned());
        self.sources.nodes().on_change(move |old, new| {
            if new.or(old).is_some_and(|node| node.name_any() == node_name) {
                let current = NodeVolumeStatus::from_node(new);
                status.send_if_modified(|before| std::mem::replace(before, current.clone()) != current);
            }
        });
        let (mut used, mut status) = (self.used.subscribe(), self.status.subscribe());
        loop {
            let ids: BTreeSet<String> =
                used.borrow_and_update().iter().map(|(id, _)| format!("{VOLUME_PREFIX}{id}")).collect();
            let ids: Vec<String> = ids.into_iter().collect();
            let current = status.borrow_and_update().clone();
            if current.node_exists && current.in_use != ids {
                let patch = Patch::Merge(json!({"status": {"volumesInUse": ids}}));
                let nodes: Api<Node> = Api::all(self.sources.client().clone());
                let name = self.sources.node_name();
                if let Err(error) = nodes.patch_status(name, &PatchParams::default(), &patch).await {
                    tracing::warn!(error = error_message(&error), "cannot update the node's volumesInUse");
                    tokio::time::sleep(RETRY_DELAY).await;
                    continue;
                }
            }
            tokio::select! {
                Ok(()) = used.changed() => {}
                Ok(()) = status.changed() => {}
                else => return,
            }
        }
    }

    /// Marks a volume as in use until [`Self::release`] and waits until it is attached. Returns the publish context,
    /// which is empty for volumes that need no attachment.
    pub(super) async fn acquire(&self, volume: &Record, dir: &Path) -> Result<BTreeMap<String, String>, String> {
        let Some(attachment) = &volume.attachment else { return Ok(BTreeMap::new()) };
        let id = format!("{VOLUME_PREFIX}{}", volume.id());
        self.used.send_if_modified(|used| used.insert((volume.id(), dir.to_owned())));
        let mut node_status = self.status.subscribe();
        let is_ready = |status: &NodeVolumeStatus| status.attached.contains(&id) && status.in_use.contains(&id);
        if tokio::time::timeout(ATTACH_TIMEOUT, node_status.wait_for(is_ready)).await.is_err() {
            return Err(format!("Volume not attached according to node status for volume {id:?}"));
        }
        let api: Api<VolumeAttachment> = Api::all(self.sources.client().clone());
        let found = api.get_opt(attachment).await.map_err(|error| error_message(&error))?;
        let found = found.ok_or_else(|| format!("volumeattachment {attachment:?} not found"))?;
        // The Node's status may lag behind the VolumeAttachment.
        if found.metadata.deletion_timestamp.is_some() {
            return Err(format!("volumeattachment {attachment:?} is being deleted"));
        }
        let status = found.status.filter(|status| status.attached);
        let status = status.ok_or_else(|| format!("volumeattachment {attachment:?} is not attached"))?;
        Ok(status.attachment_metadata.unwrap_or_default())
    }

    /// Releases a pod's use of a volume.
    pub(super) fn release(&self, volume: &Record, dir: &Path) {
        self.used.send_if_modified(|used| used.remove(&(volume.id(), dir.to_owned())));
    }
}
