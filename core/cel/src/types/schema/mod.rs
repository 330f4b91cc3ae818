//! The CEL view of an OpenAPI schema. The checker takes types from it, the cost estimator sizes, and the interpreter
//! the way to read JSON.
//!
//! Spec: <https://kubernetes.io/docs/reference/using-api/cel/#type-system-integration>

mod admission;
mod convert;

use std::borrow::Cow;
use std::sync::Arc;

use serde_json::Value;

use crate::MAX_REQUEST_BYTES;
use crate::syntax::is_reserved;
use crate::types::{ObjectType, Type};

/// The CEL view of a schema node and its descendants: types, size limits and list semantics.
#[derive(Clone, Debug)]
pub struct SchemaType(Storage);

/// Most nodes are scalars without limits, which need no allocation.
#[derive(Clone, Debug)]
enum Storage {
    Static(&'static Node),
    Shared(Arc<Node>),
}

#[derive(Debug)]
pub(crate) struct Node {
    pub(crate) shape: Shape,
    /// The largest size of a string, list or map. It is zero for other shapes.
    pub(crate) max_size: u64,
    /// The length of the shortest JSON text of a value.
    min_json_bytes: u64,
}

#[derive(Debug)]
pub(crate) enum Shape {
    Any,
    IntOrString,
    Bool,
    Int,
    Double,
    String,
    Bytes,
    Duration,
    Date,
    DateTime,
    List(SchemaType, ListType),
    Map(SchemaType),
    Object(Arc<ObjectType>),
    /// An object whose properties are declared for type checking, but which is read like `Any`.
    UntypedObject(Arc<ObjectType>),
}

/// The value of `x-kubernetes-list-type`.
#[derive(Debug)]
pub(crate) enum ListType {
    Atomic,
    Set,
    /// With the names of the key properties.
    Map(Box<[Box<str>]>),
}

/// The size of the longest string in a request, without its quotes.
const MAX_STRING_BYTES: u64 = MAX_REQUEST_BYTES - 2;

pub(crate) static ANY: Node = Node { shape: Shape::Any, max_size: MAX_STRING_BYTES, min_json_bytes: 1 };
static INT_OR_STRING: Node = Node { shape: Shape::IntOrString, max_size: MAX_STRING_BYTES, min_json_bytes: 1 };
static BOOL: Node = Node { shape: Shape::Bool, max_size: 0, min_json_bytes: 4 };
static INT: Node = Node { shape: Shape::Int, max_size: 0, min_json_bytes: 1 };
static DOUBLE: Node = Node { shape: Shape::Double, max_size: 0, min_json_bytes: 1 };
static STRING: Node = Node { shape: Shape::String, max_size: MAX_STRING_BYTES, min_json_bytes: 2 };
static DURATION: Node = Node { shape: Shape::Duration, max_size: 32, min_json_bytes: 3 };
static DATE: Node = Node { shape: Shape::Date, max_size: 12, min_json_bytes: 12 };
static DATE_TIME: Node = Node { shape: Shape::DateTime, max_size: 32, min_json_bytes: 21 };
/// Kubernetes estimates that the keys of a map are empty.
pub(crate) static MAP_KEY: Node = Node { shape: Shape::String, max_size: 0, min_json_bytes: 2 };

impl SchemaType {
    /// Converts a structural schema. Returns `None` if CEL cannot access the node (no `type`, and not int-or-string).
    /// A resource root, like an embedded resource, also has `apiVersion`, `kind`, `metadata.name` and
    /// `metadata.generateName`. This converts all descendants: call it once, and descend with the methods below.
    #[must_use]
    pub fn from_schema(schema: &Value, is_resource_root: bool) -> Option<Self> {
        convert::Converter::new("selfType", &|_| None).convert(schema, is_resource_root)
    }

    /// Converts the OpenAPI schema of a resource. `resolve` returns the target of a `$ref`, given its whole text.
    #[must_use]
    pub fn from_openapi(schema: &Value, resolve: &dyn Fn(&str) -> Option<Value>) -> Option<Self> {
        convert::Converter::new("object", resolve).convert(schema, true)
    }

    /// The type `dyn`, which accepts any JSON value including null.
    #[must_use]
    pub fn dynamic() -> Self {
        Self::fixed(&ANY)
    }

    /// Returns the type of a property, given its name in the schema (not escaped).
    #[must_use]
    pub fn property(&self, name: &str) -> Option<&Self> {
        self.node().object()?.property(name)
    }

    /// Returns the type of an array's `items`.
    #[must_use]
    pub fn items(&self) -> Option<&Self> {
        if let Shape::List(items, _) = &self.node().shape { Some(items) } else { None }
    }

    /// Returns the type of a map's `additionalProperties`.
    #[must_use]
    pub fn additional_properties(&self) -> Option<&Self> {
        if let Shape::Map(values) = &self.node().shape { Some(values) } else { None }
    }

    /// Returns how many values of this type fit in one request: a rule's cardinality below an unbounded list or map.
    #[must_use]
    pub fn max_cardinality(&self) -> u64 {
        MAX_REQUEST_BYTES / (self.node().min_json_bytes + 1)
    }

    pub(crate) fn node(&self) -> &Node {
        match &self.0 {
            Storage::Static(node) => node,
            Storage::Shared(node) => node,
        }
    }

    pub(crate) fn static_type(&self) -> Type {
        match &self.node().shape {
            Shape::Any | Shape::IntOrString => Type::Dyn,
            Shape::Bool => Type::Bool,
            Shape::Int => Type::Int,
            Shape::Double => Type::Double,
            Shape::String => Type::String,
            Shape::Bytes => Type::Bytes,
            Shape::Duration => Type::Duration,
            Shape::Date | Shape::DateTime => Type::Timestamp,
            Shape::List(items, _) => Type::list(items.static_type()),
            Shape::Map(values) => Type::map(Type::String, values.static_type()),
            Shape::Object(object) | Shape::UntypedObject(object) => Type::Object(Arc::clone(object)),
        }
    }

    fn fixed(node: &'static Node) -> Self {
        Self(Storage::Static(node))
    }

    fn new(shape: Shape, max_size: u64, min_json_bytes: u64) -> Self {
        Self(Storage::Shared(Arc::new(Node { shape, max_size, min_json_bytes })))
    }

    fn list(items: Self, list_type: ListType, max_items: Option<u64>) -> Self {
        // Each item is followed by a comma.
        let max_items = max_items.unwrap_or(MAX_STRING_BYTES / (items.node().min_json_bytes + 1));
        Self::new(Shape::List(items, list_type), max_items, 2)
    }

    fn map(values: Self, max_properties: Option<u64>) -> Self {
        // Each value has a quoted key of two bytes, a colon and a comma.
        let max_properties = max_properties.unwrap_or(MAX_STRING_BYTES / (values.node().min_json_bytes + 6));
        Self::new(Shape::Map(values), max_properties, 2)
    }
}

impl Node {
    pub(crate) fn object(&self) -> Option<&ObjectType> {
        if let Shape::Object(object) | Shape::UntypedObject(object) = &self.shape { Some(object) } else { None }
    }

    /// Returns the node of a list's items or a map's values.
    pub(crate) fn element(&self) -> Option<&Self> {
        if let Shape::List(element, _) | Shape::Map(element) = &self.shape { Some(element.node()) } else { None }
    }
}

/// Returns the property that a CEL field name stands for, such as `a-b` for `a__dash__b` and `if` for `__if__`.
pub(crate) fn unescape(field: &str) -> Cow<'_, str> {
    const ESCAPES: [(&str, &str); 4] =
        [("__underscores__", "__"), ("__dot__", "."), ("__dash__", "-"), ("__slash__", "/")];
    if !field.contains("__") {
        return Cow::Borrowed(field);
    }
    if let Some(word) = field.strip_prefix("__").and_then(|rest| rest.strip_suffix("__"))
        && is_reserved(word)
    {
        return Cow::Borrowed(word);
    }
    let (mut name, mut rest) = (String::new(), field);
    while let Some(start) = rest.find("__") {
        name.push_str(&rest[..start]);
        rest = &rest[start..];
        let (escape, text) = ESCAPES.into_iter().find(|(escape, _)| rest.starts_with(escape)).unwrap_or(("_", "_"));
        name.push_str(text);
        rest = &rest[escape.len()..];
    }
    Cow::Owned(name + rest)
}
