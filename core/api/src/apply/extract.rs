//! Extraction of the field set of an applied configuration.

use serde_json::Value;

use super::shape::{Index, Node, Shape};
use super::{Element, FieldSet};
use crate::schema::Object;

/// Returns the set of all fields that a configuration specifies.
pub(super) fn field_set(node: Node<'_>, value: &Value) -> FieldSet {
    let mut set = FieldSet::default();
    collect(node, value, &mut set);
    set
}

/// Adds the paths below a value. Returns whether the value's own path is a member.
fn collect(node: Node<'_>, value: &Value, set: &mut FieldSet) -> bool {
    let shape = node.shape(Some(value));
    match (shape, value) {
        (Shape::Leaf, _) => return true,
        (Shape::Set | Shape::Keyed(..), Value::Array(items)) => {
            let index = Index::new(node, shape, items);
            for element in index.order() {
                // Items with duplicate keys cannot be distinguished, so their fields are not tracked.
                if let (Shape::Keyed(_, inner), [item]) = (shape, index.get(element)) {
                    let mut below = FieldSet::default();
                    collect(inner, item, &mut below);
                    set.push_child(element.clone(), below);
                }
                set.push(element.clone());
            }
        }
        (Shape::Struct(_) | Shape::Map(_), Value::Object(map)) => {
            for (key, value) in map {
                let field = match shape {
                    Shape::Struct(object) => object.field(key),
                    _ => None,
                };
                let inner = match (shape, field) {
                    (_, Some(field)) => node.field(field),
                    (Shape::Map(inner), None) => inner,
                    (Shape::Struct(&Object { unknown: Some(ty), .. }), None) => node.inner(ty),
                    _ => continue,
                };
                let mut below = FieldSet::default();
                let is_member = collect(inner, value, &mut below);
                let element = field.map_or_else(|| Element::field(key), |field| Element::Field(field.name.clone()));
                let is_empty = value.is_null() || value.as_object().is_some_and(serde_json::Map::is_empty);
                if is_member || is_empty || field.is_none() {
                    set.push(element.clone());
                }
                set.push_child(element, below);
            }
        }
        _ => {}
    }
    set.normalize();
    false
}

impl FieldSet {
    /// Returns the set plus the struct fields that lead to its paths (`EnsureNamedFieldsAreMembers` upstream). Field
    /// paths imply their parent structs; paths of map entries and list items do not.
    pub(super) fn with_structs(&self, node: Node<'_>) -> FieldSet {
        let shape = node.shape(Some(&Value::Object(serde_json::Map::new())));
        let mut set = FieldSet::default();
        for element in self.members() {
            set.push(element.clone());
        }
        for (element, child) in self.children() {
            let inner = match (shape, element) {
                (Shape::Struct(object), Element::Field(name)) => object.field(name).map(|field| {
                    set.push(element.clone());
                    node.field(field)
                }),
                (Shape::Map(inner) | Shape::Keyed(_, inner), _) => Some(inner),
                _ => None,
            };
            let child = inner.map_or_else(|| child.clone(), |inner| child.with_structs(inner));
            set.push_child(element.clone(), child);
        }
        set.normalize();
        set
    }
}
