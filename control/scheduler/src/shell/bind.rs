//! The binding cycle: binds volumes, then the pod.

use std::time::Duration;

use corten_api::api::core::v1::{Binding, ObjectReference, PersistentVolume, PersistentVolumeClaim, Pod};
use corten_api::meta::ObjectMeta;
use corten_api::well_known::SELECTED_NODE_ANNOTATION;
use corten_client::{Api, Key, Writes, error_message};
use kube::ResourceExt;
use kube::api::{Patch, PatchParams};
use serde_json::json;

use super::Writer;
use crate::cache::{ClaimInfo, VolumeInfo};
use crate::core::Placement;
use crate::model::NodeAttributes;
use crate::plugins::{ClaimPlan, claim_names};

/// Timeout for volume binding.
const VOLUME_BIND_TIMEOUT: Duration = Duration::from_secs(600);

/// If volume binding takes longer than this, an event reports which claims the pod waits for.
const VOLUME_EVENT_DELAY: Duration = Duration::from_secs(10);

/// The error message of a failed binding.
type Failure = String;

impl Writer {
    /// Binds the pod to its node. Returns whether it succeeded.
    #[tracing::instrument(level = "debug", skip_all, fields(pod = %placement.pod.key, node = %placement.node))]
    pub(super) async fn bind(&self, placement: &Placement) -> bool {
        let pod = &placement.pod;
        let result = match self.bind_volumes(placement).await {
            Ok(()) => self.create_binding(placement).await,
            Err(failure) => Err(failure),
        };
        match &result {
            Ok(()) => {
                tracing::debug!("bound the pod");
                let message = format!("Successfully assigned {} to {}", pod.key, placement.node);
                self.record_normal(&pod.key, &placement.scheduler, "Scheduled", message);
            }
            Err(error) => {
                tracing::debug!(error, "cannot bind pod");
                self.record_failed_scheduling(&pod.key, &placement.scheduler, &format!("binding failed: {error}"));
            }
        }
        result.is_ok()
    }

    async fn create_binding(&self, placement: &Placement) -> Result<(), Failure> {
        let key = &placement.pod.key;
        let binding = Binding {
            metadata: ObjectMeta {
                name: Some(key.name.clone()),
                namespace: Some(key.namespace.clone()),
                uid: Some(placement.pod.uid.clone()),
                ..ObjectMeta::default()
            },
            target: ObjectReference {
                kind: Some("Node".to_owned()),
                name: Some(placement.node.to_string()),
                ..ObjectReference::default()
            },
        };
        let api: Api<Pod> = Api::namespaced(self.client.clone(), &key.namespace);
        api.create_subresource("binding", &key.name, &binding).await.map_err(|error| error_message(&error))
    }

    /// Binds or provisions the pod's unbound claims and waits until they are bound.
    async fn bind_volumes(&self, placement: &Placement) -> Result<(), Failure> {
        if placement.claims.is_empty() {
            return Ok(());
        }
        let mut writes = Writes::default();
        for plan in &placement.claims {
            match plan {
                ClaimPlan::Bind { claim, uid, volume } => {
                    let volume = self.reserve(claim, uid, volume).await?;
                    writes.record(&self.feed.volumes, &volume);
                }
                ClaimPlan::Provision { claim } => {
                    let patch = json!({"metadata": {"annotations": {SELECTED_NODE_ANNOTATION: &*placement.node}}});
                    let api: Api<PersistentVolumeClaim> = Api::namespaced(self.client.clone(), &claim.namespace);
                    let patched = api.patch(&claim.name, &PatchParams::default(), &Patch::Merge(patch)).await;
                    writes.record(&self.feed.claims, &patched.map_err(|error| error_message(&error))?);
                }
            }
        }
        writes.wait_for_caches().await;
        let mut changes = self.feed.claims_changed.clone();
        let all_bound = async {
            loop {
                changes.mark_unchanged();
                if self.are_volumes_bound(placement)? {
                    return Ok(());
                }
                if changes.changed().await.is_err() {
                    return Err("claims are no longer watched".to_owned());
                }
            }
        };
        tokio::pin!(all_bound);
        if let Ok(result) = tokio::time::timeout(VOLUME_EVENT_DELAY, &mut all_bound).await {
            return result;
        }
        let (Placement { pod, scheduler, node, .. }, claims) = (placement, claim_names(&placement.claims));
        self.record_failed_scheduling(
            &pod.key,
            scheduler,
            &format!("node {node} was chosen, and claims have no volume yet: {claims}"),
        );
        let result = tokio::time::timeout(VOLUME_BIND_TIMEOUT, all_bound).await;
        result.map_err(|_| "timed out waiting for volumes to be bound")?
    }

    /// Sets a volume's `claimRef`; the volume controller completes the binding.
    async fn reserve(&self, claim: &Key, uid: &str, volume: &str) -> Result<PersistentVolume, Failure> {
        let cached = self.feed.volumes.get("", volume).ok_or_else(|| format!("volume {volume} is gone"))?;
        let patch = json!({
            // Fails if the volume has changed since, for example by another claim.
            "metadata": {
                "resourceVersion": cached.resource_version(),
                "annotations": {"pv.kubernetes.io/bound-by-controller": "yes"},
            },
            "spec": {"claimRef": {
                "apiVersion": "v1", "kind": "PersistentVolumeClaim",
                "namespace": claim.namespace, "name": claim.name, "uid": uid,
            }},
        });
        let api: Api<PersistentVolume> = Api::all(self.client.clone());
        let patched = api.patch(volume, &PatchParams::default(), &Patch::Merge(patch)).await;
        patched.map_err(|error| error_message(&error))
    }

    /// Whether all claims are bound to volumes that the node can access.
    fn are_volumes_bound(&self, placement: &Placement) -> Result<bool, Failure> {
        for plan in &placement.claims {
            let (ClaimPlan::Bind { claim: key, .. } | ClaimPlan::Provision { claim: key }) = plan;
            let claim = self.feed.claims.by_key(key).map(|claim| ClaimInfo::from_api(&claim));
            let claim = claim.ok_or_else(|| format!("claim {key} is gone"))?;
            if claim.bound {
                let volume = self.feed.volumes.get("", &claim.volume).map(|volume| VolumeInfo::from_api(&volume));
                // The volume informer may lag behind the claim informer. Skip the check then, because the claim may not
                // change again.
                let node = self.feed.nodes.get("", &placement.node).map(|node| NodeAttributes::from_api(&node));
                if volume.zip(node).is_some_and(|(volume, node)| !volume.is_accessible_from(&node)) {
                    return Err(format!("volume {} of claim {key} is not accessible from the node", claim.volume));
                }
                continue;
            }
            // The provisioner removed the selected-node annotation to request rescheduling.
            let withdrawn =
                matches!(plan, ClaimPlan::Provision { .. }) && claim.selected_node.as_deref() != Some(&*placement.node);
            if withdrawn {
                return Err(format!("no volume could be provisioned for claim {key} on this node"));
            }
            return Ok(false);
        }
        Ok(true)
    }
}
