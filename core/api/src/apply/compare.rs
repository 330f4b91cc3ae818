//! Comparison of two states of an object.

use serde_json::{Map, Value};

use super::shape::{Index, Node, OmittedFields, Shape};
use super::{Element, FieldSet};
use crate::schema::{Field, Object};

/// The added, removed and modified fields (structured-merge-diff's `Comparison`).
#[derive(Clone, Debug, Default)]
pub(super) struct Difference {
    pub(super) added: FieldSet,
    pub(super) removed: FieldSet,
    pub(super) modified: FieldSet,
    /// Changes to the compared value itself, as opposed to its children.
    root: RootChange,
}

#[derive(Clone, Copy, Debug, Default)]
struct RootChange {
    added: bool,
    removed: bool,
    modified: bool,
}

impl Difference {
    pub(super) fn is_empty(&self) -> bool {
        self.added.is_empty() && self.removed.is_empty() && self.modified.is_empty()
    }

    /// Returns the written (added or modified) fields and the removed fields.
    pub(super) fn split(self) -> (FieldSet, FieldSet) {
        (self.added.into_union(self.modified), self.removed)
    }

    /// Applies `filter` to each set, for example to drop fields that cannot be owned.
    pub(super) fn map(self, filter: impl Fn(FieldSet) -> FieldSet) -> Self {
        Self {
            added: filter(self.added),
            removed: filter(self.removed),
            modified: filter(self.modified),
            root: self.root,
        }
    }

    fn leaf(left: Option<&Value>, right: Option<&Value>) -> Self {
        let root = match (left, right) {
            (None, Some(_)) => RootChange { added: true, ..RootChange::default() },
            (Some(_), None) => RootChange { removed: true, ..RootChange::default() },
            (Some(left), Some(right)) => RootChange { modified: left != right, ..RootChange::default() },
            (None, None) => RootChange::default(),
        };
        Self { root, ..Self::default() }
    }

    /// Adds the differences of a child under its path element.
    fn add_child(&mut self, element: impl Fn() -> Element, below: Self) {
        let RootChange { added, removed, modified } = below.root;
        for (changed, set, child) in [
            (added, &mut self.added, below.added),
            (removed, &mut self.removed, below.removed),
            (modified, &mut self.modified, below.modified),
        ] {
            if changed {
                set.push(element());
            }
            if !child.is_empty() {
                set.push_child(element(), child);
            }
        }
    }

    fn normalize(&mut self) {
        self.added.normalize();
        self.removed.normalize();
        self.modified.normalize();
    }
}

/// Compares two states of a value; `None` means absent.
pub(super) fn compare(node: Node<'_>, left: Option<&Value>, right: Option<&Value>) -> Difference {
    let (one, other) = (node.shape(left.or(right)), node.shape(right.or(left)));
    if node.is_any() && matches!(one, Shape::Leaf) != matches!(other, Shape::Leaf) {
        // Untyped JSON changed from a scalar or list to a map, or vice versa.
        let mut difference = Difference::leaf(left, right);
        let (left, right) = (left.filter(|v| v.is_object()), right.filter(|v| v.is_object()));
        let below = compare_entries(node, Shape::Map(node), left, right);
        (difference.added, difference.removed, difference.modified) = (below.added, below.removed, below.modified);
        return difference;
    }
    let mut difference = match one {
        Shape::Leaf => return Difference::leaf(left, right),
        Shape::Set | Shape::Keyed(..) => {
            if items(left).is_empty() && items(right).is_empty() {
                return Difference::leaf(left, right);
            }
            compare_lists(node, one, items(left), items(right))
        }
        Shape::Struct(_) | Shape::Map(_) => {
            let is_empty = |value: Option<&Value>| value.and_then(Value::as_object).is_none_or(Map::is_empty);
            if is_empty(left) && is_empty(right) {
                return Difference::leaf(left, right);
            }
            compare_entries(node, one, left, right)
        }
    };
    difference.root.added |= left.is_none();
    difference.root.removed |= right.is_none();
    difference
}

fn items(value: Option<&Value>) -> &[Value] {
    value.and_then(Value::as_array).map_or(&[], Vec::as_slice)
}

fn compare_entries(node: Node<'_>, shape: Shape<'_>, left: Option<&Value>, right: Option<&Value>) -> Difference {
    let mut difference = Difference::default();
    let (left, right) = (left.and_then(Value::as_object), right.and_then(Value::as_object));
    let in_left = |key: &str| left.is_some_and(|left| left.contains_key(key));
    let before = left.into_iter().flat_map(Map::keys);
    let later = right.into_iter().flat_map(Map::keys).filter(|key| !in_left(key));
    let absent = match shape {
        Shape::Struct(object) => Some(OmittedFields::new(node.schema, object)),
        _ => None,
    };
    let absent = |field: &Field| absent.as_ref().and_then(|absent| absent.get(field));
    for key in before.chain(later) {
        let (mut old, mut new) = (left.and_then(|map| map.get(key)), right.and_then(|map| map.get(key)));
        match shape {
            Shape::Struct(object) => {
                let Some(field) = object.field(key) else {
                    if let Some(ty) = object.unknown {
                        difference.add_child(|| Element::field(key), compare(node.inner(ty), old, new));
                    }
                    continue;
                };
                if old.is_none() && left.is_some() {
                    old = absent(field);
                }
                if new.is_none() && right.is_some() {
                    new = absent(field);
                }
                let below = compare(node.field(field), old, new);
                difference.add_child(|| Element::Field(field.name.clone()), below);
            }
            Shape::Map(inner) => difference.add_child(|| Element::field(key), compare(inner, old, new)),
            _ => {}
        }
    }
    if let Shape::Struct(object) = shape {
        compare_implicit_structs(node, object, left, right, absent, &mut difference);
    }
    difference.normalize();
    difference
}

/// Records structs that Go serializes even when empty: they are added and removed with their parent.
fn compare_implicit_structs(
    node: Node<'_>,
    object: &Object,
    left: Option<&Map<String, Value>>,
    right: Option<&Map<String, Value>>,
    absent: impl Fn(&Field) -> Option<&'static Value>,
    difference: &mut Difference,
) {
    let ((Some(present), None) | (None, Some(present))) = (left, right) else { return };
    for field in object.fields() {
        if let Some(value) = absent(field).filter(|value| value.is_object())
            && !present.contains_key(&*field.name)
        {
            let (old, new) = if left.is_some() { (Some(value), None) } else { (None, Some(value)) };
            difference.add_child(|| Element::Field(field.name.clone()), compare(node.field(field), old, new));
        }
    }
}

fn compare_lists(node: Node<'_>, shape: Shape<'_>, left: &[Value], right: &[Value]) -> Difference {
    let mut difference = Difference::default();
    // Most lists that are compared are equal.
    if left == right {
        return difference;
    }
    let (left, right) = (Index::new(node, shape, left), Index::new(node, shape, right));
    let single = |old: Option<&Value>, new: Option<&Value>| match shape {
        Shape::Keyed(_, inner) => compare(inner, old, new),
        _ => Difference::leaf(old, new),
    };
    let whole = |root: RootChange| Difference { root, ..Difference::default() };
    for element in left.order() {
        let below = match (left.get(element), right.get(element)) {
            ([old], [new]) => single(Some(old), Some(new)),
            ([old], []) => single(Some(old), None),
            // Items with duplicate keys are compared as a whole.
            (old, new) if old == new => Difference::default(),
            (_, []) => whole(RootChange { removed: true, ..RootChange::default() }),
            _ => whole(RootChange { modified: true, ..RootChange::default() }),
        };
        difference.add_child(|| element.clone(), below);
    }
    for element in right.order().iter().filter(|element| left.get(element).is_empty()) {
        let below = match right.get(element) {
            [new] => single(None, Some(new)),
            _ => whole(RootChange { added: true, ..RootChange::default() }),
        };
        difference.add_child(|| element.clone(), below);
    }
    difference.normalize();
    difference
}
