//! Flattens an API description into one-line keys and values, so that two descriptions can be compared.
//!
//! Keys name an operation (`GET /api/v1/pods`) with its inputs (` ?limit`, ` body`) and responses; a definition
//! (`io.k8s.api.core.v1.Pod`) with its properties (`.spec`) and their extensions (` list-type`); or a discovery entry
//! (`apps/v1 deployments/scale patch`).

use std::collections::BTreeMap;

use serde_json::Value;

/// API property keys and their values.
pub(crate) type ApiProperties = BTreeMap<String, String>;

/// Adds the operations and definitions of an OpenAPI v2 document.
pub(crate) fn add_openapi_v2(document: &Value, properties: &mut ApiProperties) {
    for (path, item) in entries(&document["paths"]) {
        for (method, operation) in operations(item) {
            let key = format!("{} {path}", method.to_uppercase());
            properties
                .insert(key.clone(), format!("{} {}", text(&operation["x-kubernetes-action"]), gvk_of(operation)));
            let parameters = [item, operation].map(|owner| owner["parameters"].as_array().into_iter().flatten());
            for parameter in parameters.into_iter().flatten() {
                let parameter = resolve_parameter(document, parameter);
                match text(&parameter["in"]) {
                    "query" => {
                        properties.insert(format!("{key} ?{}", text(&parameter["name"])), describe_type(parameter))
                    }
                    "body" => properties.insert(format!("{key} body"), describe_type(&parameter["schema"])),
                    _ => None,
                };
            }
            for (code, response) in entries(&operation["responses"]) {
                properties.insert(format!("{key} {code}"), describe_type(&response["schema"]));
            }
            for direction in ["consumes", "produces"] {
                let media_types = operation[direction].as_array().into_iter().flatten();
                media_types.for_each(|media_type| {
                    drop(properties.insert(format!("{key} {direction} {}", text(media_type)), String::new()));
                });
            }
        }
    }
    for (name, definition) in entries(&document["definitions"]) {
        properties.insert(name.clone(), describe_type(definition));
        add_extensions(name, definition, properties);
        for (property, schema) in entries(&definition["properties"]) {
            let key = format!("{name}.{property}");
            properties.insert(key.clone(), describe_type(schema));
            add_extensions(&key, schema, properties);
        }
        for property in definition["required"].as_array().into_iter().flatten() {
            properties.insert(format!("{name}.{} required", text(property)), String::new());
        }
    }
}

/// Returns the key of the operation or definition that `key` is a detail of.
pub(crate) fn parent_key(key: &str) -> Option<&str> {
    let mut spaces = key.match_indices(' ').map(|(at, _)| at);
    if key.starts_with("io.") {
        let name = &key[..spaces.next().unwrap_or(key.len())];
        // Definitions are named `…v1.Pod` and their properties `…v1.Pod.spec`: the last capitalized segment is the type
        // name.
        let parts: Vec<&str> = name.split('.').collect();
        let type_index = parts.iter().rposition(|part| part.starts_with(char::is_uppercase))?;
        let parent = &name[..parts[..=type_index].join(".").len()];
        return (parent != key).then_some(parent);
    }
    let detail = spaces.nth(1)?;
    key[..detail].contains('/').then(|| &key[..detail]).filter(|parent| parent.contains(" /"))
}

/// Adds the `x-kubernetes-*` extensions of a definition or property.
fn add_extensions(key: &str, schema: &Value, properties: &mut ApiProperties) {
    for (name, value) in entries(schema) {
        if let Some(name) = name.strip_prefix("x-kubernetes-") {
            let mut value = value.clone();
            if name == "group-version-kind"
                && let Some(kinds) = value.as_array_mut()
            {
                kinds.sort_by_key(Value::to_string);
            }
            properties.insert(format!("{key} {name}"), canonical(value).to_string());
        }
    }
}

/// Returns `value` with object keys sorted, since their order is not significant in JSON.
fn canonical(value: Value) -> Value {
    match value {
        Value::Array(items) => items.into_iter().map(canonical).collect(),
        Value::Object(map) => {
            let fields: BTreeMap<String, Value> =
                map.into_iter().map(|(name, value)| (name, canonical(value))).collect();
            fields.into_iter().collect()
        }
        other => other,
    }
}

/// Adds the discovery entries implied by a document's paths.
pub(crate) fn add_expected_discovery(document: &Value, properties: &mut ApiProperties) {
    for (path, item) in entries(&document["paths"]) {
        let Some((group_version, resource)) = parse_resource_path(path) else { continue };
        for (method, operation) in operations(item) {
            let verb = match (text(&operation["x-kubernetes-action"]), method.as_str()) {
                ("post", _) => "create",
                ("put", _) => "update",
                ("watchlist", _) => "watch",
                ("connect", "post") => "create",
                ("connect", "put") => "update",
                ("connect", method @ ("get" | "patch" | "delete")) => method,
                ("connect" | "", _) => continue,
                (action, _) => action,
            };
            properties.insert(format!("{group_version} {resource} {verb}"), gvk_of(operation));
        }
    }
}

/// Returns the group version and resource of a path (`apps/v1`, `deployments/scale`), or `None` for a non-resource
/// path.
fn parse_resource_path(path: &str) -> Option<(String, String)> {
    let parts: Vec<&str> = path.split('/').filter(|part| !part.is_empty()).collect();
    let (group_version, mut rest) = match parts.as_slice() {
        ["api", version, rest @ ..] => ((*version).to_owned(), rest),
        ["apis", group, version, rest @ ..] => (format!("{group}/{version}"), rest),
        _ => return None,
    };
    if let ["watch", inner @ ..] = rest {
        rest = inner;
    }
    if let ["namespaces", "{namespace}", inner @ ..] = rest {
        rest = inner;
    }
    match rest {
        [resource] | [resource, "{name}"] => Some((group_version, (*resource).to_owned())),
        [resource, "{name}", sub, ..] => Some((group_version, format!("{resource}/{sub}"))),
        _ => None,
    }
}

/// Adds the discovery entries of an `APIResourceList`.
pub(crate) fn add_discovery(list: &Value, properties: &mut ApiProperties) {
    let group_version = text(&list["groupVersion"]);
    for resource in list["resources"].as_array().into_iter().flatten() {
        let (group, version) = group_version.split_once('/').unwrap_or(("", group_version));
        let field_or = |field: &str, default: &str| resource[field].as_str().unwrap_or(default).to_owned();
        let kind = format!("{}/{}/{}", field_or("group", group), field_or("version", version), field_or("kind", ""));
        for verb in resource["verbs"].as_array().into_iter().flatten() {
            properties.insert(format!("{group_version} {} {}", text(&resource["name"]), text(verb)), kind.clone());
        }
    }
}

/// Adds the defaults of an OpenAPI v3 document, except zero values and objects.
pub(crate) fn add_openapi_v3_defaults(document: &Value, properties: &mut ApiProperties) {
    for (name, definition) in entries(&document["components"]["schemas"]) {
        for (property, schema) in entries(&definition["properties"]) {
            let value = &schema["default"];
            if !(value.is_null() || *value == "" || *value == 0 || *value == false || value.is_object()) {
                properties.insert(format!("{name}.{property} default"), value.to_string());
            }
        }
    }
}

/// Adds the defaults that the field table declares for the document's definitions.
pub(crate) fn add_declared_defaults(table: &str, document: &Value, properties: &mut ApiProperties) {
    for row in table.lines().skip(1) {
        let cells: Vec<&str> = row.split('\t').collect();
        let &[package, name, _, property, .., markers] = cells.as_slice() else { continue };
        let definition = format!("io.{}.{name}", package.replace('/', ".")).replace("io.k8s.io.", "io.k8s.");
        if document["definitions"].get(&definition).is_none() {
            continue;
        }
        let Some((_, default)) = markers.split_once("+default=") else { continue };
        let default = match default.split(" +").next().unwrap_or_default().trim() {
            "0" | "false" | "\"\"" => continue,
            "ref(AzureDataDiskCachingReadWrite)" => "\"ReadWrite\"",
            "ref(AzureSharedBlobDisk)" => "\"Shared\"",
            default => default,
        };
        properties.insert(format!("{definition}.{property} default"), default.to_owned());
    }
}

/// Describes a schema's type, such as `array of string` or `integer int32`. References appear as definition names.
fn describe_type(schema: &Value) -> String {
    if let Some(reference) = schema["$ref"].as_str() {
        return reference.trim_start_matches("#/definitions/").to_owned();
    }
    let mut kind = text(&schema["type"]).to_owned();
    if let Some(format) = schema["format"].as_str() {
        kind = format!("{kind} {format}");
    }
    for (field, word) in [("items", "of"), ("additionalProperties", "to")] {
        if schema[field].is_object() {
            kind = format!("{kind} {word} {}", describe_type(&schema[field]));
        }
    }
    kind
}

fn gvk_of(operation: &Value) -> String {
    let gvk = &operation["x-kubernetes-group-version-kind"];
    if gvk.is_null() {
        return String::new();
    }
    format!("{}/{}/{}", text(&gvk["group"]), text(&gvk["version"]), text(&gvk["kind"]))
}

fn resolve_parameter<'a>(document: &'a Value, parameter: &'a Value) -> &'a Value {
    let name = parameter["$ref"].as_str().and_then(|path| path.strip_prefix("#/parameters/"));
    name.map_or(parameter, |name| &document["parameters"][name])
}

fn operations(item: &Value) -> impl Iterator<Item = (&String, &Value)> {
    entries(item).filter(|(method, _)| *method != "parameters")
}

fn entries(value: &Value) -> impl Iterator<Item = (&String, &Value)> {
    value.as_object().into_iter().flatten()
}

fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

#[test]
fn parent_key_returns_operation_or_definition() {
    for (key, expected) in [
        ("GET /api/v1/pods ?watch", Some("GET /api/v1/pods")),
        ("GET /api/v1/pods", None),
        ("GET /api/v1/pods consumes */*", Some("GET /api/v1/pods")),
        ("apps/v1 deployments/scale get", None),
        ("io.k8s.api.core.v1.Pod", None),
        ("io.k8s.api.core.v1.Pod.spec", Some("io.k8s.api.core.v1.Pod")),
        ("io.k8s.api.core.v1.Pod.spec list-type", Some("io.k8s.api.core.v1.Pod")),
        ("io.k8s.api.core.v1.Pod group-version-kind", Some("io.k8s.api.core.v1.Pod")),
    ] {
        assert_eq!(parent_key(key), expected, "{key}");
    }
}
