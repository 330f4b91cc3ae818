//! Fits a project's claims to the existing ones, whose class is fixed and whose size only grows.

use std::collections::BTreeMap;

use corten_api::api::core::v1::{PersistentVolumeClaim, PersistentVolumeClaimStatus};
use corten_api::k8s_openapi::apimachinery::pkg::api::resource::Quantity;
use corten_api::local_volume::bytes;
use serde_json::json;

use crate::cluster::Cluster;
use crate::names;
use crate::object::{Kind, Object, text};
use crate::translate::{Manifests, STORAGE_KEY};

/// Returns a message for each claim that cannot become what its file asks for.
pub(in crate::commands) async fn align(cluster: &Cluster, manifests: &mut Manifests) -> anyhow::Result<Vec<String>> {
    let mut claims = manifests.shared.iter_mut().filter(|object| object.kind() == Kind::Claim).peekable();
    if claims.peek().is_none() {
        return Ok(Vec::new());
    }
    let existing = cluster.list(&[Kind::Claim]).await?;
    let mut messages = Vec::new();
    for claim in claims {
        if let Some(live) = existing.iter().find(|live| live.name() == claim.name()) {
            messages.extend(conflict(claim, live, &cluster.namespace));
            *claim = fit(claim, live)?;
        }
    }
    Ok(messages)
}

/// Returns whether the project's last `up` declared a claim `external` that an earlier one created.
pub(in crate::commands) fn is_external(claim: &Object) -> bool {
    claim.annotation(names::EXTERNAL) == "true"
}

fn fit(claim: &Object, live: &Object) -> anyhow::Result<Object> {
    // A request that could not be met may be lowered again.
    let grows = bound_status(live).is_some_and(|status| requested(claim) > size(status.capacity.as_ref()));
    claim.edited(|claim| {
        if !grows {
            claim["spec"]["resources"] = live.spec_json()["resources"].clone();
        }
        if let Some(class) = &live.claim_spec().storage_class_name {
            claim["spec"]["storageClassName"] = json!(class);
        }
        if is_external(live) {
            claim["metadata"]["annotations"][names::EXTERNAL] = json!("false");
        }
    })
}

fn conflict(wanted: &Object, live: &Object, namespace: &str) -> Option<String> {
    let (claim, class) = (live.name(), live.claim_spec().storage_class_name.as_deref()?);
    let wanted_class = wanted.claim_spec().storage_class_name.as_deref();
    let other_class = wanted_class.filter(|wanted| *wanted != class);
    let is_resized = wanted_class.is_some() && requested(wanted) != requested(live);
    if bound_status(live).is_none() && (is_resized || other_class.is_some()) {
        return Some(format!(
            "the volume {claim} is still waiting for other storage than {STORAGE_KEY} asks for: run `down`, and \
             `kubectl delete pvc {claim} -n {namespace}`"
        ));
    }
    other_class.map(|wanted| {
        format!(
            "the volume {claim} has the class {class}, but {STORAGE_KEY} asks for {wanted}: convert it with \
             `corten volume move {namespace}/{claim} --class {wanted}` on a server"
        )
    })
}

fn bound_status(claim: &Object) -> Option<&PersistentVolumeClaimStatus> {
    claim.typed::<PersistentVolumeClaim>()?.status.as_ref().filter(|status| text(&status.phase) == "Bound")
}

fn requested(claim: &Object) -> u64 {
    size(claim.claim_spec().resources.as_ref().and_then(|resources| resources.requests.as_ref()))
}

fn size(amounts: Option<&BTreeMap<String, Quantity>>) -> u64 {
    bytes(amounts.and_then(|amounts| amounts.get("storage")).map_or("", |size| &size.0))
}

#[cfg(test)]
mod tests {
    use serde_json::Value;

    use super::*;

    #[test]
    fn a_claim_keeps_its_class_and_never_shrinks() {
        let spec = |class: Option<&str>, size: &str| json!({"storageClassName": class, "resources": {"requests": {"storage": size}}});
        let status = json!({"phase": "Bound", "capacity": {"storage": "2Gi"}});
        let claim = |spec: Value, status: &Value| {
            let json =
                json!({"kind": "PersistentVolumeClaim", "metadata": {"name": "db"}, "spec": spec, "status": status});
            Object::new(json).unwrap()
        };
        for (class, size, requested, expected, differs) in [
            (None, "1Gi", "2Gi", "2Gi", false),
            (Some("a"), "3Gi", "2Gi", "3Gi", false),
            (Some("a"), "3Gi", "9Ti", "3Gi", false),
            (Some("b"), "2Gi", "2Gi", "2Gi", true),
        ] {
            let (wanted, live) = (claim(spec(class, size), &json!(null)), claim(spec(Some("a"), requested), &status));
            let message = conflict(&wanted, &live, "p");
            assert_eq!(*fit(&wanted, &live).unwrap().spec_json(), spec(Some("a"), expected));
            assert_eq!(message.is_some_and(|text| text.contains("move p/db --class b")), differs);
        }
        let pending = claim(spec(Some("a"), "9Ti"), &json!({"phase": "Pending"}));
        let message = |size| conflict(&claim(spec(Some("a"), size), &json!(null)), &pending, "p").unwrap_or_default();
        assert!(message("9Ti").is_empty() && message("1Gi").contains("delete pvc db -n p"));
    }
}
