//! Validation of a version's `openAPIV3Schema`: the supported keywords and Kubernetes' extensions.

use std::cell::LazyCell;
use std::collections::{BTreeSet, HashSet};

use corten_api::field::FieldErrors;
use corten_api::json::{items, text};
use serde_json::Value;

use super::structure::{self, each_junctor, require_type};
use crate::custom::structural::{Format, Keywords, MAX_ERRORS, Path, Structural};
use crate::text::invalid_value;

const TYPES: [&str; 6] = ["array", "boolean", "integer", "number", "object", "string"];
const REASONS: [&str; 4] = ["FieldValueDuplicate", "FieldValueForbidden", "FieldValueInvalid", "FieldValueRequired"];
/// The keywords that the root may have with a status subresource, as upstream's message names them.
const ROOT_KEYWORDS: &str = "Description Type Format Title Maximum ExclusiveMaximum Minimum ExclusiveMinimum MaxLength \
                             MinLength Pattern MaxItems MinItems UniqueItems MultipleOf Required Items Properties \
                             ExternalDocs Example XPreserveUnknownFields XValidations";
/// Bounds the work of looking for each format in the old definition.
const MAX_UNKNOWN_FORMATS: usize = 32;

/// How a schema is used by its definition.
#[derive(Clone, Copy)]
pub(super) struct Usage {
    pub(super) has_status: bool,
    /// Whether an update keeps the schema, which exempts it from the cost limit of single rules.
    pub(super) is_unchanged: bool,
}

/// Validates a canonical schema, and returns the string formats in it that are not validated.
pub(super) fn validate<'a>(
    schema: &'a Value,
    usage: Usage,
    path: &Path<'_>,
    errs: &mut FieldErrors,
) -> BTreeSet<&'a str> {
    if usage.has_status {
        status_root(schema, path, errs);
    }
    if schema["nullable"] == true {
        errs.forbidden(path.field("nullable"), "nullable cannot be true at the root");
    }
    let mut walk = Walk::default();
    walk.node(schema, path, Position { is_root: true, in_meta: false, no_defaults: None });
    // Each stage assumes that the previous ones passed.
    let mut found = if walk.is_unsupported { FieldErrors::default() } else { structure::violations(schema, path) };
    if found.is_empty() && !walk.is_unsupported && walk.has_defaults_or_rules {
        let compiled = Structural::new(schema);
        compiled.check_defaults(path, &mut found);
        if found.is_empty() && walk.errs.is_empty() {
            compiled.check_rules(path, !usage.is_unchanged, &mut found);
        }
    }
    if walk.is_unsupported && walk.errs.is_empty() {
        errs.invalid(*path, "", "OpenAPIV3Schema 'schema' is not supported");
    }
    errs.0.extend(found.0.into_iter().chain(walk.errs.0));
    walk.unknown_formats
}

/// Whether a schema or one of its descendants has a format.
pub(super) fn uses_format(schema: &Value, format: &str) -> bool {
    schema["format"] == format
        || items(schema).iter().any(|item| uses_format(item, format))
        || schema.as_object().is_some_and(|map| map.values().any(|value| uses_format(value, format)))
}

/// The schema of the status is taken from the root's properties, so the root must not constrain it in other ways.
fn status_root(schema: &Value, path: &Path<'_>, errs: &mut FieldErrors) {
    const CONDITION: &str = "at the root of the schema if the status subresource is enabled";
    let is_allowed = |keyword: &String| {
        let name = keyword.replace("-kubernetes", "").replace('-', "");
        ROOT_KEYWORDS.split(' ').any(|allowed| allowed.eq_ignore_ascii_case(&name))
    };
    match text(&schema["type"]) {
        "" | "object" if schema.as_object().is_none_or(|map| map.keys().all(is_allowed)) => {}
        "" | "object" => {
            errs.invalid_omit_value(*path, format!("only [{ROOT_KEYWORDS}] fields are allowed {CONDITION}"));
        }
        other => errs.invalid(path.field("type"), other, format!("only \"object\" is allowed as the type {CONDITION}")),
    }
}

#[derive(Default)]
struct Walk<'a> {
    errs: FieldErrors,
    /// Whether a keyword has no structural form.
    is_unsupported: bool,
    has_defaults_or_rules: bool,
    unknown_formats: BTreeSet<&'a str>,
}

/// Where a node is in its schema.
#[derive(Clone, Copy)]
struct Position {
    is_root: bool,
    /// Whether it describes the type information or metadata of a resource.
    in_meta: bool,
    /// Where it is, if defaults are forbidden there.
    no_defaults: Option<&'static str>,
}

impl<'a> Walk<'a> {
    fn node(&mut self, schema: &'a Value, path: &Path<'_>, position: Position) {
        if self.errs.0.len() >= MAX_ERRORS {
            return;
        }
        let keywords = Keywords::of(schema);
        self.unsupported(schema, path);
        self.basics(&keywords, path, position);
        let inner = Position { is_root: false, ..position };
        if let Some(additional) = keywords.additional_schema() {
            let in_meta = position.in_meta.then_some("inside additionalProperties applying to object metadata");
            let position = Position { no_defaults: in_meta.or(position.no_defaults), ..inner };
            self.node(additional, &path.field("additionalProperties"), position);
        }
        for (name, property) in keywords.each_property() {
            let top_level = match name.as_str() {
                "apiVersion" => Some("in top-level apiVersion"),
                "kind" => Some("in top-level kind"),
                "metadata" => Some("in top-level metadata"),
                _ => None,
            };
            let in_meta = position.in_meta || top_level.is_some() && (position.is_root || keywords.embedded);
            let no_defaults = top_level.filter(|_| position.is_root).or(position.no_defaults);
            self.node(property, &path.property(name), Position { in_meta, no_defaults, ..inner });
        }
        each_junctor(&keywords, path, |schema, path| self.node(schema, path, inner));
        if let Some(items) = keywords.items {
            self.node(items, &path.field("items"), inner);
        }
        collection_types(&keywords, path, &mut self.errs);
        rules(schema, &keywords, path, &mut self.errs);
    }

    fn unsupported(&mut self, schema: &Value, path: &Path<'_>) {
        for (keyword, value) in schema.as_object().into_iter().flatten() {
            let field = path.field(keyword);
            match keyword.as_str() {
                "id" | "$ref" | "additionalItems" | "patternProperties" | "definitions" | "dependencies" => {
                    self.errs.forbidden(field, format!("{keyword} is not supported"));
                }
                "items" if !items(value).is_empty() => {
                    self.errs.forbidden(field, "items must be a schema object and not an array");
                }
                "x-kubernetes-preserve-unknown-fields" if *value == false => {
                    self.errs.invalid(field, false, "must be true or undefined");
                }
                "$schema" => {}
                "uniqueItems" => {
                    let why = "uniqueItems cannot be set to true since the runtime complexity becomes quadratic";
                    self.errs.forbidden(field, why);
                    continue;
                }
                _ => continue,
            }
            self.is_unsupported = true;
        }
    }

    fn basics(&mut self, keywords: &Keywords<'a>, path: &Path<'_>, position: Position) {
        let errs = &mut self.errs;
        if !keywords.ty.is_empty() && !TYPES.contains(&keywords.ty) {
            errs.not_supported(path.field("type"), keywords.ty, &TYPES);
        }
        if keywords.ty == "null" {
            errs.forbidden(path.field("type"), "type cannot be set to null, use nullable as an alternative");
        }
        if let Some(location) = keywords.default.and(position.no_defaults) {
            errs.forbidden(path.field("default"), format!("must not be set {location}"));
        }
        if position.in_meta && keywords.embedded {
            errs.forbidden(path.field("x-kubernetes-embedded-resource"), "must not be used inside of resource meta");
        }
        if keywords.properties.is_some() && keywords.additional.is_some_and(|additional| *additional != true) {
            errs.forbidden(
                path.field("additionalProperties"),
                "additionalProperties and properties are mutual exclusive",
            );
        }
        self.has_defaults_or_rules |= keywords.default.is_some() || !keywords.rules.is_empty();
        let is_unknown =
            keywords.ty == "string" && !keywords.format.is_empty() && Format::named(keywords.format).is_none();
        if is_unknown && self.unknown_formats.len() < MAX_UNKNOWN_FORMATS {
            self.unknown_formats.insert(keywords.format);
        }
    }
}

/// Validates the extensions that declare how lists and maps are merged.
fn collection_types(keywords: &Keywords<'_>, path: &Path<'_>, errs: &mut FieldErrors) {
    let extensions: [(_, _, _, &[&str]); 2] = [
        ("x-kubernetes-map-type", keywords.map_type, "object", &["atomic", "granular"]),
        ("x-kubernetes-list-type", keywords.list_type, "array", &["atomic", "set", "map"]),
    ];
    for (name, value, ty, supported) in extensions {
        let Some(value) = value else { continue };
        require_type(keywords.ty, ty, &format!("{name} is specified"), path, errs);
        if !supported.contains(&value) {
            errs.not_supported(path.field(name), value, supported);
        }
    }
    let (field, why) = (path.field("x-kubernetes-list-type"), "must be map if x-kubernetes-list-map-keys is non-empty");
    match keywords.list_type {
        Some("map") => list_keys(keywords, path, errs),
        _ if keywords.list_keys.is_empty() => {}
        Some(other) => errs.invalid(field, other, why),
        None => errs.required(field, why),
    }
    let (Some(list_type @ ("set" | "map")), Some(item)) = (keywords.list_type, keywords.items) else { return };
    let (item, path) = (Keywords::of(item), path.field("items"));
    let not_atomic = match (list_type, item.ty) {
        ("set", "array") if item.list_type.is_some_and(|ty| ty != "atomic") => Some("x-kubernetes-list-type"),
        ("set", "object") if item.map_type != Some("atomic") => Some("x-kubernetes-map-type"),
        _ => None,
    };
    if let Some(name) = not_atomic {
        let why = "must be atomic as item of a list with x-kubernetes-list-type=set";
        invalid_value(&item.list_type, why, &path.field(name).to_string(), errs);
    }
    if item.nullable {
        errs.forbidden(
            path.field("nullable"),
            format!("cannot be nullable when x-kubernetes-list-type is {list_type}"),
        );
    }
}

fn list_keys(keywords: &Keywords<'_>, path: &Path<'_>, errs: &mut FieldErrors) {
    let (keys_path, items_path) = (path.field("x-kubernetes-list-map-keys"), path.field("items"));
    if keywords.list_keys.is_empty() {
        errs.required(keys_path, "must not be empty if x-kubernetes-list-type is map");
    }
    let Some(item) = keywords.items.map(Keywords::of) else {
        return errs.required(items_path, "must have a schema if x-kubernetes-list-type is map");
    };
    if item.ty != "object" {
        let why = "must be object if parent array's x-kubernetes-list-type is map";
        return errs.invalid(items_path.field("type"), item.ty, why);
    }
    let (mut seen, mut problems) = (HashSet::new(), BTreeSet::new());
    let required: HashSet<&str> = item.required.iter().map(text).collect();
    for name in keywords.list_keys.iter().map(text) {
        if !seen.insert(name) {
            problems.insert("must not contain duplicate entries");
            continue;
        }
        let Some(key) = item.property(name).map(Keywords::of) else {
            problems.insert("entries must all be names of item properties");
            continue;
        };
        let path = items_path.property(name);
        if matches!(key.ty, "array" | "object") {
            let why = "must be a scalar type if parent array's x-kubernetes-list-type is map";
            errs.invalid(path.field("type"), item.ty, why);
        }
        let because = "this property is in x-kubernetes-list-map-keys, so it";
        if key.default.is_none() && !required.contains(name) {
            errs.required(path.field("default"), format!("{because} must have a default or be a required property"));
        }
        if key.nullable {
            errs.forbidden(path.field("nullable"), format!("{because} cannot be nullable"));
        }
    }
    problems.into_iter().for_each(|why| invalid_value(&keywords.list_keys, why, &keys_path.to_string(), errs));
}

/// Validates the fields of rules, without compiling them.
fn rules(schema: &Value, keywords: &Keywords<'_>, path: &Path<'_>, errs: &mut FieldErrors) {
    let is_blank = |value: &str| !value.is_empty() && value.trim().is_empty();
    let has_breaks = |value: &str| value.trim().contains(['\n', '\r']);
    let compiled = LazyCell::new(|| Structural::new(schema));
    let path = path.field("x-kubernetes-validations");
    for (index, rule) in keywords.rules.iter().enumerate() {
        let path = path.index(index);
        let [source, message, expression, field_path] =
            ["rule", "message", "messageExpression", "fieldPath"].map(|name| text(&rule[name]));
        if source.trim().is_empty() {
            errs.required(path.field("rule"), "rule is not specified");
        } else if is_blank(message) {
            errs.invalid(path.field("message"), message, "must be non-empty if specified");
        } else if has_breaks(message) {
            errs.invalid(path.field("message"), message, "must not contain line breaks");
        } else if has_breaks(source) && message.is_empty() {
            errs.required(path.field("message"), "message must be specified if rule contains line breaks");
        }
        if is_blank(expression) {
            errs.required(path.field("messageExpression"), "messageExpression must be non-empty if specified");
        }
        if let Some(reason) = rule["reason"].as_str().filter(|reason| !REASONS.contains(reason)) {
            errs.not_supported(path.field("reason"), reason, &REASONS);
        }
        if !field_path.is_empty() && compiled.resolve(field_path, true).is_err() {
            errs.invalid(path.field("fieldPath"), field_path, "must be a valid path");
        }
    }
}
