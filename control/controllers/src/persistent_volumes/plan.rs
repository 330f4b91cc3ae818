//! Pure planning for binding claims and volumes.
//!
//! A binding has two halves, the volume's `claimRef` and the claim's `volumeName`. The volume's is written first, so
//! that an interrupted binding always resumes from there.

use std::collections::BTreeSet;
use std::sync::Arc;

use corten_api::api::core::v1::{PersistentVolume, PersistentVolumeClaim};
use corten_api::api::storage::v1::StorageClass;
use corten_api::quantity::Quantity;
use corten_api::well_known::{RETAIN_UNTIL_ANNOTATION, SELECTED_NODE_ANNOTATION};
use corten_base::Timestamp;
use kube::ResourceExt;
use serde_json::{Map, Value, json};

use super::accessors::{
    BETA_PROVISIONER, BIND_COMPLETED, BOUND_BY_CONTROLLER, PROVISIONED_BY, PROVISIONER, annotation, claim_of,
    class_of_claim, default_class, is_block, is_bound_to, is_built_in, is_class_unset, phase_of_claim, phase_of_volume,
    uid_of, volume_of, waits_for_consumer,
};
use super::matching::{SelectedNode, binding_mismatch, find_best_match};
use crate::event::Event;

/// Provisioner of classes whose volumes are created manually.
const NO_PROVISIONER: &str = "kubernetes.io/no-provisioner";
/// Name prefix of the in-tree provisioners.
const IN_TREE: &str = "kubernetes.io/";
/// Annotation of a volume that has been expanded: the size that its file system still has.
const PRE_RESIZE_CAPACITY: &str = "volume.alpha.kubernetes.io/pre-resize-capacity";

/// One step of a plan. Steps run in order and stop at the first failure.
#[derive(Clone, Debug, PartialEq)]
pub(super) enum Step {
    /// Changes a volume's metadata and spec.
    Volume { name: String, patch: Value },
    /// Changes a volume's status.
    VolumeStatus { name: String, patch: Value },
    /// Changes the claim's metadata and spec.
    Claim { patch: Value },
    /// Changes the claim's status.
    ClaimStatus { patch: Value },
    /// Records an event on the claim or volume being reconciled.
    Event(Event),
    /// Enqueues the volume's claim.
    EnqueueClaim,
}

fn normal_event(reason: &'static str, message: impl Into<String>) -> Step {
    Step::Event(Event::normal(reason, message))
}

fn warning_event(reason: &'static str, message: impl Into<String>) -> Step {
    Step::Event(Event::warning(reason, message))
}

/// Observed state for planning a claim.
pub(super) struct ClaimView<'a> {
    pub(super) claim: &'a PersistentVolumeClaim,
    /// The volumes that refer to this claim, and at least the best free one; for a claim that names one, that one is enough.
    pub(super) volumes: &'a [Arc<PersistentVolume>],
    pub(super) classes: &'a [Arc<StorageClass>],
    /// The node that was selected for the claim.
    pub(super) selected_node: Option<SelectedNode<'a>>,
    /// Names of the unscheduled pods that use the claim.
    pub(super) waiting: &'a BTreeSet<String>,
    /// The node of a scheduled pod that uses the claim.
    pub(super) used_on: Option<&'a str>,
}

/// Plans the binding of a claim.
pub(super) fn claim(view: &ClaimView<'_>) -> Vec<Step> {
    let claim = view.claim;
    let volume_name = volume_of(claim);
    if annotation(&claim.metadata, BIND_COMPLETED).is_some() {
        return plan_bound(view);
    }
    if volume_name.is_empty() {
        return plan_unbound(view);
    }
    let Some(volume) = find(view.volumes, volume_name) else { return pending(claim) };
    match claim_of(volume) {
        None => match binding_mismatch(volume, claim) {
            Some(reason) => {
                let message = format!("Cannot bind to requested volume {volume_name:?}: {reason}");
                [vec![warning_event("VolumeMismatch", message)], pending(claim)].concat()
            }
            None => bind(volume, claim),
        },
        Some(_) if is_bound_to(volume, claim) => bind(volume, claim),
        Some(_) => {
            let message = format!("volume {volume_name:?} already bound to a different claim.");
            [vec![warning_event("FailedBinding", message)], pending(claim)].concat()
        }
    }
}

fn find<'a>(volumes: &'a [Arc<PersistentVolume>], name: &str) -> Option<&'a Arc<PersistentVolume>> {
    volumes.iter().find(|volume| volume.metadata.name.as_deref() == Some(name))
}

/// Plans for a claim that has been bound: it keeps its volume or becomes `Lost`.
fn plan_bound(view: &ClaimView<'_>) -> Vec<Step> {
    let claim = view.claim;
    let lost = |reason, message: &str| {
        if phase_of_claim(claim) == "Lost" {
            return Vec::new();
        }
        vec![warning_event(reason, message), Step::ClaimStatus { patch: json!({"status": {"phase": "Lost"}}) }]
    };
    if volume_of(claim).is_empty() {
        let message = "Bound claim has lost reference to PersistentVolume. Data on the volume is lost!";
        return lost("ClaimLost", message);
    }
    let Some(volume) = find(view.volumes, volume_of(claim)) else {
        return lost("ClaimLost", "Bound claim has lost its PersistentVolume. Data on the volume is lost!");
    };
    if claim_of(volume).is_none_or(|reference| uid_of(reference) == claim.metadata.uid.as_deref()) {
        return bind(volume, claim);
    }
    lost("ClaimMisbound", "Two claims are bound to the same volume, this one is bound incorrectly")
}

/// Plans for a claim that accepts any matching volume.
fn plan_unbound(view: &ClaimView<'_>) -> Vec<Step> {
    let claim = view.claim;
    if claim.metadata.deletion_timestamp.is_some() {
        return Vec::new();
    }
    let class_name = class_of_claim(claim);
    let class = view.classes.iter().find(|class| class.metadata.name.as_deref() == Some(class_name));
    let selected = annotation(&claim.metadata, SELECTED_NODE_ANNOTATION).is_some();
    let delay_binding = !selected && class.is_some_and(|class| waits_for_consumer(class));
    if let Some(volume) = find_best_match(claim, view.volumes, delay_binding, view.selected_node) {
        return bind(volume, claim);
    }
    if is_class_unset(claim)
        && let Some(class) = default_class(view.classes.iter().map(|class| &**class))
    {
        return vec![Step::Claim { patch: json!({"spec": {"storageClassName": class.metadata.name}}) }];
    }
    let mut steps = match class {
        _ if class_name.is_empty() => {
            vec![normal_event(
                "FailedBinding",
                "no persistent volumes available for this claim and no storage class is set",
            )]
        }
        None => {
            vec![warning_event("ProvisioningFailed", format!("storageclass.storage.k8s.io {class_name:?} not found"))]
        }
        // The pod's node was set directly, so no scheduler will select one.
        Some(_) if delay_binding && view.used_on.is_some() => {
            vec![Step::Claim { patch: json!({"metadata": {"annotations": {SELECTED_NODE_ANNOTATION: view.used_on}}}) }]
        }
        Some(_) if delay_binding => vec![await_consumer(view.waiting)],
        Some(class) => provision(claim, class),
    };
    steps.extend(pending(claim));
    steps
}

fn await_consumer(pods: &BTreeSet<String>) -> Step {
    match pods.len() {
        0 => normal_event("WaitForFirstConsumer", "waiting for first consumer to be created before binding"),
        1 => normal_event("WaitForPodScheduled", format!("waiting for pod {} to be scheduled", join(pods))),
        _ => normal_event("WaitForPodScheduled", format!("waiting for pods {} to be scheduled", join(pods))),
    }
}

fn join(names: &BTreeSet<String>) -> String {
    names.iter().map(String::as_str).collect::<Vec<_>>().join(",")
}

/// Annotates the claim with the provisioner that should create its volume.
fn provision(claim: &PersistentVolumeClaim, class: &StorageClass) -> Vec<Step> {
    let provisioner = class.provisioner.as_str();
    if provisioner == NO_PROVISIONER || (provisioner.starts_with(IN_TREE) && provisioner.matches('/').count() == 1) {
        let message = format!("no volume plugin matched name: {provisioner}");
        return vec![warning_event("ProvisioningFailed", message)];
    }
    let mut steps = Vec::new();
    let annotated =
        [PROVISIONER, BETA_PROVISIONER].iter().all(|key| annotation(&claim.metadata, key) == Some(provisioner));
    if !annotated {
        let annotations = json!({PROVISIONER: provisioner, BETA_PROVISIONER: provisioner});
        steps.push(Step::Claim { patch: json!({"metadata": {"annotations": annotations}}) });
    }
    if !is_built_in(provisioner) {
        let message = format!(
            "Waiting for a volume to be created either by the external provisioner '{provisioner}' or manually by the \
             system administrator. If volume creation is delayed, please verify that the provisioner is running and \
             correctly registered."
        );
        steps.push(normal_event("ExternalProvisioning", message));
    }
    steps
}

fn pending(claim: &PersistentVolumeClaim) -> Vec<Step> {
    if phase_of_claim(claim) == "Pending" {
        return Vec::new();
    }
    vec![Step::ClaimStatus { patch: json!({"status": {"phase": "Pending"}}) }]
}

/// Returns the steps that complete a binding.
fn bind(volume: &PersistentVolume, claim: &PersistentVolumeClaim) -> Vec<Step> {
    let mut steps = Vec::new();
    let name = volume.name_any();
    let reference = claim_of(volume);
    if reference.and_then(uid_of) != claim.metadata.uid.as_deref() {
        let mut patch = json!({"spec": {"claimRef": {
            "apiVersion": "v1", "kind": "PersistentVolumeClaim", "namespace": claim.metadata.namespace,
            "name": claim.metadata.name, "uid": claim.metadata.uid, "resourceVersion": claim.metadata.resource_version,
        }}});
        if reference.is_none() {
            patch["metadata"] = json!({"annotations": {BOUND_BY_CONTROLLER: "yes"}});
        }
        steps.push(Step::Volume { name: name.clone(), patch });
    }
    steps.extend(set_phase(volume, "Bound"));
    let mut patch = json!({});
    if annotation(&claim.metadata, BIND_COMPLETED).is_none() {
        patch["metadata"] = json!({"annotations": {BIND_COMPLETED: "yes"}});
    }
    if volume_of(claim) != name {
        patch["spec"] = json!({"volumeName": name});
        patch["metadata"]["annotations"][BOUND_BY_CONTROLLER] = "yes".into();
    }
    if patch != json!({}) {
        steps.push(Step::Claim { patch });
    }
    let (spec, status) = (volume.spec.clone().unwrap_or_default(), claim.status.clone().unwrap_or_default());
    let mut changed = Map::new();
    if phase_of_claim(claim) != "Bound" {
        changed.insert("phase".to_owned(), "Bound".into());
        // After binding, the capacity changes only through expansion.
        let mounted = annotation(&volume.metadata, PRE_RESIZE_CAPACITY).filter(|size| size.parse::<Quantity>().is_ok());
        changed.insert("capacity".to_owned(), mounted.map_or(json!(spec.capacity), |size| json!({"storage": size})));
    }
    if status.access_modes != spec.access_modes {
        changed.insert("accessModes".to_owned(), json!(spec.access_modes));
    }
    // After binding, the class is reported by the driver's resizer.
    if phase_of_claim(claim) == "Pending"
        && status.current_volume_attributes_class_name != spec.volume_attributes_class_name
    {
        let class = json!(spec.volume_attributes_class_name);
        changed.insert("currentVolumeAttributesClassName".to_owned(), class);
    }
    if !changed.is_empty() {
        steps.push(Step::ClaimStatus { patch: json!({"status": changed}) });
    }
    steps
}

/// Sets a volume's phase if it differs. Otherwise the existing message and reason are kept.
fn set_phase(volume: &PersistentVolume, phase: &str) -> Option<Step> {
    (phase_of_volume(volume) != phase).then(|| Step::VolumeStatus {
        name: volume.name_any(),
        patch: json!({"status": {"phase": phase, "message": null, "reason": null}}),
    })
}

/// Plans the phase of a volume. `claim` is the claim that it refers to; `None` if that does not exist, as confirmed by
/// the API server.
pub(super) fn volume(volume: &PersistentVolume, claim: Option<&PersistentVolumeClaim>, now: Timestamp) -> Vec<Step> {
    let Some(reference) = claim_of(volume) else { return set_phase(volume, "Available").into_iter().collect() };
    let Some(uid) = uid_of(reference) else {
        let mut steps: Vec<Step> = set_phase(volume, "Available").into_iter().collect();
        steps.extend(claim.map(|_| Step::EnqueueClaim));
        return steps;
    };
    let Some(claim) = claim.filter(|claim| claim.metadata.uid.as_deref() == Some(uid)) else {
        return reclaim(volume, now);
    };
    match volume_of(claim) {
        "" => {
            let mode = |mode: Option<&String>| is_block(mode);
            let (volume_spec, claim_spec) = (volume.spec.as_ref(), claim.spec.as_ref());
            let volume_is_block = mode(volume_spec.and_then(|spec| spec.volume_mode.as_ref()));
            if volume_is_block != mode(claim_spec.and_then(|spec| spec.volume_mode.as_ref())) {
                let message = format!(
                    "Cannot bind PersistentVolume to requested PersistentVolumeClaim {:?} due to incompatible volumeMode.",
                    claim.name_any()
                );
                return vec![warning_event("VolumeMismatch", message)];
            }
            vec![Step::EnqueueClaim]
        }
        name if name == volume.name_any() => set_phase(volume, "Bound").into_iter().collect(),
        // The claim is bound to another volume.
        _ if annotation(&volume.metadata, PROVISIONED_BY).is_some() && policy(volume) == "Delete" => {
            reclaim(volume, now)
        }
        _ => unbind(volume),
    }
}

fn policy(volume: &PersistentVolume) -> &str {
    let policy = volume.spec.as_ref().and_then(|spec| spec.persistent_volume_reclaim_policy.as_deref());
    policy.unwrap_or("Retain")
}

/// Applies the reclaim policy to a volume whose claim is deleted.
fn reclaim(volume: &PersistentVolume, now: Timestamp) -> Vec<Step> {
    let failed = |reason, message: String| {
        if phase_of_volume(volume) == "Failed" {
            return Vec::new();
        }
        let patch = json!({"status": {"phase": "Failed", "message": message, "reason": null}});
        vec![Step::VolumeStatus { name: volume.name_any(), patch }, warning_event(reason, message)]
    };
    let until = annotation(&volume.metadata, RETAIN_UNTIL_ANNOTATION).and_then(|text| text.parse::<Timestamp>().ok());
    let is_csi = volume.spec.as_ref().is_some_and(|spec| spec.csi.is_some());
    match policy(volume) {
        // A restored object may have deleted the claim. No provisioner acts before the volume is released.
        "Delete" if phase_of_volume(volume) != "Released" && until.is_some_and(|until| now < until) => {
            let patch = json!({
                "metadata": {"annotations": {RETAIN_UNTIL_ANNOTATION: null}},
                "spec": {"persistentVolumeReclaimPolicy": "Retain"},
            });
            let message = "Its claim was deleted soon after a restore, so its data is kept. To delete it, set \
                           persistentVolumeReclaimPolicy to Delete.";
            let retain =
                vec![Step::Volume { name: volume.name_any(), patch }, warning_event("VolumeRetained", message)];
            [retain, released(volume)].concat()
        }
        "Recycle" => failed("VolumeFailedRecycle", "No recycler plugin found for the volume!".to_owned()),
        // Its provisioner or its CSI driver deletes it once it is `Released`.
        "Delete" if is_csi || annotation(&volume.metadata, PROVISIONED_BY).is_some() => released(volume),
        "Delete" => {
            let message = format!(
                "error getting deleter volume plugin for volume {:?}: no deletable volume plugin matched",
                volume.name_any()
            );
            failed("VolumeFailedDelete", message)
        }
        _ => released(volume),
    }
}

fn released(volume: &PersistentVolume) -> Vec<Step> {
    if phase_of_volume(volume) == "Failed" {
        return Vec::new();
    }
    set_phase(volume, "Released").into_iter().collect()
}

/// Unbinds a volume. A `claimRef` set by an administrator keeps its name.
fn unbind(volume: &PersistentVolume) -> Vec<Step> {
    let patch = if annotation(&volume.metadata, BOUND_BY_CONTROLLER).is_some() {
        json!({"metadata": {"annotations": {BOUND_BY_CONTROLLER: null}}, "spec": {"claimRef": null}})
    } else {
        json!({"spec": {"claimRef": {"uid": null, "resourceVersion": null}}})
    };
    let mut steps = vec![Step::Volume { name: volume.name_any(), patch }];
    steps.extend(set_phase(volume, "Available"));
    steps
}
