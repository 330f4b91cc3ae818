//! Decides which volume a claim gets, and when a volume is deleted. Pure.

use std::sync::Arc;
use std::time::Duration;

use corten_api::api::core::v1::{Node, PersistentVolume, PersistentVolumeClaim, Pod};
use corten_api::api::storage::v1::StorageClass;
use corten_api::local_volume::{self, DRIVER, Report, SOURCE_ATTRIBUTE, Support};
use corten_api::replication::{self, MIN_SERVERS};
use corten_api::volume_class::csi_source;
use corten_api::well_known::{self, HOSTNAME_LABEL};
use corten_base::Timestamp;
use corten_client::EventCode;
use kube::ResourceExt;
use serde_json::{Value, json};

use crate::persistent_volumes::accessors::{PROVISIONED_BY, annotation, class_of_claim, phase_of_volume};
use crate::replicated_volumes::{Wanted, choose};

/// Node annotation with the root directory for volumes.
const ROOT_DIR_ANNOTATION: &str = well_known::LOCAL_PATH;
/// On a volume, `pending` permits its node to create the directory, and the node changes it to `created`. On a node,
/// it says that the node does so.
const STATE_ANNOTATION: &str = well_known::LOCAL_PATH_STATE_ANNOTATION;
/// Blocks deletion of a volume until its node has removed the directory.
pub(super) const FINALIZER: &str = well_known::LOCAL_PATH;
/// Volume label naming the node that holds its directory.
pub(super) const NODE_LABEL: &str = well_known::VOLUME_NODE_LABEL;
/// The minimum time between attempts to create a claim's image.
const RETRY_DELAY: Duration = Duration::from_secs(10);

pub(super) fn root_dir(node: &Node) -> Option<&str> {
    annotation(&node.metadata, ROOT_DIR_ANNOTATION)
}

/// Returns the PersistentVolume for a claim, or the reason it cannot be provisioned. `source` is what an image starts
/// as a copy of.
pub(super) fn provision(
    claim: &PersistentVolumeClaim,
    class: Option<&StorageClass>,
    node: Result<&Node, &str>,
    source: Option<&str>,
) -> Result<Value, String> {
    let class = class.ok_or_else(|| format!("storageclass.storage.k8s.io {:?} not found", class_of_claim(claim)))?;
    let node = match node {
        Ok(node) => node,
        Err("") => return Err("no node selected: waiting for a pod that uses the claim to be scheduled".to_owned()),
        Err(name) => return Err(format!("node {name:?} not found")),
    };
    let spec = claim.spec.clone().unwrap_or_default();
    if spec.volume_mode.as_deref() == Some("Block") {
        return Err("block volumes are not supported: volumeMode must be Filesystem".to_owned());
    }
    if spec.selector.is_some() {
        return Err("claim.Spec.Selector is not supported".to_owned());
    }
    if source.is_none() && (spec.data_source.is_some() || spec.data_source_ref.is_some()) {
        return Err(format!("dataSource is not supported: use the class {}", local_volume::CLASS));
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
    let mut annotations = json!({PROVISIONED_BY: class.provisioner});
    let (field, storage) = match class.provisioner.as_str() {
        DRIVER => ("csi", image(&name, class, node, source)?),
        _ => ("local", directory(&name, node)?),
    };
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
            field: storage,
            "nodeAffinity": {"required": {"nodeSelectorTerms": [{"matchExpressions": [requirement]}]}},
        },
    }))
}

fn directory(name: &str, node: &Node) -> Result<Value, String> {
    let root = root_dir(node).ok_or_else(|| {
        format!(
            "node {:?} does not support local-path volumes: missing annotation {ROOT_DIR_ANNOTATION}",
            node.name_any()
        )
    })?;
    Ok(json!({"path": format!("{}/{name}", root.trim_end_matches('/'))}))
}

fn image(name: &str, class: &StorageClass, node: &Node, source: Option<&str>) -> Result<Value, String> {
    if Support::of(node).is_none() {
        return Err(format!("node {:?} cannot create images: upgrade corten on it", node.name_any()));
    }
    if class.mount_options.as_ref().is_some_and(|options| !options.is_empty()) {
        return Err("mountOptions are not supported".to_owned());
    }
    let mut csi = csi_source(name, &class.parameters.clone().unwrap_or_default())?;
    if let Some(source) = source {
        csi["volumeAttributes"][SOURCE_ATTRIBUTE] = json!(source);
    }
    Ok(csi)
}

/// Checks that a new replicated volume would survive the loss of its node. `pods` use its claim. Fails with the
/// message and the code of an event.
pub(super) fn check_replication(
    volume: &PersistentVolume,
    nodes: &[Arc<Node>],
    pods: &[Arc<Pod>],
) -> Result<(), (String, Option<EventCode>)> {
    let servers = nodes.iter().filter(|node| node.labels().contains_key(well_known::SERVER_LABEL)).count();
    if servers < MIN_SERVERS {
        let reason = format!(
            "a replicated volume needs {MIN_SERVERS} servers, and the cluster has {servers}: add servers with `corten join \
             --server`, or use the class {}",
            local_volume::CLASS
        );
        return Err((reason, None));
    }
    let own = volume.labels().get(NODE_LABEL).map_or("", String::as_str);
    for node in nodes.iter().filter(|node| node.name_any() == own) {
        replication::check_support(node)
            .map_err(|why| (format!("on node {own}, {why}"), Some(EventCode::VolumeFailedOnNode)))?;
    }
    let image_bytes = local_volume::size_of_image(volume, local_volume::capacity(volume));
    choose(nodes, &Wanted { taken: &[own], image_bytes, pods, preferred: &[] }).map(drop).map_err(|why| (why, None))
}

/// Action to take on a provisioned volume.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum VolumeAction {
    Nothing,
    /// The volume is released and its reclaim policy is `Delete`.
    Delete,
    /// Its node cannot create the image. After the delay, the volume is deleted and its claim gets a node again.
    Retry {
        why: String,
        delay: Duration,
    },
    /// Remove the finalizer, because the volume's node has been deleted.
    RemoveFinalizer,
}

pub(super) fn volume_action(volume: &PersistentVolume, node_exists: bool, now: Timestamp) -> VolumeAction {
    let policy = volume.spec.as_ref().and_then(|spec| spec.persistent_volume_reclaim_policy.as_deref());
    let has = |name: &str| volume.finalizers().iter().any(|finalizer| finalizer == name);
    // While a claim still protects the volume, its data is protected too.
    let held = has(FINALIZER) && !has("kubernetes.io/pv-protection");
    let phase = phase_of_volume(volume);
    match volume.metadata.deletion_timestamp {
        None if phase == "Released"
            && policy == Some("Delete")
            && !(node_exists && local_volume::has_snapshots(volume)) =>
        {
            VolumeAction::Delete
        }
        None if local_volume::is_pending(volume) && !matches!(phase, "Bound" | "Released") => {
            let error = Report::of(volume).and_then(|report| report.error);
            let why = error.or_else(|| (!node_exists).then(|| "the node has been deleted".to_owned()));
            let age = volume.creation_timestamp().and_then(|created| now.duration_since(created.0).try_into().ok());
            let delay = RETRY_DELAY.saturating_sub(age.unwrap_or(RETRY_DELAY));
            why.map_or(VolumeAction::Nothing, |why| VolumeAction::Retry { why, delay })
        }
        Some(_) if held && !node_exists => VolumeAction::RemoveFinalizer,
        _ => VolumeAction::Nothing,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PROVISIONER: &str = well_known::LOCAL_PATH;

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
        let volume = provision(&claim(json!({})), Some(&class), Ok(&node), None).expect("a volume");
        expect_test::expect![[r#"{"accessModes":["ReadWriteOnce"],"capacity":{"storage":"1Gi"},"storageClassName":"local-path","volumeMode":"Filesystem","persistentVolumeReclaimPolicy":"Delete","claimRef":{"apiVersion":"v1","kind":"PersistentVolumeClaim","namespace":"a","name":"data","uid":"1","resourceVersion":null},"local":{"path":"/data/volumes/pvc-1"},"nodeAffinity":{"required":{"nodeSelectorTerms":[{"matchExpressions":[{"key":"kubernetes.io/hostname","operator":"In","values":["n1"]}]}]}}}"#]]
        .assert_eq(&volume["spec"].to_string());
        let other: Node = from_json(json!({"metadata": {"name": "n2"}}));
        let error_for =
            |spec: Value, node: Result<&Node, &str>| provision(&claim(spec), Some(&class), node, None).err();
        let lines: Vec<String> = [
            error_for(json!({}), Ok(&other)),
            error_for(json!({}), Err("gone")),
            error_for(json!({}), Err("")),
            error_for(json!({"accessModes": ["ReadWriteMany"]}), Ok(&node)),
            error_for(json!({"volumeMode": "Block"}), Ok(&node)),
            error_for(json!({"selector": {}}), Ok(&node)),
            provision(&claim(json!({})), None, Ok(&node), None).err(),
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
                volume_action(&volume(phase, policy, deleted), node_exists, Timestamp::UNIX_EPOCH),
                expected,
                "{phase} {policy} {deleted} {node_exists}"
            );
        }
    }

    #[test]
    fn a_class_of_images_has_only_known_settings() {
        let annotations = json!({local_volume::SUPPORT_ANNOTATION: r#"{"available":0}"#, STATE_ANNOTATION: "recorded"});
        let node: Node = from_json(json!({"metadata": {"name": "n1", "annotations": annotations}}));
        let outcome = |(field, value): (&str, Value)| {
            let class: StorageClass = from_json(json!({"provisioner": DRIVER, field: value}));
            let volume = provision(&claim(json!({})), Some(&class), Ok(&node), Some("pv/s"));
            volume.map_or_else(|why| why, |volume| volume["spec"]["csi"]["volumeAttributes"].to_string())
        };
        let classes = [
            ("parameters", json!({"reservePercent": "20"})),
            ("parameters", json!({"reservePercent": "20%"})),
            ("parameters", json!({"fsType": "xfs"})),
            ("mountOptions", json!(["discard"])),
        ];
        expect_test::expect![[r#"
            {"reservePercent":"20","source":"pv/s"}
            reservePercent is "20%": use a number from 0 to 1000
            the parameter "fsType" is not supported, only reservePercent, replicas, rebuildAfter
            mountOptions are not supported"#]]
        .assert_eq(&classes.map(outcome).join("\n"));
    }

    #[test]
    fn an_image_stays_for_its_snapshots_and_a_failed_one_is_retried() {
        let action = |phase: &str, state: &str, report: Option<Value>, requests: Value| {
            let mut annotations =
                json!({STATE_ANNOTATION: state, local_volume::REQUESTS_ANNOTATION: requests.to_string()});
            annotations[local_volume::REPORT_ANNOTATION] = json!(report.unwrap_or_default().to_string());
            let volume = from_json(json!({
                "metadata": {"annotations": annotations, "creationTimestamp": Timestamp::UNIX_EPOCH},
                "spec": {"persistentVolumeReclaimPolicy": "Delete", "csi": csi_source("v", &[].into()).unwrap()},
                "status": {"phase": phase},
            }));
            volume_action(&volume, true, Timestamp::UNIX_EPOCH + Duration::from_secs(4))
        };
        let one = || Some(json!({"snapshots": {"a": {"created": 1}}}));
        let failed = || Some(json!({"error": "full"}));
        let retry = VolumeAction::Retry { why: "full".to_owned(), delay: Duration::from_secs(6) };
        for (phase, state, report, requests, expected) in [
            ("Released", "created", Some(json!({})), json!({}), VolumeAction::Delete),
            ("Released", "created", one(), json!({}), VolumeAction::Nothing),
            ("Released", "created", one(), json!({"a": "delete"}), VolumeAction::Delete),
            ("Released", "created", Some(json!({})), json!({"b": "create"}), VolumeAction::Nothing),
            ("Released", "created", None, json!({}), VolumeAction::Nothing),
            ("Released", "pending", None, json!({}), VolumeAction::Delete),
            ("Pending", "pending", None, json!({}), VolumeAction::Nothing),
            ("Pending", "pending", failed(), json!({}), retry),
            ("Pending", "created", failed(), json!({}), VolumeAction::Nothing),
        ] {
            assert_eq!(action(phase, state, report.clone(), requests), expected, "{phase} {state} {report:?}");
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
            let volume = provision(&claim(json!({})), Some(&class), Ok(&node), None).expect("a volume");
            assert_eq!(volume["metadata"]["annotations"][STATE_ANNOTATION].as_str(), expected);
        }
    }
}
