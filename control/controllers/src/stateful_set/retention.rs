//! PVC retention policy of a StatefulSet. It is implemented with owner references, so the garbage collector does the
//! deleting.
//!
//! Spec: <https://kubernetes.io/docs/concepts/workloads/controllers/statefulset/#persistentvolumeclaim-retention>

use corten_api::api::apps::v1::StatefulSet;
use corten_api::api::core::v1::{PersistentVolumeClaim, Pod};
use corten_api::meta::OwnerReference;
use serde_json::{Value, json};

use crate::owners;

/// Whether PVCs are deleted with the set, and with their pod on scale-down.
#[derive(Clone, Copy, Debug)]
pub(super) struct RetentionPolicy {
    delete_with_set: bool,
    delete_on_scale_down: bool,
}

impl RetentionPolicy {
    pub(super) fn from_set(set: &StatefulSet) -> Self {
        let policy = set.spec.as_ref().and_then(|spec| spec.persistent_volume_claim_retention_policy.as_ref());
        let deletes = |when: Option<&String>| when.is_some_and(|when| when == "Delete");
        Self {
            delete_with_set: deletes(policy.and_then(|policy| policy.when_deleted.as_ref())),
            delete_on_scale_down: deletes(policy.and_then(|policy| policy.when_scaled.as_ref())),
        }
    }

    /// Returns the desired owner of a PVC. `condemned` means that a scale-down removes its pod.
    fn owner(self, set: &StatefulSet, pod: Option<&Pod>, condemned: bool) -> Option<OwnerReference> {
        if condemned && self.delete_on_scale_down {
            return pod.map(owners::reference);
        }
        self.delete_with_set.then(|| owners::reference(set))
    }

    /// Adds the owner of a new PVC, unless its template names a controller.
    pub(super) fn add_initial_owner(self, set: &StatefulSet, claim: &mut PersistentVolumeClaim) {
        if let Some(owner) = self.owner(set, None, false).filter(|_| owners::controller(&claim.metadata).is_none()) {
            claim.metadata.owner_references.get_or_insert_default().push(owner);
        }
    }

    /// Returns a strategic merge patch that corrects the PVC's owner references, if needed.
    pub(super) fn owner_patch(
        self,
        set: &StatefulSet,
        pod: &Pod,
        claim: &PersistentVolumeClaim,
        condemned: bool,
    ) -> Option<Value> {
        let all = claim.metadata.owner_references.as_deref().unwrap_or_default();
        let (set_uid, pod_uid) = (set.metadata.uid.as_deref(), pod.metadata.uid.as_deref());
        let is_ours =
            |reference: &&OwnerReference| Some(&*reference.uid) == set_uid || Some(&*reference.uid) == pod_uid;
        // Do not take ownership of a PVC that has another controller.
        let foreign = all.iter().any(|reference| reference.controller == Some(true) && !is_ours(&reference));
        let desired = self.owner(set, Some(pod), condemned).filter(|_| !foreign);
        let has = |owner: &OwnerReference| {
            all.iter().any(|reference| reference.uid == owner.uid && reference.controller == Some(true))
        };
        let mut changes: Vec<Value> = all
            .iter()
            .filter(is_ours)
            .filter(|reference| desired.as_ref().is_none_or(|desired| desired.uid != reference.uid))
            .map(|reference| json!({"$patch": "delete", "uid": reference.uid}))
            .collect();
        changes.extend(desired.iter().filter(|desired| !has(desired)).map(|desired| json!(desired)));
        // Without an order, a strategic merge would put the new owner first.
        let order = all.iter().filter(|reference| !is_ours(reference)).chain(&desired);
        let order = Vec::from_iter(order.map(|reference| json!({"uid": reference.uid})));
        let mut metadata = json!({"uid": claim.metadata.uid, "ownerReferences": changes});
        if !order.is_empty() {
            metadata["$setElementOrder/ownerReferences"] = order.into();
        }
        (!changes.is_empty()).then(|| json!({"metadata": metadata}))
    }
}

/// Whether a PVC is about to be deleted, so that a new pod must wait: it is terminating, or owned by a deleted pod with
/// the same name.
pub(super) fn is_stale(claim: &PersistentVolumeClaim, pod: &str) -> bool {
    let owners = claim.metadata.owner_references.iter().flatten();
    claim.metadata.deletion_timestamp.is_some()
        || owners.into_iter().any(|owner| owner.kind == "Pod" && owner.api_version == "v1" && owner.name == pod)
}
