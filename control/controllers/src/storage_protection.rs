//! Removes the protection finalizer from terminating PVCs, PVs and VolumeAttributesClasses once they are unused.
//!
//! Behaviour: pkg/controller/volume/{pvcprotection,pvprotection,vacprotection} of Kubernetes v1.36. Invariant: removes
//! only its own finalizer.

use corten_api::api::core::v1::{PersistentVolume, PersistentVolumeClaim, Pod};
use corten_api::api::storage::v1::VolumeAttributesClass;
use corten_api::meta::ObjectMeta;
use corten_client::{Api, Index, Informer, Key, Kind, Next};
use kube::ResourceExt;
use kube::api::{ListParams, Patch, PatchParams};
use serde_json::json;

use crate::context::{Context, Error, ignore_not_found, pace};
use crate::pods::{PODS_BY_CLAIM, claim_names, ephemeral_claim_name};

const PVC_FINALIZER: &str = "kubernetes.io/pvc-protection";
const PV_FINALIZER: &str = "kubernetes.io/pv-protection";
const VAC_FINALIZER: &str = "kubernetes.io/vac-protection";

/// The PVCs that wait for the removal of the finalizer, by namespace.
static TERMINATING_CLAIMS: Index<PersistentVolumeClaim> = Index {
    name: "terminating",
    values: |claim| {
        claim.namespace().filter(|_| is_deletion_candidate(&claim.metadata, PVC_FINALIZER)).into_iter().collect()
    },
};

/// Protects a PVC while a scheduled pod uses it. The queue holds namespaces, so that one list of pods serves many PVCs.
pub(crate) async fn run_pvc_protection(cx: Context) {
    let (claims, pods) = (cx.informers.get::<PersistentVolumeClaim>(), cx.informers.get::<Pod>());
    let queue = cx.queue.clone();
    claims.on_change(move |_, new| {
        new.into_iter().flat_map(TERMINATING_CLAIMS.values).for_each(|namespace| queue.add(Key::new("", namespace)));
    });
    let queue = cx.queue.clone();
    pods.on_change(move |old, new| {
        if let Some(pod) = old.filter(|old| new.is_none_or(is_shut_down) && !claim_names(old).is_empty()) {
            queue.add(Key::new("", pod.namespace().unwrap_or_default()));
        }
    });
    tokio::join!(claims.synced(), pods.synced());
    cx.run_workers(2, move |cx, key| release_claims(cx, claims.clone(), pods.clone(), key.name)).await;
}

async fn release_claims(
    cx: Context,
    claims: Informer<PersistentVolumeClaim>,
    pods: Informer<Pod>,
    namespace: String,
) -> Result<Next, Error> {
    let terminating = claims.indexed_keys(&TERMINATING_CLAIMS, &namespace);
    let is_used =
        |key: &Key| pods.indexed(&PODS_BY_CLAIM, &key.to_string()).iter().any(|pod| uses_claim(pod, &key.name));
    let unused: Vec<_> = terminating.iter().filter(|key| !is_used(key)).filter_map(|key| claims.by_key(key)).collect();
    if unused.is_empty() {
        pace(terminating).await;
        return Ok(Next::Wait);
    }
    // The cache may miss a newly scheduled pod, and deleting the PVC can delete its data, so check with the API server.
    let scheduled = ListParams::default().fields("spec.nodeName!=");
    let live = Api::<Pod>::namespaced(cx.client.clone(), &namespace).list(&scheduled).await?;
    let (api, mut result) = (Api::<PersistentVolumeClaim>::namespaced(cx.client, &namespace), Ok(()));
    for claim in unused {
        let name = claim.name_any();
        if is_deletion_candidate(&claim.metadata, PVC_FINALIZER) && !live.iter().any(|pod| uses_claim(pod, &name)) {
            result = result.and(remove_finalizer(&api, &claim.metadata, PVC_FINALIZER).await);
        }
    }
    pace(live).await;
    result.map(|()| Next::Wait)
}

/// Protects a PV while it is bound.
pub(crate) async fn run_pv_protection(cx: Context) {
    let volumes = cx.informers.get::<PersistentVolume>();
    cx.enqueue_if(&volumes, |volume| is_deletion_candidate(&volume.metadata, PV_FINALIZER));
    volumes.synced().await;
    cx.run_workers(1, move |cx, key| {
        let volumes = volumes.clone();
        async move {
            let Some(volume) = volumes.by_key(&key) else { return Ok(Next::Wait) };
            if volume.status.as_ref().and_then(|status| status.phase.as_deref()) != Some("Bound") {
                remove_finalizer(&Api::<PersistentVolume>::all(cx.client), &volume.metadata, PV_FINALIZER).await?;
            }
            Ok(Next::Wait)
        }
    })
    .await;
}

/// Protects a VolumeAttributesClass while a PV or PVC refers to it.
pub(crate) async fn run_vac_protection(cx: Context) {
    let classes = cx.informers.get::<VolumeAttributesClass>();
    let (volumes, claims) = (cx.informers.get::<PersistentVolume>(), cx.informers.get::<PersistentVolumeClaim>());
    cx.enqueue_if(&classes, |class| is_deletion_candidate(&class.metadata, VAC_FINALIZER));
    let queue = cx.queue.clone();
    volumes.on_change(move |old, _| {
        old.and_then(class_of_volume).into_iter().for_each(|class| queue.add(Key::new("", class)));
    });
    let queue = cx.queue.clone();
    claims.on_change(move |old, _| {
        old.into_iter().flat_map(classes_of_claim).for_each(|class| queue.add(Key::new("", class)));
    });
    tokio::join!(classes.synced(), volumes.synced(), claims.synced());
    cx.run_workers(1, move |cx, key| {
        let (classes, volumes, claims) = (classes.clone(), volumes.clone(), claims.clone());
        async move {
            let Some(class) = classes.by_key(&key) else { return Ok(Next::Wait) };
            let used = volumes.list().iter().any(|volume| class_of_volume(volume).as_ref() == Some(&key.name))
                || claims.list().iter().any(|claim| classes_of_claim(claim).contains(&key.name));
            if !used {
                remove_finalizer(&Api::<VolumeAttributesClass>::all(cx.client), &class.metadata, VAC_FINALIZER).await?;
            }
            Ok(Next::Wait)
        }
    })
    .await;
}

/// Whether an object is terminating and has this finalizer.
fn is_deletion_candidate(metadata: &ObjectMeta, finalizer: &str) -> bool {
    metadata.deletion_timestamp.is_some() && metadata.finalizers.iter().flatten().any(|existing| existing == finalizer)
}

/// Whether a deleted pod has stopped. The object may still be waiting for its dependents.
fn is_shut_down(pod: &Pod) -> bool {
    pod.metadata.deletion_timestamp.is_some() && pod.metadata.deletion_grace_period_seconds == Some(0)
}

/// Whether a pod protects a PVC. An unscheduled pod does not. Nor does a stopped pod protect its ephemeral PVCs,
/// because foreground deletion waits for those first.
fn uses_claim(pod: &Pod, claim: &str) -> bool {
    let Some(spec) = &pod.spec else { return false };
    let scheduled = spec.node_name.as_deref().is_some_and(|node| !node.is_empty());
    let mut volumes = spec.volumes.iter().flatten();
    scheduled
        && volumes.any(|volume| match (&volume.persistent_volume_claim, &volume.ephemeral) {
            (Some(source), _) => source.claim_name == claim,
            (None, Some(_)) => !is_shut_down(pod) && ephemeral_claim_name(pod, &volume.name) == claim,
            (None, None) => false,
        })
}

fn class_of_volume(volume: &PersistentVolume) -> Option<String> {
    volume.spec.as_ref().and_then(|spec| spec.volume_attributes_class_name.clone())
}

/// Returns the desired and the current VolumeAttributesClass of a PVC.
fn classes_of_claim(claim: &PersistentVolumeClaim) -> Vec<String> {
    let desired = claim.spec.as_ref().and_then(|spec| spec.volume_attributes_class_name.clone());
    let current = claim.status.as_ref().and_then(|status| status.current_volume_attributes_class_name.clone());
    [desired, current].into_iter().flatten().collect()
}

/// Removes the finalizer. Fails with a conflict, and is retried, if the object has changed.
async fn remove_finalizer<K: Kind>(api: &Api<K>, metadata: &ObjectMeta, finalizer: &str) -> Result<(), Error> {
    if !is_deletion_candidate(metadata, finalizer) {
        return Ok(());
    }
    let remaining: Vec<&String> =
        metadata.finalizers.iter().flatten().filter(|existing| *existing != finalizer).collect();
    let patch = json!({"metadata": {"finalizers": remaining, "resourceVersion": metadata.resource_version}});
    let name = metadata.name.as_deref().unwrap_or_default();
    ignore_not_found(api.patch(name, &PatchParams::default(), &Patch::Merge(patch)).await)?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn pod(node: &str, volume: &Value) -> Pod {
        let pod = json!({"metadata": {"name": "p"}, "spec": {"nodeName": node, "containers": [], "volumes": [volume]}});
        serde_json::from_value(pod).expect("a pod")
    }

    #[test]
    fn claims_are_protected_by_scheduled_pods() {
        let named = json!({"name": "v", "persistentVolumeClaim": {"claimName": "c"}});
        let ephemeral = json!({"name": "v", "ephemeral": {}});
        for (node, volume, claim, used) in [
            ("n", &named, "c", true),
            ("n", &named, "other", false),
            ("", &named, "c", false),
            ("n", &ephemeral, "p-v", true),
            ("n", &json!({"name": "v", "emptyDir": {}}), "c", false),
        ] {
            assert_eq!(uses_claim(&pod(node, volume), claim), used, "{node} {volume} {claim}");
        }
        let stopped =
            json!({"name": "p", "deletionTimestamp": "2026-01-01T00:00:00Z", "deletionGracePeriodSeconds": 0});
        for (volume, claim, used) in [(&named, "c", true), (&ephemeral, "p-v", false)] {
            let mut pod = pod("n", volume);
            pod.metadata = serde_json::from_value(stopped.clone()).expect("metadata");
            assert_eq!(uses_claim(&pod, claim), used, "{volume} of a stopped pod");
        }
    }

    #[test]
    fn deletion_candidates_are_terminating_and_have_the_finalizer() {
        let meta = |value: Value| serde_json::from_value::<ObjectMeta>(value).expect("metadata");
        let deleted = "2026-01-01T00:00:00Z";
        assert!(is_deletion_candidate(
            &meta(json!({"deletionTimestamp": deleted, "finalizers": ["a", PVC_FINALIZER]})),
            PVC_FINALIZER
        ));
        assert!(!is_deletion_candidate(
            &meta(json!({"deletionTimestamp": deleted, "finalizers": ["a"]})),
            PVC_FINALIZER
        ));
        assert!(!is_deletion_candidate(&meta(json!({"finalizers": [PVC_FINALIZER]})), PVC_FINALIZER));
    }
}
