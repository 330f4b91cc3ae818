//! Maintenance of published CSI volumes: online expansion and periodic republishing.

use std::sync::Arc;
use std::time::Duration;

use corten_api::api::core::v1::{PersistentVolumeClaim, Pod};
use corten_api::k8s_openapi::apimachinery::pkg::api::resource::Quantity as Text;
use corten_api::quantity::Quantity;
use corten_base::{Backoff, chain};
use corten_client::{Api, reference};
use kube::ResourceExt;
use kube::api::{Patch, PatchParams};
use serde_json::json;
use tokio::time::Instant;

use super::Csi;
use super::place::{Place, seen};
use super::record::Record;
use super::request::{Order, Wanted};
use crate::sources::PodSources;
use crate::volumes::payload::Owner;

/// Interval between republish calls, similar to upstream.
const AGAIN: Duration = Duration::from_secs(90);
/// Claim conditions that are cleared when node expansion completes.
const OVER: [&str; 3] = ["Resizing", "FileSystemResizePending", "NodeResizeError"];

impl Csi {
    /// Expands and republishes a pod's volumes until the future is dropped. Each volume comes with its claim name, if
    /// any.
    pub(in crate::volumes) async fn keep(
        self: Arc<Self>,
        pod: Arc<Pod>,
        volumes: Vec<(Arc<Wanted>, Option<String>)>,
        used: PodSources,
    ) {
        let mut changes = used.changes();
        let mut backoff = Backoff::new(Duration::from_secs(5), 2, Duration::from_secs(300));
        let mut due = Instant::now() + AGAIN;
        loop {
            let mut failed = false;
            for (wanted, claim) in &volumes {
                let Some(claim) = claim else { continue };
                if let Err(why) = self.grow(&pod, wanted, &used, claim).await {
                    failed = true;
                    let name = &wanted.record.name;
                    let message = format!("NodeExpandVolume.NodeExpandVolume failed for volume {name:?} : {why}");
                    self.recorder.warning(&self.clock, reference(&*pod), "VolumeResizeFailed", message);
                }
            }
            let mut repeats = false;
            for (wanted, _) in &volumes {
                match self.republish(&pod, wanted, due <= Instant::now()).await {
                    Ok(wants) => repeats |= wants,
                    Err(why) => {
                        repeats = true;
                        tracing::warn!(volume = wanted.record.name, why, "cannot republish volume");
                    }
                }
            }
            if due <= Instant::now() {
                due = Instant::now() + AGAIN;
            }
            let again = if failed { Some(backoff.next_delay()) } else { None };
            if !failed {
                backoff.reset();
            }
            let until = again.map(|delay| Instant::now() + delay).into_iter().chain(repeats.then_some(due)).min();
            tokio::select! {
                () = changes.next() => {}
                () = sleep_until(until) => {}
            }
        }
    }

    /// Republishes a volume if its driver requires that and `is_due` is set. Returns whether the driver requires it.
    async fn republish(&self, pod: &Pod, wanted: &Wanted, is_due: bool) -> Result<bool, String> {
        let policy = self.policy(&wanted.record.driver).await?;
        if !policy.wants_republish() || !is_due {
            return Ok(policy.wants_republish());
        }
        let driver = self.drivers.get(&wanted.record.driver).await?;
        let order = self.order(pod, wanted, driver.capabilities().await?).await?;
        let turn = self.turns.take(wanted.record.id()).await;
        let place = Place::of(&self.data_dir, &pod.uid().unwrap_or_default(), &wanted.record);
        self.publish(pod, (&driver, &turn), &policy, &order, &place.target).await.map(|()| true)
    }

    /// Returns a request builder for an already published volume.
    async fn order<'a>(
        &self,
        pod: &Pod,
        wanted: &'a Wanted,
        can: super::driver::Capabilities,
    ) -> Result<Order<'a>, String> {
        let place = Place::of(&self.data_dir, &pod.uid().unwrap_or_default(), &wanted.record);
        let known = Record::read(&place.dir).map_err(|error| error.to_string())?.unwrap_or_default();
        let publish_context = self.attachments.hold(&known, &place.dir).await?;
        let (target, staging) = (seen(&place.target, &self.data_dir), seen(&place.staging, &self.data_dir));
        Ok(Order { wanted, can, group: Owner::of(pod).group, publish_context, target, staging })
    }

    /// Expands the file system if the volume has grown, and updates the claim's status.
    async fn grow(&self, pod: &Pod, wanted: &Wanted, used: &PodSources, claim: &str) -> Result<(), String> {
        let Some(claim) = used.claim(claim).await? else { return Ok(()) };
        if wanted.read_only || !wants_more(&claim) {
            return Ok(());
        }
        let volume = self.sources.volume(&wanted.record.name).await?;
        let size = volume.and_then(|volume| volume.spec?.capacity?.remove("storage"));
        let Some(size) = size.filter(|size| bytes(Some(size)) > bytes(granted(&claim))) else {
            // The claim is updated again once the controller has expanded the volume.
            return Ok(());
        };
        let driver = self.drivers.get(&wanted.record.driver).await?;
        let can = driver.capabilities().await?;
        if !can.expand {
            return Ok(());
        }
        let order = self.order(pod, wanted, can).await?;
        let secrets = self.secrets(wanted.expand_secret.as_ref()).await?;
        let turn = self.turns.take(wanted.record.id()).await;
        driver.expand(&turn, order.expand(bytes(Some(&size)), secrets)).await?;
        drop(turn);
        let claims: Api<PersistentVolumeClaim> =
            Api::namespaced(self.sources.client().clone(), &claim.namespace().unwrap_or_default());
        let patch = Patch::Merge(grown(&claim, &size));
        let written = claims.patch_status(&claim.name_any(), &PatchParams::default(), &patch).await;
        match written {
            // Another pod with the same claim updated it first.
            Err(kube::Error::Api(status)) if status.code == 409 => return Ok(()),
            written => written.map_err(|error| format!("cannot update the claim's capacity: {}", chain(&error)))?,
        };
        let (name, node) = (&wanted.record.name, self.sources.node_name());
        let message = format!("MountVolume.NodeExpandVolume succeeded for volume {name:?} {node}");
        self.recorder.normal(&self.clock, reference(pod), "FileSystemResizeSuccessful", message);
        Ok(())
    }
}

async fn sleep_until(time: Option<Instant>) {
    match time {
        Some(time) => tokio::time::sleep_until(time).await,
        None => std::future::pending().await,
    }
}

fn bytes(text: Option<&Text>) -> i64 {
    text.and_then(|text| Quantity::of(text).ok()).map_or(0, Quantity::units)
}

fn granted(claim: &PersistentVolumeClaim) -> Option<&Text> {
    claim.status.as_ref()?.capacity.as_ref()?.get("storage")
}

fn wants_more(claim: &PersistentVolumeClaim) -> bool {
    let resources = claim.spec.as_ref().and_then(|spec| spec.resources.as_ref());
    let wanted = resources.and_then(|resources| resources.requests.as_ref()).and_then(|amounts| amounts.get("storage"));
    bytes(wanted) > bytes(granted(claim))
}

/// Returns the claim status patch for a completed expansion.
fn grown(claim: &PersistentVolumeClaim, size: &Text) -> serde_json::Value {
    let conditions = claim.status.as_ref().and_then(|status| status.conditions.clone()).unwrap_or_default();
    let left: Vec<_> = conditions.into_iter().filter(|own| !OVER.contains(&&*own.type_)).collect();
    json!({"metadata": {"resourceVersion": claim.resource_version()}, "status": {
        "capacity": {"storage": size}, "conditions": left, "allocatedResourceStatuses": null,
    }})
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_claim_says_its_new_size_and_that_all_is_over() {
        let claim = |has: &str| -> PersistentVolumeClaim {
            serde_json::from_value(json!({
                "metadata": {"resourceVersion": "5"}, "spec": {"resources": {"requests": {"storage": "2Gi"}}},
                "status": {"capacity": {"storage": has}, "conditions": [
                    {"type": "FileSystemResizePending", "status": "True"}, {"type": "Other", "status": "True"}]},
            }))
            .expect("a claim")
        };
        assert!(wants_more(&claim("1Gi")) && !wants_more(&claim("2Gi")) && !wants_more(&claim("3Gi")));
        let patch = grown(&claim("1Gi"), &Text("2Gi".to_owned()));
        assert_eq!(patch["status"]["capacity"]["storage"], "2Gi");
        assert_eq!(patch["status"]["conditions"].as_array().map(Vec::len), Some(1));
        assert_eq!(patch["metadata"]["resourceVersion"], "5");
    }
}
