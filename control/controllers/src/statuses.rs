//! Status updates with optimistic concurrency.

use corten_api::k8s_openapi::serde::Serialize;
use corten_client::Kind;
use kube::ResourceExt;
use kube::api::Patch;
use serde_json::{Value, json};

use crate::context::{Context, Error};

/// Patches an object's status from `before` to `after`, if they differ. Others may write conditions too and lists are
/// replaced whole, so the patch fails if the object has changed.
pub(crate) async fn update_if_changed<K: Kind, S: Serialize + PartialEq + Sync>(
    cx: &Context,
    object: &K,
    before: &S,
    after: &S,
) -> Result<(), Error> {
    if before == after {
        return Ok(());
    }
    update(cx, object, before, after).await?;
    Ok(())
}

/// Like [`update_if_changed`], but always writes. Returns the updated object; `None` if it no longer exists
/// or the write is withheld.
pub(crate) async fn update<K: Kind, S: Serialize + Sync>(
    cx: &Context,
    object: &K,
    before: &S,
    after: &S,
) -> Result<Option<K>, Error> {
    let metadata = json!({"uid": object.uid(), "resourceVersion": object.resource_version()});
    let status = merge_patch_between(&serde_json::to_value(before)?, serde_json::to_value(after)?);
    Ok(cx.patch_status(object, Patch::Merge(json!({"metadata": metadata, "status": status}))).await?)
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
