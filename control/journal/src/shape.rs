//! Which parts of an object the history compares, and how the schema divides them into fields and list items.

use std::borrow::Cow;
use std::collections::HashMap;

use corten_api::schema::{ListKind, Markers, Schema, Type, TypeRef};
use serde_json::{Map, Value};

/// The schema of a kind. Without one, lists are compared as a whole.
pub type Root<'a> = Option<(&'a Schema, TypeRef)>;

/// kubectl's copy of the manifest, which repeats every other change.
pub(crate) const LAST_APPLIED: &str = "kubectl.kubernetes.io/last-applied-configuration";
/// Counters that controllers keep in annotations.
const COUNTERS: [&str; 2] = ["deployment.kubernetes.io/revision", "deprecated.daemonset.template.generation"];
/// The top-level fields that are not compared as a whole.
pub(crate) const NOT_SPEC: [&str; 4] = ["apiVersion", "kind", "metadata", "status"];

/// Returns the compared part of an object: labels, annotations, and all top-level fields except the status.
pub(crate) fn spec(object: &Value) -> Value {
    let mut metadata = Map::new();
    for field in ["labels", "annotations"] {
        let entries: Map<String, Value> = entries(object, field).map(|(k, v)| (k.clone(), v.clone())).collect();
        if !entries.is_empty() {
            metadata.insert(field.to_owned(), entries.into());
        }
    }
    let rest = fields(object).map(|(name, value)| (name.clone(), value.clone()));
    [("metadata".to_owned(), metadata.into())].into_iter().chain(rest).collect::<Map<_, _>>().into()
}

/// Returns the compared top-level fields.
pub(crate) fn fields(object: &Value) -> impl Iterator<Item = (&String, &Value)> {
    object.as_object().into_iter().flatten().filter(|(name, _)| !NOT_SPEC.contains(&name.as_str()))
}

/// Returns the compared labels or annotations.
pub(crate) fn entries<'a>(object: &'a Value, field: &str) -> impl Iterator<Item = (&'a String, &'a Value)> + use<'a> {
    object["metadata"][field].as_object().into_iter().flatten().filter(|(key, _)| !COUNTERS.contains(&key.as_str()))
}

/// A position in an object and in its schema.
#[derive(Clone)]
pub(crate) struct Node<'a> {
    /// Such as `spec.containers[name=web].image`.
    pub(crate) path: String,
    ty: Root<'a>,
    markers: Option<&'a Markers>,
}

/// The fields of a map or the items of a list, by name.
pub(crate) struct Parts<'v> {
    pub(crate) order: Vec<Cow<'v, str>>,
    values: HashMap<Cow<'v, str>, &'v Value>,
    pub(crate) is_list: bool,
}

impl<'v> Parts<'v> {
    fn new(parts: Vec<(Cow<'v, str>, &'v Value)>, is_list: bool) -> Option<Self> {
        let order: Vec<_> = parts.iter().map(|(name, _)| name.clone()).collect();
        let values: HashMap<_, _> = parts.into_iter().collect();
        (values.len() == order.len()).then_some(Self { order, values, is_list })
    }

    pub(crate) fn get(&self, name: &str) -> Option<&'v Value> {
        self.values.get(name).copied()
    }

    /// Returns the names in `self`, and then those that only `other` has.
    pub(crate) fn union<'s>(&'s self, other: &'s Self) -> impl Iterator<Item = &'s str> {
        self.order.iter().chain(other.order.iter().filter(|name| self.get(name).is_none())).map(|name| &**name)
    }

    fn shared<'s>(&'s self, other: &'s Self) -> impl Iterator<Item = &'s str> {
        self.order.iter().map(|name| &**name).filter(|name| other.get(name).is_some())
    }
}

impl<'a> Node<'a> {
    pub(crate) fn root(ty: Root<'a>) -> Self {
        Self { path: String::new(), ty, markers: None }
    }

    /// Divides two values that differ. Returns `None` if they are compared as a whole: scalars, structs that only one
    /// side has, and lists without unique keys or whose order changed.
    pub(crate) fn divide<'v>(&self, old: Option<&'v Value>, new: Option<&'v Value>) -> Option<(Parts<'v>, Parts<'v>)> {
        let is_list = old.or(new)?.is_array();
        let parts = (self.parts(old, is_list)?, self.parts(new, is_list)?);
        // An empty collection and a missing one differ in no part.
        let is_ambiguous = |value: Option<&Value>, parts: &Parts<'_>| value.is_some() && parts.order.is_empty();
        let is_empty = (is_list || self.is_map()) && (is_ambiguous(old, &parts.0) || is_ambiguous(new, &parts.1));
        let is_empty = is_empty && (old.is_none() || new.is_none());
        let is_reordered = is_list && !parts.0.shared(&parts.1).eq(parts.1.shared(&parts.0));
        (!is_empty && !is_reordered).then_some(parts)
    }

    /// Divides a value. A missing map or list is empty.
    pub(crate) fn parts<'v>(&self, value: Option<&'v Value>, is_list: bool) -> Option<Parts<'v>> {
        let parts = match (value, is_list) {
            (Some(Value::Object(map)), false) => map.iter().map(|(name, value)| (name.into(), value)).collect(),
            (Some(Value::Array(items)), true) => {
                let keys = self.keys()?;
                items.iter().map(|item| Some((item_name(keys, item)?.into(), item))).collect::<Option<_>>()?
            }
            (None, true) => self.keys().map(|_| Vec::new())?,
            (None, false) if self.is_map() => Vec::new(),
            _ => return None,
        };
        Parts::new(parts, is_list)
    }

    pub(crate) fn child(&self, name: &str, is_list: bool) -> Self {
        let is_plain = !name.is_empty() && name.chars().all(|c| c.is_ascii_alphanumeric() || "-_".contains(c));
        let path = match (&self.path, is_list, is_plain) {
            (path, true, _) => format!("{path}[{name}]"),
            (path, _, false) => format!("{path}[{}]", Value::from(name)),
            (path, ..) if path.is_empty() => name.to_owned(),
            (path, ..) => format!("{path}.{name}"),
        };
        let child = self.ty.and_then(|(schema, ty)| match schema.get(ty) {
            Type::Object(object) => object.field(name).map(|field| ((schema, field.ty), Some(field.markers()))),
            Type::Map(inner) | Type::List(inner) => Some(((schema, *inner), None)),
            Type::Scalar(_) | Type::Any => None,
        });
        Self { path, ty: child.map(|(ty, _)| ty), markers: child.and_then(|(_, markers)| markers) }
    }

    fn is_map(&self) -> bool {
        matches!(self.path.as_str(), "metadata.labels" | "metadata.annotations")
            || self.ty.is_some_and(|(schema, ty)| matches!(schema.get(ty), Type::Map(_)))
    }

    /// Returns the fields that identify the items of a list.
    fn keys(&self) -> Option<&'a [Cow<'static, str>]> {
        match self.markers? {
            Markers { list: ListKind::Map(keys), .. } => Some(keys),
            Markers { merge_key, .. } => merge_key.as_ref().map(std::slice::from_ref),
        }
    }
}

/// Returns a name such as `port=80,protocol=TCP`.
fn item_name(keys: &[Cow<'static, str>], item: &Value) -> Option<String> {
    let pair = |key: &Cow<'static, str>| match item.get(&**key)? {
        Value::String(text) => Some(format!("{key}={text}")),
        other => Some(format!("{key}={other}")),
    };
    Some(keys.iter().filter_map(pair).collect::<Vec<_>>().join(",")).filter(|name| !name.is_empty())
}

/// Returns the path of [`LAST_APPLIED`].
pub(crate) fn last_applied_path() -> String {
    format!("metadata.annotations[\"{LAST_APPLIED}\"]")
}
