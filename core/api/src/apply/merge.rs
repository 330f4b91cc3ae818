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
            let [old, new] =
                [live, Some(config)].map(|list| list.and_then(Value::as_array).map_or(&[][..], Vec::as_slice));
            // Both are empty: use the configuration, which may distinguish null from an empty list.
            if old.is_empty() && new.is_empty() {
                return config.clone();
            }
            Value::Array(merge_lists(node, shape, old, new))
        }
        Shape::Struct(_) | Shape::Map(_) => {
            let empty = Map::new();
            let (old, new) = (live.and_then(Value::as_object).unwrap_or(&empty), config.as_object().unwrap_or(&empty));
            if old.is_empty() && new.is_empty() {
                return config.clone();
            }
            let merge_field = |key: &str, old: Option<&Value>, new: &Value| match shape {
                Shape::Struct(object) => Some(merge(node.member(object, key)?, old, new)),
                Shape::Map(inner) => Some(merge(inner, old, new)),
                _ => None,
            };
            let mut map = Map::with_capacity(old.len().max(new.len()));
            for (key, old) in old {
                let merged = new.get(key).and_then(|new| merge_field(key, Some(old), new));
                map.insert(key.clone(), merged.unwrap_or_else(|| old.clone()));
            }
            let added = new.iter().filter(|(key, _)| !old.contains_key(*key));
            map.extend(added.filter_map(|(key, new)| Some((key.clone(), merge_field(key, None, new)?))));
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
