//! Conversions between JSON and values.

use base64::Engine;
use base64::engine::general_purpose::{STANDARD, URL_SAFE};
use serde_json::Value as Json;

use super::{Fault, List, Map, Meter, Outcome, Timestamp, Value, duration, to_text};
use crate::types::schema::{Node, Shape};
use crate::types::{APPLY_CONFIGURATION_NAME, JSON_PATCH_NAME};

/// Reads the top level of a JSON value as its schema prescribes.
pub(crate) fn read<'a>(json: &'a Json, schema: &'a Node, meter: &mut Meter) -> Outcome<'a> {
    let untyped = matches!(schema.shape, Shape::Any | Shape::UntypedObject(_));
    let value = match (json, &schema.shape) {
        (Json::Null, _) => Some(Value::Null),
        (Json::Bool(value), shape) if untyped || matches!(shape, Shape::Bool) => Some(Value::Bool(*value)),
        (Json::Number(number), Shape::Int | Shape::IntOrString) => number.as_i64().map(Value::Int),
        (Json::Number(number), Shape::Double) => number.as_f64().map(Value::Double),
        (Json::Number(number), _) if untyped => number.as_i64().map(Value::Int).or(number.as_f64().map(Value::Double)),
        (Json::String(text), Shape::Bytes | Shape::Duration | Shape::Date | Shape::DateTime) => {
            return formatted(text, &schema.shape, meter);
        }
        (Json::String(text), shape) if untyped || matches!(shape, Shape::String | Shape::IntOrString) => {
            Some(Value::borrowed(text))
        }
        (Json::Array(elements), shape) if untyped || matches!(shape, Shape::List(..)) => {
            Some(Value::List(List::Input(elements, schema)))
        }
        (Json::Object(entries), shape) if untyped || matches!(shape, Shape::Map(_) | Shape::Object(_)) => {
            Some(Value::Map(Map::Input(entries, schema)))
        }
        _ => None,
    };
    value.ok_or_else(|| invalid_data(json, &schema.shape).into())
}

fn formatted<'a>(text: &str, shape: &Shape, meter: &mut Meter) -> Outcome<'a> {
    meter.scan(text.len())?;
    let (format, value) = match shape {
        Shape::Duration => ("duration", duration::parse_schema_duration(text).map(Value::Duration)),
        Shape::Date => ("date formatted string", Timestamp::parse_date(text).map(Value::Timestamp)),
        Shape::DateTime => ("date-time formatted string", Timestamp::parse_date_time(text).map(Value::Timestamp)),
        _ => match URL_SAFE.decode(text).or_else(|_| STANDARD.decode(text)) {
            Ok(bytes) => return meter.bytes(&bytes),
            Err(_) => ("byte formatted string", None),
        },
    };
    value.ok_or_else(|| format!("Invalid {format} {text}").into())
}

/// The messages are those of Kubernetes, which name Go types.
fn invalid_data(json: &Json, shape: &Shape) -> String {
    let found = match json {
        Json::Bool(_) => "bool",
        Json::Number(number) if number.is_i64() => "int64",
        Json::Number(_) => "float64",
        Json::String(_) => "string",
        Json::Array(_) => "[]interface {}",
        Json::Null | Json::Object(_) => "map[string]interface {}",
    };
    let expected = match shape {
        Shape::IntOrString => "XIntOrString value to be either a string or integer".to_owned(),
        Shape::List(..) => "an array for the provided schema with type=array".to_owned(),
        Shape::Map(_) | Shape::Object(_) => "a map for the provided schema with type=object".to_owned(),
        Shape::Bool => format!("bool, got {found}"),
        Shape::Int => format!("int, got {found}"),
        Shape::Double => format!("float, got {found}"),
        _ => format!("string, got {found}"),
    };
    format!("invalid data, expected {expected}")
}

pub(crate) fn to_json(value: &Value<'_>, meter: &mut Meter) -> Result<Json, Fault> {
    write(value, None, meter)
}

/// `path` is the name that an initializer must have here, if an enclosing one determines it.
fn write(value: &Value<'_>, path: Option<&str>, meter: &mut Meter) -> Result<Json, Fault> {
    meter.allocate(size_of::<Json>() + value.text_length())?;
    Ok(match value {
        Value::Null => Json::Null,
        Value::Bool(value) => Json::from(*value),
        Value::Int(value) => Json::from(*value),
        Value::Uint(value) => Json::from(*value),
        Value::Double(value) if value.is_finite() => Json::from(*value),
        Value::Bytes(bytes) => Json::from(STANDARD.encode(bytes)),
        Value::String(_) | Value::Duration(_) | Value::Timestamp(_) => Json::from(to_text(value)?),
        Value::Optional(Some(value)) => write(value, path, meter)?,
        Value::List(List::Input(elements, _)) => {
            elements.iter().try_for_each(|element| count(element, meter))?;
            Json::from(*elements)
        }
        Value::Map(Map::Input(entries, _)) => {
            count_entries(entries, meter)?;
            Json::Object((*entries).clone())
        }
        Value::List(list) => {
            let elements = (0..list.len()).map(|index| write(&list.at(index, meter)?, path, meter));
            Json::Array(elements.collect::<Result<_, _>>()?)
        }
        Value::Map(map) => write_map(map, path, meter)?,
        _ => return Err(format!("type conversion error from '{}' to JSON", value.type_name()).into()),
    })
}

fn write_map(map: &Map<'_>, path: Option<&str>, meter: &mut Meter) -> Result<Json, Fault> {
    if let (Some(name), Some(path)) = (map.initializer(), path)
        && name != path
    {
        let message = format!(
            "unexpected type name {name:?}, expected {path:?}, which matches field name path from root Object type"
        );
        return Err(message.into());
    }
    let name = map.initializer().filter(|&name| name != JSON_PATCH_NAME && name.starts_with(APPLY_CONFIGURATION_NAME));
    let mut entries = serde_json::Map::new();
    for key in map.keys() {
        let Value::String(field) = &key else {
            return Err(format!("a JSON object cannot have a key of type '{}'", key.type_name()).into());
        };
        meter.allocate(size_of::<Json>() + field.len())?;
        let field_path = name.map(|name| format!("{name}.{}", &**field));
        entries.insert((**field).to_owned(), write(&map.at(&key, meter)?, field_path.as_deref().or(path), meter)?);
    }
    Ok(Json::Object(entries))
}

/// Counts the memory of a copy.
fn count(json: &Json, meter: &mut Meter) -> Result<(), Fault> {
    meter.allocate(size_of::<Json>() + json.as_str().map_or(0, str::len))?;
    match json {
        Json::Array(elements) => elements.iter().try_for_each(|element| count(element, meter)),
        Json::Object(entries) => count_entries(entries, meter),
        _ => Ok(()),
    }
}

fn count_entries(entries: &serde_json::Map<String, Json>, meter: &mut Meter) -> Result<(), Fault> {
    entries.iter().try_for_each(|(key, value)| {
        meter.allocate(size_of::<Json>() + key.len())?;
        count(value, meter)
    })
}
