//! Merge topology: how the schema divides values into separately owned parts.

use std::borrow::Cow;
use std::cell::OnceCell;
use std::collections::BTreeMap;
use std::sync::Arc;

use serde_json::Value;

use super::Element;
use crate::protobuf::{EmptyFields, Protobuf};
use crate::schema::{Field, ListKind, MapKind, Markers, Object, Scalar, Schema, Type, TypeRef};

/// A position in the schema.
#[derive(Clone, Copy)]
pub(super) struct Node<'a> {
    pub(super) schema: &'a Schema,
    pub(super) ty: TypeRef,
    markers: Option<&'a Markers>,
}

/// The merge topology of the values at a schema position.
#[derive(Clone, Copy)]
pub(super) enum Shape<'a> {
    /// An atomic value with one owner: a scalar, or a list or map that is replaced as a whole.
    Leaf,
    /// A list of unique scalars (`listType=set`).
    Set,
    /// A list of objects identified by these key fields (`listType=map`).
    Keyed(&'a [Cow<'static, str>], Node<'a>),
    /// An object with declared fields.
    Struct(&'a Object),
    /// A map with arbitrary keys.
    Map(Node<'a>),
}

impl<'a> Node<'a> {
    pub(super) fn root(schema: &'a Schema, ty: TypeRef) -> Self {
        Self { schema, ty, markers: None }
    }

    pub(super) fn field(self, field: &'a Field) -> Self {
        Self { schema: self.schema, ty: field.ty, markers: Some(field.markers()) }
    }

    /// The type of a list's items or a map's values.
    pub(super) fn inner(self, ty: TypeRef) -> Self {
        Self { schema: self.schema, ty, markers: self.schema.type_markers(ty) }
    }

    /// The position of a struct's field, declared or preserved.
    pub(super) fn member(self, object: &'a Object, name: &str) -> Option<Self> {
        object.field(name).map(|field| self.field(field)).or_else(|| object.unknown.map(|ty| self.inner(ty)))
    }

    pub(super) fn is_any(self) -> bool {
        matches!(self.schema.get(self.ty), Type::Any)
    }

    /// Returns the shape at this position. For untyped JSON it depends on `value`.
    pub(super) fn shape(self, value: Option<&Value>) -> Shape<'a> {
        let atomic = self.markers.is_some_and(|markers| markers.map == MapKind::Atomic);
        match self.schema.get(self.ty) {
            Type::Scalar(_) => Shape::Leaf,
            Type::Any if !atomic && value.is_some_and(Value::is_object) => Shape::Map(self),
            Type::Any => Shape::Leaf,
            Type::Object(_) | Type::Map(_) if atomic => Shape::Leaf,
            Type::Object(object) => match (object.map, self.markers.map(|markers| markers.map)) {
                (MapKind::Atomic, Some(MapKind::Granular)) => Shape::Struct(object),
                (MapKind::Atomic, _) => Shape::Leaf,
                _ => Shape::Struct(object),
            },
            Type::Map(inner) => Shape::Map(self.inner(*inner)),
            Type::List(item) => match self.markers.map(|markers| &markers.list) {
                Some(ListKind::Set) => Shape::Set,
                Some(ListKind::Map(keys)) => Shape::Keyed(keys, self.inner(*item)),
                _ => Shape::Leaf,
            },
        }
    }

    /// Returns the path element that identifies a list item.
    pub(super) fn element(self, shape: Shape<'a>, item: &Value) -> Result<Element, String> {
        match shape {
            Shape::Keyed(keys, node) => node.key(keys, item).map(|fields| Element::Key(fields.into())),
            _ => match item {
                Value::Object(_) => Err("associative list without keys has an element that's a map type".to_owned()),
                Value::Array(_) => Err("not supported: associative list with lists as elements".to_owned()),
                Value::Null => Err("associative list without keys has an element that's an explicit null".to_owned()),
                scalar => Ok(Element::Value(scalar.clone())),
            },
        }
    }

    fn key(self, keys: &[Cow<'static, str>], item: &Value) -> Result<Vec<(Arc<str>, Value)>, String> {
        let map = match item {
            Value::Object(map) => map,
            Value::Null => return Err("associative list with keys may not have a null element".to_owned()),
            _ => return Err("associative list with keys may not have non-map elements".to_owned()),
        };
        let mut fields = Vec::with_capacity(keys.len());
        for key in keys {
            let field = self.schema.object(self.ty).and_then(|object| object.field(key));
            let name = || field.map_or_else(|| Arc::from(&**key), |field| Arc::clone(&field.name));
            match map.get(&**key) {
                Some(value) => fields.push((name(), value.clone())),
                None => fields.extend(field.and_then(|field| self.default(field)).map(|value| (name(), value))),
            }
        }
        if fields.is_empty() {
            let quoted: Vec<String> = keys.iter().map(|key| format!("{key:?}")).collect();
            return Err(format!(
                "associative list with keys has an element that omits all key fields [{}] (and doesn't have default values for any key fields)",
                quoted.join(" ")
            ));
        }
        if fields.len() > 1 {
            fields.sort_by(|left, right| left.0.cmp(&right.0));
        }
        Ok(fields)
    }

    /// Returns the value of an omitted key field: its default, or its zero value if it is required.
    fn default(self, field: &Field) -> Option<Value> {
        if let Some(default) = &field.markers().default {
            return serde_json::from_str(default).ok();
        }
        match self.schema.get(field.ty) {
            Type::Scalar(Scalar::Int32 | Scalar::Int64) if field.required => Some(0.into()),
            Type::Scalar(Scalar::String) if field.required => Some("".into()),
            _ => None,
        }
    }
}

/// The values that Go serializes for the omitted non-primitive fields of one struct. Upstream's comparison always sees
/// them.
pub(super) struct OmittedFields<'a> {
    schema: &'a Schema,
    object: &'a Object,
    fields: OnceCell<Option<EmptyFields<'static>>>,
}

impl<'a> OmittedFields<'a> {
    pub(super) fn new(schema: &'a Schema, object: &'a Object) -> Self {
        Self { schema, object, fields: OnceCell::new() }
    }

    pub(super) fn get(&self, field: &Field) -> Option<&'static Value> {
        match self.schema.get(field.ty) {
            // Most fields are primitive and need no lookup.
            Type::Scalar(Scalar::String | Scalar::Bool | Scalar::Int32 | Scalar::Int64) => None,
            _ => {
                let fields = self.fields.get_or_init(|| Protobuf::shared().empty_fields(&self.object.name));
                fields.as_ref()?.get(&field.name)
            }
        }
    }
}

/// List items indexed by path element. Items without a valid element are skipped.
pub(super) struct Index<'a> {
    order: Vec<Element>,
    /// The items of each element, parallel to `order`.
    items: Vec<Vec<&'a Value>>,
    /// Position of each element in `order`; only for lists too long for a linear search.
    positions: BTreeMap<Element, usize>,
}

/// Maximum list length for a linear search.
const MAX_LINEAR_SEARCH: usize = 12;

impl<'a> Index<'a> {
    pub(super) fn new(node: Node<'_>, shape: Shape<'_>, list: &'a [Value]) -> Self {
        let order = Vec::with_capacity(list.len());
        let mut index = Self { order, items: Vec::with_capacity(list.len()), positions: BTreeMap::new() };
        let is_long = list.len() > MAX_LINEAR_SEARCH;
        for item in list {
            let Ok(element) = node.element(shape, item) else { continue };
            let position = if is_long {
                index.positions.get(&element).copied()
            } else {
                index.order.iter().position(|existing| *existing == element)
            };
            match position.and_then(|position| index.items.get_mut(position)) {
                Some(same) => same.push(item),
                None => {
                    if is_long {
                        index.positions.insert(element.clone(), index.order.len());
                    }
                    index.order.push(element);
                    index.items.push(vec![item]);
                }
            }
        }
        index
    }

    /// Returns the elements in order of first appearance.
    pub(super) fn order(&self) -> &[Element] {
        &self.order
    }

    /// Returns the items with this element.
    pub(super) fn get(&self, element: &Element) -> &[&'a Value] {
        let position = if self.positions.is_empty() {
            self.order.iter().position(|existing| existing == element)
        } else {
            self.positions.get(element).copied()
        };
        position.and_then(|position| self.items.get(position)).map_or(&[], Vec::as_slice)
    }

    /// Returns the item with this element, if there is exactly one.
    pub(super) fn single(&self, element: &Element) -> Option<&'a Value> {
        match self.get(element) {
            [item] => Some(item),
            _ => None,
        }
    }
}
