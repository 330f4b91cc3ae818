//! Merging of an applied configuration into a live object.

use std::collections::BTreeSet;

use serde_json::{Map, Value};

use super::Element;
use super::shape::{Index, Node, Shape};

/// Returns the live value merged with the configuration. Fields in the configuration win; all others are kept.
pub(super) fn merge(node: Node<'_>, live: Option<&Value>, config: &Value) -> Value {
    let Some(live) = live else { return merged(node, None, config) };
    if node.is_any() && live.is_object() != config.is_object() && !config.is_null() {
        return config.clone();
    }
    merged(node, Some(live), config)
}

fn merged(node: Node<'_>, live: Option<&Value>, config: &Value) -> Value {
    let shape = node.shape(Some(if config.is_null() { live.unwrap_or(config) } else { config }));
    match shape {
        Shape::Leaf => config.clone(),
        Shape::Set | Shape::Keyed(..) => {
            let items = |value: Option<&Value>| value.and_then(Value::as_array).cloned().unwrap_or_default();
            let (old, new) = (items(live), items(Some(config)));
            // Both are empty: use the configuration, which may distinguish null from an empty list.
            if old.is_empty() && new.is_empty() {
                return config.clone();
            }
            Value::Array(merge_lists(node, shape, &old, &new))
        }
        Shape::Struct(_) | Shape::Map(_) => {
            let empty = Map::new();
            let (old, new) = (live.and_then(Value::as_object).unwrap_or(&empty), config.as_object().unwrap_or(&empty));
            if old.is_empty() && new.is_empty() {
                return config.clone();
            }
            let mut map = old.clone();
            for (key, value) in new {
                let inner = match shape {
                    Shape::Struct(object) => match node.member(object, key) {
                        Some(inner) => inner,
                        None => continue,
                    },
                    Shape::Map(inner) => inner,
                    _ => continue,
                };
                let value = merge(inner, old.get(key), value);
                map.insert(key.clone(), value);
            }
            Value::Object(map)
        }
    }
}

/// Merges two lists. Items of the configuration keep its order; items that are only in the live list keep their
/// position as far as that order allows.
fn merge_lists(node: Node<'_>, shape: Shape<'_>, live: &[Value], config: &[Value]) -> Vec<Value> {
    let (old, new) = (Index::new(node, shape, live), Index::new(node, shape, config));
    // Every live item, including those with duplicate keys.
    let live: Vec<(Element, &Value)> =
        live.iter().filter_map(|item| Some((node.element(shape, item).ok()?, item))).collect();
    let config = new.order();
    let mut shared = config.iter().filter(|element| !old.get(element).is_empty()).peekable();
    let joined = |element: &Element| -> Option<Value> {
        let item = new.single(element)?;
        Some(match shape {
            Shape::Keyed(_, inner) => merge(inner, old.single(element), item),
            _ => item.clone(),
        })
    };
    let mut result = Vec::with_capacity(live.len().max(config.len()));
    let mut done: BTreeSet<&Element> = BTreeSet::new();
    let (mut left, mut right) = (0, 0);
    while left < live.len() || right < config.len() {
        if let (Some((current, _)), Some(desired)) = (live.get(left), config.get(right)) {
            if current == desired {
                result.extend(joined(desired));
                done.insert(desired);
                shared.next();
                (left, right) = (left + 1, right + 1);
                continue;
            }
            // In both lists but out of order: it is emitted later, in the configuration's order.
            if !new.get(current).is_empty() && shared.peek().is_some_and(|next| *next != current) {
                left += 1;
                continue;
            }
        }
        if let Some((current, item)) = live.get(left) {
            if new.get(current).is_empty() {
                result.push((*item).clone());
                left += 1;
                continue;
            }
            if done.contains(current) {
                left += 1;
            }
        }
        if let Some(desired) = config.get(right) {
            result.extend(joined(desired));
            done.insert(desired);
            if shared.peek().is_some_and(|next| *next == desired) {
                shared.next();
            }
            right += 1;
        }
    }
    result
}
