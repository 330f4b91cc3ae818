//! Ephemeral volume controller: creates a PVC, owned by the pod, for each generic ephemeral volume.
//!
//! Spec: <https://kubernetes.io/docs/concepts/storage/ephemeral-volumes/#generic-ephemeral-volumes> Invariant: a PVC
//! with the same name that the pod does not own is never modified.

use corten_api::api::core::v1::{PersistentVolumeClaim, Pod};
use corten_api::meta::ObjectMeta;
use corten_client::{Api, Informer, Key, Next};
use kube::ResourceExt;
use kube::api::PostParams;

use crate::context::{Context, Error, ignore_already_exists};
use crate::owners;
use crate::pods::{claim_names, ephemeral_claim_name, is_active};

/// Requeue delay while a PVC that the pod does not own has the required name.
const NAME_CONFLICT_RETRY: std::time::Duration = std::time::Duration::from_secs(30);

pub(crate) async fn run(cx: Context) {
    let (pods, claims) = (cx.informers.get::<Pod>(), cx.informers.get::<PersistentVolumeClaim>());
    let queue = cx.queue.clone();
    pods.on_change(move |old, new| {
        // The volumes of a pod never change.
        let fresh = new.filter(|pod| old.is_none_or(|old| old.metadata.uid != pod.metadata.uid));
        fresh.filter(|pod| has_ephemeral_volumes(pod)).into_iter().for_each(|pod| queue.add(Key::from_object(pod)));
    });
    let queue = cx.queue.clone();
    claims.on_change(move |old, new| {
        // A deleted PVC may have to be recreated for the pod that owned it.
        if let (Some(claim), None) = (old, new) {
            let owner = owners::controller(&claim.metadata).filter(|owner| owner.kind == "Pod");
            let pod = owner.map(|owner| owner.name.clone());
            let namespace = claim.namespace().unwrap_or_default();
            pod.into_iter().for_each(|pod| queue.add(Key::new(namespace.clone(), pod)));
        }
    });
    tokio::join!(pods.synced(), claims.synced());
    cx.run_workers(2, move |cx, key| sync(cx, pods.clone(), claims.clone(), key)).await;
}

fn has_ephemeral_volumes(pod: &Pod) -> bool {
    pod.spec.iter().flat_map(|spec| spec.volumes.iter().flatten()).any(|volume| volume.ephemeral.is_some())
}

#[derive(Debug, Default)]
struct Plan {
    create: Vec<PersistentVolumeClaim>,
    /// Names of required PVCs that exist but are not owned by the pod.
    conflicts: Vec<String>,
}

fn plan<'a>(pod: &Pod, find: impl Fn(&str) -> Option<&'a PersistentVolumeClaim>) -> Plan {
    let mut plan = Plan::default();
    if !is_active(pod) {
        return plan;
    }
    for volume in pod.spec.iter().flat_map(|spec| spec.volumes.iter().flatten()) {
        let Some(template) = volume.ephemeral.as_ref().and_then(|source| source.volume_claim_template.as_ref()) else {
            continue;
        };
        let name = ephemeral_claim_name(pod, &volume.name);
        match find(&name) {
            Some(claim) if owners::is_controlled_by(&claim.metadata, &pod.metadata) => {}
            Some(_) => plan.conflicts.push(name),
            None => {
                let given = template.metadata.clone().unwrap_or_default();
                plan.create.push(PersistentVolumeClaim {
                    metadata: ObjectMeta {
                        name: Some(name),
                        namespace: pod.namespace(),
                        labels: given.labels,
                        annotations: given.annotations,
                        owner_references: Some(vec![owners::reference(pod)]),
                        ..ObjectMeta::default()
                    },
                    spec: Some(template.spec.clone()),
                    status: None,
                });
            }
        }
    }
    plan
}

async fn sync(
    cx: Context,
    pods: Informer<Pod>,
    claims: Informer<PersistentVolumeClaim>,
    key: Key,
) -> Result<Next, Error> {
    let Some(pod) = pods.by_key(&key) else { return Ok(Next::Wait) };
    let existing: Vec<_> = claim_names(&pod).iter().filter_map(|name| claims.get(&key.namespace, name)).collect();
    let find =
        |name: &str| existing.iter().find(|claim| claim.metadata.name.as_deref() == Some(name)).map(|claim| &**claim);
    let Plan { create, conflicts: foreign } = plan(&pod, find);
    let is_taken = !foreign.is_empty();
    for name in foreign {
        let message = format!("PVC {}/{name} was not created for pod {key} (pod is not owner)", key.namespace);
        cx.warning(&*pod, "FailedCreate", message);
    }
    let api: Api<PersistentVolumeClaim> = Api::namespaced(cx.client.clone(), &key.namespace);
    let mut failure = None;
    for claim in create {
        match ignore_already_exists(api.create(&PostParams::default(), &claim).await) {
            Ok(created) => created.iter().for_each(|created| cx.record(created)),
            Err(error) => {
                let message = format!("create PVC {}: {error}", claim.name_any());
                cx.warning(&*pod, "FailedCreate", message);
                failure = Some(error);
            }
        }
    }
    match failure {
        Some(error) => Err(error.into()),
        // Deleting the conflicting PVC does not enqueue this pod.
        None if is_taken => Ok(Next::RequeueAfter(NAME_CONFLICT_RETRY)),
        None => Ok(Next::Wait),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{Value, json};

    fn from_json<K: corten_api::k8s_openapi::serde::de::DeserializeOwned>(value: Value) -> K {
        serde_json::from_value(value).expect("an object")
    }

    #[test]
    fn each_ephemeral_volume_gets_a_claim_owned_by_the_pod() {
        let template = json!({"metadata": {"labels": {"a": "b"}}, "spec": {"accessModes": ["ReadWriteOnce"]}});
        let volumes =
            json!([{"name": "v", "ephemeral": {"volumeClaimTemplate": template}}, {"name": "x", "emptyDir": {}}]);
        let pod = |phase: &str| -> Pod {
            from_json(json!({"metadata": {"name": "p", "namespace": "a", "uid": "1"}, "status": {"phase": phase},
                "spec": {"containers": [], "volumes": volumes.clone()}}))
        };
        let first = plan(&pod("Pending"), |_| None);
        assert_eq!(
            serde_json::to_value(&first.create).expect("claims"),
            json!([{"apiVersion": "v1", "kind": "PersistentVolumeClaim",
                "metadata": {"name": "p-v", "namespace": "a", "labels": {"a": "b"}, "ownerReferences": [
                    {"apiVersion": "v1", "kind": "Pod", "name": "p", "uid": "1", "controller": true, "blockOwnerDeletion": true}]},
                "spec": {"accessModes": ["ReadWriteOnce"]}}])
        );
        let owned = first.create[0].clone();
        let again = plan(&pod("Running"), |name| (name == "p-v").then_some(&owned));
        assert!(again.create.is_empty() && again.conflicts.is_empty(), "{again:?}");
        let other: PersistentVolumeClaim = from_json(json!({"metadata": {"name": "p-v"}}));
        assert_eq!(plan(&pod("Pending"), |_| Some(&other)).conflicts, ["p-v"]);
        assert!(plan(&pod("Succeeded"), |_| None).create.is_empty());
    }
}
