//! Volume expansion controller.
//!
//! Spec: <https://kubernetes.io/docs/concepts/storage/persistent-volumes/#expanding-persistent-volumes-claims>
//! Invariant: the PV's capacity is updated before the PVC's.

use corten_api::api::core::v1::{PersistentVolume, PersistentVolumeClaim};
use corten_api::local_volume::{self, Report, SIZE_ANNOTATION};
use corten_api::well_known::LOCAL_PATH;
use corten_client::{Api, Informer, Key, Next};
use kube::ResourceExt;
use kube::api::{Patch, PatchParams};
use serde_json::{Value, json};

use crate::context::{Context, Error};
use crate::persistent_volumes::accessors::{
    PROVISIONED_BY, annotation, capacity, claim_capacity, claim_of, phase_of_claim, requested, volume_of,
};

pub(crate) async fn run(cx: Context) {
    let (claims, volumes) = (cx.informers.get::<PersistentVolumeClaim>(), cx.informers.get::<PersistentVolume>());
    cx.enqueue_if(&claims, needs_expansion);
    let (queue, claim_cache) = (cx.queue.clone(), claims.clone());
    volumes.on_change(move |_, new| {
        let Some(claim_ref) = new.and_then(claim_of) else { return };
        let key = Key::new(claim_ref.namespace.clone().unwrap_or_default(), claim_ref.name.clone().unwrap_or_default());
        if claim_cache.by_key(&key).is_some_and(|claim| needs_expansion(&claim)) {
            queue.add(key);
        }
    });
    tokio::join!(claims.synced(), volumes.synced());
    cx.run_workers(1, move |cx, key| sync(cx, claims.clone(), volumes.clone(), key)).await;
}

fn needs_expansion(claim: &PersistentVolumeClaim) -> bool {
    phase_of_claim(claim) == "Bound" && requested(claim) > claim_capacity(claim)
}

#[derive(Debug, Default, PartialEq)]
struct Plan {
    volume: Option<Value>,
    claim: Option<Value>,
    event: Option<(&'static str, &'static str)>,
}

fn plan(claim: &PersistentVolumeClaim, volume: &PersistentVolume) -> Plan {
    if !needs_expansion(claim) {
        return Plan::default();
    }
    let is_image = local_volume::is_image(volume);
    if !is_image && annotation(&volume.metadata, PROVISIONED_BY) != Some(LOCAL_PATH) {
        let message = "Ignoring the PVC: didn't find a plugin capable of expanding the volume; \
            waiting for an external controller to process this PVC.";
        return Plan { event: Some(("ExternalExpanding", message)), ..Plan::default() };
    }
    let resources = claim.spec.as_ref().and_then(|spec| spec.resources.as_ref());
    let size = resources.and_then(|resources| resources.requests.as_ref()).and_then(|amounts| amounts.get("storage"));
    // A directory is limited only by its disk, so only its recorded sizes change. An image's node must expand it first.
    if is_image && Report::of(volume).unwrap_or_default().capacity < requested(claim).units().unsigned_abs() {
        if annotation(&volume.metadata, SIZE_ANNOTATION) == size.map(|size| size.0.as_str()) {
            return Plan::default();
        }
        let volume = Some(json!({"metadata": {"annotations": {SIZE_ANNOTATION: size}}}));
        return Plan { volume, claim: None, event: Some(("Resizing", "waiting for the node to expand the volume")) };
    }
    let storage = json!({"storage": size});
    Plan {
        volume: (capacity(volume) < requested(claim)).then(|| json!({"spec": {"capacity": storage}})),
        claim: Some(json!({"status": {
            "capacity": storage, "allocatedResources": storage, "allocatedResourceStatuses": null,
        }})),
        event: Some(("FileSystemResizeSuccessful", "the volume has grown to the requested size")),
    }
}

async fn sync(
    cx: Context,
    claims: Informer<PersistentVolumeClaim>,
    volumes: Informer<PersistentVolume>,
    key: Key,
) -> Result<Next, Error> {
    let Some(claim) = claims.by_key(&key) else { return Ok(Next::Wait) };
    let Some(volume) = volumes.get("", volume_of(&claim)) else { return Ok(Next::Wait) };
    let plan = plan(&claim, &volume);
    if let Some(mut patch) = plan.volume {
        patch["metadata"]["resourceVersion"] = json!(volume.resource_version());
        let api: Api<PersistentVolume> = Api::all(cx.client.clone());
        let written = api.patch(&volume.name_any(), &PatchParams::default(), &Patch::Merge(patch)).await?;
        cx.record(&written);
    }
    if let Some(mut patch) = plan.claim {
        patch["metadata"] = json!({"resourceVersion": claim.resource_version()});
        let api: Api<PersistentVolumeClaim> = Api::namespaced(cx.client.clone(), &key.namespace);
        let written = api.patch_status(&key.name, &PatchParams::default(), &Patch::Merge(patch)).await?;
        cx.record(&written);
    }
    if let Some((reason, message)) = plan.event {
        cx.normal(&*claim, reason, message);
    }
    Ok(Next::Wait)
}

#[cfg(test)]
mod tests {
    use super::*;
    use corten_api::volume_class::csi_source;

    fn from_json<K: corten_api::k8s_openapi::serde::de::DeserializeOwned>(value: Value) -> K {
        serde_json::from_value(value).expect("an object")
    }

    fn claim(phase: &str, request: &str, size: &str) -> PersistentVolumeClaim {
        from_json(json!({"spec": {"resources": {"requests": {"storage": request}}},
            "status": {"phase": phase, "capacity": {"storage": size}}}))
    }

    fn volume(provisioner: &str) -> PersistentVolume {
        from_json(
            json!({"metadata": {"annotations": {PROVISIONED_BY: provisioner}}, "spec": {"capacity": {"storage": "1Gi"}}}),
        )
    }

    #[test]
    fn an_image_has_its_new_capacity_only_once_its_node_has_expanded_it() {
        let image = |annotations: Value| {
            let spec = json!({"capacity": {"storage": "1Gi"}, "csi": csi_source("v", &[].into()).unwrap()});
            from_json(json!({"metadata": {"annotations": annotations}, "spec": spec}))
        };
        let claim = claim("Bound", "2Gi", "1Gi");
        let asked = plan(&claim, &image(json!({SIZE_ANNOTATION: "9Gi"})));
        assert_eq!(asked.volume, Some(json!({"metadata": {"annotations": {SIZE_ANNOTATION: "2Gi"}}})));
        assert_eq!(asked.claim, None);
        let reported = |bytes: u64| {
            let report = json!({"capacity": bytes}).to_string();
            plan(&claim, &image(json!({SIZE_ANNOTATION: "2Gi", local_volume::REPORT_ANNOTATION: report})))
        };
        assert_eq!(reported(1 << 30), Plan::default());
        assert_eq!(reported(2 << 30).volume, Some(json!({"spec": {"capacity": {"storage": "2Gi"}}})));
    }

    #[test]
    fn local_path_volumes_expand_immediately_and_others_wait_for_a_resizer() {
        let local = plan(&claim("Bound", "2Gi", "1Gi"), &volume(LOCAL_PATH));
        assert_eq!(local.volume, Some(json!({"spec": {"capacity": {"storage": "2Gi"}}})));
        assert_eq!(local.claim.expect("a status")["status"]["capacity"], json!({"storage": "2Gi"}));
        let foreign = plan(&claim("Bound", "2Gi", "1Gi"), &volume("example.com/disks"));
        assert_eq!((foreign.volume, foreign.claim), (None, None));
        assert_eq!(foreign.event.expect("an event").0, "ExternalExpanding");
        for claim in [claim("Bound", "1Gi", "1Gi"), claim("Bound", "1Gi", "2Gi"), claim("Pending", "2Gi", "1Gi")] {
            assert_eq!(plan(&claim, &volume(LOCAL_PATH)), Plan::default());
        }
    }
}
