//! Schema definitions of OpenAPI documents.

use std::collections::BTreeSet;

use serde_json::{Map, Value, json};

use super::operations::{DELETE_OPTIONS, Gvk, WATCH_EVENT};
use crate::schema::{Field, ListKind, MapKind, Schema, Type, descriptions};

pub(super) const META: &str = "io.k8s.apimachinery.pkg.apis.meta.v1.";
/// Discovery kinds, which are not API objects.
const DISCOVERY: [&str; 4] = ["APIGroup", "APIGroupList", "APIResourceList", "APIVersions"];

/// Required fields in addition to those that k8s-openapi declares.
const REQUIRED: &[(&str, &str)] =
    &[("io.k8s.api.core.v1.Event", "metadata"), ("io.k8s.api.events.v1.Event", "eventTime")];

/// The fields of a union, each with its discriminator value.
type Members = [(&'static str, &'static str)];

/// Union types: the type, its discriminator field, and its members.
const UNIONS: &[(&str, &str, &Members)] = &[
    ("io.k8s.api.core.v1.AppArmorProfile", "type", &[("localhostProfile", "LocalhostProfile")]),
    ("io.k8s.api.core.v1.PodSchedulingGroup", "", &[("podGroupName", "PodGroupName")]),
    ("io.k8s.api.core.v1.SeccompProfile", "type", &[("localhostProfile", "LocalhostProfile")]),
    ("io.k8s.api.flowcontrol.v1.LimitResponse", "type", &[("queuing", "Queuing")]),
    (
        "io.k8s.api.flowcontrol.v1.PriorityLevelConfigurationSpec",
        "type",
        &[("exempt", "Exempt"), ("limited", "Limited")],
    ),
    (
        "io.k8s.api.flowcontrol.v1.Subject",
        "kind",
        &[("group", "Group"), ("serviceAccount", "ServiceAccount"), ("user", "User")],
    ),
];

/// The OpenAPI version.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum SpecVersion {
    V2,
    V3,
}

impl SpecVersion {
    /// Returns the prefix of `$ref` values.
    pub(super) fn prefix(self) -> &'static str {
        match self {
            Self::V2 => "#/definitions/",
            Self::V3 => "#/components/schemas/",
        }
    }

    /// A reference to a definition.
    pub(super) fn reference(self, definition: &str) -> Value {
        json!({"$ref": format!("{}{definition}", self.prefix())})
    }
}

/// All definitions, and the schema graph with the markers of their fields.
pub(super) struct Definitions {
    definitions: Map<String, Value>,
    schema: &'static Schema,
    /// All served group versions, for kinds that exist in every group.
    group_versions: Vec<(String, String)>,
}

impl Definitions {
    pub(super) fn read(group_versions: &[(&str, &str)]) -> Self {
        let group_versions = group_versions.iter().map(|&(group, version)| (group.into(), version.into())).collect();
        Self { definitions: descriptions(), schema: Schema::shared(), group_versions }
    }

    /// Returns the definition name of a kind, or an empty string if there is none.
    pub(super) fn find(&self, (group, version, kind): Gvk) -> String {
        let found = self.schema.find(group, version, kind).and_then(|ty| self.schema.object(ty));
        found.map(|object| object.name.to_string()).unwrap_or_default()
    }

    /// Returns the description of a field that all kinds have.
    pub(super) fn standard_description(&self, field: &str) -> &Value {
        self.definitions
            .get("io.k8s.api.core.v1.Pod")
            .map_or(&Value::Null, |pod| &pod["properties"][field]["description"])
    }

    /// The named definitions and everything they refer to.
    pub(super) fn closure(&self, roots: impl IntoIterator<Item = String>, form: SpecVersion) -> Map<String, Value> {
        let mut pending: Vec<String> = roots.into_iter().collect();
        let mut found = BTreeSet::new();
        while let Some(name) = pending.pop() {
            if let Some(definition) = self.definitions.get(&name)
                && found.insert(name)
            {
                references(definition, &mut pending);
            }
        }
        found.into_iter().map(|name| (name.clone(), self.definition(&name, form))).collect()
    }

    /// Group, version and kind of everything that a definition describes.
    fn kinds_of(&self, name: &str) -> Vec<Value> {
        let in_every_group = [DELETE_OPTIONS, WATCH_EVENT].contains(&name);
        let mut kinds: Vec<(&str, &str, &str)> = if in_every_group {
            let kind = name.rsplit('.').next().unwrap_or_default();
            let everywhere =
                self.group_versions.iter().map(|(group, version)| (group.as_str(), kind, version.as_str()));
            everywhere.collect()
        } else {
            let has_name = |ty| self.schema.object(ty).is_some_and(|object| *object.name == *name);
            let kinds = self.schema.kinds().filter(|(group, _, _, ty)| *group != "*" && has_name(*ty));
            let discovery = DISCOVERY.iter().filter(|kind| name.strip_prefix(META) == Some(*kind));
            kinds
                .map(|(group, version, kind, _)| (group, kind, version))
                .chain(discovery.map(|kind| ("", *kind, "v1")))
                .collect()
        };
        kinds.sort_unstable();
        let one = |(group, kind, version)| json!({"group": group, "kind": kind, "version": version});
        kinds.into_iter().map(one).collect()
    }

    fn definition(&self, name: &str, form: SpecVersion) -> Value {
        if let Some(special) = special(name, form) {
            return special;
        }
        let Some(source) = self.definitions.get(name) else { return json!({}) };
        let mut definition = Map::new();
        copy(source, "description", &mut definition);
        definition.insert("type".to_owned(), "object".into());
        let object = self.schema.definition(name).and_then(|ty| self.schema.object(ty));
        if let Some(properties) = source.get("properties").and_then(Value::as_object) {
            let properties: Map<String, Value> = properties
                .iter()
                .map(|(field, property)| {
                    let mut property = rewrite_property(property, form);
                    if let (Some(map), Some(declared)) = (property.as_object_mut(), object.and_then(|o| o.field(field)))
                    {
                        add_extensions(
                            map,
                            declared.markers(),
                            matches!(self.schema.get(declared.ty), Type::List(_)),
                            form,
                        );
                    }
                    (field.clone(), property)
                })
                .collect();
            definition.insert("properties".to_owned(), properties.into());
        }
        if let Some(object) = object {
            let is_required = |field: &&Field| field.required && field.markers().default.as_deref() != Some("\"\"");
            let mut required: Vec<&str> =
                object.fields().iter().filter(is_required).map(|field| &*field.name).collect();
            required.extend(REQUIRED.iter().filter(|(of, _)| *of == name).map(|(_, field)| *field));
            required.sort_unstable();
            if !required.is_empty() {
                definition.insert("required".to_owned(), required.into());
            }
        }
        if object.is_none() {
            copy(source, "required", &mut definition);
            atomic_lists(&mut definition);
        }
        if object.is_some_and(|object| object.map == MapKind::Atomic) {
            definition.insert("x-kubernetes-map-type".to_owned(), "atomic".into());
        }
        if let Some((_, discriminator, fields)) = UNIONS.iter().find(|(of, ..)| *of == name) {
            definition.insert("x-kubernetes-unions".to_owned(), union(discriminator, fields));
        }
        let kinds = self.kinds_of(name);
        if !kinds.is_empty() {
            definition.insert("x-kubernetes-group-version-kind".to_owned(), kinds.into());
        }
        definition.into()
    }
}

/// Marks the lists of discovery types as atomic.
fn atomic_lists(definition: &mut Map<String, Value>) {
    let properties = definition.get_mut("properties").and_then(Value::as_object_mut);
    for (name, property) in properties.into_iter().flatten() {
        // Upstream leaves `verbs` undeclared.
        if property["type"] == "array" && name != "verbs" {
            property["x-kubernetes-list-type"] = "atomic".into();
        }
    }
}

/// Builds `x-kubernetes-unions` from an optional discriminator and the members.
fn union(discriminator: &str, fields: &Members) -> Value {
    let fields: Map<String, Value> =
        fields.iter().map(|(field, value)| ((*field).to_owned(), (*value).into())).collect();
    let mut union = json!({"fields-to-discriminateBy": fields});
    if !discriminator.is_empty() {
        union["discriminator"] = discriminator.into();
    }
    json!([union])
}

/// Adds the `x-kubernetes-*` extensions for strategic merge patch and server-side apply.
fn add_extensions(
    property: &mut Map<String, Value>,
    markers: &crate::schema::Markers,
    is_list: bool,
    form: SpecVersion,
) {
    let mut add = |name: &str, value: Value| property.insert(format!("x-kubernetes-{name}"), value);
    match &markers.list {
        ListKind::Undeclared => {}
        ListKind::Atomic => drop(add("list-type", "atomic".into())),
        ListKind::Set => drop(add("list-type", "set".into())),
        ListKind::Map(keys) => {
            add("list-type", "map".into());
            let keys: Vec<&str> = keys.iter().map(AsRef::as_ref).collect();
            add("list-map-keys", keys.into());
        }
    }
    match markers.map {
        MapKind::Atomic if !is_list => drop(add("map-type", "atomic".into())),
        MapKind::Granular => drop(add("map-type", "granular".into())),
        _ => {}
    }
    if form == SpecVersion::V3
        && let Some(default) = markers.default.as_deref().and_then(|text| serde_json::from_str(text).ok())
    {
        property.insert("default".to_owned(), default);
    }
    let mut add = |name: &str, value: Value| property.insert(format!("x-kubernetes-{name}"), value);
    if let Some(key) = &markers.merge_key {
        add("patch-merge-key", key.as_ref().into());
    }
    let strategies = [(markers.merge, "merge"), (markers.retain_keys, "retainKeys"), (markers.replace, "replace")];
    let strategy: Vec<&str> = strategies.iter().filter(|(is, _)| *is).map(|(_, name)| *name).collect();
    if !strategy.is_empty() {
        add("patch-strategy", strategy.join(",").into());
    }
}

/// Rewrites a property's references for this document and drops keys that OpenAPI does not support.
fn rewrite_property(property: &Value, form: SpecVersion) -> Value {
    let mut new = Map::new();
    if let Some(name) = property.get("$ref").and_then(Value::as_str).and_then(|path| path.rsplit('/').next()) {
        copy(property, "description", &mut new);
        let reference = form.reference(name);
        match form {
            // Siblings of a reference are ignored in v3.
            SpecVersion::V3 => {
                new.insert("allOf".to_owned(), json!([reference]));
            }
            SpecVersion::V2 => {
                new.insert("$ref".to_owned(), reference["$ref"].clone());
            }
        }
        return new.into();
    }
    for key in ["description", "type", "format"] {
        copy(property, key, &mut new);
    }
    for key in ["items", "additionalProperties"] {
        if let Some(inner) = property.get(key).filter(|inner| inner.is_object()) {
            new.insert(key.to_owned(), unwrap_reference(rewrite_property(inner, form)));
        }
    }
    new.into()
}

/// Unwraps an `allOf` that holds only a reference.
fn unwrap_reference(schema: Value) -> Value {
    match schema.get("allOf").and_then(|all| all.get(0)) {
        Some(reference) if schema.get("description").is_none() => reference.clone(),
        _ => schema,
    }
}

fn copy(from: &Value, key: &str, to: &mut Map<String, Value>) {
    if let Some(value) = from.get(key) {
        to.insert(key.to_owned(), value.clone());
    }
}

/// Collects the names that a definition refers to.
pub(super) fn references(value: &Value, into: &mut Vec<String>) {
    match value {
        Value::Object(map) => {
            if let Some(name) = map.get("$ref").and_then(Value::as_str).and_then(|path| path.rsplit('/').next()) {
                into.push(name.to_owned());
            }
            map.values().for_each(|inner| references(inner, into));
        }
        Value::Array(items) => items.iter().for_each(|inner| references(inner, into)),
        _ => {}
    }
}

/// Returns the definitions of types with custom JSON serialization.
fn special(name: &str, form: SpecVersion) -> Option<Value> {
    let (_, short) = name.rsplit_once('.')?;
    Some(match (short, form) {
        ("Quantity", SpecVersion::V2) => {
            json!({"type": "string", "description": "A fixed-point number such as 100m or 1Gi."})
        }
        ("Quantity", SpecVersion::V3) => json!({
            "description": "A fixed-point number such as 100m or 1Gi.",
            "oneOf": [{"type": "string"}, {"type": "number"}],
        }),
        ("IntOrString", SpecVersion::V2) => {
            json!({"type": "string", "format": "int-or-string", "description": "A 32-bit integer or a string."})
        }
        ("IntOrString", SpecVersion::V3) => json!({
            "description": "A 32-bit integer or a string.",
            "format": "int-or-string",
            "oneOf": [{"type": "integer"}, {"type": "string"}],
        }),
        ("Time" | "MicroTime", _) => {
            json!({"type": "string", "format": "date-time", "description": "A timestamp in RFC 3339 format."})
        }
        ("FieldsV1" | "RawExtension", _) => json!({"type": "object", "description": "Any object."}),
        ("JSON" | "JSONSchemaPropsOrArray" | "JSONSchemaPropsOrBool" | "JSONSchemaPropsOrStringArray", _) => {
            json!({"description": "A JSON value that has more than one possible type."})
        }
        _ => return None,
    })
}
