//! Removal of the fields that a schema does not specify.

use serde_json::Value;

use super::node::{META_FIELDS, Node};
use super::{MAX_ERRORS, Path};

/// Removes unknown fields and returns their sorted paths.
pub(super) fn prune(node: &Node, value: &mut Value) -> Vec<String> {
    let mut unknown = Vec::new();
    walk(Some(node), false, value, &Path::ROOT, &mut unknown);
    unknown.sort_unstable();
    unknown
}

/// `inherited` is whether an enclosing array preserves unknown fields, which extends to its items.
fn walk(node: Option<&Node>, inherited: bool, value: &mut Value, path: &Path<'_>, unknown: &mut Vec<String>) {
    let preserve = inherited || node.is_some_and(|node| node.preserve_unknown);
    match value {
        Value::Object(map) => map.retain(|name, field| {
            if node.is_some_and(Node::is_resource) && META_FIELDS.contains(&name.as_str()) {
                return true;
            }
            let child = node.and_then(|node| node.field(name));
            if child.is_some() || node.is_some_and(|node| node.allows_additional.is_some()) {
                walk(child, false, field, &path.field(name), unknown);
                return true;
            }
            if !preserve && unknown.len() < MAX_ERRORS {
                unknown.push(path.field(name).to_string());
            }
            preserve
        }),
        Value::Array(items) => {
            let child = node.and_then(|node| node.items.as_deref());
            for (index, item) in items.iter_mut().enumerate() {
                walk(child, preserve, item, &path.index(index), unknown);
            }
        }
        _ => {}
    }
}
