//! Removes from a response what differs between two runs of the same server.

use std::sync::LazyLock;

use regex::Regex;
use serde_json::Value;

/// Patterns in strings, and their replacements.
static PATTERNS: LazyLock<[(Regex, &str); 5]> = LazyLock::new(|| {
    [
        (r"[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}", "<uid>"),
        (r"\d{4}-\d\d-\d\dT\d\d:\d\d:\d\dZ", "<time>"),
        (r"(ResourceVersion in (the )?(precondition|record|object meta):? \(?)\d+", "$1<version>"),
        (r"X509SHA256=\w+", "X509SHA256=<hash>"),
        (r"generated-[a-z0-9]{5}\b", "generated-<suffix>"),
    ]
    .map(|(pattern, replacement)| (Regex::new(pattern).expect("a valid pattern"), replacement))
});
static AGE: LazyLock<Regex> = LazyLock::new(|| Regex::new(r"^\d+[sm](\d+s)?$").expect("a valid pattern"));

pub(super) fn normalize(value: &mut Value) {
    match value {
        Value::String(text) => {
            for (pattern, replacement) in PATTERNS.iter() {
                *text = pattern.replace_all(text, *replacement).into_owned();
            }
        }
        Value::Array(items) => items.iter_mut().for_each(normalize),
        Value::Object(fields) => {
            for (key, field) in fields {
                normalize(field);
                normalize_field(key, field);
            }
            sort_message(value);
        }
        _ => {}
    }
}

fn normalize_field(key: &str, value: &mut Value) {
    match (key, value) {
        ("resourceVersion" | "continue", Value::String(text)) if !text.is_empty() => *text = format!("<{key}>"),
        // Upstream sorts these by time, in seconds.
        ("managedFields", Value::Array(entries)) => {
            entries.sort_by_key(|entry| {
                ["manager", "operation", "apiVersion", "subresource"].map(|field| entry[field].to_string())
            });
        }
        // Upstream validates the entries of maps in random order, and concurrent controllers add the conditions.
        ("causes" | "conditions", Value::Array(items)) => {
            items.sort_by_key(|item| ["type", "field", "message"].map(|field| item[field].to_string()));
        }
        // Upstream gives a new CustomResourceDefinition null, and Corten an empty list.
        ("status", Value::Object(status)) if status.contains_key("acceptedNames") => {
            if let Some(conditions @ Value::Null) = status.get_mut("conditions") {
                *conditions = Value::Array(Vec::new());
            }
        }
        ("cells", Value::Array(cells)) => {
            for cell in cells.iter_mut().filter(|cell| cell.as_str().is_some_and(|text| AGE.is_match(text))) {
                *cell = "<age>".into();
            }
        }
        _ => {}
    }
}

/// Makes the message of a Status independent of the order of its causes.
fn sort_message(status: &mut Value) {
    let Some(causes) = status["details"]["causes"].as_array().filter(|causes| causes.len() > 1) else { return };
    let Some(mut message) = status["message"].as_str().map(str::to_owned) else { return };
    let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
    let mut parts: Vec<String> =
        causes.iter().map(|cause| format!("{}: {}", text(&cause["field"]), text(&cause["message"]))).collect();
    parts.sort_by_key(|part| std::cmp::Reverse(part.len()));
    for part in parts {
        message = message.replace(&part, "<cause>");
    }
    status["message"] = message.into();
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn volatile_values_and_the_order_of_causes_are_removed() {
        let (a, b) = (json!({"field": "a", "message": "x"}), json!({"field": "b", "message": "y"}));
        let mut value = json!([
            {"resourceVersion": "12", "uid": "ec231a51-0a0f-4b51-a1b3-2a9366a3d3fd", "cells": ["3s", 3]},
            {"resourceVersion": ""},
            {"message": "invalid: [b: y, a: x]", "details": {"causes": [b, a]}},
        ]);
        normalize(&mut value);
        let expected = json!([
            {"resourceVersion": "<resourceVersion>", "uid": "<uid>", "cells": ["<age>", 3]},
            {"resourceVersion": ""},
            {"message": "invalid: [<cause>, <cause>]", "details": {"causes": [a, b]}},
        ]);
        assert_eq!(value, expected);
    }
}
