//! JSON patch, in the dialect of Kubernetes.
//!
//! Clients depend on these departures from RFC 6902: a missing key of an existing object counts as null, so it can be
//! replaced, tested and copied; a missing `value` is null; and a negative index counts from the end of a list. The
//! messages are those of Kubernetes.

use serde_json::{Map, Value};

use super::PatchError;

/// Maximum number of operations, as upstream.
const MAX_OPERATIONS: usize = 10_000;

/// Maximum total bytes added by copy operations, as upstream. Each copy can double the size of the document.
const MAX_COPIED_BYTES: usize = 3 << 20;

/// Maximum total number of values that a patch may shift. Each insertion at the front of a list shifts the whole list.
const MAX_SHIFTED_VALUES: usize = 20_000_000;

/// Maximum nesting depth while a patch is applied. Copies can double it, and much deeper values overflow the stack.
const MAX_DEPTH: usize = 256;

/// Applies a JSON patch atomically.
pub fn json_patch(target: &mut Value, patch: &Value) -> Result<(), PatchError> {
    let operations = patch.as_array().filter(|operations| operations.iter().all(Value::is_object));
    let operations =
        operations.ok_or_else(|| PatchError::malformed("error decoding patch: it must be a list of objects"))?;
    if operations.len() > MAX_OPERATIONS {
        let count = operations.len();
        let message = format!("The allowed maximum operations in a JSON patch is {MAX_OPERATIONS}, got {count}");
        return Err(PatchError { code: 413, message });
    }
    let mut document = Document { root: target.clone(), copied_bytes: 0, shifted_values: 0 };
    for operation in operations {
        document.apply(operation).map_err(PatchError::unprocessable)?;
        if document.shifted_values > MAX_SHIFTED_VALUES {
            let message = format!("the JSON patch moves more than {MAX_SHIFTED_VALUES} values");
            return Err(PatchError { code: 413, message });
        }
    }
    *target = document.root;
    Ok(())
}

/// A document that is being patched, and the cost of the operations so far.
struct Document {
    root: Value,
    copied_bytes: usize,
    shifted_values: usize,
}

/// The reason why a path does not lead to a value.
#[derive(Debug, thiserror::Error)]
enum PathError {
    #[error("missing value")]
    MissingParent,
    #[error("Unable to remove nonexistent key: {0}: missing value")]
    MissingKey(String),
    #[error("value was not a proper array index: {0:?}")]
    NotAnIndex(String),
    #[error("Unable to access invalid index: {0}: invalid index referenced")]
    OutOfRange(i64),
    #[error("the JSON patch nests values deeper than {MAX_DEPTH} levels")]
    TooDeep,
}

impl Document {
    fn apply(&mut self, operation: &Value) -> Result<(), String> {
        let verb = operation.get("op").and_then(Value::as_str).unwrap_or("unknown");
        let text = |field: &str| {
            let text = operation.get(field).and_then(Value::as_str);
            text.ok_or_else(|| format!("{verb} operation failed to decode {field}: missing value"))
        };
        let value = operation.get("value").unwrap_or(&Value::Null);
        let missing =
            |what: &str, path: &str| format!("{verb} operation does not apply: {what}: {path}: missing value");
        let describe = |error: PathError, what: &str, path: &str| match error {
            PathError::MissingParent if verb == "add" => missing(what, &format!("{path:?}")),
            PathError::MissingParent => missing(what, path),
            PathError::NotAnIndex(_) | PathError::OutOfRange(_) if verb == "replace" => {
                missing("doc is missing key", path)
            }
            error => format!("error in {verb} for path: '{path}': {error}"),
        };
        match verb {
            "add" | "replace" | "remove" => {
                let path = text("path")?;
                let result = match verb {
                    "add" => self.add(path, value.clone()),
                    "replace" => self.replace(path, value.clone()),
                    _ => self.remove(path).map(drop),
                };
                result.map_err(|error| describe(error, "doc is missing path", path))
            }
            "move" | "copy" => {
                let (from, path) = (text("from")?, text("path")?);
                let value = if verb == "move" { self.remove(from) } else { self.get(from).cloned() };
                let value = value.map_err(|error| describe(error, "doc is missing from path", from))?;
                if verb == "copy" {
                    self.count_copy(&value)?;
                }
                self.add(path, value).map_err(|error| describe(error, "doc is missing destination path", path))
            }
            "test" => {
                let path = text("path")?;
                let found = self.get(path).map_err(|error| describe(error, "is missing path", path))?;
                if found == value { Ok(()) } else { Err(format!("testing value {path} failed: test failed")) }
            }
            _ => Err(format!("Unexpected kind: {verb}")),
        }
    }

    fn count_copy(&mut self, value: &Value) -> Result<(), String> {
        self.copied_bytes += value.to_string().len();
        if self.copied_bytes > MAX_COPIED_BYTES {
            return Err(format!(
                "Unable to complete the copy, the accumulated size increase of copy is {}, exceeding the limit {MAX_COPIED_BYTES}",
                self.copied_bytes
            ));
        }
        Ok(())
    }

    fn get(&mut self, path: &str) -> Result<&Value, PathError> {
        if path.is_empty() {
            return Ok(&self.root);
        }
        Ok(match locate(&mut self.root, path)? {
            (Parent::Object(map), key) => map.get(&key).unwrap_or(&Value::Null),
            (Parent::List(list), key) => &list[index(&key, list.len())?],
        })
    }

    fn add(&mut self, path: &str, value: Value) -> Result<(), PathError> {
        let Ok((Parent::List(list), key)) = locate(&mut self.root, path) else { return self.replace(path, value) };
        check_depth(path, &value, &mut self.shifted_values)?;
        let position = if key == "-" { list.len() } else { index(&key, list.len() + 1)? };
        self.shifted_values += list.len() - position;
        list.insert(position, value);
        Ok(())
    }

    fn replace(&mut self, path: &str, value: Value) -> Result<(), PathError> {
        check_depth(path, &value, &mut self.shifted_values)?;
        if path.is_empty() {
            self.root = value;
            return Ok(());
        }
        match locate(&mut self.root, path)? {
            (Parent::Object(map), key) => drop(map.insert(key, value)),
            (Parent::List(list), key) => {
                let position = index(&key, list.len())?;
                list[position] = value;
            }
        }
        Ok(())
    }

    fn remove(&mut self, path: &str) -> Result<Value, PathError> {
        match locate(&mut self.root, path)? {
            (Parent::Object(map), key) => {
                self.shifted_values += map.len();
                map.shift_remove(&key).ok_or(PathError::MissingKey(key))
            }
            (Parent::List(list), key) => {
                let position = index(&key, list.len())?;
                self.shifted_values += list.len() - position;
                Ok(list.remove(position))
            }
        }
    }
}

enum Parent<'a> {
    Object(&'a mut Map<String, Value>),
    List(&'a mut Vec<Value>),
}

/// Returns the object or list that holds the last segment of a path, and that segment. As upstream, it ignores the text
/// before the first slash.
fn locate<'a>(root: &'a mut Value, path: &str) -> Result<(Parent<'a>, String), PathError> {
    let (_, segments) = path.split_once('/').ok_or(PathError::MissingParent)?;
    let mut segments = segments.split('/').map(|segment| segment.replace("~1", "/").replace("~0", "~"));
    let key = segments.next_back().unwrap_or_default();
    let parent = segments.try_fold(root, |value, segment| match value {
        Value::Object(map) => map.get_mut(&segment),
        Value::Array(list) => index(&segment, list.len()).ok().map(|position| &mut list[position]),
        _ => None,
    });
    match parent {
        Some(Value::Object(map)) => Ok((Parent::Object(map), key)),
        Some(Value::Array(list)) => Ok((Parent::List(list), key)),
        _ => Err(PathError::MissingParent),
    }
}

/// Returns the position that a segment names among `count` positions.
fn index(segment: &str, count: usize) -> Result<usize, PathError> {
    let number: i64 = segment.parse().map_err(|_| PathError::NotAnIndex(segment.to_owned()))?;
    let position = usize::try_from(if number < 0 { number + count as i64 } else { number });
    position.ok().filter(|position| *position < count).ok_or(PathError::OutOfRange(number))
}

/// Fails if the value would be nested too deeply at this path. Adds the number of values that it inspects to `work`.
fn check_depth(path: &str, value: &Value, work: &mut usize) -> Result<(), PathError> {
    fn depth(value: &Value, work: &mut usize) -> usize {
        *work += 1;
        match value {
            Value::Array(list) => 1 + list.iter().map(|item| depth(item, work)).max().unwrap_or(0),
            Value::Object(map) => 1 + map.values().map(|item| depth(item, work)).max().unwrap_or(0),
            _ => 0,
        }
    }
    if path.matches('/').count() + depth(value, work) > MAX_DEPTH { Err(PathError::TooDeep) } else { Ok(()) }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn operations_apply_as_in_kubernetes() {
        for (operation, expected) in [
            (json!({"op": "add", "path": "/m/a~1b~0", "value": 3}), json!({"m": {"a": 1, "a/b~": 3}, "l": [1, 2]})),
            (json!({"op": "add", "path": "/m/b"}), json!({"m": {"a": 1, "b": null}, "l": [1, 2]})),
            (json!({"op": "add", "path": "/l/0", "value": 3}), json!({"m": {"a": 1}, "l": [3, 1, 2]})),
            (json!({"op": "add", "path": "/l/2", "value": 3}), json!({"m": {"a": 1}, "l": [1, 2, 3]})),
            (json!({"op": "add", "path": "/l/-", "value": 3}), json!({"m": {"a": 1}, "l": [1, 2, 3]})),
            (json!({"op": "add", "path": "/l/-1", "value": 3}), json!({"m": {"a": 1}, "l": [1, 2, 3]})),
            (json!({"op": "add", "path": "/l/-3", "value": 3}), json!({"m": {"a": 1}, "l": [3, 1, 2]})),
            (json!({"op": "replace", "path": "/m/b", "value": 3}), json!({"m": {"a": 1, "b": 3}, "l": [1, 2]})),
            (json!({"op": "replace", "path": "/m/a"}), json!({"m": {"a": null}, "l": [1, 2]})),
            (json!({"op": "replace", "path": "/l/-1", "value": 3}), json!({"m": {"a": 1}, "l": [1, 3]})),
            (json!({"op": "replace", "path": "", "value": {"n": 3}}), json!({"n": 3})),
            (json!({"op": "remove", "path": "/l/-2"}), json!({"m": {"a": 1}, "l": [2]})),
            (json!({"op": "move", "from": "/l/0", "path": "/l/1"}), json!({"m": {"a": 1}, "l": [2, 1]})),
            (json!({"op": "move", "from": "/m/a", "path": "/l/-"}), json!({"m": {}, "l": [1, 2, 1]})),
            (json!({"op": "copy", "from": "/l/-1", "path": "/m/a"}), json!({"m": {"a": 2}, "l": [1, 2]})),
            (json!({"op": "copy", "from": "/m/b", "path": "/m/a"}), json!({"m": {"a": null}, "l": [1, 2]})),
            (json!({"op": "test", "path": "/m/b", "value": null}), json!({"m": {"a": 1}, "l": [1, 2]})),
            (json!({"op": "test", "path": "/l/-1", "value": 2}), json!({"m": {"a": 1}, "l": [1, 2]})),
        ] {
            let mut target = json!({"m": {"a": 1}, "l": [1, 2]});
            assert_eq!(json_patch(&mut target, &json!([operation])).map(|()| target), Ok(expected), "{operation}");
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
                json!({"op": "replace", "path": "/l/-2", "value": 1}),
                "replace operation does not apply: doc is missing key: /l/-2: missing value",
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
                json!({"op": "copy", "from": "/b/c", "path": "/c"}),
                "copy operation does not apply: doc is missing from path: /b/c: missing value",
            ),
            (json!({"op": "move", "from": "/l", "path": "/l/0"}), "doc is missing destination path: /l/0"),
            (json!({"op": "move", "from": "/b", "path": "/c"}), "Unable to remove nonexistent key: b"),
            (json!({"op": "test", "path": "/b", "value": 1}), "testing value /b failed: test failed"),
            (json!({"op": "test", "path": "/b/c", "value": null}), "is missing path: /b/c"),
            (json!({"op": "remove"}), "remove operation failed to decode path"),
            (json!({"op": "delete", "path": "/a"}), "Unexpected kind: delete"),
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
    }
}
