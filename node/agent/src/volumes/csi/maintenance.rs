//! Maintenance of published CSI volumes: online expansion and periodic republishing.

use std::sync::Arc;
use std::time::Duration;

use corten_api::api::core::v1::{PersistentVolumeClaim, Pod};
use corten_api::k8s_openapi::apimachinery::pkg::api::resource::Quantity as ApiQuantity;
use corten_api::quantity::Quantity;
use corten_base::Backoff;
use corten_client::{Api, error_message, reference};
use futures::future::OptionFuture;
use kube::ResourceExt;
use kube::api::{Patch, PatchParams};
use serde_json::json;
use tokio::time::Instant;

use super::Csi;
use super::paths::{VolumePaths, driver_path};
use super::record::Record;
use super::request::{CsiVolume, RequestBuilder};
use crate::sources::PodSources;
use crate::volumes::payload::Owner;

/// Interval between republish calls, similar to upstream.
const REPUBLISH_INTERVAL: Duration = Duration::from_secs(90);
/// Claim conditions that are cleared when node expansion completes.
const RESIZE_CONDITIONS: [&str; 3] = ["Resizing", "FileSystemResizePending", "NodeResizeError"];

impl Csi {
    /// Expands and republishes a pod's volumes until the future is dropped. Each volume comes with its claim name, if
    /// any.
    pub(in crate::volumes) async fn maintain(
        self: Arc<Self>,
        pod: Arc<Pod>,
        volumes: Vec<(Arc<CsiVolume>, Option<String>)>,
        used: PodSources,
    ) {
        let mut changes = used.changes();
        let mut backoff = Backoff::new(Duration::from_secs(5), 2, Duration::from_secs(300));
        let mut due = Instant::now() + REPUBLISH_INTERVAL;
        loop {
            let mut failed = false;
            for (volume, claim) in &volumes {
                let Some(claim) = claim else { continue };
                if let Err(why) = self.expand(&pod, volume, &used, claim).await {
                    failed = true;
                    let name = &volume.record.name;
                    let message = format!("NodeExpandVolume.NodeExpandVolume failed for volume {name:?} : {why}");
                    self.recorder.warning(&self.clock, reference(&*pod), "VolumeResizeFailed", message);
                }
            }
            let mut repeats = false;
            for (volume, _) in &volumes {
                match self.republish(&pod, volume, due <= Instant::now()).await {
                    Ok(required) => repeats |= required,
                    Err(why) => {
                        repeats = true;
                        tracing::warn!(volume = volume.record.name, why, "cannot republish volume");
                    }
                }
            }
            if due <= Instant::now() {
                due = Instant::now() + REPUBLISH_INTERVAL;
            }
            let retry_delay = if failed { Some(backoff.next_delay()) } else { None };
            if !failed {
                backoff.reset();
            }
            let until = retry_delay.map(|delay| Instant::now() + delay).into_iter().chain(repeats.then_some(due)).min();
            tokio::select! {
                () = changes.next() => {}
                Some(()) = OptionFuture::from(until.map(tokio::time::sleep_until)) => {}
            }
        }
    }

    /// Republishes a volume if its driver requires that and `is_due` is set. Returns whether the driver requires it.
    async fn republish(&self, pod: &Pod, volume: &CsiVolume, is_due: bool) -> Result<bool, String> {
        let policy = self.policy(&volume.record.driver).await?;
        if !policy.requires_republish() || !is_due {
            return Ok(policy.requires_republish());
        }
        let driver = self.drivers.get(&volume.record.driver).await?;
        let builder = self.request_builder(pod, volume, driver.capabilities().await?).await?;
        let guard = Arc::new(self.locks.lock(&volume.record.id()).await);
        let paths = VolumePaths::new(&self.data_dir, &pod.uid().unwrap_or_default(), &volume.record);
        self.publish(pod, (&driver, &guard), &policy, &builder, &paths.target).await.map(|()| true)
    }

    /// Returns a request builder for an already published volume.
    async fn request_builder<'a>(
        &self,
        pod: &Pod,
        volume: &'a CsiVolume,
        capabilities: super::driver::Capabilities,
    ) -> Result<RequestBuilder<'a>, String> {
        let paths = VolumePaths::new(&self.data_dir, &pod.uid().unwrap_or_default(), &volume.record);
        let record = Record::read(&paths.dir).map_err(|error| error.to_string())?.unwrap_or_default();
        let publish_context = self.attachments.acquire(&record, &paths.dir).await?;
        let (target, staging) =
            (driver_path(&paths.target, &self.data_dir), driver_path(&paths.staging, &self.data_dir));
        Ok(RequestBuilder { volume, capabilities, group: Owner::from_pod(pod).group, publish_context, target, staging })
    }

    /// Expands the file system if the volume has grown, and updates the claim's status.
    async fn expand(&self, pod: &Pod, csi_volume: &CsiVolume, used: &PodSources, claim: &str) -> Result<(), String> {
        let Some(claim) = used.claim(claim).await? else { return Ok(()) };
        if csi_volume.read_only || !needs_expansion(&claim) {
            return Ok(());
        }
        let volume = self.sources.volume(&csi_volume.record.name).await?;
        let size = volume.and_then(|volume| volume.spec?.capacity?.remove("storage"));
        let Some(size) = size.filter(|size| bytes(Some(size)) > bytes(status_capacity(&claim))) else {
            // The claim is updated again once the controller has expanded the volume.
            return Ok(());
        };
        let driver = self.drivers.get(&csi_volume.record.driver).await?;
        let capabilities = driver.capabilities().await?;
        if !capabilities.expand {
            return Ok(());
        }
        let builder = self.request_builder(pod, csi_volume, capabilities).await?;
        let secrets = self.secrets(csi_volume.expand_secret.as_ref()).await?;
        let guard = Arc::new(self.locks.lock(&csi_volume.record.id()).await);
        driver.expand(&guard, builder.expand(bytes(Some(&size)), secrets)).await?;
        drop(guard);
        let claims: Api<PersistentVolumeClaim> =
            Api::namespaced(self.sources.client().clone(), &claim.namespace().unwrap_or_default());
        let patch = Patch::Merge(expanded_patch(&claim, &size));
        let written = claims.patch_status(&claim.name_any(), &PatchParams::default(), &patch).await;
        match written {
            // Another pod with the same claim updated it first.
            Err(kube::Error::Api(status)) if status.code == 409 => return Ok(()),
            written => {
                written.map_err(|error| format!("cannot update the claim's capacity: {}", error_message(&error)))?
            }
        };
        let (name, node) = (&csi_volume.record.name, self.sources.node_name());
        let message = format!("MountVolume.NodeExpandVolume succeeded for volume {name:?} {node}");
        self.recorder.normal(&self.clock, reference(pod), "FileSystemResizeSuccessful", message);
        Ok(())
    }
}

fn bytes(text: Option<&ApiQuantity>) -> i64 {
    text.and_then(|text| Quantity::from_api(text).ok()).map_or(0, Quantity::units)
}

fn status_capacity(claim: &PersistentVolumeClaim) -> Option<&ApiQuantity> {
    claim.status.as_ref()?.capacity.as_ref()?.get("storage")
}

fn needs_expansion(claim: &PersistentVolumeClaim) -> bool {
    let resources = claim.spec.as_ref().and_then(|spec| spec.resources.as_ref());
    let requested =
        resources.and_then(|resources| resources.requests.as_ref()).and_then(|amounts| amounts.get("storage"));
    bytes(requested) > bytes(status_capacity(claim))
}

/// Returns the claim status patch for a completed expansion.
fn expanded_patch(claim: &PersistentVolumeClaim, size: &ApiQuantity) -> serde_json::Value {
    let conditions = claim.status.as_ref().and_then(|status| status.conditions.clone()).unwrap_or_default();
    let remaining: Vec<_> =
        conditions.into_iter().filter(|condition| !RESIZE_CONDITIONS.contains(&&*condition.type_)).collect();
    json!({"metadata": {"resourceVersion": claim.resource_version()}, "status": {
        "capacity": {"storage": size}, "conditions": remaining, "allocatedResourceStatuses": null,
    }})
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn expansion_patch_sets_capacity_and_clears_resize_conditions() {
        let claim = |has: &str| -> PersistentVolumeClaim {
            serde_json::from_value(json!({
                "metadata": {"resourceVersion": "5"}, "spec": {"resources": {"requests": {"storage": "2Gi"}}},
                "status": {"capacity": {"storage": has}, "conditions": [
                    {"type": "FileSystemResizePending", "status": "True"}, {"type": "Other", "status": "True"}]},
            }))
            .expect("a claim")
        };
        assert!(needs_expansion(&claim("1Gi")) && !needs_expansion(&claim("2Gi")) && !needs_expansion(&claim("3Gi")));
        let patch = expanded_patch(&claim("1Gi"), &ApiQuantity("2Gi".to_owned()));
        assert_eq!(patch["status"]["capacity"]["storage"], "2Gi");
        assert_eq!(patch["status"]["conditions"].as_array().map(Vec::len), Some(1));
        assert_eq!(patch["metadata"]["resourceVersion"], "5");
    }
}
