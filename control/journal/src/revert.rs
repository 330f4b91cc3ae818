//! Reverts one change of an object and keeps the later ones: a three-way merge.

use std::collections::HashMap;

use serde_json::{Map, Value};

use crate::shape::{self, Node, Parts, Root};

/// The result of [`revert`].
#[derive(Debug)]
pub struct Reverted {
    /// The current object, with the old values in all fields that the change touched.
    pub object: Value,
    /// The paths of those fields that were changed again since.
    pub conflicts: Vec<String>,
}

/// Reverts the change from `old` to `new` in `current`.
#[must_use]
pub fn revert(root: Root<'_>, old: &Value, new: &Value, current: &Value) -> Reverted {
    let (old, mut new, now) = (shape::spec(old), shape::spec(new), shape::spec(current));
    // After a later `kubectl apply`, its annotation describes that manifest, and stays.
    let applied = |spec: &Value| spec["metadata"]["annotations"].get(shape::LAST_APPLIED).cloned();
    if applied(&new) != applied(&now) {
        let annotations = &mut new["metadata"]["annotations"];
        match applied(&old) {
            Some(text) => annotations[shape::LAST_APPLIED] = text,
            None => _ = annotations.as_object_mut().map(|map| map.shift_remove(shape::LAST_APPLIED)),
        }
        if annotations.as_object().is_none_or(Map::is_empty) {
            new["metadata"].as_object_mut().map(|metadata| metadata.shift_remove("annotations"));
        }
    }
    let mut conflicts = Vec::new();
    let spec = merge(&Node::root(root), Some(&old), Some(&new), Some(&now), &mut conflicts).unwrap_or_default();
    Reverted { object: with_spec(current, &spec), conflicts }
}

fn merge(
    node: &Node<'_>,
    old: Option<&Value>,
    new: Option<&Value>,
    current: Option<&Value>,
    conflicts: &mut Vec<String>,
) -> Option<Value> {
    if old == new {
        return current.cloned();
    }
    if current == new || current == old {
        return old.cloned();
    }
    let parts = node.divide(old, new).and_then(|(old, new)| Some((node.parts(current, old.is_list)?, old, new)));
    let Some((now, before, after)) = parts else {
        conflicts.push(node.path.clone());
        return old.cloned();
    };
    let mut merged = Vec::new();
    for name in order(&now, &before) {
        let child = node.child(name, now.is_list);
        merged.extend(merge(&child, before.get(name), after.get(name), now.get(name), conflicts).map(|v| (name, v)));
    }
    // What the change added and a later one removed is in neither order, and needs nothing.
    match (merged.is_empty() && (old.is_none() || current.is_none()), now.is_list) {
        (true, _) => None,
        (_, true) => Some(merged.into_iter().map(|(_, value)| value).collect()),
        (_, false) => Some(merged.into_iter().collect()),
    }
}

/// Returns the current names, with each one that only `old` has after its predecessor there.
fn order<'s>(current: &'s Parts<'_>, old: &'s Parts<'_>) -> Vec<&'s str> {
    let (mut followers, mut anchor) = (HashMap::<Option<&str>, Vec<&str>>::new(), None);
    for name in &old.order {
        match current.get(name) {
            Some(_) => anchor = Some(&**name),
            None => followers.entry(anchor).or_default().push(name),
        }
    }
    let mut names = followers.remove(&None).unwrap_or_default();
    for name in &current.order {
        names.push(name);
        names.extend(followers.remove(&Some(&**name)).unwrap_or_default());
    }
    names
}

/// Replaces the compared part of an object.
fn with_spec(object: &Value, spec: &Value) -> Value {
    let mut result = object.as_object().cloned().unwrap_or_default();
    result.retain(|name, _| shape::NOT_SPEC.contains(&name.as_str()));
    result.extend(shape::fields(spec).map(|(name, value)| (name.clone(), value.clone())));
    let Some(Value::Object(metadata)) = result.get_mut("metadata") else { return result.into() };
    for field in ["labels", "annotations"] {
        let mut entries = metadata.get(field).and_then(Value::as_object).cloned().unwrap_or_default();
        for (key, _) in shape::entries(object, field) {
            entries.swap_remove(key);
        }
        entries.extend(shape::entries(spec, field).map(|(key, value)| (key.clone(), value.clone())));
        entries.sort_keys();
        if entries.is_empty() {
            metadata.shift_remove(field)
        } else {
            metadata.insert(field.to_owned(), entries.into())
        };
    }
    result.into()
}
