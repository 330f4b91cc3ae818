//! Matches claims to volumes. Pure.
//!
//! Spec: <https://kubernetes.io/docs/concepts/storage/persistent-volumes/#binding>

use std::collections::BTreeMap;
use std::sync::Arc;

use corten_api::api::core::v1::{PersistentVolume, PersistentVolumeClaim};
use corten_api::local_volume;
use corten_api::selector::{Labels, selects_node};
use kube::ResourceExt;

use super::accessors::{
    capacity, claim_of, class_of_claim, class_of_volume, is_block, is_bound_to, phase_of_volume, requested,
};

/// The node on which a claim will be used.
#[derive(Clone, Copy, Debug)]
pub(super) struct SelectedNode<'a> {
    pub(super) name: &'a str,
    pub(super) labels: &'a BTreeMap<String, String>,
}

/// Returns the best volume for a claim. A pre-bound volume wins. Otherwise, unless `delay_binding` is set, it is the
/// available matching volume with the fewest access modes, then the smallest.
pub(super) fn find_best_match<'a>(
    claim: &PersistentVolumeClaim,
    volumes: &'a [Arc<PersistentVolume>],
    delay_binding: bool,
    node: Option<SelectedNode<'_>>,
) -> Option<&'a Arc<PersistentVolume>> {
    let is_usable = |volume: &&Arc<PersistentVolume>| {
        volume.metadata.deletion_timestamp.is_none()
            && !local_volume::is_pending(volume)
            && spec_mismatch(volume, claim).is_none()
    };
    if let Some(pre_bound) = volumes.iter().filter(|volume| is_bound_to(volume, claim)).find(is_usable) {
        return Some(pre_bound);
    }
    if delay_binding {
        return None;
    }
    let selector = claim.spec.as_ref().and_then(|spec| spec.selector.as_ref());
    let selector = match selector.map(Labels::from_selector) {
        None => Labels::default(),
        Some(Ok(selector)) => selector,
        // An invalid selector selects nothing.
        Some(Err(_)) => return None,
    };
    let free = volumes.iter().filter(|volume| {
        claim_of(volume).is_none()
            && phase_of_volume(volume) == "Available"
            && class_of_volume(volume) == class_of_claim(claim)
            && volume_attributes_class(volume) == claim_attributes_class(claim)
            && selector.matches_optional(volume.metadata.labels.as_ref())
            && node.is_none_or(|node| is_reachable_from(volume, node))
    });
    free.filter(is_usable).min_by_key(|volume| {
        let modes = volume.spec.as_ref().and_then(|spec| spec.access_modes.as_ref()).map_or(0, Vec::len);
        (modes, capacity(volume), volume.name_any())
    })
}

/// Returns why a claim cannot bind to the volume that it names.
pub(super) fn binding_mismatch(volume: &PersistentVolume, claim: &PersistentVolumeClaim) -> Option<&'static str> {
    if capacity(volume) < requested(claim) {
        return Some("requested PV is too small");
    }
    if class_of_volume(volume) != class_of_claim(claim) {
        return Some("storageClassName does not match");
    }
    if volume_attributes_class(volume) != claim_attributes_class(claim) {
        return Some("volumeAttributesClassName does not match");
    }
    spec_mismatch(volume, claim)
}

/// Returns why a volume's size, volume mode or access modes do not satisfy a claim.
fn spec_mismatch(volume: &PersistentVolume, claim: &PersistentVolumeClaim) -> Option<&'static str> {
    let (Some(volume_spec), Some(claim_spec)) = (&volume.spec, &claim.spec) else {
        return Some("volume or claim has no spec");
    };
    if capacity(volume) < requested(claim) {
        return Some("requested PV is too small");
    }
    if is_block(volume_spec.volume_mode.as_ref()) != is_block(claim_spec.volume_mode.as_ref()) {
        return Some("incompatible volumeMode");
    }
    let modes = volume_spec.access_modes.as_deref().unwrap_or_default();
    if !claim_spec.access_modes.iter().flatten().all(|mode| modes.contains(mode)) {
        return Some("incompatible accessMode");
    }
    None
}

fn volume_attributes_class(volume: &PersistentVolume) -> &str {
    volume.spec.as_ref().and_then(|spec| spec.volume_attributes_class_name.as_deref()).unwrap_or_default()
}

fn claim_attributes_class(claim: &PersistentVolumeClaim) -> &str {
    claim.spec.as_ref().and_then(|spec| spec.volume_attributes_class_name.as_deref()).unwrap_or_default()
}

fn is_reachable_from(volume: &PersistentVolume, node: SelectedNode<'_>) -> bool {
    let affinity = volume.spec.as_ref().and_then(|spec| spec.node_affinity.as_ref());
    let selector = affinity.and_then(|affinity| affinity.required.as_ref());
    selector.is_none_or(|selector| selects_node(selector, node.name, node.labels))
}
