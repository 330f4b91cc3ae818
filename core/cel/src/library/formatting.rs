//! `format`, as in version 2 of cel-go's strings extension with the locale `en-US`.

use std::fmt::Write;

use super::Param::{Dyn, List, Str};
use super::strings::quote;
use super::{Function, function, method};
use crate::cost::Cost;
use crate::types::{DURATION_NAME, TIMESTAMP_NAME, Type};
use crate::value::{Fault, Meter, Outcome, Value, to_text};

pub(super) static FUNCTIONS: &[Function] =
    &[function("format", &[method(&[Str, List(&Dyn)], Str).costs(Cost::Format)], format)];

const DEFAULT_PRECISION: usize = 6;
const MAX_PRECISION: usize = 100;

/// Literal text, and the clause that follows it.
struct Piece<'t> {
    text: &'t str,
    clause: Option<Clause>,
}

#[derive(Clone, Copy)]
struct Clause {
    verb: char,
    precision: usize,
}

/// Removes the first piece from `rest`.
fn next_piece<'t>(rest: &mut &'t str) -> Result<Piece<'t>, String> {
    let Some((text, after)) = rest.split_once('%') else {
        return Ok(Piece { text: std::mem::take(rest), clause: None });
    };
    if let Some(after) = after.strip_prefix('%') {
        let text = &rest[..=text.len()];
        *rest = after;
        return Ok(Piece { text, clause: None });
    }
    let (precision, after) = match after.strip_prefix('.') {
        None => (DEFAULT_PRECISION, after),
        Some(digits) => {
            let (digits, after) = digits.split_at(digits.bytes().take_while(u8::is_ascii_digit).count());
            let precision = digits.parse().ok().filter(|precision| *precision <= MAX_PRECISION);
            let problem = || format!("could not parse formatting clause: precision must be 0 to {MAX_PRECISION}");
            (precision.ok_or_else(problem)?, after)
        }
    };
    let verb = after.chars().next().ok_or("unexpected end of string")?;
    if !"sdfebxXo".contains(verb) {
        return Err(format!("could not parse formatting clause: unrecognized formatting clause \"{verb}\""));
    }
    *rest = &after[1..];
    Ok(Piece { text, clause: Some(Clause { verb, precision }) })
}

impl Clause {
    /// Checks the name of an argument's type.
    fn accept(self, type_name: &str) -> Result<(), String> {
        const PRINTABLE: &[&str] = &[
            "string",
            "bool",
            "bytes",
            "int",
            "uint",
            "double",
            "map",
            "list",
            "type",
            "null_type",
            DURATION_NAME,
            TIMESTAMP_NAME,
        ];
        let (allowed, rule): (&[&str], &str) = match self.verb {
            'd' => (&["int", "uint"], "decimal clause can only be used on integers"),
            'o' => (&["int", "uint"], "octal clause can only be used on integers"),
            'f' => (&["double"], "fixed-point clause can only be used on doubles"),
            'e' => (&["double"], "scientific clause can only be used on doubles"),
            'b' => (&["int", "uint", "bool"], "only integers and bools can be formatted as binary"),
            'x' | 'X' => (
                &["int", "uint", "string", "bytes"],
                "only integers, byte buffers, and strings can be formatted as hex",
            ),
            _ => (
                PRINTABLE,
                "string clause can only be used on strings, bools, bytes, ints, doubles, maps, lists, types, \
                 durations, and timestamps",
            ),
        };
        if allowed.contains(&type_name) {
            Ok(())
        } else {
            Err(format!("error during formatting: {rule}, was given {type_name}"))
        }
    }

    fn apply(self, value: &Value<'_>, meter: &mut Meter) -> Result<String, Fault> {
        self.accept(value.type_name())?;
        let text = match (self.verb, value) {
            ('s', Value::List(_) | Value::Map(_) | Value::Null | Value::Type(_)) => literal(value, meter)?,
            ('s' | 'd', _) => to_text(value)?,
            ('f', Value::Double(number)) => fixed_point(*number, self.precision),
            // For `%e`, the precision acts as the minimum width.
            (_, Value::Double(number)) => format!("{:>1$}", scientific(*number), self.precision),
            (_, Value::String(text)) => hex(text.as_bytes()),
            (_, Value::Bytes(bytes)) => hex(bytes),
            (_, Value::Bool(value)) => u8::from(*value).to_string(),
            (_, Value::Int(number)) if *number < 0 => format!("-{}", self.digits(number.unsigned_abs())),
            (_, Value::Int(number)) => self.digits(number.unsigned_abs()),
            (_, Value::Uint(number)) => self.digits(*number),
            _ => return Err(Fault::NoOverload),
        };
        Ok(if self.verb == 'X' { text.to_ascii_uppercase() } else { text })
    }

    fn digits(self, number: u64) -> String {
        match self.verb {
            'b' => format!("{number:b}"),
            'o' => format!("{number:o}"),
            _ => format!("{number:x}"),
        }
    }
}

fn format<'a>(args: &[Value<'a>], meter: &mut Meter) -> Outcome<'a> {
    let [Value::String(format), Value::List(values)] = args else { return Err(Fault::NoOverload) };
    let (mut rest, mut index, mut result) = (&**format, 0, String::new());
    while !rest.is_empty() {
        let Piece { text, clause } = next_piece(&mut rest)?;
        result.push_str(text);
        if let Some(clause) = clause {
            let value = values.get(index, meter)?.ok_or_else(|| format!("index {index} out of range"))?;
            let formatted = clause.apply(&value, meter)?;
            meter.allocate(formatted.len())?;
            result.push_str(&formatted);
            index += 1;
        }
    }
    meter.string(&result)
}

/// Checks a literal format string against the types in a literal list. An error has the index of the argument at fault, if any.
pub(crate) fn validate_format(mut format: &str, args: &[&Type]) -> Result<(), (Option<usize>, String)> {
    let mut index = 0;
    while !format.is_empty() {
        let Some(clause) = next_piece(&mut format).map_err(|message| (None, message))?.clause else { continue };
        let ty = *args.get(index).ok_or_else(|| (None, format!("index {index} out of range")))?;
        let name = match ty {
            Type::Null => "null_type".to_owned(),
            Type::Duration => DURATION_NAME.to_owned(),
            Type::Timestamp => TIMESTAMP_NAME.to_owned(),
            _ => ty.to_string().split('(').next().unwrap_or_default().to_owned(),
        };
        if !ty.is_wildcard() {
            clause.accept(&name).map_err(|message| (Some(index), message))?;
        }
        index += 1;
    }
    if index < args.len() {
        let message = format!("too many arguments supplied to string.format (expected {index}, got {})", args.len());
        return Err((None, message));
    }
    Ok(())
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().fold(String::new(), |mut text, byte| {
        let _ = write!(text, "{byte:02x}");
        text
    })
}

/// Formats with a comma between groups of three digits.
fn fixed_point(number: f64, precision: usize) -> String {
    if !number.is_finite() {
        return number.to_string().replace("inf", "∞");
    }
    let mut text = format!("{number:.precision$}");
    let whole = text.find('.').unwrap_or(text.len());
    for position in (usize::from(text.starts_with('-')) + 1..whole.saturating_sub(2)).rev().step_by(3) {
        text.insert(position, ',');
    }
    text
}

/// Formats as `1.500000×10⁰³`.
fn scientific(number: f64) -> String {
    let plain = format!("{number:.DEFAULT_PRECISION$e}");
    let Some((digits, exponent)) = plain.split_once('e') else { return fixed_point(number, 0) };
    let (sign, magnitude) = exponent.strip_prefix('-').map_or(("", exponent), |magnitude| ("⁻", magnitude));
    let superscript = |digit: char| "⁰¹²³⁴⁵⁶⁷⁸⁹".chars().nth(digit.to_digit(10)? as usize);
    let exponent: String = format!("{magnitude:0>2}").chars().filter_map(superscript).collect();
    format!("{digits}×10{sign}{exponent}")
}

/// Formats a value as it appears in a list for `%s`, which resembles a CEL literal.
pub(crate) fn literal(value: &Value<'_>, meter: &mut Meter) -> Result<String, Fault> {
    let text = match value {
        Value::List(list) => {
            let elements = (0..list.len()).map(|index| literal(&list.at(index, meter)?, meter));
            format!("[{}]", elements.collect::<Result<Vec<_>, _>>()?.join(", "))
        }
        Value::Map(map) => {
            let entries = map.keys().map(|key| Ok((literal(&key, meter)?, literal(&map.at(&key, meter)?, meter)?)));
            let mut entries: Vec<(String, String)> = entries.collect::<Result<_, Fault>>()?;
            entries.sort();
            format!("{{{}}}", entries.into_iter().map(|(key, value)| key + ":" + &value).collect::<Vec<_>>().join(", "))
        }
        _ => scalar_literal(value)?,
    };
    meter.allocate(size_of::<String>() + text.len())?;
    Ok(text)
}

fn scalar_literal(value: &Value<'_>) -> Result<String, Fault> {
    Ok(match value {
        Value::Null => "null".to_owned(),
        Value::Type(name) => (*name).to_owned(),
        Value::Bool(_) | Value::Int(_) | Value::Uint(_) => to_text(value)?,
        Value::Double(number) if number.is_finite() => format!("{number:.DEFAULT_PRECISION$}"),
        Value::Double(_) | Value::String(_) => quote(&to_text(value)?, true),
        Value::Bytes(_) => format!("b{}", quote(&to_text(value)?, true)),
        Value::Duration(_) => format!("duration(\"{}\")", to_text(value)?),
        Value::Timestamp(_) => format!("timestamp(\"{}\")", to_text(value)?),
        _ => return Err(format!("error during formatting: no formatting function for {}", value.type_name()).into()),
    })
}
