//! Type information and metadata of embedded resources (`x-kubernetes-embedded-resource`).

use corten_api::codec::{self, StrictErrors};
use corten_api::field::{FieldError, FieldErrors, Problem};
use corten_api::meta::ObjectMeta;
use corten_api::names::Scope;
use corten_api::schema::Schema;
use serde::Deserialize;
use serde_json::{Map, Value};

use super::node::Node;
use super::{MAX_ERRORS, Path, shown};
use crate::meta::{self, NameRule};

const OBJECT_META: &str = "io.k8s.apimachinery.pkg.apis.meta.v1.ObjectMeta";

/// Reduces the metadata of embedded resources to `ObjectMeta`, and adds the paths of removed fields to `unknown`.
pub(super) fn coerce(
    node: &Node,
    value: &mut Value,
    path: &Path<'_>,
    unknown: &mut Vec<String>,
) -> Result<(), FieldError> {
    match value {
        _ if !node.contains.embedded => {}
        Value::Object(map) => {
            if node.embedded {
                coerce_resource(map, path, unknown)?;
            }
            for (name, field) in map {
                if let Some(child) = node.property(name) {
                    coerce(child, field, &path.field(name), unknown)?;
                } else if let Some(child) = &node.additional {
                    coerce(child, field, &path.key(name), unknown)?;
                }
            }
        }
        Value::Array(items) => {
            let Some(child) = &node.items else { return Ok(()) };
            for (index, item) in items.iter_mut().enumerate() {
                coerce(child, item, &path.index(index), unknown)?;
            }
        }
        _ => {}
    }
    Ok(())
}

pub(super) fn coerce_resource(
    resource: &mut Map<String, Value>,
    path: &Path<'_>,
    unknown: &mut Vec<String>,
) -> Result<(), FieldError> {
    let invalid = |name: &str, value: &Value, why: String| FieldError {
        field: path.field(name).into(),
        problem: Problem::Invalid(shown(value), why),
    };
    for name in ["apiVersion", "kind"] {
        if let Some(value) = resource.get(name).filter(|value| !value.is_string()) {
            return Err(invalid(name, value, "must be a string".to_owned()));
        }
    }
    let schema = Schema::shared();
    let Some((metadata, ty)) = resource.get_mut("metadata").zip(schema.definition(OBJECT_META)) else { return Ok(()) };
    if metadata.is_null() {
        *metadata = Map::new().into();
    }
    let mut strict = StrictErrors::default();
    codec::conform(schema, ty, metadata, &mut strict).map_err(|error| invalid("metadata", metadata, error.0))?;
    if let Value::Object(fields) = metadata {
        fields.retain(|_, value| match value {
            Value::String(text) => !text.is_empty(),
            Value::Array(items) => !items.is_empty(),
            Value::Object(map) => !map.is_empty(),
            _ => true,
        });
    }
    for message in strict.messages() {
        if let Some(name) = message.split('"').nth(1).filter(|_| unknown.len() < MAX_ERRORS) {
            unknown.push(path.field("metadata").field(name).into());
        }
    }
    Ok(())
}

/// Validates the type information and metadata of embedded resources.
pub(super) fn validate(node: &Node, value: &Value, path: &Path<'_>, errs: &mut FieldErrors) {
    match value {
        _ if !node.contains.embedded || errs.0.len() >= MAX_ERRORS => {}
        Value::Object(map) => {
            if node.embedded {
                validate_resource(map, path, errs);
            }
            for (name, field) in map {
                if let Some(child) = node.property(name) {
                    validate(child, field, &path.field(name), errs);
                } else if let Some(child) = &node.additional {
                    validate(child, field, &path.key(name), errs);
                }
            }
        }
        Value::Array(items) => {
            let Some(child) = &node.items else { return };
            items.iter().enumerate().for_each(|(index, item)| validate(child, item, &path.index(index), errs));
        }
        _ => {}
    }
}

pub(super) fn validate_resource(resource: &Map<String, Value>, path: &Path<'_>, errs: &mut FieldErrors) {
    for name in ["apiVersion", "kind"] {
        let field = path.field(name);
        match resource.get(name).and_then(Value::as_str) {
            None => errs.required(field, ""),
            Some("") => errs.invalid(field, "", "must not be empty"),
            Some(kind) if name == "kind" => {
                if let Some(why) = kind_problem(kind) {
                    errs.invalid(field, kind, why);
                }
            }
            Some(version) if version.matches('/').count() > 1 => {
                errs.invalid(field, version, format!("unexpected GroupVersion string: {version}"));
            }
            Some(_) => {}
        }
    }
    let Some(Ok(mut metadata)) = resource.get("metadata").map(ObjectMeta::deserialize) else { return };
    // The name is optional.
    metadata.name.get_or_insert_with(|| "name".to_owned());
    let mut found = FieldErrors::default();
    meta::validate_custom(&metadata, None, Scope::Namespaced, NameRule::Custom(meta::segment_problems), &mut found);
    for error in found.0 {
        errs.push(path.field(&error.field), error.problem);
    }
}

/// Returns what is wrong with the name of a kind.
pub(crate) fn kind_problem(kind: &str) -> Option<String> {
    let problems = meta::rfc_1035_problems(&kind.to_lowercase());
    (!problems.is_empty()).then(|| format!("may have mixed case, but should otherwise match: {}", problems.join(",")))
}
