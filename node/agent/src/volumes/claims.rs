//! Resolves a pod's PersistentVolumeClaim to the storage of its bound PersistentVolume.
//!
//! Behaviour: the pre-mount checks of the kubelet's volume manager in Kubernetes v1.36.

use std::collections::BTreeMap;
use std::path::PathBuf;

use corten_api::api::core::v1::{PersistentVolume, PersistentVolumeClaim, Pod, Volume};
use corten_api::selector::selects_node;
use kube::ResourceExt;

use super::csi::CsiVolume;
use super::render::VolumePlan;
use super::{VolumeError, Volumes, exclusive, nfs};
use crate::api_pod::regular_containers;
use crate::plugins;
use crate::sources::PodSources;

impl Volumes {
    /// Plans a claim-backed volume. The claim must be bound.
    pub(super) async fn plan_claim(
        &self,
        pod: &Pod,
        volume: &Volume,
        name: &str,
        used: &PodSources,
    ) -> Result<VolumePlan, VolumeError> {
        let namespace = pod.namespace().unwrap_or_default();
        let failed = |message: String| VolumeError::Claim {
            volume: volume.name.clone(),
            claim: format!("{namespace}/{name}"),
            message,
        };
        let claim = used.claim(name).await.map_err(failed)?;
        let claim = claim.ok_or_else(|| failed(format!("persistentvolumeclaim {name:?} not found")))?;
        let bound_to = bound_volume_name(pod, volume, &claim).map_err(failed)?;
        let found = self.sources.volume(bound_to).await.map_err(failed)?;
        let found = found.ok_or_else(|| failed(format!("persistentvolume {bound_to:?} not found")))?;
        check_claim_ref(&found, &claim).map_err(failed)?;
        let set_up = |message: String| VolumeError::SetUp { volume: found.name_any(), message };
        let (node, labels) = self.sources.node().await;
        check_node_affinity(&found, &node, &labels).map_err(set_up)?;
        let used_as_block = regular_containers(pod)
            .flat_map(|container| container.volume_devices.iter().flatten())
            .any(|device| device.name == volume.name);
        let read_only = volume.persistent_volume_claim.as_ref().and_then(|source| source.read_only) == Some(true);
        check_volume_mode(&found, used_as_block).map_err(set_up)?;
        if exclusive::is_exclusive(&found) {
            let (dir, uid, name) = (self.pods_dir.clone(), pod.uid().unwrap_or_default(), found.name_any());
            corten_base::try_blocking(move || exclusive::acquire(&dir, &uid, &name)).await?;
        }
        if corten_api::local_volume::is_image(&found) {
            return self.plan_image(&found, read_only).await;
        }
        self.ensure_provisioned_dir(&found).await?;
        self.plan_persistent_volume(pod, &found, read_only).map_err(set_up)
    }

    /// Plans a PersistentVolume according to its source.
    pub(super) fn plan_persistent_volume(
        &self,
        pod: &Pod,
        volume: &PersistentVolume,
        read_only: bool,
    ) -> Result<VolumePlan, String> {
        let spec = volume.spec.clone().unwrap_or_default();
        let is_block = spec.volume_mode.as_deref() == Some("Block");
        if let Some(source) = spec.csi {
            return Ok(self.plan_csi(pod, CsiVolume::persistent(volume, source, read_only)));
        }
        if let Some(source) = spec.local {
            let path = PathBuf::from(source.path);
            if is_block {
                return Ok(VolumePlan::Block { path, read_only });
            }
            let provisioned = self.provisioned_dir(volume);
            let is_provisioned = provisioned.is_some();
            let path = provisioned.unwrap_or(path);
            return Ok(VolumePlan::Local { name: volume.name_any(), path, is_provisioned, read_only });
        }
        if is_block {
            return Err("volumeMode Block is supported only for local and csi volumes".to_owned());
        }
        if let Some(source) = spec.host_path {
            let path = plugins::to_host_path(source.path.as_ref(), &self.data_dir);
            return Ok(VolumePlan::HostPath { path, kind: source.type_.unwrap_or_default(), read_only });
        }
        if let Some(source) = spec.nfs {
            let uid = pod.metadata.uid.as_deref().unwrap_or_default();
            let dir = self.pods_dir.join(uid).join("volumes").join(nfs::PLUGIN).join(volume.name_any());
            let read_only = read_only || source.read_only == Some(true);
            let options = spec.mount_options.unwrap_or_default();
            return Ok(VolumePlan::Nfs {
                source: nfs::Source::new(&source.server, &source.path, options),
                dir,
                read_only,
            });
        }
        Err("only csi, hostPath, local and nfs volumes are supported".to_owned())
    }
}

/// Returns the name of the volume that a claim is bound to, if the pod may use the claim.
fn bound_volume_name<'a>(pod: &Pod, volume: &Volume, claim: &'a PersistentVolumeClaim) -> Result<&'a str, String> {
    let owners = claim.metadata.owner_references.as_deref().unwrap_or_default();
    let owned_by_pod =
        owners.iter().any(|owner| owner.controller == Some(true) && Some(&owner.uid) == pod.metadata.uid.as_ref());
    if volume.ephemeral.is_some() && !owned_by_pod {
        return Err(format!("PVC {} was not created for pod {} (pod is not owner)", claim.name_any(), pod.name_any()));
    }
    // A started pod keeps using a terminating claim; a new pod must not start with one.
    let statuses = pod.status.as_ref().and_then(|status| status.container_statuses.as_ref());
    let started = statuses.into_iter().flatten().any(|status| status.container_id.is_some());
    if claim.metadata.deletion_timestamp.is_some() && !started {
        return Err("PVC is being deleted".to_owned());
    }
    let phase = claim.status.as_ref().and_then(|status| status.phase.as_deref());
    let name = claim.spec.as_ref().and_then(|spec| spec.volume_name.as_deref()).filter(|name| !name.is_empty());
    name.filter(|_| phase == Some("Bound")).ok_or_else(|| "PVC is not bound".to_owned())
}

/// Checks that the volume is bound to this claim, so that a pod never sees another claim's data.
fn check_claim_ref(volume: &PersistentVolume, claim: &PersistentVolumeClaim) -> Result<(), String> {
    let name = volume.name_any();
    let Some(reference) = volume.spec.as_ref().and_then(|spec| spec.claim_ref.as_ref()) else {
        return Err(format!("PV {name} is not bound to any claim"));
    };
    if reference.uid != claim.metadata.uid {
        return Err(format!("PV {name} is bound to another claim, {:?}", reference.uid.as_deref().unwrap_or_default()));
    }
    Ok(())
}

fn check_node_affinity(volume: &PersistentVolume, node: &str, labels: &BTreeMap<String, String>) -> Result<(), String> {
    let affinity = volume.spec.as_ref().and_then(|spec| spec.node_affinity.as_ref());
    match affinity.and_then(|affinity| affinity.required.as_ref()) {
        Some(selector) if !selects_node(selector, node, labels) => {
            Err(format!("MountVolume.NodeAffinity check failed: no matching NodeSelectorTerms for node {node:?}"))
        }
        _ => Ok(()),
    }
}

/// Checks that the volume mode matches its use: Block in `volumeDevices`, Filesystem in `volumeMounts`.
fn check_volume_mode(volume: &PersistentVolume, used_as_block: bool) -> Result<(), String> {
    let mode = volume.spec.as_ref().and_then(|spec| spec.volume_mode.as_deref());
    match (mode == Some("Block"), used_as_block) {
        (true, false) => Err("it has volumeMode Block, but is specified in volumeMounts".to_owned()),
        (false, true) => Err("it has volumeMode Filesystem, but is specified in volumeDevices".to_owned()),
        (true, true) | (false, false) => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{Value, json};

    fn volume(spec: &Value) -> PersistentVolume {
        let object = json!({"metadata": {"name": "pv"}, "spec": spec});
        serde_json::from_value(object).expect("a volume")
    }

    #[test]
    fn claim_must_be_bound_and_ephemeral_claim_owned_by_the_pod() {
        let pod = |status: Value| {
            let object = json!({"metadata": {"name": "p", "uid": "u"}, "spec": {"containers": []}, "status": status});
            serde_json::from_value::<Pod>(object).expect("a pod")
        };
        let bound_to = |phase: &str, metadata: Value, volume: Value, status: Value| {
            let object = json!({"metadata": metadata, "spec": {"volumeName": "pv"}, "status": {"phase": phase}});
            let claim: PersistentVolumeClaim = serde_json::from_value(object).expect("a claim");
            let volume = serde_json::from_value(volume).expect("a volume");
            bound_volume_name(&pod(status), &volume, &claim).map(str::to_owned)
        };
        let named = || json!({"name": "v", "persistentVolumeClaim": {"claimName": "c"}});
        let ephemeral = || json!({"name": "v", "ephemeral": {}});
        let owned_by = |uid: &str| {
            json!({"name": "p-v", "ownerReferences":
                [{"apiVersion": "v1", "kind": "Pod", "name": "p", "uid": uid, "controller": true}]})
        };
        let terminating = || json!({"name": "c", "deletionTimestamp": "2026-01-01T00:00:00Z"});
        let running = json!({"containerStatuses": [{"name": "c", "image": "", "imageID": "", "ready": true,
            "restartCount": 0, "containerID": "corten://1"}]});
        let not_ours = "PVC p-v was not created for pod p (pod is not owner)";
        for (phase, metadata, volume, status, expected) in [
            ("Bound", json!({"name": "c"}), named(), json!({}), Ok("pv")),
            ("Pending", json!({"name": "c"}), named(), json!({}), Err("PVC is not bound")),
            ("Lost", json!({"name": "c"}), named(), json!({}), Err("PVC is not bound")),
            ("Bound", terminating(), named(), json!({}), Err("PVC is being deleted")),
            ("Bound", terminating(), named(), running, Ok("pv")),
            ("Bound", owned_by("u"), ephemeral(), json!({}), Ok("pv")),
            ("Bound", owned_by("other"), ephemeral(), json!({}), Err(not_ours)),
        ] {
            let expected = expected.map(str::to_owned).map_err(str::to_owned);
            assert_eq!(bound_to(phase, metadata.clone(), volume, status), expected, "{phase} {metadata}");
        }
    }

    #[test]
    fn volume_mode_must_match_its_use() {
        for (spec, used_as_block, works) in [
            (json!({"volumeMode": "Block"}), true, true),
            (json!({"volumeMode": "Block"}), false, false),
            (json!({"volumeMode": "Filesystem"}), true, false),
            (json!({}), false, true),
        ] {
            assert_eq!(check_volume_mode(&volume(&spec), used_as_block).is_ok(), works, "{spec} {used_as_block}");
        }
    }

    #[test]
    fn claim_ref_and_node_affinity_are_checked() {
        let claim: PersistentVolumeClaim =
            serde_json::from_value(json!({"metadata": {"name": "c", "uid": "1"}})).expect("a claim");
        assert!(check_claim_ref(&volume(&json!({"claimRef": {"uid": "1"}})), &claim).is_ok());
        assert!(check_claim_ref(&volume(&json!({"claimRef": {"uid": "2"}})), &claim).is_err());
        assert!(check_claim_ref(&volume(&json!({})), &claim).is_err());
        let here = json!({"key": "kubernetes.io/hostname", "operator": "In", "values": ["n1"]});
        let pinned =
            volume(&json!({"nodeAffinity": {"required": {"nodeSelectorTerms": [{"matchExpressions": [here]}]}}}));
        let labels = |name: &str| BTreeMap::from([("kubernetes.io/hostname".to_owned(), name.to_owned())]);
        assert!(check_node_affinity(&pinned, "n1", &labels("n1")).is_ok());
        assert!(check_node_affinity(&pinned, "n2", &labels("n2")).is_err());
        assert!(check_node_affinity(&volume(&json!({})), "n2", &labels("n2")).is_ok());
    }
}
