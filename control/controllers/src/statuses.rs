//! Status updates with optimistic concurrency.

use corten_api::k8s_openapi::serde::Serialize;
use corten_client::{Api, Informer, Kind, Writes};
use kube::api::{Patch, PatchParams};
use kube::core::NamespaceResourceScope;
use kube::{Resource, ResourceExt};
use serde_json::{Value, json};

use crate::context::{Context, Error, ignore_not_found};

/// Patches an object's status from `before` to `after`, if they differ. Others may write conditions too and lists are
/// replaced whole, so the patch fails if the object has changed.
pub(crate) async fn update_if_changed<K, S>(
    cx: &Context,
    object: &K,
    before: &S,
    after: &S,
    cache: &Informer<K>,
    writes: &mut Writes,
) -> Result<(), Error>
where
    K: Kind + Resource<Scope = NamespaceResourceScope>,
    S: Serialize + PartialEq + Sync,
{
    if before == after {
        return Ok(());
    }
    update(cx, object, before, after, cache, writes).await?;
    Ok(())
}

/// Like [`update_if_changed`], but always writes. Returns the updated object; `None` if it no longer exists.
pub(crate) async fn update<K, S>(
    cx: &Context,
    object: &K,
    before: &S,
    after: &S,
    cache: &Informer<K>,
    writes: &mut Writes,
) -> Result<Option<K>, Error>
where
    K: Kind + Resource<Scope = NamespaceResourceScope>,
    S: Serialize + Sync,
{
    let api: Api<K> = Api::namespaced(cx.client.clone(), &object.namespace().unwrap_or_default());
    let metadata = json!({"uid": object.uid(), "resourceVersion": object.resource_version()});
    let status = merge_patch_between(&serde_json::to_value(before)?, serde_json::to_value(after)?);
    let patch = Patch::Merge(json!({"metadata": metadata, "status": status}));
    let patched = ignore_not_found(api.patch_status(&object.name_any(), &PatchParams::default(), &patch).await)?;
    patched.iter().for_each(|object| writes.record(cache, object));
    Ok(patched)
}

/// Returns a merge patch from `before` to `after`; removed fields become null at any depth.
fn merge_patch_between(before: &Value, after: Value) -> Value {
    let (Value::Object(before), Value::Object(mut patch)) = (before, after.clone()) else { return after };
    for (field, old) in before {
        let new = patch.remove(field).map_or(Value::Null, |new| merge_patch_between(old, new));
        patch.insert(field.clone(), new);
    }
    Value::Object(patch)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn removed_fields_become_null() {
        let before = json!({"a": 1, "b": {"c": [1], "d": 2}, "e": {"f": 1}});
        let after = json!({"b": {"c": [1, 2]}, "e": 3, "g": {}});
        let patch = json!({"a": null, "b": {"c": [1, 2], "d": null}, "e": 3, "g": {}});
        assert_eq!(merge_patch_between(&before, after), patch);
    }
}
