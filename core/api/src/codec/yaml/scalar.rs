//! Resolves YAML scalars to JSON values by the YAML 1.1 rules of `sigs.k8s.io/yaml`.

use std::borrow::Cow;

use base64::Engine;
use serde_json::Value;
use serde_saphyr::granit_parser::{ScalarStyle, Tag};

/// Returns the value of a scalar. Quoted scalars, timestamps and scalars with an unknown tag are strings.
pub(super) fn resolve(text: &str, style: ScalarStyle, tag: Option<&Tag>) -> Result<Value, String> {
    match tag.and_then(standard_tag).as_deref() {
        Some("binary") => {
            let bytes = base64::engine::general_purpose::STANDARD.decode(text.replace(['\n', '\r'], ""));
            let bytes = bytes.map_err(|_| "!!binary value contains invalid base64 data")?;
            Ok(String::from_utf8_lossy(&bytes).into())
        }
        Some(tag @ ("null" | "bool" | "int" | "float")) => match (tag, plain(text)?) {
            ("null", value @ Value::Null) | ("bool", value @ Value::Bool(_)) | ("float", value @ Value::Number(_)) => {
                Ok(value)
            }
            ("int", value) if value.is_i64() || value.is_u64() => Ok(value),
            _ => Err(format!("cannot decode {text:?} as a !!{tag}")),
        },
        _ if tag.is_none() && style.is_plain() => plain(text),
        _ => Ok(text.into()),
    }
}

/// Returns the name of a tag such as `!!int`.
pub(super) fn standard_tag(tag: &Tag) -> Option<Cow<'_, str>> {
    tag.suffix_in_namespace("tag:yaml.org,2002:")
}

pub(super) fn is_null(text: &str) -> bool {
    matches!(text, "" | "~" | "null" | "Null" | "NULL")
}

/// Converts a mapping key to a string. Keys are resolved like values, so `on` becomes `true`.
pub(super) fn key(key: Value) -> Result<String, &'static str> {
    match key {
        Value::String(text) => Ok(text),
        Value::Bool(_) | Value::Number(_) => Ok(key.to_string()),
        Value::Null => Err("invalid map key: null; quote it if it is text"),
        Value::Array(_) | Value::Object(_) => Err("invalid map key: a key must be a scalar"),
    }
}

fn plain(text: &str) -> Result<Value, String> {
    Ok(match text {
        "y" | "Y" | "yes" | "Yes" | "YES" | "true" | "True" | "TRUE" | "on" | "On" | "ON" => true.into(),
        "n" | "N" | "no" | "No" | "NO" | "false" | "False" | "FALSE" | "off" | "Off" | "OFF" => false.into(),
        _ if is_null(text) => Value::Null,
        _ if is_not_finite(text) => return Err(format!("JSON cannot represent {text}; quote it if it is text")),
        _ => number(text).unwrap_or_else(|| text.into()),
    })
}

fn is_not_finite(text: &str) -> bool {
    matches!(text, ".nan" | ".NaN" | ".NAN")
        || matches!(text.strip_prefix(['+', '-']).unwrap_or(text), ".inf" | ".Inf" | ".INF")
}

fn number(text: &str) -> Option<Value> {
    if !text.starts_with(|c: char| c.is_ascii_digit() || matches!(c, '+' | '-' | '.')) || text.starts_with("._") {
        return None;
    }
    let digits = text.replace('_', "");
    integer(&digits).or_else(|| {
        // A number that overflows, such as the commit hash `12e34567`, is a string.
        let float = digits.parse::<f64>().ok().filter(|float| float.is_finite())?;
        // Go writes a whole float without a fraction, so it is an integer in the resulting JSON.
        integer(&float.to_string()).or(Some(float.into()))
    })
}

/// Parses Go's integer syntax, in which a leading zero means octal.
fn integer(text: &str) -> Option<Value> {
    let unsigned = text.strip_prefix(['+', '-']).unwrap_or(text);
    let (digits, radix) = match unsigned.as_bytes() {
        [b'0', b'x' | b'X', ..] => (&unsigned[2..], 16),
        [b'0', b'o' | b'O', ..] => (&unsigned[2..], 8),
        [b'0', b'b' | b'B', ..] => (&unsigned[2..], 2),
        [b'0', ..] => (unsigned, 8),
        _ => (unsigned, 10),
    };
    let magnitude = u64::from_str_radix(digits, radix).ok().filter(|_| !digits.starts_with('+'))?;
    if text.starts_with('-') { 0_i64.checked_sub_unsigned(magnitude).map(Value::from) } else { Some(magnitude.into()) }
}
