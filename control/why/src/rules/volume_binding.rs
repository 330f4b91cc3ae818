//! Explains why an existing PersistentVolume does not bind to a claim.

use super::text::{self, word};
use super::{Context, VOLUME};
use crate::object::Object;
use crate::optional::{OrEmpty, quantity};
use crate::report::{Finding, Source};
use crate::snapshot::has_labels;

/// Adds the differences of the volume that the claim names, or else of the free one that comes closest.
pub(super) fn explain(cx: &Context<'_>, claim: &Object, finding: Finding) -> Finding {
    let is_candidate = |volume: &&Object| match claim.as_claim().spec.volume_name.or_empty() {
        "" => volume.phase() != "Bound",
        name => volume.name == name,
    };
    let volumes = cx.optionally(|| cx.list(VOLUME, "")).unwrap_or_default().into_iter().filter(is_candidate);
    let closest = volumes.map(|volume| (volume, differences(claim, volume))).min_by_key(|(volume, differences)| {
        (!is_reserved_for_name(claim, volume), differences.len(), claim.storage_class() != volume.storage_class())
    });
    let Some((volume, differences)) = closest.filter(|(_, differences)| !differences.is_empty()) else {
        return finding;
    };
    let finding =
        finding.with(Source::Spec, format!("PersistentVolume {} {}", volume.name, differences.join(", and ")));
    let is_own = volume.phase() == "Released" && is_reserved_for_name(claim, volume);
    if is_own { Finding { next_step: release(volume), ..finding } } else { finding }
}

/// Returns the step that frees a released volume. It stays reserved, so that no other claim gets its data.
pub(super) fn release(volume: &Object) -> String {
    format!(
        r#"To give its data to a new claim of the same name: `kubectl patch pv {} -p '{{"spec":{{"claimRef":{{"uid":null}}}}}}'`."#,
        word(&volume.name)
    )
}

fn is_reserved_for_name(claim: &Object, volume: &Object) -> bool {
    let reference = volume.as_volume().spec.claim_ref.or_empty();
    reference.name.or_empty() == claim.name && reference.namespace.or_empty() == claim.namespace
}

fn differences(claim: &Object, volume: &Object) -> Vec<String> {
    let (wanted, offered) = (&claim.as_claim().spec, &volume.as_volume().spec);
    let capacity = quantity(&offered.capacity, "storage");
    let modes = offered.access_modes.or_empty();
    let is_released = volume.phase() == "Released";
    let is_taken = !is_released && offered.claim_ref.is_some() && !is_reserved_for_name(claim, volume);
    let all = [
        (is_released, "is Released: its claimRef still names a deleted claim".to_owned()),
        (is_taken, "belongs to another claim".to_owned()),
        (claim.storage_class() != volume.storage_class(), format!("has class {:?}", volume.storage_class())),
        (capacity < quantity(&wanted.resources.or_empty().requests, "storage"), format!("has only {capacity}")),
        (
            !wanted.access_modes.or_empty().iter().all(|mode| modes.contains(mode)),
            format!("offers only {}", text::list(modes)),
        ),
        (offered.volume_mode != wanted.volume_mode, "has another volumeMode".to_owned()),
        (
            !has_labels(&volume.labels, wanted.selector.or_empty().match_labels.or_empty()),
            "lacks the labels of the claim's selector".to_owned(),
        ),
    ];
    all.into_iter().filter_map(|(differs, text)| differs.then_some(text)).collect()
}
