//! Removal of field paths from an object.

use serde_json::{Map, Value};

use super::FieldSet;
use super::shape::{Node, Shape};

/// The result for a field that is not removed itself, but loses all its content.
#[derive(Clone, Copy)]
pub(super) enum Emptied {
    /// Null, which keeps the field in the value's field set.
    Null,
    /// An empty map or list.
    Empty,
    Omitted,
}

/// Returns the value without the fields in `set`, or `None` if nothing remains.
pub(super) fn remove(node: Node<'_>, value: &Value, set: &FieldSet, emptied: Emptied) -> Option<Value> {
    let shape = node.shape(Some(value));
    match (shape, value) {
        (Shape::Set | Shape::Keyed(..), Value::Array(items)) => {
            let remaining: Vec<Value> = items
                .iter()
                .filter_map(|item| {
                    let Ok(element) = node.element(shape, item) else { return Some(item.clone()) };
                    if set.has(&element) {
                        return None;
                    }
                    match (shape, set.child(&element)) {
                        (Shape::Keyed(_, inner), Some(below)) => remove(inner, item, below, emptied),
                        _ => Some(item.clone()),
                    }
                })
                .collect();
            (!remaining.is_empty()).then_some(Value::Array(remaining))
        }
        (Shape::Struct(_) | Shape::Map(_), Value::Object(map)) => {
            let mut remaining = Map::with_capacity(map.len());
            for (key, value) in map {
                let element = super::Element::field(key);
                if set.has(&element) {
                    continue;
                }
                let inner = match shape {
                    Shape::Struct(object) => node.member(object, key),
                    Shape::Map(inner) => Some(inner),
                    _ => None,
                };
                let rest = match (inner, set.child(&element)) {
                    (Some(inner), Some(below)) => remove(inner, value, below, emptied).or_else(|| match emptied {
                        Emptied::Null => Some(Value::Null),
                        Emptied::Empty if value.is_array() => Some(Value::Array(Vec::new())),
                        Emptied::Empty => Some(Value::Object(Map::new())),
                        Emptied::Omitted => None,
                    }),
                    _ => Some(value.clone()),
                };
                if let Some(rest) = rest {
                    remaining.insert(key.clone(), rest);
                }
            }
            (!remaining.is_empty()).then_some(Value::Object(remaining))
        }
        _ => Some(value.clone()),
    }
}
