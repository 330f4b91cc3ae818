//! Matches claims to volumes. Pure.
//!
//! Spec: <https://kubernetes.io/docs/concepts/storage/persistent-volumes/#binding>

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;

use corten_api::api::core::v1::{PersistentVolume, PersistentVolumeClaim};
use corten_api::local_volume;
use corten_api::quantity::Quantity;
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
        is_free(volume)
            && class_of_volume(volume) == class_of_claim(claim)
            && volume_attributes_class(volume) == claim_attributes_class(claim)
            && selector.matches_optional(volume.metadata.labels.as_ref())
            && node.is_none_or(|node| is_reachable_from(volume, node))
    });
    free.filter(is_usable).min_by_key(|volume| rank(volume))
}

pub(super) fn is_free(volume: &PersistentVolume) -> bool {
    claim_of(volume).is_none() && phase_of_volume(volume) == "Available"
}

/// The number of access modes, the capacity and the name. The lowest is preferred.
type Rank = (usize, Quantity, String);

fn rank(volume: &PersistentVolume) -> Rank {
    let modes = volume.spec.as_ref().and_then(|spec| spec.access_modes.as_ref()).map_or(0, Vec::len);
    (modes, capacity(volume), volume.name_any())
}

/// The free volumes of each class, sorted so that a claim need not read any after the first that matches.
#[derive(Debug, Default)]
pub(super) struct FreeVolumes(HashMap<String, BTreeSet<Rank>>);

impl FreeVolumes {
    pub(super) fn update(&mut self, old: Option<&PersistentVolume>, new: Option<&PersistentVolume>) {
        if let Some(volume) = old
            && let Some(free) = self.0.get_mut(class_of_volume(volume))
            && free.remove(&rank(volume))
            && free.is_empty()
        {
            self.0.remove(class_of_volume(volume));
        }
        if let Some(volume) = new.filter(|volume| is_free(volume)) {
            self.0.entry(class_of_volume(volume).to_owned()).or_default().insert(rank(volume));
        }
    }

    /// Returns the free volume that [`find_best_match`] would choose. `get` reads a volume by name.
    pub(super) fn best(
        &self,
        claim: &PersistentVolumeClaim,
        node: Option<SelectedNode<'_>>,
        get: impl Fn(&str) -> Option<Arc<PersistentVolume>>,
    ) -> Option<Arc<PersistentVolume>> {
        let requested = requested(claim);
        let large_enough = self.0.get(class_of_claim(claim))?.iter().filter(|(_, capacity, _)| *capacity >= requested);
        let mut volumes = large_enough.filter_map(|(.., name)| get(name));
        volumes.find(|volume| find_best_match(claim, std::slice::from_ref(volume), false, node).is_some())
    }
}

/// Returns why a claim cannot bind to the volume that it names.
pub(super) fn binding_mismatch(volume: &PersistentVolume, claim: &PersistentVolumeClaim) -> Option<&'static str> {
    if volume.metadata.deletion_timestamp.is_some() {
        return Some("the volume is marked for deletion");
    }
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
