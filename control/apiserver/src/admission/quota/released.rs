//! The storage that a namespace holds without a claim: an image stays as long as it has snapshots.

use corten_api::Typed;
use corten_api::api::core::v1::{PersistentVolume, PersistentVolumeClaim};
use corten_api::local_volume::{self, DRIVER};
use corten_api::scan;
use corten_store::Snapshot;

use super::super::pod_resources::Amounts;
use super::usage;
use crate::storage;

/// Returns the storage of the images whose claim is deleted. A retained one is the administrator's, and does not count.
pub(super) fn storage_of(snapshot: &Snapshot, namespace: &str) -> Amounts {
    let mut held = Amounts::new();
    for (_, entry) in snapshot.prefix(&storage::prefix("persistentvolumes", None)) {
        let is_candidate = scan::contains(&entry.value, DRIVER) && scan::contains(&entry.value, namespace);
        let Some(volume) = is_candidate.then(|| PersistentVolume::from_json(&entry.value).ok()).flatten() else {
            continue;
        };
        if let Some((class, size)) = released(snapshot, &volume, namespace) {
            usage::storage_resources(class).for_each(|name| *held.entry(name).or_default() += size);
        }
    }
    held
}

fn released<'a>(
    snapshot: &Snapshot,
    volume: &'a PersistentVolume,
    namespace: &str,
) -> Option<(Option<&'a str>, corten_api::quantity::Quantity)> {
    let spec =
        volume.spec.as_ref().filter(|spec| spec.persistent_volume_reclaim_policy.as_deref() == Some("Delete"))?;
    let reference = spec.claim_ref.as_ref().filter(|it| it.namespace.as_deref() == Some(namespace))?;
    // The volume's phase lags behind the deletion of its claim.
    let claim = snapshot.get(&storage::key("persistentvolumeclaims", Some(namespace), reference.name.as_ref()?));
    let uid = claim.and_then(|entry| PersistentVolumeClaim::from_json(&entry.value).ok()?.metadata.uid);
    let is_held = reference.uid.is_some() && reference.uid != uid && local_volume::has_snapshots(volume);
    let size = spec.capacity.as_ref()?.get("storage")?.0.parse().ok()?;
    is_held.then_some((spec.storage_class_name.as_deref(), size))
}
