//! Removal of field paths from an object.

use serde_json::{Map, Value};

use super::FieldSet;
use super::shape::{Node, Shape};

/// Returns the value without the fields in `set`, or `None` if nothing remains.
pub(super) fn remove(node: Node<'_>, value: &Value, set: &FieldSet) -> Option<Value> {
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
                        (Shape::Keyed(_, inner), Some(below)) => remove(inner, item, below),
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
                    (Some(inner), Some(below)) => remove(inner, value, below),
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
