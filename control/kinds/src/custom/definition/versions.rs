//! Validation of a definition's versions, with their subresources, columns and selectable fields.
//!
//! Upstream reports a field that is equal in all versions once, under `spec` (and the schema as `spec.validation`).

use std::collections::HashSet;

use corten_api::field::{FieldErrors, Problem};
use corten_api::json::{items, text};
use serde_json::Value;

use super::schema;
use super::validate::dns_label;
use crate::Warnings;
use crate::custom::structural::{Path, Structural};
use crate::text::{invalid_value, required};

const MAX_SELECTABLE_FIELDS: usize = 8;
const MAX_WARNING_BYTES: usize = 256;
const COLUMN_TYPES: [&str; 5] = ["boolean", "date", "integer", "number", "string"];
const COLUMN_FORMATS: [&str; 8] = ["byte", "date", "date-time", "double", "float", "int32", "int64", "password"];

pub(super) fn validate(versions: &[Value], old_versions: &[Value], errs: &mut FieldErrors, warnings: &Warnings) {
    for (index, version) in versions.iter().enumerate() {
        let path = format!("spec.versions[{index}]");
        if schema_of(version).is_null() {
            errs.required(format!("{path}.schema.openAPIV3Schema"), "");
        }
        dns_label(text(&version["name"]), &format!("{path}.name"), errs);
        deprecation_warning(version, &format!("{path}.deprecationWarning"), errs);
    }
    let names: Vec<&str> = versions.iter().map(|version| text(&version["name"])).collect();
    let shown = (!names.is_empty()).then_some(&names);
    if names.iter().collect::<HashSet<_>>().len() < names.len() {
        invalid_value(&shown, "must contain unique version names", "spec.versions", errs);
    }
    if versions.iter().filter(|version| version["storage"] == true).count() != 1 {
        invalid_value(&shown, "must have exactly one version marked as storage version", "spec.versions", errs);
    }

    let schemas = distinct(versions, "schema", "validation");
    for (version, path) in schemas.iter().filter(|(version, _)| !schema_of(version).is_null()) {
        let users = if schemas.len() == 1 { versions } else { std::slice::from_ref(*version) };
        let old = old_versions.iter().find(|old| old["name"] == version["name"]);
        let usage = schema::Usage {
            has_status: users.iter().any(|version| !version["subresources"]["status"].is_null()),
            is_unchanged: old.is_some_and(|old| schema_of(old) == schema_of(version)),
        };
        let formats = schema::validate(schema_of(version), usage, &Path::Root(path).field("openAPIV3Schema"), errs);
        let is_new = |format: &&str| !old_versions.iter().any(|old| schema::uses_format(schema_of(old), format));
        warnings
            .extend(formats.into_iter().filter(is_new).map(|name| format!("unrecognized format {name:?}")).collect());
    }
    for (version, path) in distinct(versions, "subresources", "subresources") {
        if let Some(scale) = version["subresources"].get("scale") {
            scale_paths(scale, &format!("{path}.scale"), errs);
        }
    }
    for (version, path) in distinct(versions, "additionalPrinterColumns", "additionalPrinterColumns") {
        for (index, column) in items(&version["additionalPrinterColumns"]).iter().enumerate() {
            printer_column(column, &format!("{path}[{index}]"), errs);
        }
    }
    for (version, path) in distinct(versions, "selectableFields", "selectableFields") {
        selectable_fields(version, &path, errs);
    }
}

fn schema_of(version: &Value) -> &Value {
    &version["schema"]["openAPIV3Schema"]
}

/// Returns the versions whose `field` must be validated, each with the path for errors.
fn distinct<'a>(versions: &'a [Value], field: &str, common_name: &str) -> Vec<(&'a Value, String)> {
    match versions {
        [first, rest @ ..] if rest.iter().all(|other| other[field] == first[field]) => {
            vec![(first, format!("spec.{common_name}"))]
        }
        _ => (0..).zip(versions).map(|(index, version)| (version, format!("spec.versions[{index}].{field}"))).collect(),
    }
}

fn deprecation_warning(version: &Value, path: &str, errs: &mut FieldErrors) {
    let Some(warning) = version["deprecationWarning"].as_str() else { return };
    if version["deprecated"] != true {
        return errs.invalid(path, warning, "can only be set for deprecated versions");
    }
    if warning.len() > MAX_WARNING_BYTES {
        errs.invalid(path, warning, format!("must be <= {MAX_WARNING_BYTES} characters long"));
    }
    if warning.is_empty() {
        errs.invalid(path, warning, "must not be an empty string");
    }
    if let Some(index) = warning.find(|letter: char| letter.is_control() || letter.is_whitespace() && letter != ' ') {
        let why =
            format!("must only contain printable UTF-8 characters; non-printable character found at index {index}");
        errs.invalid(path, warning, why);
    }
}

/// Validates a required path, and returns whether it is valid.
fn simple_path(value: &str, path: &str, errs: &mut FieldErrors) -> bool {
    required(value, path, errs);
    if !value.is_empty() && !value.starts_with('.') {
        errs.invalid(path, value, "must be a simple json path starting with .");
    }
    value.starts_with('.')
}

fn scale_paths(scale: &Value, path: &str, errs: &mut FieldErrors) {
    let fields: [(&str, &[&str], &str); 3] = [
        ("specReplicasPath", &[".spec."], ".spec"),
        ("statusReplicasPath", &[".status."], ".status"),
        ("labelSelectorPath", &[".spec.", ".status."], "either .spec or .status"),
    ];
    for (field, prefixes, place) in fields {
        let (value, path) = (text(&scale[field]), format!("{path}.{field}"));
        let is_omitted = field == "labelSelectorPath" && value.is_empty();
        if !is_omitted && simple_path(value, &path, errs) && !prefixes.iter().any(|prefix| value.starts_with(prefix)) {
            errs.invalid(path, value, format!("should be a json path under {place}"));
        }
    }
}

fn printer_column(column: &Value, path: &str, errs: &mut FieldErrors) {
    required(text(&column["name"]), &format!("{path}.name"), errs);
    for (field, allowed) in [("type", &COLUMN_TYPES[..]), ("format", &COLUMN_FORMATS[..])] {
        let (path, why) = (format!("{path}.{field}"), format!("must be one of {}", allowed.join(",")));
        match text(&column[field]) {
            "" if field == "type" => errs.required(path, why),
            value if !value.is_empty() && !allowed.contains(&value) => errs.invalid(path, value, why),
            _ => {}
        }
    }
    simple_path(text(&column["jsonPath"]), &format!("{path}.JSONPath"), errs);
}

fn selectable_fields(version: &Value, path: &str, errs: &mut FieldErrors) {
    let Some(fields) = version["selectableFields"].as_array() else { return };
    let (schema, mut seen) = (Structural::new(schema_of(version)), HashSet::new());
    for (index, field) in fields.iter().enumerate() {
        let (value, path) = (text(&field["jsonPath"]), format!("{path}[{index}].jsonPath"));
        match schema.resolve(value, false) {
            _ if value.is_empty() => errs.required(path, ""),
            Err(why) => errs.invalid(path, value, format!("is an invalid path: {why}")),
            Ok((resolved, ty)) => {
                if resolved.split('.').next() == Some("metadata") {
                    errs.invalid(&path, value, "must not point to fields in metadata");
                }
                if !matches!(ty, "string" | "boolean" | "integer") {
                    let why = "must point to a field of type string, boolean or integer. Enum string fields and strings \
                               with formats are allowed.";
                    errs.invalid(&path, value, why);
                }
                if !seen.insert(resolved) {
                    errs.duplicate(path, value);
                }
            }
        }
    }
    if seen.len() > MAX_SELECTABLE_FIELDS {
        errs.push(path, Problem::TooMany(seen.len(), MAX_SELECTABLE_FIELDS));
    }
}
