//! The checks of a single value: type, enum, and the constraints of strings and numbers.

use std::cmp::Ordering;

use corten_api::field::Problem;
use serde_json::{Number, Value};

use super::keywords::Bounds;
use super::node::{Extra, Node, Type};
use super::values::Report;
use super::{Path, shown};

/// Checks the type. Returns the number of checks that applied.
pub(super) fn check_type(node: &Node, value: &Value, path: &Path<'_>, report: &mut Report<'_>) -> usize {
    let format = node.extra.as_ref().and_then(|extra| extra.format.as_ref()).map(|(_, name)| &**name);
    let is_valid = match (node.ty, value) {
        (Type::Any, _) if format.is_none() => return 0,
        (ty, Value::Null) => node.nullable || ty == Type::Any,
        // Upstream does not check the type of an array if the schema has a string format.
        (_, Value::String(_) | Value::Array(_)) if format.is_some() => true,
        (Type::Integer | Type::IntOrString, Value::Number(number)) => is_integer(number),
        (Type::String | Type::IntOrString, Value::String(_))
        | (Type::Number, Value::Number(_))
        | (Type::Boolean, Value::Bool(_))
        | (Type::Array, Value::Array(_))
        | (Type::Object, Value::Object(_)) => true,
        _ => false,
    };
    if is_valid {
        return 2;
    }
    let (actual, actual_format) = match value {
        Value::Null => ("null", ""),
        Value::Bool(_) => ("boolean", ""),
        Value::Number(number) if number.is_i64() => ("integer", "int64"),
        Value::Number(_) => ("number", "float64"),
        Value::String(_) => ("string", ""),
        Value::Array(_) => ("array", ""),
        Value::Object(_) => ("object", ""),
    };
    report.fail(path, || match format.filter(|_| !value.is_null()) {
        Some(format) => wrong_type(path, format, actual_format),
        None if node.ty == Type::IntOrString => wrong_type(path, "integer,string", actual),
        None => wrong_type(path, node.ty.name(), actual),
    });
    1
}

/// Checks everything but the type and the size of collections. Returns the number of format checks that applied.
pub(super) fn check_constraints(extra: &Extra, value: &Value, path: &Path<'_>, report: &mut Report<'_>) -> usize {
    let mut checks = 0;
    match (value, &extra.bounds) {
        (Value::String(text), _) => {
            check_string(extra, text, path, report);
            if let Some((format, name)) = &extra.format {
                checks += 1;
                if !format.accepts(text) {
                    report.fail(path, || wrong_type(path, name, text));
                }
            }
        }
        (Value::Number(number), Some(bounds)) => check_number(bounds, number, path, report),
        _ => {}
    }
    if !extra.values.is_empty() && !extra.values.contains(value) {
        let supported = extra.values.iter().map(|value| value.as_str().map_or_else(|| shown(value), str::to_owned));
        report.fail(path, || Problem::NotSupported(shown(value), supported.collect()));
    }
    checks
}

fn wrong_type(path: &Path<'_>, expected: &str, actual: &str) -> Problem {
    Problem::TypeInvalid(format!("{actual:?}"), format!("{path} in body must be of type {expected}: {actual:?}"))
}

fn is_integer(number: &Number) -> bool {
    number.is_i64() || number.as_f64().is_some_and(|float| float.fract() == 0.0 && float.abs() < 2_f64.powi(53))
}

/// Reports only the first failure of the lengths and the pattern.
fn check_string(extra: &Extra, text: &str, path: &Path<'_>, report: &mut Report<'_>) {
    let invalid = |why: String| Problem::Invalid(format!("{text:?}"), format!("{path} in body should {why}"));
    if let Some(bounds) = &extra.bounds {
        let length = i64::try_from(text.chars().count()).unwrap_or(i64::MAX);
        if let Some(max) = bounds.length.max.filter(|max| length > *max) {
            return report.fail(path, || Problem::TooLong(usize::try_from(max).unwrap_or(0)));
        }
        if let Some(min) = bounds.length.min.filter(|min| length < *min) {
            return report.fail(path, || invalid(format!("be at least {min} chars long")));
        }
    }
    let Some(pattern) = &extra.pattern else { return };
    let source = &pattern.source;
    match pattern.regex() {
        Ok(regex) if regex.is_match(text) => {}
        Ok(_) => report.fail(path, || invalid(format!("match '{source}'"))),
        Err(error) => report.fail(path, || invalid(format!("match '{source}, but pattern is invalid: {error}'"))),
    }
}

fn check_number(bounds: &Bounds, number: &Number, path: &Path<'_>, report: &mut Report<'_>) {
    let (integer, float) = (number.as_i64(), number.as_f64().unwrap_or_default());
    let mut fail = |relation: &str, limit: f64| {
        report.fail(path, || {
            let (value, limit) = match integer {
                Some(integer) => (integer.to_string(), (limit as i64).to_string()),
                None => (go_float(float), go_float(limit)),
            };
            Problem::Invalid(value, format!("{path} in body should be {relation} {limit}"))
        });
    };
    // As upstream, an integer is compared with the limit without its fraction.
    let compare = |limit: f64| integer.map_or_else(|| float.total_cmp(&limit), |integer| integer.cmp(&(limit as i64)));
    if let Some(factor) = bounds.multiple_of {
        let is_multiple = match integer.filter(|_| factor >= 1.0) {
            Some(integer) => integer % (factor as i64) == 0,
            None => {
                let quotient = float / factor;
                factor > 0.0 && (quotient - quotient.round()).abs() <= 1e-9 * quotient.abs()
            }
        };
        if !is_multiple {
            fail("a multiple of", factor);
        }
    }
    let limits = [
        (bounds.number.min, bounds.exclusive_min, Ordering::Less, ["greater than", "greater than or equal to"]),
        (bounds.number.max, bounds.exclusive_max, Ordering::Greater, ["less than", "less than or equal to"]),
    ];
    for (limit, is_exclusive, outside, [strict, inclusive]) in limits {
        if let Some(limit) = limit.filter(|limit| compare(*limit) == outside || is_exclusive && compare(*limit).is_eq())
        {
            fail(if is_exclusive { strict } else { inclusive }, limit);
        }
    }
}

/// Formats a number as Go's `%v` does.
fn go_float(number: f64) -> String {
    let scientific = format!("{number:e}");
    match scientific.split_once('e').and_then(|(digits, exponent)| Some((digits, exponent.parse::<i32>().ok()?))) {
        Some((digits, exponent)) if !(-4..6).contains(&exponent) => format!("{digits}e{exponent:+03}"),
        _ => number.to_string(),
    }
}
