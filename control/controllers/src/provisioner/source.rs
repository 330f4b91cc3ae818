//! Finds the claim or snapshot of which a new image is a copy.
//!
//! Invariant: a source counts only if its volume or content refers back to it, so no namespace reads another's data.

use corten_api::api::core::v1::{PersistentVolume, PersistentVolumeClaim};
use corten_api::json::{is_terminating, number, text};
use corten_api::local_volume::{self, CLASS, DRIVER};
use corten_api::quantity::Quantity;
use corten_api::well_known::{MOVING_FROM_ANNOTATION, VOLUME_NODE_LABEL};
use kube::ResourceExt;
use serde_json::Value;

use super::Caches;
use crate::context::{Context, Error};
use crate::persistent_volumes::accessors::{claim_of, data_source, requested, volume_of};
use crate::volume_snapshots::{GROUP, Kind, is_content_of};

/// Where the data of a new image is.
pub(super) struct Source {
    /// `VOLUME` or `VOLUME/SNAPSHOT`.
    pub(super) name: String,
    pub(super) node: String,
}

/// The inner error says why the source cannot be used, possibly only for now.
pub(super) async fn find(
    cx: &Context,
    caches: &Caches,
    claim: &PersistentVolumeClaim,
) -> Result<Result<Option<Source>, String>, Error> {
    let Some(source) = data_source(claim) else { return Ok(Ok(None)) };
    let namespace = claim.namespace().unwrap_or_default();
    let found = match (source.api_group.as_deref().unwrap_or_default(), source.kind.as_str()) {
        _ if source.namespace.as_ref().is_some_and(|other| *other != namespace) => Err("is in another namespace"),
        ("", "PersistentVolumeClaim") => of_claim(caches, &namespace, &source.name),
        (GROUP, "VolumeSnapshot") => {
            let snapshot = Kind::Snapshot.get(&cx.client, &namespace, &source.name).await?;
            let content = text(&snapshot["status"]["boundVolumeSnapshotContentName"]);
            of_snapshot(&snapshot, &Kind::Content.get(&cx.client, "", content).await?)
        }
        _ => Err("is neither a PersistentVolumeClaim nor a VolumeSnapshot"),
    };
    let located = found.map_err(str::to_owned).and_then(|(name, bytes)| {
        let volume = caches.volumes.get("", name.split('/').next().unwrap_or_default());
        locate(claim, name, bytes, volume.as_deref())
    });
    Ok(located.map(Some).map_err(|why| format!("the data source {} {:?} {why}", source.kind, source.name)))
}

/// Returns the name of a source, and the capacity that its copy needs.
fn of_claim(caches: &Caches, namespace: &str, name: &str) -> Result<(String, u64), &'static str> {
    let claim = caches.claims.get(namespace, name).ok_or("does not exist")?;
    let volume = caches.volumes.get("", volume_of(&claim));
    let volume = volume.filter(|volume| claim_of(volume).is_some_and(|reference| reference.uid == claim.metadata.uid));
    volume.map(|volume| (volume.name_any(), local_volume::capacity(&volume))).ok_or("is not bound")
}

fn of_snapshot(snapshot: &Value, content: &Value) -> Result<(String, u64), &'static str> {
    if snapshot.is_null() {
        return Err("does not exist");
    }
    if !is_content_of(content, snapshot) || content["status"]["readyToUse"] != true || is_terminating(content) {
        return Err("is not ready");
    }
    if content["spec"]["driver"] != DRIVER {
        return Err("belongs to another driver");
    }
    Ok((text(&content["status"]["snapshotHandle"]).to_owned(), number(&content["status"]["restoreSize"])))
}

fn locate(
    claim: &PersistentVolumeClaim,
    name: String,
    bytes: u64,
    volume: Option<&PersistentVolume>,
) -> Result<Source, String> {
    let volume = volume.filter(|volume| local_volume::is_image(volume));
    let volume = volume.ok_or_else(|| format!("is not of the class {CLASS}: see `corten volume move --class`"))?;
    if requested(claim).units().unsigned_abs() < bytes {
        return Err(format!("needs a claim of at least {}", Quantity::from_bytes(bytes.cast_signed())));
    }
    if volume.annotations().contains_key(MOVING_FROM_ANNOTATION) {
        return Err("is being moved".to_owned());
    }
    Ok(Source { name, node: volume.labels().get(VOLUME_NODE_LABEL).ok_or("has no node")?.clone() })
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_snapshot_that_names_the_content_of_another_one_is_no_source() {
        let snapshot =
            |namespace: &str, uid: &str| json!({"metadata": {"namespace": namespace, "name": "s", "uid": uid}});
        let content = json!({
            "spec": {"driver": DRIVER, "volumeSnapshotRef": snapshot("a", "1")["metadata"]},
            "status": {"readyToUse": true, "snapshotHandle": "pv/s", "restoreSize": 5},
        });
        assert_eq!(of_snapshot(&snapshot("a", "1"), &content), Ok(("pv/s".to_owned(), 5)));
        assert_eq!(of_snapshot(&snapshot("b", "2"), &content), Err("is not ready"));
        assert_eq!(of_snapshot(&snapshot("a", "2"), &content), Err("is not ready"));
    }
}
