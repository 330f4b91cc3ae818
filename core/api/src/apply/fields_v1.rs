//! FieldsV1: the JSON encoding of a field set, in upstream's canonical order.
//!
//! In `{"f:spec":{"f:replicas":{}}}`, each key is a path element and an empty object is a member; `.` marks a member
//! that also has children.

use std::collections::HashMap;

use serde_json::{Map, Value};

use super::{Element, FieldSet};

/// Encodes a set as FieldsV1.
pub(super) fn encode(set: &FieldSet) -> Value {
    Value::Object(object(set, false))
}

fn object(set: &FieldSet, member: bool) -> Map<String, Value> {
    let mut map = Map::with_capacity(set.members().len() + set.children().len() + usize::from(member));
    if member {
        map.insert(".".to_owned(), Value::Object(Map::new()));
    }
    let mut members = set.members().iter().peekable();
    for (element, child) in set.children() {
        while let Some(before) = members.next_if(|member| *member < element) {
            map.insert(before.encode(), Value::Object(Map::new()));
        }
        let is_member = members.next_if(|member| *member == element).is_some();
        map.insert(element.encode(), Value::Object(object(child, is_member)));
    }
    for member in members {
        map.insert(member.encode(), Value::Object(Map::new()));
    }
    map
}

/// Decodes FieldsV1. Path elements of unknown types are skipped.
pub(super) fn decode(value: &Value) -> Result<FieldSet, String> {
    let Value::Object(map) = value else { return Err("fieldsV1 must be an object".to_owned()) };
    decode_map(map)
}

pub(super) fn decode_map(map: &Map<String, Value>) -> Result<FieldSet, String> {
    let mut set = FieldSet::default();
    for (key, below) in map {
        if key == "." {
            // Marks this node as a member; handled by the parent.
            continue;
        }
        let Some(element) = Element::decode(key)? else { continue };
        let Value::Object(fields) = below else { return Err(format!("fieldsV1: {key:?} must be an object")) };
        if fields.is_empty() || fields.contains_key(".") {
            set.push(element.clone());
        }
        set.push_child(element, decode(below)?);
    }
    set.normalize();
    Ok(set)
}

/// Removes the paths of `set` from FieldsV1 written by [`encode`], without decoding it. Returns whether anything
/// remains.
pub(super) fn subtract(fields: &mut Map<String, Value>, set: &FieldSet) -> bool {
    // Collect the removals by key and apply them in one pass, because each removal shifts all later entries.
    let mut removals: HashMap<String, (bool, Option<&FieldSet>)> = HashMap::new();
    for member in set.members() {
        removals.insert(member.encode(), (true, None));
    }
    for (element, below) in set.children() {
        removals.entry(element.encode()).or_default().1 = Some(below);
    }
    fields.retain(|key, value| {
        let (Some(&(member, below)), Value::Object(child)) = (removals.get(key), value) else { return true };
        // An empty object is a member without children.
        let mut is_member = child.is_empty() || child.shift_remove(".").is_some();
        is_member &= !member;
        if let Some(below) = below {
            subtract(child, below);
        }
        if is_member && !child.is_empty() {
            child.shift_insert(0, ".".to_owned(), Value::Object(Map::new()));
        }
        is_member || !child.is_empty()
    });
    !fields.is_empty()
}
