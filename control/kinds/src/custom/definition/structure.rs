//! The conditions that make a schema structural.
//!
//! Spec: <https://kubernetes.io/docs/tasks/extend-kubernetes/custom-resources/custom-resource-definitions/#specifying-a-structural-schema>

use corten_api::field::FieldErrors;
use corten_api::json::{items, text};
use corten_cel::go_regex;
use serde_json::Value;

use crate::custom::structural::{Keywords, MAX_ERRORS, Path};

/// The keywords that may not appear below `allOf`, `anyOf`, `oneOf` and `not`, and what they must be instead.
const NOT_NESTED: [(&str, &str); 13] = [
    ("type", "empty"),
    ("additionalProperties", "undefined"),
    ("default", "undefined"),
    ("title", "empty"),
    ("description", "empty"),
    ("nullable", "false"),
    ("x-kubernetes-preserve-unknown-fields", "false"),
    ("x-kubernetes-embedded-resource", "false"),
    ("x-kubernetes-int-or-string", "false"),
    ("x-kubernetes-list-map-keys", "empty"),
    ("x-kubernetes-list-type", "undefined"),
    ("x-kubernetes-map-type", "undefined"),
    ("x-kubernetes-validations", "empty"),
];

#[derive(Clone, Copy, PartialEq, Eq)]
enum Level {
    Root,
    Item,
    Field,
}

/// Returns the violations of a canonical schema, sorted.
pub(super) fn violations(schema: &Value, path: &Path<'_>) -> FieldErrors {
    let mut errs = FieldErrors::default();
    node(schema, Level::Root, path, &mut errs);
    each_junctor(&Keywords::of(schema), path, |nested, nested_path| {
        completeness(nested, Some(schema), nested_path, path, &mut errs);
    });
    errs.0.sort_by_cached_key(ToString::to_string);
    errs
}

pub(super) fn each_junctor<'a>(keywords: &Keywords<'a>, path: &Path<'_>, mut visit: impl FnMut(&'a Value, &Path<'_>)) {
    if let Some(not) = keywords.not {
        visit(not, &path.field("not"));
    }
    for (name, index, schema) in keywords.alternatives() {
        visit(schema, &path.field(name).index(index));
    }
}

fn node(schema: &Value, level: Level, path: &Path<'_>, errs: &mut FieldErrors) {
    if errs.0.len() >= MAX_ERRORS {
        return;
    }
    let keywords = Keywords::of(schema);
    match keywords.items {
        Some(items) => node(items, Level::Item, &path.field("items"), errs),
        None if keywords.ty == "array" => errs.required(path.field("items"), "must be specified"),
        None => {}
    }
    for (name, property) in keywords.each_property() {
        node(property, Level::Field, &path.property(name), errs);
    }
    if let Some(additional) = keywords.additional_schema() {
        node(additional, Level::Field, &path.field("additionalProperties"), errs);
    }
    let preserves = keywords.preserve_unknown == Some(true);
    for (name, is_set) in [("preserve-unknown-fields", preserves), ("embedded-resource", keywords.embedded)] {
        if is_set && keywords.int_or_string {
            let why = "must be false if x-kubernetes-int-or-string is true";
            errs.invalid(format!("{path}.x-kubernetes-{name}"), true, why);
        }
    }
    pattern(&keywords, path, errs);
    let skip_any_of = is_int_or_string(keywords.any_of);
    if let Some(not) = keywords.not {
        nested(not, false, &path.field("not"), errs);
    }
    for (name, index, schema) in keywords.alternatives().filter(|(name, ..)| !skip_any_of || *name != "anyOf") {
        let skip_inner = (name, index) == ("allOf", 0) && is_int_or_string(items(&schema["anyOf"]));
        nested(schema, skip_inner, &path.field(name).index(index), errs);
    }
    if keywords.embedded {
        embedded(&keywords, path, errs);
    } else if keywords.ty.is_empty() && !keywords.int_or_string && !preserves {
        let place = match level {
            Level::Root => "at the root",
            Level::Item => "for specified array items",
            Level::Field => "for specified object fields",
        };
        errs.required(path.field("type"), format!("must not be empty {place}"));
    }
    if level == Level::Root {
        root(&keywords, path, errs);
    }
    if level == Level::Root || keywords.embedded {
        for (name, expected) in [("apiVersion", "string"), ("kind", "string"), ("metadata", "object")] {
            if let Some(ty) = keywords.property(name).map(|schema| text(&schema["type"])).filter(|ty| *ty != expected) {
                errs.invalid(path.property(name).field("type"), ty, format!("must be {expected}"));
            }
        }
    }
}

/// Whether `anyOf` is exactly the pair of types that may accompany `x-kubernetes-int-or-string`.
fn is_int_or_string(any_of: &[Value]) -> bool {
    let is_only =
        |schema: &Value, ty: &str| schema["type"] == ty && schema.as_object().is_some_and(|map| map.len() == 1);
    matches!(any_of, [first, second] if is_only(first, "integer") && is_only(second, "string"))
}

/// Validates that a node has the type that one of its extensions needs.
pub(super) fn require_type(actual: &str, expected: &str, condition: &str, path: &Path<'_>, errs: &mut FieldErrors) {
    match actual {
        _ if actual == expected => {}
        "" => errs.required(path.field("type"), format!("must be {expected} if {condition}")),
        _ => errs.invalid(path.field("type"), actual, format!("must be {expected} if {condition}")),
    }
}

fn embedded(keywords: &Keywords<'_>, path: &Path<'_>, errs: &mut FieldErrors) {
    require_type(keywords.ty, "object", "x-kubernetes-embedded-resource is true", path, errs);
    if keywords.additional.is_some() {
        errs.forbidden(path.field("additionalProperties"), "must not be used if x-kubernetes-embedded-resource is set");
    }
    if keywords.preserve_unknown != Some(true) && keywords.properties.is_none() {
        let why =
            "must not be empty if x-kubernetes-embedded-resource is true without x-kubernetes-preserve-unknown-fields";
        errs.required(path.field("properties"), why);
    }
}

fn root(keywords: &Keywords<'_>, path: &Path<'_>, errs: &mut FieldErrors) {
    if keywords.additional.is_some() {
        errs.forbidden(path.field("additionalProperties"), "must not be used at the root");
    }
    if !matches!(keywords.ty, "" | "object") {
        errs.invalid(path.field("type"), keywords.ty, "must be object at the root");
    }
    let is_allowed = |(keyword, value): (&String, &Value)| match (keyword.as_str(), value.as_object()) {
        ("properties", Some(names)) => names.keys().all(|name| name == "name" || name == "generateName"),
        (keyword, _) => matches!(keyword, "type" | "default" | "example" | "externalDocs"),
    };
    if keywords.property("metadata").and_then(Value::as_object).is_some_and(|schema| !schema.iter().all(is_allowed)) {
        let why = "must not specify anything other than name and generateName, but metadata is implicitly specified";
        errs.forbidden(path.property("metadata"), why);
    }
}

fn pattern(keywords: &Keywords<'_>, path: &Path<'_>, errs: &mut FieldErrors) {
    if let Err(why) = go_regex::check(keywords.pattern) {
        let why = format!("must be a valid regular expression, but isn't: {why}");
        errs.invalid(path.field("pattern"), keywords.pattern, why);
    }
}

/// Validates a schema below a junctor, which may only constrain values.
fn nested(schema: &Value, skip_any_of: bool, path: &Path<'_>, errs: &mut FieldErrors) {
    if errs.0.len() >= MAX_ERRORS {
        return;
    }
    let mut keywords = Keywords::of(schema);
    if skip_any_of {
        keywords.any_of = &[];
    }
    pattern(&keywords, path, errs);
    each_junctor(&keywords, path, |schema, path| nested(schema, false, path, errs));
    if let Some(items) = keywords.items {
        nested(items, false, &path.field("items"), errs);
    }
    for (name, property) in keywords.each_property() {
        nested(property, false, &path.property(name), errs);
    }
    for (keyword, state) in NOT_NESTED.into_iter().filter(|(keyword, _)| schema.get(keyword).is_some()) {
        errs.forbidden(path.field(keyword), format!("must be {state} to be structural"));
    }
    if keywords.property("metadata").is_some() {
        errs.forbidden(path.property("metadata"), "must not be specified in a nested context");
    }
}

/// Validates that what a junctor mentions is also specified outside of it. As upstream, only those of the root count.
fn completeness(nested: &Value, outer: Option<&Value>, path: &Path<'_>, outer_path: &Path<'_>, errs: &mut FieldErrors) {
    let Some(outer) = outer else { return errs.required(*outer_path, format!("because it is defined in {path}")) };
    let keywords = Keywords::of(nested);
    each_junctor(&keywords, path, |nested, path| completeness(nested, Some(outer), path, outer_path, errs));
    if let Some(items) = keywords.items {
        completeness(items, outer.get("items"), &path.field("items"), &outer_path.field("items"), errs);
    }
    for (name, property) in keywords.each_property() {
        let counterpart = outer["properties"].get(name).or_else(|| outer.get("additionalProperties"));
        completeness(property, counterpart, &path.property(name), &outer_path.property(name), errs);
    }
}
