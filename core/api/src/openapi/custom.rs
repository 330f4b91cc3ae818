//! OpenAPI definitions of custom resources.
//!
//! v3 has the schema as written. v2 cannot express `nullable` or alternatives, and old clients validate against it, so
//! it omits every constraint that could reject a valid object.

use serde_json::{Map, Value, json};

use super::ServedResource;
use super::definitions::{Definitions, META, SpecVersion};
use super::operations::Gvk;

const PRESERVE: &str = "x-kubernetes-preserve-unknown-fields";

/// Returns the definition name of a kind: `com.example.v1.Widget`.
pub(super) fn name((group, version, kind): Gvk) -> String {
    format!("{}.{version}.{kind}", group.rsplit('.').collect::<Vec<_>>().join("."))
}

/// Returns the built-in definitions that those of a custom resource refer to.
pub(super) fn references(kind: &ServedResource) -> impl Iterator<Item = String> {
    kind.custom.iter().flat_map(|_| ["ObjectMeta", "ListMeta"]).map(|name| format!("{META}{name}"))
}

/// Returns the definitions of a custom resource and its list; none for a built-in kind.
pub(super) fn definitions(kind: &ServedResource, form: SpecVersion, library: &Definitions) -> Vec<(String, Value)> {
    let Some(custom) = &kind.custom else { return Vec::new() };
    let (names, writer) = (kind.names, Writer { form, library });
    let mut object = custom.schema.clone();
    if !object.is_object() || (form == SpecVersion::V2 && object[PRESERVE] == true) {
        object = json!({"type": "object"});
    } else {
        writer.rewrite(&mut object);
        writer.add_standard_fields(&mut object, "ObjectMeta");
    }
    let items = json!({
        "description": format!("The {} objects.", names.kind),
        "type": "array",
        "items": form.reference(&name((names.group, names.version, names.kind))),
    });
    let mut list = json!({
        "description": format!("{} is a list of {}", kind.list_kind, names.kind),
        "type": "object",
        "required": ["items"],
        "properties": {"items": items},
    });
    writer.add_standard_fields(&mut list, "ListMeta");
    let finish = |(kind, mut definition): (&str, Value)| {
        definition["x-kubernetes-group-version-kind"] =
            json!([{"group": names.group, "kind": kind, "version": names.version}]);
        if !custom.selectable_fields.is_empty() {
            let fields = custom.selectable_fields.iter().map(|path| json!({"fieldPath": path}));
            definition["x-kubernetes-selectable-fields"] = fields.collect();
        }
        (name((names.group, names.version, kind)), definition)
    };
    [(names.kind, object), (kind.list_kind, list)].map(finish).into()
}

/// Removes protobuf and strategic merge patches from the operations of a path. Clients choose by these lists.
pub(super) fn restrict_media_types(item: &mut Value) {
    let is_supported =
        |media_type: &str| !["protobuf", "strategic", "cbor"].iter().any(|word| media_type.contains(word));
    for (key, value) in item.as_object_mut().into_iter().flatten() {
        match (key.as_str(), value) {
            ("consumes" | "produces", Value::Array(list)) => list.retain(|one| one.as_str().is_some_and(is_supported)),
            ("content", Value::Object(map)) => map.retain(|media_type, _| is_supported(media_type)),
            (_, value) => restrict_media_types(value),
        }
    }
}

struct Writer<'a> {
    form: SpecVersion,
    library: &'a Definitions,
}

impl Writer<'_> {
    fn rewrite(&self, schema: &mut Value) {
        let Value::Object(map) = schema else { return };
        map.retain(|key, _| key != "example" && key != "externalDocs");
        let is_int_or_string = map.get("x-kubernetes-int-or-string") == Some(&Value::Bool(true));
        match self.form {
            SpecVersion::V2 => downgrade(map),
            SpecVersion::V3 if is_int_or_string && !map.contains_key("allOf") => {
                map.entry("anyOf").or_insert_with(|| json!([{"type": "integer"}, {"type": "string"}]));
            }
            SpecVersion::V3 => {}
        }
        for (key, value) in map {
            match (key.as_str(), value) {
                ("properties", Value::Object(properties)) => properties.values_mut().for_each(|one| self.rewrite(one)),
                ("items" | "additionalProperties", inner) => self.rewrite(inner),
                _ => {}
            }
        }
        if schema["x-kubernetes-embedded-resource"] == true && schema["type"] == "object" {
            self.add_standard_fields(schema, "ObjectMeta");
            let mut required = schema["required"].as_array().cloned().unwrap_or_default();
            for field in ["kind", "apiVersion"].map(Value::from) {
                if !required.contains(&field) {
                    required.push(field);
                }
            }
            schema["required"] = required.into();
        }
    }

    /// Declares `apiVersion`, `kind` and `metadata`.
    fn add_standard_fields(&self, schema: &mut Value, metadata: &str) {
        let reference = self.form.reference(&format!("{META}{metadata}"));
        let metadata = if self.form == SpecVersion::V2 { reference } else { json!({"allOf": [reference]}) };
        let string = || json!({"type": "string"});
        for (field, mut property) in [("apiVersion", string()), ("kind", string()), ("metadata", metadata)] {
            property["description"] = self.library.standard_description(field).clone();
            schema["properties"][field] = property;
        }
    }
}

/// Removes from one schema, without its children, what v2 cannot express.
fn downgrade(schema: &mut Map<String, Value>) {
    let is_set = |key: &str| schema.get(key) == Some(&Value::Bool(true));
    let is_untyped = is_set("nullable") || is_set(PRESERVE);
    schema.retain(|key, _| match key.as_str() {
        "allOf" | "anyOf" | "oneOf" | "not" | "nullable" | "default" => false,
        "type" | "properties" | "items" => !is_untyped,
        _ => true,
    });
    let Some(Value::Array(mut required)) = schema.shift_remove("required") else { return };
    let property = |name: &Value| schema.get("properties").and_then(|properties| properties.get(name.as_str()?));
    required
        .retain(|name| property(name).or(schema.get("additionalProperties")).is_none_or(|one| one["nullable"] != true));
    if !required.is_empty() {
        schema.insert("required".to_owned(), required.into());
    }
}
