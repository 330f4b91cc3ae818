//! Sets and keyed lists: uniqueness, and the correlation of new values with old ones.

use std::collections::HashMap;

use corten_api::field::{FieldErrors, Problem};
use serde_json::Value;

use super::node::{ListType, Node};
use super::{MAX_ERRORS, Path, shown};

/// The identity of an item: its key fields, or in a set the item itself.
type Identity<'a> = Vec<Option<&'a Value>>;

fn identity<'a>(list: &Node, item: &'a Value) -> Identity<'a> {
    match list.list {
        ListType::Map => list.list_keys().iter().map(|key| item.get(&**key)).collect(),
        _ => vec![Some(item)],
    }
}

/// The items of an old list by key. Only the items of keyed lists can be correlated.
pub(super) struct OldItems<'a>(HashMap<Identity<'a>, &'a Value>);

impl<'a> OldItems<'a> {
    pub(super) fn new(list: &Node, old: Option<&'a Value>) -> Self {
        let items = old.and_then(Value::as_array).filter(|_| list.list == ListType::Map);
        Self(items.into_iter().flatten().rev().map(|item| (identity(list, item), item)).collect())
    }

    pub(super) fn find(&self, list: &Node, item: &'a Value) -> Option<&'a Value> {
        if self.0.is_empty() { None } else { self.0.get(&identity(list, item)).copied() }
    }
}

/// Whether two values are equal, ignoring the order of keyed lists.
pub(super) fn is_unchanged(node: &Node, new: &Value, old: &Value) -> bool {
    match (new, old, &node.items) {
        _ if !node.contains.unique_lists => new == old,
        (Value::Object(fields), Value::Object(before), _) => {
            let same = |(name, new): (&String, &Value)| {
                let Some(old) = before.get(name) else { return false };
                node.field(name).map_or_else(|| new == old, |child| is_unchanged(child, new, old))
            };
            fields.len() == before.len() && fields.iter().all(same)
        }
        (Value::Array(items), Value::Array(before), Some(child)) if node.list == ListType::Map && new != old => {
            let olds = OldItems::new(node, Some(old));
            let same = |item| olds.find(node, item).is_some_and(|old| is_unchanged(child, item, old));
            items.len() == before.len() && items.iter().all(same)
        }
        _ => new == old,
    }
}

/// Validates that sets and keyed lists have no duplicates, unless the old object already had some.
pub(super) fn validate(root: &Node, new: &Value, old: Option<&Value>, errs: &mut FieldErrors) {
    let duplicates = |value| {
        let mut found = FieldErrors::default();
        walk(root, value, &Path::ROOT, &mut found);
        found
    };
    let found = duplicates(new);
    if !found.is_empty() && old.is_none_or(|old| duplicates(old).is_empty()) {
        errs.0.extend(found.0);
    }
}

fn walk(node: &Node, value: &Value, path: &Path<'_>, errs: &mut FieldErrors) {
    match value {
        _ if !node.contains.unique_lists || errs.0.len() >= MAX_ERRORS => {}
        Value::Object(map) => {
            for (name, field) in map.iter().filter(|(_, field)| field.is_object() || field.is_array()) {
                if let Some(child) = node.property(name) {
                    walk(child, field, &path.field(name), errs);
                } else if let Some(child) = &node.additional {
                    walk(child, field, &path.key(name), errs);
                }
            }
        }
        Value::Array(items) => {
            let Some(child) = &node.items else { return };
            if node.list != ListType::Atomic {
                check_unique(node, items, path, errs);
            }
            items.iter().enumerate().for_each(|(index, item)| walk(child, item, &path.index(index), errs));
        }
        _ => {}
    }
}

fn check_unique(list: &Node, items: &[Value], path: &Path<'_>, errs: &mut FieldErrors) {
    let is_keyed = list.list == ListType::Map;
    if is_keyed && let Some(index) = items.iter().position(|item| !item.is_object() && !item.is_null()) {
        let why = "must be an object for an array of list-type map".to_owned();
        return errs.push(path.index(index), Problem::Invalid(shown(&items[index]), why));
    }
    if items.len() < 2 {
        return;
    }
    let mut counts = HashMap::with_capacity(items.len());
    for (index, item) in items.iter().enumerate() {
        let count = counts.entry(identity(list, item)).or_insert(0_usize);
        *count += 1;
        if *count == 2 && errs.0.len() < MAX_ERRORS {
            let keys = list.list_keys().iter().filter_map(|key| Some((key.to_string(), item.get(&**key)?.clone())));
            let text = if is_keyed { shown(&keys.collect()) } else { shown(item) };
            errs.push(path.index(index), Problem::Duplicate(text));
        }
    }
}
