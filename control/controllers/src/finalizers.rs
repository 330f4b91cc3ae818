//! Releases the finalizer of a disabled controller from the objects that are being deleted.
//!
//! Other objects keep it, because a successor that uses the same name would not add it again.

use std::time::Duration;

use corten_api::meta::{ManagedFieldsEntry, ObjectMeta};
use corten_client::{Informer, Key, Kind, Next};
use kube::ResourceExt;
use kube::api::Patch;
use serde_json::json;

use crate::context::{Context, Error};

/// The field manager of all built-in controllers.
pub(crate) const FIELD_MANAGER: &str = "kube-controller-manager";
/// The time that a successor gets to finish the deletion itself.
const GRACE_PERIOD: Duration = Duration::from_secs(5);

/// Runs in place of the controller that adds `finalizer` to objects of this kind.
pub(crate) async fn release<K: Kind>(cx: Context, finalizer: &'static str) {
    let objects = cx.informers.get::<K>();
    cx.enqueue_if(&objects, move |object| is_blocked(object.meta(), finalizer));
    objects.synced().await;
    cx.run_workers(1, move |cx, key| sync(cx, objects.clone(), key, finalizer)).await;
}

async fn sync<K: Kind>(cx: Context, objects: Informer<K>, key: Key, finalizer: &str) -> Result<Next, Error> {
    let Some(cached) = objects.by_key(&key) else { return Ok(Next::Wait) };
    let Some(deleted) = &cached.meta().deletion_timestamp else { return Ok(Next::Wait) };
    let remaining = deleted.0.duration_since(cx.config.clock.now()).as_secs() + GRACE_PERIOD.as_secs() as i64;
    if remaining > 0 {
        return Ok(Next::RequeueAfter(Duration::from_secs(remaining.unsigned_abs())));
    }
    // Cached objects have no `managedFields`.
    let Some(object) = cx.api(&*cached).get_opt(&key.name).await? else { return Ok(Next::Wait) };
    if is_blocked(object.meta(), finalizer) && !has_successor(object.meta(), finalizer) {
        let others = Vec::from_iter(object.finalizers().iter().filter(|other| *other != finalizer));
        let patch = json!({"metadata": {"resourceVersion": object.resource_version(), "finalizers": others}});
        cx.patch(&object, Patch::Merge(patch)).await?;
    }
    Ok(Next::Wait)
}

fn is_blocked(metadata: &ObjectMeta, finalizer: &str) -> bool {
    metadata.deletion_timestamp.is_some() && metadata.finalizers.iter().flatten().any(|other| other == finalizer)
}

/// Whether another controller relies on the finalizer: it has added it, or it is a cloud controller manager that has
/// written the status. That one does not add a finalizer that it finds in place.
fn has_successor(metadata: &ObjectMeta, finalizer: &str) -> bool {
    let field = format!("v:{}", json!(finalizer));
    let relies_on_it = |entry: &ManagedFieldsEntry| {
        let manager = entry.manager.as_deref().unwrap_or_default();
        let owns = entry.fields_v1.as_ref().is_some_and(|it| it.0["f:metadata"]["f:finalizers"].get(&field).is_some());
        let is_cloud = ["cloud", "ccm"].iter().any(|word| manager.contains(word));
        (owns && manager != FIELD_MANAGER) || (is_cloud && entry.subresource.as_deref() == Some("status"))
    };
    metadata.managed_fields.iter().flatten().any(relies_on_it)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_finalizer_stays_if_another_controller_relies_on_it() {
        let owner = |manager: &str, field: &str| {
            let fields = json!({"f:metadata": {"f:finalizers": {field: {}}}});
            json!({"manager": manager, "fieldsV1": fields})
        };
        let status = |manager: &str| json!({"manager": manager, "subresource": "status", "fieldsV1": {"f:status": {}}});
        let own = owner(FIELD_MANAGER, r#"v:"a/b""#);
        for (entries, expected) in [
            (json!([]), false),
            (json!([own, status("controller"), owner("operator", r#"v:"a/other""#)]), false),
            (json!([owner("operator", r#"v:"a/b""#)]), true),
            (json!([own, status("hcloud-cloud-controller-manager")]), true),
        ] {
            let metadata = serde_json::from_value(json!({"managedFields": entries})).expect("metadata");
            assert_eq!(has_successor(&metadata, "a/b"), expected, "{entries}");
        }
    }
}
