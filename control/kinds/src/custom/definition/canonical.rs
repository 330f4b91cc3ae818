//! Defaults, and the form in which upstream returns a definition: fields in declaration order, empty ones omitted.

use serde_json::{Map, Value, json};

use Presence::{Always, NonEmpty, NonNull};
use Shape::{Bool, Float, Integer, Json, List, Schema, SchemaMap, SchemaOr, Struct, Text};
use corten_api::json::text;

/// A field's name, when it is written, and its type.
type Field = (&'static str, Presence, Shape);

#[derive(Clone, Copy)]
enum Presence {
    Always,
    NonNull,
    NonEmpty,
}

#[derive(Clone, Copy)]
enum Shape {
    Text,
    Bool,
    Integer,
    Float,
    Json,
    List(&'static Shape),
    Struct(&'static [Field]),
    Schema,
    SchemaMap,
    /// A schema, or the alternative: a boolean or an array.
    SchemaOr(&'static Shape),
}

const TEXTS: Shape = List(&Text);

const SPEC: &[Field] = &[
    ("group", Always, Text),
    ("names", Always, NAMES),
    ("scope", Always, Text),
    ("versions", Always, List(&VERSION)),
    ("conversion", NonNull, Struct(&[("strategy", Always, Text), ("webhook", NonNull, WEBHOOK)])),
    ("preserveUnknownFields", NonEmpty, Bool),
];

const NAMES: Shape = Struct(&[
    ("plural", Always, Text),
    ("singular", NonEmpty, Text),
    ("shortNames", NonEmpty, TEXTS),
    ("kind", Always, Text),
    ("listKind", NonEmpty, Text),
    ("categories", NonEmpty, TEXTS),
]);

const VERSION: Shape = Struct(&[
    ("name", Always, Text),
    ("served", Always, Bool),
    ("storage", Always, Bool),
    ("deprecated", NonEmpty, Bool),
    ("deprecationWarning", NonNull, Text),
    ("schema", NonNull, Struct(&[("openAPIV3Schema", NonNull, Schema)])),
    ("subresources", NonNull, Struct(&[("status", NonNull, Struct(&[])), ("scale", NonNull, SCALE)])),
    ("additionalPrinterColumns", NonEmpty, List(&COLUMN)),
    ("selectableFields", NonEmpty, List(&Struct(&[("jsonPath", Always, Text)]))),
]);

const SCALE: Shape = Struct(&[
    ("specReplicasPath", Always, Text),
    ("statusReplicasPath", Always, Text),
    ("labelSelectorPath", NonNull, Text),
]);

const COLUMN: Shape = Struct(&[
    ("name", Always, Text),
    ("type", Always, Text),
    ("format", NonEmpty, Text),
    ("description", NonEmpty, Text),
    ("priority", NonEmpty, Integer),
    ("jsonPath", Always, Text),
]);

const WEBHOOK: Shape = Struct(&[("clientConfig", NonNull, CLIENT), ("conversionReviewVersions", Always, TEXTS)]);

const CLIENT: Shape = Struct(&[("url", NonNull, Text), ("service", NonNull, SERVICE), ("caBundle", NonEmpty, Text)]);

const SERVICE: Shape =
    Struct(&[("namespace", Always, Text), ("name", Always, Text), ("path", NonNull, Text), ("port", NonNull, Integer)]);

const STATUS: &[Field] =
    &[("conditions", Always, List(&CONDITION)), ("acceptedNames", Always, NAMES), ("storedVersions", Always, TEXTS)];

const CONDITION: Shape = Struct(&[
    ("type", Always, Text),
    ("status", Always, Text),
    ("lastTransitionTime", NonNull, Text),
    ("reason", NonEmpty, Text),
    ("message", NonEmpty, Text),
]);

const SCHEMA: &[Field] = &[
    ("id", NonEmpty, Text),
    ("$schema", NonEmpty, Text),
    ("$ref", NonNull, Text),
    ("description", NonEmpty, Text),
    ("type", NonEmpty, Text),
    ("format", NonEmpty, Text),
    ("title", NonEmpty, Text),
    ("default", NonNull, Json),
    ("maximum", NonNull, Float),
    ("exclusiveMaximum", NonEmpty, Bool),
    ("minimum", NonNull, Float),
    ("exclusiveMinimum", NonEmpty, Bool),
    ("maxLength", NonNull, Integer),
    ("minLength", NonNull, Integer),
    ("pattern", NonEmpty, Text),
    ("maxItems", NonNull, Integer),
    ("minItems", NonNull, Integer),
    ("uniqueItems", NonEmpty, Bool),
    ("multipleOf", NonNull, Float),
    ("enum", NonEmpty, List(&Json)),
    ("maxProperties", NonNull, Integer),
    ("minProperties", NonNull, Integer),
    ("required", NonEmpty, TEXTS),
    ("items", NonNull, SchemaOr(&List(&Schema))),
    ("allOf", NonEmpty, List(&Schema)),
    ("oneOf", NonEmpty, List(&Schema)),
    ("anyOf", NonEmpty, List(&Schema)),
    ("not", NonNull, Schema),
    ("properties", NonEmpty, SchemaMap),
    ("additionalProperties", NonNull, SchemaOr(&Bool)),
    ("patternProperties", NonEmpty, SchemaMap),
    ("dependencies", NonEmpty, Json),
    ("additionalItems", NonNull, SchemaOr(&Bool)),
    ("definitions", NonEmpty, SchemaMap),
    ("externalDocs", NonNull, Struct(&[("description", NonEmpty, Text), ("url", NonEmpty, Text)])),
    ("example", NonNull, Json),
    ("nullable", NonEmpty, Bool),
    ("x-kubernetes-preserve-unknown-fields", NonNull, Bool),
    ("x-kubernetes-embedded-resource", NonEmpty, Bool),
    ("x-kubernetes-int-or-string", NonEmpty, Bool),
    ("x-kubernetes-list-map-keys", NonEmpty, TEXTS),
    ("x-kubernetes-list-type", NonNull, Text),
    ("x-kubernetes-map-type", NonNull, Text),
    ("x-kubernetes-validations", NonEmpty, List(&RULE)),
];

const RULE: Shape = Struct(&[
    ("rule", Always, Text),
    ("message", NonEmpty, Text),
    ("messageExpression", NonEmpty, Text),
    ("reason", NonNull, Text),
    ("fieldPath", NonEmpty, Text),
    ("optionalOldSelf", NonNull, Bool),
]);

/// Applies the defaults of a spec and canonicalizes it. Fails if a field has the wrong type.
pub(super) fn spec(spec: &mut Value) -> Result<(), String> {
    let kind = text(&spec["names"]["kind"]).to_owned();
    if !kind.is_empty() {
        for (name, default) in [("singular", kind.to_lowercase()), ("listKind", format!("{kind}List"))] {
            if text(&spec["names"][name]).is_empty() {
                spec["names"][name] = default.into();
            }
        }
    }
    if spec["conversion"].is_null() {
        spec["conversion"] = json!({"strategy": "None"});
    }
    if let Some(Value::Object(service)) = spec.pointer_mut("/conversion/webhook/clientConfig/service") {
        service.entry("port").or_insert(443.into());
    }
    canonicalize("spec", Struct(SPEC), spec)
}

/// Canonicalizes a status. Fails if a field has the wrong type.
pub(super) fn status(status: &mut Value) -> Result<(), String> {
    canonicalize("status", Struct(STATUS), status)?;
    // Upstream serves null until the first condition is set, and `kubectl wait` fails if it sees that.
    if status["conditions"].is_null() {
        status["conditions"] = json!([]);
    }
    Ok(())
}

/// Rewrites the value of the field `name`. Null becomes the type's zero value.
fn canonicalize(name: &str, shape: Shape, value: &mut Value) -> Result<(), String> {
    match (shape, &mut *value) {
        (Text, Value::String(_)) | (Bool, Value::Bool(_)) | (List(_) | Json, Value::Null) => {}
        (Integer, Value::Number(number)) if number.is_i64() => {}
        (Float, Value::Number(_)) => normalize_number(value),
        (Text, Value::Null) => *value = "".into(),
        (Bool, Value::Null) => *value = false.into(),
        (Struct(_) | Schema, Value::Null) => {
            *value = Map::new().into();
            canonicalize(name, shape, value)?;
        }
        (Struct(fields), Value::Object(map)) => structure(fields, map)?,
        (Schema | SchemaOr(_), Value::Object(map)) => structure(SCHEMA, map)?,
        (SchemaOr(other), _) => canonicalize(name, *other, value)?,
        (SchemaMap | Json, Value::Object(map)) => {
            let inner = if matches!(shape, Json) { Json } else { Schema };
            map.sort_keys();
            map.values_mut().try_for_each(|item| canonicalize(name, inner, item))?;
        }
        (List(&inner), Value::Array(items)) | (inner @ Json, Value::Array(items)) => {
            items.iter_mut().try_for_each(|item| canonicalize(name, inner, item))?;
        }
        (Json, _) => normalize_number(value),
        _ => return Err(mismatch(name, shape, value)),
    }
    Ok(())
}

fn structure(fields: &[Field], map: &mut Map<String, Value>) -> Result<(), String> {
    for (name, ..) in fields.iter().filter(|(_, presence, _)| matches!(presence, Always)) {
        map.entry(*name).or_insert(Value::Null);
    }
    let position = |name: &str| fields.iter().position(|(known, ..)| *known == name);
    let (mut failure, mut previous, mut is_sorted) = (None, 0, true);
    map.retain(|name, value| {
        let Some(position) = position(name) else { return false };
        let (_, presence, shape) = fields[position];
        is_sorted &= std::mem::replace(&mut previous, position) <= position;
        if value.is_null() && !matches!(presence, Always) {
            return false;
        }
        failure = failure.take().or_else(|| canonicalize(name, shape, value).err());
        !matches!(presence, NonEmpty) || !is_empty(value)
    });
    if !is_sorted {
        let mut entries: Vec<_> = std::mem::take(map).into_iter().collect();
        entries.sort_by_cached_key(|(name, _)| position(name));
        *map = entries.into_iter().collect();
    }
    failure.map_or(Ok(()), Err)
}

fn is_empty(value: &Value) -> bool {
    match value {
        Value::Null => true,
        Value::Bool(flag) => !flag,
        Value::Number(number) => number.as_i64() == Some(0),
        Value::String(text) => text.is_empty(),
        Value::Array(items) => items.is_empty(),
        Value::Object(map) => map.is_empty(),
    }
}

fn mismatch(name: &str, shape: Shape, value: &Value) -> String {
    let found = match value {
        Value::Null => "null",
        Value::Bool(_) => "bool",
        Value::Number(_) => "number",
        Value::String(_) => "string",
        Value::Array(_) => "array",
        Value::Object(_) => "object",
    };
    let expected = match shape {
        Text => "string",
        Bool => "bool",
        Integer => "int64",
        Float => "float64",
        List(_) => "array",
        _ => "object",
    };
    format!("json: cannot unmarshal {found} into field {name} of type {expected}")
}

/// Rewrites a whole floating-point number as an integer, which is how Go encodes it.
fn normalize_number(value: &mut Value) {
    const MAX_EXACT: f64 = (1_u64 << 53) as f64;
    if value.is_f64()
        && let Some(number) = value.as_f64().filter(|number| number.fract() == 0.0 && number.abs() <= MAX_EXACT)
    {
        *value = (number as i64).into();
    }
}
