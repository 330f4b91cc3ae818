//! JSON patch (RFC 6902), merge patch (RFC 7386) and strategic merge patch.

mod json;
mod strategic;

use std::collections::HashSet;

use serde_json::{Map, Value};

pub use json::json_patch;
pub use strategic::strategic_merge_patch;

/// A patch error. `code` is the HTTP status code that Kubernetes returns (400, 413 or 422).
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{message}")]
pub struct PatchError {
    /// HTTP code.
    pub code: u16,
    /// Description of the error.
    pub message: String,
}

impl PatchError {
    /// The patch itself is malformed.
    fn malformed(message: impl Into<String>) -> Self {
        Self { code: 400, message: message.into() }
    }

    /// The patch cannot be applied to the object.
    fn unprocessable(message: impl Into<String>) -> Self {
        Self { code: 422, message: message.into() }
    }
}

/// Removes the null fields of the objects inside a merge patch's lists. RFC 7386 keeps them, but Kubernetes does not.
pub fn remove_nulls_in_lists(patch: &mut Value) {
    fn walk(value: &mut Value, is_in_list: bool) {
        match value {
            Value::Array(items) => items.iter_mut().for_each(|item| walk(item, true)),
            Value::Object(map) => map.retain(|_, field| {
                walk(field, is_in_list);
                !(is_in_list && field.is_null())
            }),
            _ => {}
        }
    }
    walk(patch, false);
}

/// Applies a merge patch.
pub fn merge_patch(target: &mut Value, patch: &Value) {
    let Value::Object(changes) = patch else {
        *target = patch.clone();
        return;
    };
    if !target.is_object() {
        *target = Value::Object(Map::new());
    }
    let Value::Object(map) = target else { return };
    // Remove in one pass, because each single removal would shift all later entries.
    let mut removed: HashSet<&str> = HashSet::new();
    for (key, change) in changes {
        if change.is_null() {
            removed.insert(key);
        } else {
            merge_patch(map.entry(key.as_str()).or_insert(Value::Null), change);
        }
    }
    if !removed.is_empty() {
        map.retain(|key, _| !removed.contains(key.as_str()));
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use serde_json::json;

    use super::*;

    #[test]
    fn merge_patch_follows_the_examples_of_rfc_7386() {
        let cases = [
            (json!({"a": "b"}), json!({"a": "c"}), json!({"a": "c"})),
            (json!({"a": "b"}), json!({"b": "c"}), json!({"a": "b", "b": "c"})),
            (json!({"a": "b", "b": "c"}), json!({"a": null}), json!({"b": "c"})),
            (json!({"a": ["b"]}), json!({"a": "c"}), json!({"a": "c"})),
            (json!({"a": {"b": "c"}}), json!({"a": {"b": "d", "c": null}}), json!({"a": {"b": "d"}})),
            (json!({"e": null}), json!({"a": 1}), json!({"e": null, "a": 1})),
            (json!({}), json!({"a": {"bb": {"ccc": null}}}), json!({"a": {"bb": {}}})),
        ];
        for (mut target, patch, expected) in cases {
            merge_patch(&mut target, &patch);
            assert_eq!(target, expected);
        }
    }

    #[test]
    fn a_merge_patch_removes_many_keys_in_one_pass() {
        let keys: Map<String, Value> = (0..50_000).map(|n| (format!("k{n}"), json!(1))).collect();
        let nulls: Map<String, Value> = keys.keys().map(|key| (key.clone(), Value::Null)).collect();
        let mut target = Value::Object(keys);
        merge_patch(&mut target, &Value::Object(nulls));
        assert_eq!(target, json!({}));
    }

    fn value() -> impl Strategy<Value = Value> {
        let leaf = prop_oneof![any::<i8>().prop_map(|n| json!(n)), "[a-c]".prop_map(|text| json!(text))];
        leaf.prop_recursive(3, 24, 4, |inner| {
            prop_oneof![
                prop::collection::vec(inner.clone(), 0..3).prop_map(Value::Array),
                prop::collection::btree_map("[a-d]", inner, 0..4)
                    .prop_map(|map| Value::Object(map.into_iter().collect())),
            ]
        })
    }

    proptest! {
        #[test]
        fn a_merge_patch_applied_twice_changes_nothing_more(mut target in value(), patch in value()) {
            merge_patch(&mut target, &patch);
            let once = target.clone();
            merge_patch(&mut target, &patch);
            prop_assert_eq!(target, once);
        }
    }
}
