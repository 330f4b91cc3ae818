//! Builds the schema graph of a custom resource from the OpenAPI schemas of its versions.
//!
//! The graph gives the merge topology and the type of `metadata`. Pruning and validation use the structural schema.

use std::borrow::Cow;
use std::sync::Arc;

use serde_json::Value;

use super::{Field, ListKind, MapKind, Markers, Object, Scalar, Schema, Type, TypeRef};

const OBJECT_META: &str = "io.k8s.apimachinery.pkg.apis.meta.v1.ObjectMeta";

/// The schema graph of all versions of a custom resource.
#[derive(Debug)]
pub struct CustomSchema {
    /// The graph.
    pub schema: Schema,
    /// The type of each version, in the order given.
    pub versions: Vec<TypeRef>,
    /// The type of any object with `apiVersion`, `kind` and `metadata`.
    pub envelope: TypeRef,
}

impl CustomSchema {
    /// Builds the graph from each version's `openAPIV3Schema`.
    #[must_use]
    pub fn build<'a>(versions: impl Iterator<Item = &'a Value>) -> Self {
        let mut builder = Builder::new();
        let versions = versions.map(|version| builder.resource(version)).collect();
        let envelope = builder.resource(&Value::Null);
        builder.schema.types.shrink_to_fit();
        Self { schema: builder.schema, versions, envelope }
    }
}

struct Builder {
    schema: Schema,
    any: TypeRef,
    string: TypeRef,
    number: TypeRef,
    boolean: TypeRef,
    metadata: TypeRef,
    /// The name of all structs, which have none.
    anonymous: Arc<str>,
}

impl Builder {
    fn new() -> Self {
        let mut schema = Schema { is_custom: true, ..Schema::default() };
        let [any, string, number, boolean] =
            [Type::Any, Type::Scalar(Scalar::String), Type::Scalar(Scalar::Double), Type::Scalar(Scalar::Bool)]
                .map(|ty| add(&mut schema, ty));
        let metadata = Schema::shared().definition(OBJECT_META).map_or(any, |ty| import(&mut schema, ty));
        Self { schema, any, string, number, boolean, metadata, anonymous: Arc::from("") }
    }

    /// Adds the type of a whole object, at the root or embedded.
    fn resource(&mut self, source: &Value) -> TypeRef {
        let standard = [("apiVersion", self.string), ("kind", self.string), ("metadata", self.metadata)];
        let mut fields = self.fields(source);
        let is_open = fields.is_empty() || preserves_unknown_fields(source);
        fields.retain(|field| standard.iter().all(|(name, _)| *name != &*field.name));
        fields.extend(standard.map(|(name, ty)| Field { name: name.into(), ty, required: false, markers: None }));
        self.object(source, fields, is_open)
    }

    fn type_of(&mut self, source: &Value) -> TypeRef {
        match source["type"].as_str().unwrap_or_default() {
            "string" => self.string,
            "integer" | "number" => self.number,
            "boolean" => self.boolean,
            "array" => {
                let item = self.inner(&source["items"]);
                add(&mut self.schema, Type::List(item))
            }
            "object" if source["x-kubernetes-embedded-resource"] == true => self.resource(source),
            "object" => match self.fields(source) {
                fields if fields.is_empty() => {
                    let value = self.inner(&source["additionalProperties"]);
                    add(&mut self.schema, Type::Map(value))
                }
                fields => self.object(source, fields, preserves_unknown_fields(source)),
            },
            _ => self.any,
        }
    }

    /// Adds the type of a list's items or a map's values.
    fn inner(&mut self, source: &Value) -> TypeRef {
        let ty = self.type_of(source);
        // Scalar types are shared, and markers mean nothing for them.
        if matches!(self.schema.get(ty), Type::List(_) | Type::Map(_))
            && let Some(markers) = markers(source)
        {
            self.schema.type_markers.insert(ty, markers);
        }
        ty
    }

    fn fields(&mut self, source: &Value) -> Vec<Field> {
        let properties = source["properties"].as_object().into_iter().flatten();
        properties
            .map(|(name, property)| Field {
                name: name.as_str().into(),
                ty: self.type_of(property),
                required: false,
                markers: markers(property).map(Box::new),
            })
            .collect()
    }

    fn object(&mut self, source: &Value, mut fields: Vec<Field>, is_open: bool) -> TypeRef {
        fields.sort_unstable_by(|left, right| left.name.cmp(&right.name));
        let (name, unknown) = (Arc::clone(&self.anonymous), is_open.then_some(self.any));
        add(&mut self.schema, Type::Object(Object { name, map: map_kind(source), fields: fields.into(), unknown }))
    }
}

fn add(schema: &mut Schema, ty: Type) -> TypeRef {
    let index = u32::try_from(schema.types.len()).unwrap_or(u32::MAX);
    schema.types.push(ty);
    TypeRef(index)
}

/// Copies a built-in type, which must not be recursive.
fn import(schema: &mut Schema, ty: TypeRef) -> TypeRef {
    let mut copy = Schema::shared().get(ty).clone();
    match &mut copy {
        Type::Object(object) => object.fields.iter_mut().for_each(|field| field.ty = import(schema, field.ty)),
        Type::List(inner) | Type::Map(inner) => *inner = import(schema, *inner),
        Type::Scalar(_) | Type::Any => {}
    }
    add(schema, copy)
}

fn preserves_unknown_fields(source: &Value) -> bool {
    source["x-kubernetes-preserve-unknown-fields"] == true || source["additionalProperties"] == true
}

fn map_kind(source: &Value) -> MapKind {
    if source["x-kubernetes-map-type"] == "atomic" { MapKind::Atomic } else { MapKind::Undeclared }
}

fn markers(source: &Value) -> Option<Markers> {
    let list = match source["x-kubernetes-list-type"].as_str() {
        Some("set") => ListKind::Set,
        Some("map") => {
            let keys = source["x-kubernetes-list-map-keys"].as_array().into_iter().flatten().filter_map(Value::as_str);
            ListKind::Map(keys.map(|key| Cow::Owned(key.to_owned())).collect())
        }
        _ => ListKind::Undeclared,
    };
    // Only the defaults of list keys matter here, and those are scalars.
    let default = source.get("default").filter(|default| !default.is_object() && !default.is_array());
    let default = default.map(|default| Cow::Owned(default.to_string()));
    let markers = Markers { list, map: map_kind(source), default, ..Markers::default() };
    (markers != Markers::default()).then_some(markers)
}
