//! Defaulting.

use serde_json::Value;

use super::node::Node;

/// The most bytes of defaults that are added to one object. A large default in each item of a long list could otherwise
/// exhaust memory. An object that reaches this limit is too large to be stored.
const MAX_DEFAULT_BYTES: usize = 4 << 20;

pub(super) fn apply(node: &Node, value: &mut Value) {
    Defaulting { added: 0 }.walk(node, value);
}

struct Defaulting {
    added: usize,
}

impl Defaulting {
    fn walk(&mut self, node: &Node, value: &mut Value) {
        match value {
            Value::Object(map) => {
                if node.contains.defaults {
                    for (name, child) in &node.properties {
                        if child.default().is_some()
                            && !map.contains_key(&**name)
                            && let Some(default) = self.default(child, name.len())
                        {
                            map.insert(name.to_string(), default);
                        }
                    }
                }
                map.retain(|name, field| {
                    if !matches!(field, Value::Null | Value::Object(_) | Value::Array(_)) {
                        return true;
                    }
                    let Some(child) = node.field(name) else { return true };
                    self.element(child, field);
                    child.nullable || !field.is_null()
                });
            }
            Value::Array(items) => {
                if let Some(child) = &node.items {
                    items.iter_mut().for_each(|item| self.element(child, item));
                }
            }
            _ => {}
        }
    }

    fn element(&mut self, node: &Node, value: &mut Value) {
        if value.is_null() && !node.nullable {
            *value = self.default(node, 0).unwrap_or_default();
        }
        self.walk(node, value);
    }

    fn default(&mut self, node: &Node, key_bytes: usize) -> Option<Value> {
        let (default, bytes) = node.default().filter(|_| self.added <= MAX_DEFAULT_BYTES)?;
        self.added += bytes + key_bytes;
        Some(default.clone())
    }
}
