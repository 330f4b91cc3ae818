//! Converts an OpenAPI schema to a `SchemaType`.

use std::sync::Arc;

use serde_json::{Map, Value};

use super::{
    BOOL, DATE, DATE_TIME, DOUBLE, DURATION, INT, INT_OR_STRING, ListType, MAX_STRING_BYTES, STRING, SchemaType, Shape,
};
use crate::types::ObjectType;

/// Deeper nodes are not accessible to CEL.
const MAX_DEPTH: usize = 128;
/// `maxLength` counts characters, and the estimate is in bytes.
const MAX_BYTES_PER_CHARACTER: u64 = 4;

pub(super) struct Converter<'a> {
    resolve: &'a dyn Fn(&str) -> Option<Value>,
    /// The references that are being converted.
    references: Vec<String>,
    /// The path of the current node, which is the name of an object type.
    path: String,
    depth: usize,
}

impl<'a> Converter<'a> {
    pub(super) fn new(root_name: &str, resolve: &'a dyn Fn(&str) -> Option<Value>) -> Self {
        Self { resolve, references: Vec::new(), path: root_name.to_owned(), depth: 0 }
    }

    pub(super) fn convert(&mut self, schema: &Value, is_resource: bool) -> Option<SchemaType> {
        if let Some(reference) = schema["$ref"].as_str().or_else(|| schema["allOf"][0]["$ref"].as_str()) {
            return self.reference(reference, is_resource);
        }
        if schema["x-kubernetes-int-or-string"] == true || schema["format"] == "int-or-string" {
            return Some(SchemaType::fixed(&INT_OR_STRING));
        }
        match schema["type"].as_str()? {
            "array" => {
                let items = self.child("@idx", schema.get("items")?)?;
                Some(SchemaType::list(items, list_type(schema), limit(schema, "maxItems")))
            }
            "object" => match schema.get("additionalProperties").filter(|values| values.is_object()) {
                Some(values) => Some(SchemaType::map(self.child("@elem", values)?, limit(schema, "maxProperties"))),
                None => Some(self.object(schema, is_resource)),
            },
            "string" => Some(string(schema)),
            "boolean" => Some(SchemaType::fixed(&BOOL)),
            "number" => Some(SchemaType::fixed(&DOUBLE)),
            "integer" => Some(SchemaType::fixed(&INT)),
            _ => None,
        }
    }

    /// A recursive reference becomes an object without properties.
    fn reference(&mut self, reference: &str, is_resource: bool) -> Option<SchemaType> {
        if self.references.iter().any(|open| open == reference) {
            return Some(self.object(&Value::Null, false));
        }
        let target = (self.resolve)(reference)?;
        self.references.push(reference.to_owned());
        let converted = self.convert(&target, is_resource);
        self.references.pop();
        converted
    }

    fn child(&mut self, name: &str, schema: &Value) -> Option<SchemaType> {
        if self.depth == MAX_DEPTH {
            return None;
        }
        let length = self.path.len();
        self.path.extend([".", name]);
        self.depth += 1;
        let converted = self.convert(schema, schema["x-kubernetes-embedded-resource"] == true);
        self.depth -= 1;
        self.path.truncate(length);
        converted
    }

    fn object(&mut self, schema: &Value, is_resource: bool) -> SchemaType {
        let mut properties: Vec<(Box<str>, SchemaType)> = Vec::new();
        let mut min_json_bytes = 2;
        let required = schema["required"].as_array().map_or(&[][..], Vec::as_slice);
        let required: std::collections::HashSet<&str> = required.iter().filter_map(Value::as_str).collect();
        for (name, property) in schema["properties"].as_object().into_iter().flat_map(Map::iter) {
            let Some(converted) = self.child(name, property) else { continue };
            if required.contains(name.as_str()) && property["default"].is_null() {
                // Two quotes, a colon and a comma.
                min_json_bytes += name.len() as u64 + converted.node().min_json_bytes + 4;
            }
            properties.push((name.as_str().into(), converted));
        }
        if is_resource {
            self.add_type_and_object_meta(&mut properties);
        }
        SchemaType::new(Shape::Object(Arc::new(ObjectType::new(&self.path, properties))), 0, min_json_bytes)
    }

    /// Unless the schema declares all of the standard fields, they replace its own declarations.
    fn add_type_and_object_meta(&self, properties: &mut Vec<(Box<str>, SchemaType)>) {
        let find = |name: &str| properties.iter().find(|(other, _)| &**other == name).map(|(_, found)| found);
        let in_metadata = |name: &str| find("metadata")?.property(name);
        let standard = [find("apiVersion"), find("kind"), in_metadata("name"), in_metadata("generateName")];
        if standard.iter().all(|found| found.is_some_and(|found| matches!(found.node().shape, Shape::String))) {
            return;
        }
        properties.retain(|(name, _)| !matches!(&**name, "apiVersion" | "kind" | "metadata"));
        let string = |name: &str| (name.into(), SchemaType::fixed(&STRING));
        let metadata =
            ObjectType::new(&format!("{}.metadata", self.path), vec![string("name"), string("generateName")]);
        let metadata = SchemaType::new(Shape::Object(Arc::new(metadata)), 0, 2);
        properties.extend([string("apiVersion"), string("kind"), ("metadata".into(), metadata)]);
    }
}

fn string(schema: &Value) -> SchemaType {
    let max_length = limit(schema, "maxLength");
    match schema["format"].as_str() {
        Some("byte") => SchemaType::new(Shape::Bytes, max_length.unwrap_or(MAX_STRING_BYTES), 2),
        Some("duration") => SchemaType::fixed(&DURATION),
        Some("date") => SchemaType::fixed(&DATE),
        Some("date-time") => SchemaType::fixed(&DATE_TIME),
        _ => {
            let longest_allowed =
                || schema["enum"].as_array()?.iter().map(|value| value.as_str().map_or(0, str::len) as u64).max();
            match max_length.map(|length| length.saturating_mul(MAX_BYTES_PER_CHARACTER)).or_else(longest_allowed) {
                Some(max_bytes) => SchemaType::new(Shape::String, max_bytes, 2),
                None => SchemaType::fixed(&STRING),
            }
        }
    }
}

fn list_type(schema: &Value) -> ListType {
    match schema["x-kubernetes-list-type"].as_str() {
        Some("set") => ListType::Set,
        Some("map") => {
            let keys = schema["x-kubernetes-list-map-keys"].as_array().into_iter().flatten();
            ListType::Map(keys.filter_map(Value::as_str).map(Box::from).collect())
        }
        _ => ListType::Atomic,
    }
}

/// Reads a limit such as `maxItems`. A negative one counts as zero.
fn limit(schema: &Value, keyword: &str) -> Option<u64> {
    schema[keyword].as_i64().map(|limit| u64::try_from(limit).unwrap_or(0))
}
