//! Field diffs.

use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::shape::{self, Node, Root};

/// Stands for a value of a Secret.
const HIDDEN: &str = "(hidden)";
/// The fields of a Secret that are shown. Tools copy whole manifests into annotations.
const PUBLIC_FIELDS: [&str; 3] = ["metadata.labels", "type", "immutable"];

/// A changed field.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Change {
    /// Such as `spec.containers[name=web].image`.
    pub path: String,
    /// `None` if the field was added.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub old: Option<Value>,
    /// `None` if the field was removed.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub new: Option<Value>,
    /// Whether the values are placeholders.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub masked: bool,
}

/// Whether [`diff`] would find a change. Allocates nothing.
#[must_use]
pub fn differs(old: &Value, new: &Value) -> bool {
    let entries_differ = |field| {
        shape::entries(old, field).count() != shape::entries(new, field).count()
            || shape::entries(old, field).any(|(key, value)| new["metadata"][field].get(key) != Some(value))
    };
    entries_differ("labels")
        || entries_differ("annotations")
        || shape::fields(old).count() != shape::fields(new).count()
        || shape::fields(old).any(|(name, value)| new.get(name) != Some(value))
}

/// Compares two objects, either of which may be null. The values of Secrets are masked, and kubectl's last-applied
/// annotation is listed only if nothing else changed.
#[must_use]
pub fn diff(root: Root<'_>, old: &Value, new: &Value) -> Vec<Change> {
    let mut changes = Vec::new();
    compare(&Node::root(root), Some(&shape::spec(old)), Some(&shape::spec(new)), &mut changes);
    if changes.len() > 1 {
        let last_applied = shape::last_applied_path();
        changes.retain(|change| change.path != last_applied);
    }
    if [old, new].iter().any(|object| object["kind"] == "Secret" && object["apiVersion"] == "v1") {
        for change in changes.iter_mut().filter(|change| !PUBLIC_FIELDS.iter().any(|at| change.path.starts_with(at))) {
            change.masked = true;
            change.old.iter_mut().chain(&mut change.new).for_each(|value| *value = HIDDEN.into());
        }
    }
    changes
}

fn compare(node: &Node<'_>, old: Option<&Value>, new: Option<&Value>, changes: &mut Vec<Change>) {
    let Some((old, new)) = node.divide(old, new) else {
        return changes.push(Change { path: node.path.clone(), old: old.cloned(), new: new.cloned(), masked: false });
    };
    for name in old.union(&new).filter(|name| old.get(name) != new.get(name)) {
        compare(&node.child(name, old.is_list), old.get(name), new.get(name), changes);
    }
}
