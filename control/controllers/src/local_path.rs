//! Built-in local-path provisioner: backs a PVC with a directory on the node that first uses it.
//!
//! This controller creates the PersistentVolume and deletes it once it is released. The node's agent creates the
//! directory, and removes it before removing the volume's finalizer, so an offline node cleans up when it returns.
//!
//! Invariant: only the node that holds a volume's data removes it.

use std::sync::Arc;

use corten_api::Typed;
use corten_api::api::core::v1::{Node, PersistentVolume, PersistentVolumeClaim};
use corten_api::api::storage::v1::StorageClass;
use corten_api::well_known;
use corten_api::well_known::{HOSTNAME_LABEL, SELECTED_NODE_ANNOTATION};
use corten_client::{Api, Informer, Key, Next, Writes, reference};
use kube::ResourceExt;
use kube::api::{DeleteParams, Patch, PatchParams, PostParams, Preconditions};
use serde_json::{Value, json};

use crate::context::{Context, Error, ignore_already_exists, ignore_not_found};
use crate::persistent_volumes::accessors::{
    PROVISIONED_BY, PROVISIONER as PROVISIONER_ANNOTATION, annotation, class_of_claim, phase_of_volume, volume_of,
};

/// Provisioner name in StorageClasses.
pub(crate) const PROVISIONER: &str = well_known::LOCAL_PATH;
/// Node annotation with the root directory for volumes.
const ROOT_DIR_ANNOTATION: &str = well_known::LOCAL_PATH;
/// On a volume, `pending` permits its node to create the directory, and the node changes it to `created`. On a node,
/// it says that the node does so.
const STATE_ANNOTATION: &str = well_known::LOCAL_PATH_STATE_ANNOTATION;
/// Blocks deletion of a volume until its node has removed the directory.
const FINALIZER: &str = well_known::LOCAL_PATH;
/// Volume label naming the node that holds its directory.
const NODE_LABEL: &str = well_known::VOLUME_NODE_LABEL;

pub(crate) async fn run(cx: Context) {
    let (claims, volumes) = (cx.informers.get::<PersistentVolumeClaim>(), cx.informers.get::<PersistentVolume>());
    let (classes, nodes) = (cx.informers.get::<StorageClass>(), cx.informers.get::<Node>());
    let queue = cx.queue.clone();
    claims.on_change(move |_, new| {
        new.filter(|claim| needs_provisioning(claim)).into_iter().for_each(|claim| queue.add(Key::from_object(claim)));
    });
    let queue = cx.queue.clone();
    volumes.on_change(move |_, new| {
        new.filter(|volume| is_local_path_volume(volume))
            .into_iter()
            .for_each(|volume| queue.add(Key::from_object(volume)));
    });
    let (queue, volume_cache, claim_cache) = (cx.queue.clone(), volumes.clone(), claims.clone());
    nodes.on_change(move |old, new| {
        let Some(node) = new.or(old).map(ResourceExt::name_any) else { return };
        if new.is_none() {
            let on_node = |volume: &&Arc<PersistentVolume>| volume.labels().get(NODE_LABEL) == Some(&node);
            volume_cache.list().iter().filter(on_node).for_each(|volume| queue.add(Key::from_object(&**volume)));
        } else if old.is_none_or(|old| new.is_some_and(|new| root_dir(old) != root_dir(new))) {
            let is_waiting = |claim: &&Arc<PersistentVolumeClaim>| {
                needs_provisioning(claim) && annotation(&claim.metadata, SELECTED_NODE_ANNOTATION) == Some(&node)
            };
            claim_cache.list().iter().filter(is_waiting).for_each(|claim| queue.add(Key::from_object(&**claim)));
        }
    });
    tokio::join!(claims.synced(), volumes.synced(), classes.synced(), nodes.synced());
    let caches = Caches { claims, volumes, classes, nodes };
    cx.run_workers(2, move |cx, key| {
        let caches = caches.clone();
        async move {
            let mut writes = Writes::default();
            let result = caches.sync(&cx, &key, &mut writes).await;
            writes.wait_for_caches().await;
            result.map(|()| Next::Wait)
        }
    })
    .await;
}

#[derive(Clone)]
struct Caches {
    claims: Informer<PersistentVolumeClaim>,
    volumes: Informer<PersistentVolume>,
    classes: Informer<StorageClass>,
    nodes: Informer<Node>,
}

/// Whether a claim requests this provisioner and is still unbound.
fn needs_provisioning(claim: &PersistentVolumeClaim) -> bool {
    annotation(&claim.metadata, PROVISIONER_ANNOTATION) == Some(PROVISIONER)
        && volume_of(claim).is_empty()
        && claim.metadata.deletion_timestamp.is_none()
}

fn is_local_path_volume(volume: &PersistentVolume) -> bool {
    annotation(&volume.metadata, PROVISIONED_BY) == Some(PROVISIONER)
}

fn root_dir(node: &Node) -> Option<&str> {
    annotation(&node.metadata, ROOT_DIR_ANNOTATION)
}

/// Returns the PersistentVolume for a claim, or the reason it cannot be provisioned.
fn provision(
    claim: &PersistentVolumeClaim,
    class: Option<&StorageClass>,
    node: Result<&Node, &str>,
) -> Result<Value, String> {
    let class = class.ok_or_else(|| format!("storageclass.storage.k8s.io {:?} not found", class_of_claim(claim)))?;
    let node = match node {
        Ok(node) => node,
        Err("") => return Err("no node selected: waiting for a pod that uses the claim to be scheduled".to_owned()),
        Err(name) => return Err(format!("node {name:?} not found")),
    };
    let root = root_dir(node).ok_or_else(|| {
        format!(
            "node {:?} does not support local-path volumes: missing annotation {ROOT_DIR_ANNOTATION}",
            node.name_any()
        )
    })?;
    let spec = claim.spec.clone().unwrap_or_default();
    if spec.volume_mode.as_deref() == Some("Block") {
        return Err("block volumes are not supported: volumeMode must be Filesystem".to_owned());
    }
    if spec.selector.is_some() {
        return Err("claim.Spec.Selector is not supported".to_owned());
    }
    if spec.data_source.is_some() || spec.data_source_ref.is_some() {
        return Err("dataSource is not supported".to_owned());
    }
    let is_multi_node = |mode: &&String| !matches!(mode.as_str(), "ReadWriteOnce" | "ReadWriteOncePod");
    if let Some(mode) = spec.access_modes.iter().flatten().find(is_multi_node) {
        return Err(format!("access mode {mode} is not supported: use ReadWriteOnce or ReadWriteOncePod"));
    }
    let size =
        spec.resources.and_then(|resources| resources.requests).and_then(|amounts| amounts.get("storage").cloned());
    let name = format!("pvc-{}", claim.metadata.uid.as_deref().unwrap_or_default());
    let hostname = node.labels().get(HOSTNAME_LABEL).cloned().unwrap_or_else(|| node.name_any());
    let requirement = json!({"key": HOSTNAME_LABEL, "operator": "In", "values": [hostname]});
    let mut annotations = json!({PROVISIONED_BY: PROVISIONER});
    // A node of release 0.1.0 would leave the permission in place for the machine that replaces it.
    if annotation(&node.metadata, STATE_ANNOTATION).is_some() {
        annotations[STATE_ANNOTATION] = json!("pending");
    }
    Ok(json!({
        "apiVersion": "v1", "kind": "PersistentVolume",
        "metadata": {
            "name": name, "labels": {NODE_LABEL: node.name_any()}, "annotations": annotations,
            "finalizers": [FINALIZER],
        },
        "spec": {
            "accessModes": spec.access_modes, "capacity": {"storage": size},
            "storageClassName": class.metadata.name, "volumeMode": "Filesystem",
            "persistentVolumeReclaimPolicy": class.reclaim_policy.as_deref().unwrap_or("Delete"),
            "claimRef": {
                "apiVersion": "v1", "kind": "PersistentVolumeClaim", "namespace": claim.metadata.namespace,
                "name": claim.metadata.name, "uid": claim.metadata.uid,
                "resourceVersion": claim.metadata.resource_version,
            },
            "local": {"path": format!("{}/{name}", root.trim_end_matches('/'))},
            "nodeAffinity": {"required": {"nodeSelectorTerms": [{"matchExpressions": [requirement]}]}},
        },
    }))
}

/// Action to take on a provisioned volume.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum VolumeAction {
    Nothing,
    /// The volume is released and its reclaim policy is `Delete`.
    Delete,
    /// Remove the finalizer, because the volume's node has been deleted.
    RemoveFinalizer,
}

fn volume_action(volume: &PersistentVolume, node_exists: bool) -> VolumeAction {
    let policy = volume.spec.as_ref().and_then(|spec| spec.persistent_volume_reclaim_policy.as_deref());
    let has = |name: &str| volume.finalizers().iter().any(|finalizer| finalizer == name);
    // While a claim still protects the volume, its data is protected too.
    let held = has(FINALIZER) && !has("kubernetes.io/pv-protection");
    match volume.metadata.deletion_timestamp {
        None if phase_of_volume(volume) == "Released" && policy == Some("Delete") => VolumeAction::Delete,
        Some(_) if held && !node_exists => VolumeAction::RemoveFinalizer,
        _ => VolumeAction::Nothing,
    }
}

impl Caches {
    async fn sync(&self, cx: &Context, key: &Key, writes: &mut Writes) -> Result<(), Error> {
        if key.namespace.is_empty() {
            match self.volumes.by_key(key).filter(|volume| is_local_path_volume(volume)) {
                Some(volume) => self.sync_volume(cx, &volume, writes).await,
                None => Ok(()),
            }
        } else {
            match self.claims.by_key(key).filter(|claim| needs_provisioning(claim)) {
                Some(claim) => self.sync_claim(cx, &claim, writes).await,
                None => Ok(()),
            }
        }
    }

    async fn sync_claim(&self, cx: &Context, claim: &PersistentVolumeClaim, writes: &mut Writes) -> Result<(), Error> {
        let class = self.classes.get("", class_of_claim(claim));
        let name = annotation(&claim.metadata, SELECTED_NODE_ANNOTATION).unwrap_or_default();
        let node = self.nodes.get("", name);
        match provision(claim, class.as_deref(), node.as_deref().ok_or(name)) {
            Ok(volume) => {
                let volume = PersistentVolume::from_value(volume)?;
                let api: Api<PersistentVolume> = Api::all(cx.client.clone());
                if let Some(created) = ignore_already_exists(api.create(&PostParams::default(), &volume).await)? {
                    writes.record(&self.volumes, &created);
                    let message = format!("Successfully provisioned volume {}", created.name_any());
                    cx.recorder.normal(&cx.config.clock, reference(claim), "ProvisioningSucceeded", message);
                }
            }
            Err(reason) => {
                let message =
                    format!("failed to provision volume with StorageClass {:?}: {reason}", class_of_claim(claim));
                cx.recorder.warning(&cx.config.clock, reference(claim), "ProvisioningFailed", message);
            }
        }
        Ok(())
    }

    async fn sync_volume(&self, cx: &Context, volume: &PersistentVolume, writes: &mut Writes) -> Result<(), Error> {
        let api: Api<PersistentVolume> = Api::all(cx.client.clone());
        let name = volume.name_any();
        let node = volume.labels().get(NODE_LABEL).cloned().unwrap_or_default();
        match volume_action(volume, self.nodes.get("", &node).is_some()) {
            VolumeAction::Nothing => {}
            VolumeAction::Delete => {
                let preconditions = Preconditions { uid: volume.uid(), resource_version: volume.resource_version() };
                let params = DeleteParams { preconditions: Some(preconditions), ..DeleteParams::default() };
                let terminating = ignore_not_found(api.delete(&name, &params).await)?.flatten();
                terminating.iter().for_each(|volume| writes.record(&self.volumes, volume));
            }
            VolumeAction::RemoveFinalizer => {
                let nodes: Api<Node> = Api::all(cx.client.clone());
                if nodes.get_opt(&node).await?.is_some() {
                    return Ok(());
                }
                let remaining: Vec<&String> =
                    volume.finalizers().iter().filter(|finalizer| *finalizer != FINALIZER).collect();
                let patch =
                    json!({"metadata": {"finalizers": remaining, "resourceVersion": volume.resource_version()}});
                ignore_not_found(api.patch(&name, &PatchParams::default(), &Patch::Merge(patch)).await)?;
                tracing::info!(
                    volume = name,
                    node,
                    "node was deleted; removed the volume's finalizer without cleaning up its data"
                );
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn from_json<K: corten_api::k8s_openapi::serde::de::DeserializeOwned>(value: Value) -> K {
        serde_json::from_value(value).expect("an object")
    }

    fn claim(spec: Value) -> PersistentVolumeClaim {
        let mut object = json!({"metadata": {"name": "data", "namespace": "a", "uid": "1"}, "spec": {
            "accessModes": ["ReadWriteOnce"], "storageClassName": "local-path",
            "resources": {"requests": {"storage": "1Gi"}}}});
        for (field, value) in spec.as_object().expect("fields") {
            object["spec"][field] = value.clone();
        }
        from_json(object)
    }

    #[test]
    fn claim_gets_a_directory_on_its_node() {
        let class: StorageClass = from_json(json!({"metadata": {"name": "local-path"}, "provisioner": PROVISIONER}));
        let node: Node =
            from_json(json!({"metadata": {"name": "n1", "annotations": {ROOT_DIR_ANNOTATION: "/data/volumes"}}}));
        let volume = provision(&claim(json!({})), Some(&class), Ok(&node)).expect("a volume");
        expect_test::expect![[r#"{"accessModes":["ReadWriteOnce"],"capacity":{"storage":"1Gi"},"storageClassName":"local-path","volumeMode":"Filesystem","persistentVolumeReclaimPolicy":"Delete","claimRef":{"apiVersion":"v1","kind":"PersistentVolumeClaim","namespace":"a","name":"data","uid":"1","resourceVersion":null},"local":{"path":"/data/volumes/pvc-1"},"nodeAffinity":{"required":{"nodeSelectorTerms":[{"matchExpressions":[{"key":"kubernetes.io/hostname","operator":"In","values":["n1"]}]}]}}}"#]]
        .assert_eq(&volume["spec"].to_string());
        let other: Node = from_json(json!({"metadata": {"name": "n2"}}));
        let error_for = |spec: Value, node: Result<&Node, &str>| provision(&claim(spec), Some(&class), node).err();
        let lines: Vec<String> = [
            error_for(json!({}), Ok(&other)),
            error_for(json!({}), Err("gone")),
            error_for(json!({}), Err("")),
            error_for(json!({"accessModes": ["ReadWriteMany"]}), Ok(&node)),
            error_for(json!({"volumeMode": "Block"}), Ok(&node)),
            error_for(json!({"selector": {}}), Ok(&node)),
            provision(&claim(json!({})), None, Ok(&node)).err(),
        ]
        .into_iter()
        .map(Option::unwrap_or_default)
        .collect();
        expect_test::expect![[r#"
            node "n2" does not support local-path volumes: missing annotation corten.dev/local-path
            node "gone" not found
            no node selected: waiting for a pod that uses the claim to be scheduled
            access mode ReadWriteMany is not supported: use ReadWriteOnce or ReadWriteOncePod
            block volumes are not supported: volumeMode must be Filesystem
            claim.Spec.Selector is not supported
            storageclass.storage.k8s.io "local-path" not found"#]]
        .assert_eq(&lines.join("\n"));
    }

    #[test]
    fn released_volume_is_deleted_and_keeps_its_finalizer_while_the_node_exists() {
        let volume = |phase: &str, policy: &str, deleted: bool| -> PersistentVolume {
            let deleted = deleted.then_some("2026-01-01T00:00:00Z");
            from_json(json!({
                "metadata": {"name": "v", "finalizers": [FINALIZER], "deletionTimestamp": deleted},
                "spec": {"persistentVolumeReclaimPolicy": policy}, "status": {"phase": phase},
            }))
        };
        for (phase, policy, deleted, node_exists, expected) in [
            ("Bound", "Delete", false, true, VolumeAction::Nothing),
            ("Released", "Delete", false, true, VolumeAction::Delete),
            ("Released", "Delete", false, false, VolumeAction::Delete),
            ("Released", "Retain", false, true, VolumeAction::Nothing),
            ("Released", "Delete", true, true, VolumeAction::Nothing),
            ("Released", "Delete", true, false, VolumeAction::RemoveFinalizer),
            ("Bound", "Retain", true, false, VolumeAction::RemoveFinalizer),
        ] {
            assert_eq!(
                volume_action(&volume(phase, policy, deleted), node_exists),
                expected,
                "{phase} {policy} {deleted} {node_exists}"
            );
        }
    }

    #[test]
    fn a_volume_is_pending_only_on_a_node_that_records_its_creation() {
        let class: StorageClass = from_json(json!({"provisioner": PROVISIONER}));
        for (annotations, expected) in [
            (json!({ROOT_DIR_ANNOTATION: "/v", STATE_ANNOTATION: "recorded"}), Some("pending")),
            (json!({ROOT_DIR_ANNOTATION: "/v"}), None),
        ] {
            let node: Node = from_json(json!({"metadata": {"name": "n1", "annotations": annotations}}));
            let volume = provision(&claim(json!({})), Some(&class), Ok(&node)).expect("a volume");
            assert_eq!(volume["metadata"]["annotations"][STATE_ANNOTATION].as_str(), expected);
        }
    }
}
