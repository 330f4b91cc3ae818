//! JSON patch (RFC 6902), merge patch (RFC 7386) and strategic merge patch.

mod strategic;

use std::collections::HashSet;

use json_patch::{PatchErrorKind, PatchOperation};
use serde_json::{Map, Value};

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

/// Maximum number of operations in a JSON patch, as upstream.
const MAX_OPERATIONS: usize = 10_000;

/// Maximum total bytes added by the copy operations of a JSON patch, as upstream.
const MAX_COPIED_BYTES: usize = 3 << 20;

/// Maximum total number of values that a JSON patch may shift. Each insertion at the front of a list shifts the whole
/// list.
const MAX_SHIFTED_VALUES: usize = 20_000_000;

/// Maximum nesting depth while a JSON patch is applied. Copies can double it, and much deeper values overflow the stack.
const MAX_DEPTH: usize = 256;

/// Applies a JSON patch atomically.
pub fn json_patch(target: &mut Value, patch: &Value) -> Result<(), PatchError> {
    let count = patch.as_array().map_or(0, Vec::len);
    if count > MAX_OPERATIONS {
        let message = format!("The allowed maximum operations in a JSON patch is {MAX_OPERATIONS}, got {count}");
        return Err(PatchError { code: 413, message });
    }
    let operations: json_patch::Patch = serde_json::from_value(patch.clone())
        .map_err(|error| PatchError::malformed(format!("error decoding patch: {error}")))?;
    // Apply one operation at a time: repeated copies can double the size each time and must be stopped before memory
    // runs out.
    let (mut new, mut copied) = (target.clone(), 0);
    let mut work = 0;
    for operation in &operations.0 {
        work += shift_cost(&new, operation);
        if resulting_depth(&new, operation, &mut work) > MAX_DEPTH {
            return Err(PatchError::unprocessable(format!(
                "the JSON patch nests values deeper than {MAX_DEPTH} levels"
            )));
        }
        if work > MAX_SHIFTED_VALUES {
            let message = format!("the JSON patch moves more than {MAX_SHIFTED_VALUES} values");
            return Err(PatchError { code: 413, message });
        }
        if let PatchOperation::Copy(copy) = operation {
            copied += new.pointer(copy.from.as_str()).map_or(0, |value| value.to_string().len());
            if copied > MAX_COPIED_BYTES {
                let message = format!(
                    "Unable to complete the copy, the accumulated size increase of copy is {copied}, exceeding the limit {MAX_COPIED_BYTES}"
                );
                return Err(PatchError::unprocessable(message));
            }
        }
        // On failure, `target` is left unchanged.
        json_patch::patch(&mut new, std::slice::from_ref(operation))
            .map_err(|error| PatchError::unprocessable(describe(&new, operation, &error.kind)))?;
    }
    *target = new;
    Ok(())
}

/// Returns the depth that the value of an operation reaches at its destination, or 0 if it gets no deeper. Adds the
/// number of values that it inspects to `work`.
fn resulting_depth(target: &Value, operation: &PatchOperation, work: &mut usize) -> usize {
    fn depth(value: &Value, work: &mut usize) -> usize {
        *work += 1;
        match value {
            Value::Array(list) => 1 + list.iter().map(|item| depth(item, work)).max().unwrap_or(0),
            Value::Object(map) => 1 + map.values().map(|item| depth(item, work)).max().unwrap_or(0),
            _ => 0,
        }
    }
    let levels = |path: &str| path.matches('/').count();
    let destination = levels(operation.path().as_str());
    let deepened = |from: &str| target.pointer(from).filter(|_| levels(from) < destination);
    let value = match operation {
        PatchOperation::Add(add) => Some(&add.value),
        PatchOperation::Replace(replace) => Some(&replace.value),
        PatchOperation::Move(moved) => deepened(moved.from.as_str()),
        PatchOperation::Copy(copied) => deepened(copied.from.as_str()),
        PatchOperation::Remove(_) | PatchOperation::Test(_) => None,
    };
    value.map_or(0, |value| destination + depth(value, work))
}

/// Returns how many sibling values an operation may have to shift.
fn shift_cost(target: &Value, operation: &PatchOperation) -> usize {
    let siblings = |path: &str| {
        let parent = path.rsplit_once('/').and_then(|(parent, _)| target.pointer(parent));
        parent.map_or(0, |parent| parent.as_array().map_or_else(|| parent.as_object().map_or(0, Map::len), Vec::len))
    };
    let from = match operation {
        PatchOperation::Move(moved) => siblings(moved.from.as_str()),
        _ => 0,
    };
    from + siblings(operation.path().as_str())
}

/// Describes why an operation failed, in the wording of upstream's JSON patch library.
fn describe(target: &Value, operation: &PatchOperation, kind: &PatchErrorKind) -> String {
    let path = operation.path().as_str();
    let (parent, key) = path.rsplit_once('/').unwrap_or(("", path));
    let parent = target.pointer(parent).filter(|parent| parent.is_object() || parent.is_array());
    let key = key.replace("~1", "/").replace("~0", "~");
    let in_list = parent.is_some_and(Value::is_array);
    let at = |verb: &str, missing: &str| {
        let why = match key.parse::<i64>() {
            Ok(index) if in_list => format!("Unable to access invalid index: {index}: invalid index referenced"),
            Err(error) if in_list => format!("value was not a proper array index: {key:?}: {error}"),
            _ => format!("{missing} nonexistent key: {key}: missing value"),
        };
        format!("error in {verb} for path: '{path}': {why}")
    };
    let missing =
        |verb: &str, what: &str| format!("{verb} operation does not apply: doc is missing {what}: missing value");
    match operation {
        PatchOperation::Test(_) if matches!(kind, PatchErrorKind::TestFailed) || parent.is_some() => {
            format!("testing value {path} failed: test failed")
        }
        PatchOperation::Test(_) => format!("test operation does not apply: is missing path: {path}: missing value"),
        PatchOperation::Add(_) if parent.is_none() => missing("add", &format!("path: {path:?}")),
        PatchOperation::Add(_) => at("add", "Unable to add"),
        PatchOperation::Remove(_) if parent.is_none() => missing("remove", &format!("path: {path}")),
        PatchOperation::Remove(_) => at("remove", "Unable to remove"),
        PatchOperation::Replace(_) if parent.is_none() => missing("replace", &format!("path: {path}")),
        PatchOperation::Replace(_) => missing("replace", &format!("key: {path}")),
        PatchOperation::Move(moved) if target.pointer(moved.from.as_str()).is_none() => {
            missing("move", &format!("from path: {}", moved.from))
        }
        PatchOperation::Copy(copied) if target.pointer(copied.from.as_str()).is_none() => {
            missing("copy", &format!("from path: {}", copied.from))
        }
        PatchOperation::Move(_) if parent.is_none() => missing("move", &format!("destination path: {path}")),
        PatchOperation::Copy(_) if parent.is_none() => missing("copy", &format!("destination path: {path}")),
        PatchOperation::Move(_) => format!("error in move for path: '{path}': {kind}"),
        PatchOperation::Copy(_) => format!("error in copy for path: '{path}': {kind}"),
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
    fn exponential_copies_hit_the_size_limit() {
        let mut target = json!({"a": {"text": "x".repeat(1000)}});
        let operations: Vec<Value> =
            (0..100).map(|n| json!({"op": "copy", "from": "/a", "path": format!("/a/c{n}")})).collect();
        let error = json_patch(&mut target, &json!(operations)).expect_err("too large");
        assert!(error.code == 422 && error.message.contains("accumulated size"), "{error}");
    }

    #[test]
    fn json_patch_is_atomic() {
        let mut target = json!({"a": 1});
        let patch = json!([{"op": "replace", "path": "/a", "value": 2}, {"op": "test", "path": "/a", "value": 9}]);
        assert_eq!(json_patch(&mut target, &patch).expect_err("the test fails").code, 422);
        assert_eq!(target, json!({"a": 1}));
        assert_eq!(json_patch(&mut target, &json!({"op": "add"})).expect_err("no list").code, 400);
        json_patch(&mut target, &json!([{"op": "add", "path": "/b", "value": [1]}])).expect("fits");
        assert_eq!(target, json!({"a": 1, "b": [1]}));
    }

    #[test]
    fn failed_operations_have_upstream_messages() {
        for (operation, message) in [
            (json!({"op": "test", "path": "/a", "value": 2}), "testing value /a failed: test failed"),
            (
                json!({"op": "remove", "path": "/b"}),
                "error in remove for path: '/b': Unable to remove nonexistent key: b: missing value",
            ),
            (
                json!({"op": "remove", "path": "/b/c"}),
                "remove operation does not apply: doc is missing path: /b/c: missing value",
            ),
            (
                json!({"op": "remove", "path": "/l/3"}),
                "error in remove for path: '/l/3': Unable to access invalid index: 3: invalid index referenced",
            ),
            (
                json!({"op": "replace", "path": "/b/c", "value": 1}),
                "replace operation does not apply: doc is missing path: /b/c: missing value",
            ),
            (
                json!({"op": "replace", "path": "/b", "value": 1}),
                "replace operation does not apply: doc is missing key: /b: missing value",
            ),
            (
                json!({"op": "add", "path": "/b/c", "value": 1}),
                "add operation does not apply: doc is missing path: \"/b/c\": missing value",
            ),
            (
                json!({"op": "add", "path": "/l/7", "value": 1}),
                "error in add for path: '/l/7': Unable to access invalid index: 7: invalid index referenced",
            ),
            (
                json!({"op": "copy", "from": "/b", "path": "/c"}),
                "copy operation does not apply: doc is missing from path: /b: missing value",
            ),
            (json!({"op": "move", "from": "/l", "path": "/l/0"}), "error in move for path: '/l/0'"),
        ] {
            let error = json_patch(&mut json!({"a": 1, "l": [1]}), &json!([operation])).expect_err("does not apply");
            assert!(error.code == 422 && error.message.contains(message), "{operation}: {error}");
        }
    }

    #[test]
    fn expensive_patches_are_rejected() {
        let mut target = json!({"l": vec![0; 100_000]});
        let operations = vec![json!({"op": "add", "path": "/l/0", "value": 1}); 5_000];
        assert_eq!(json_patch(&mut target, &json!(operations)).expect_err("too much").code, 413);
        let many = vec![json!({"op": "test", "path": "/a", "value": 1}); 10_001];
        let error = json_patch(&mut json!({"a": 1}), &json!(many)).expect_err("too many");
        assert_eq!(error.code, 413, "{error}");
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
