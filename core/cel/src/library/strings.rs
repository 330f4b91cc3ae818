//! String functions: those of the language, and version 2 of cel-go's extension. Indexes count characters.

use std::fmt::Write;

use super::Param::{Bool, Int, List, Str};
use super::{Function, Overload, function, global, method, with_string};
use crate::cost::Cost;
use crate::value::{self, Fault, Meter, Outcome, Value};

pub(super) static FUNCTIONS: &[Function] = &[
    function("contains", &[method(&[Str, Str], Bool).costs(Cost::Substring)], |args, _| {
        test(args, |text, part| text.contains(part))
    }),
    function("startsWith", AFFIX, |args, _| test(args, |text, prefix| text.starts_with(prefix))),
    function("endsWith", AFFIX, |args, _| test(args, |text, suffix| text.ends_with(suffix))),
    function("lowerAscii", SCAN, |args, meter| with_string(args, |text| meter.string(&text.to_ascii_lowercase()))),
    function("upperAscii", SCAN, |args, meter| with_string(args, |text| meter.string(&text.to_ascii_uppercase()))),
    function("trim", SCAN, |args, meter| with_string(args, |text| meter.string(text.trim()))),
    function("charAt", &[method(&[Str, Int], Str)], |args, meter| {
        let [Value::String(text), Value::Int(index)] = args else { return Err(Fault::NoOverload) };
        let rest = &text[byte_offset(text, *index)?..];
        meter.string(&rest[..rest.chars().next().map_or(0, char::len_utf8)])
    }),
    function(
        "substring",
        &[method(&[Str, Int], Str).costs(Cost::Scan), method(&[Str, Int, Int], Str).costs(Cost::Scan)],
        substring,
    ),
    function(
        "replace",
        &[method(&[Str, Str, Str], Str).costs(Cost::Replace), method(&[Str, Str, Str, Int], Str).costs(Cost::Replace)],
        replace,
    ),
    function(
        "split",
        &[method(&[Str, Str], List(&Str)).costs(Cost::Split), method(&[Str, Str, Int], List(&Str)).costs(Cost::Split)],
        split,
    ),
    function(
        "join",
        &[method(&[List(&Str)], Str).costs(Cost::Join), method(&[List(&Str), Str], Str).costs(Cost::Join)],
        join,
    ),
    function("strings.quote", &[global(&[Str], Str).costs(Cost::Quote)], |args, meter| {
        with_string(args, |text| meter.string(&quote(text, false)))
    }),
];

pub(super) static MUTATION_FUNCTIONS: &[Function] =
    &[function("jsonpatch.escapeKey", &[global(&[Str], Str).costs(Cost::Scan)], |args, meter| {
        with_string(args, |key| meter.string(&key.replace('~', "~0").replace('/', "~1")))
    })];

const AFFIX: &[Overload] = &[method(&[Str, Str], Bool).costs(Cost::Affix)];
const SCAN: &[Overload] = &[method(&[Str], Str).costs(Cost::Scan)];

fn test<'a>(args: &[Value<'a>], test: fn(&str, &str) -> bool) -> Outcome<'a> {
    let [Value::String(text), Value::String(other)] = args else { return Err(Fault::NoOverload) };
    Ok(Value::Bool(test(text, other)))
}

/// Converts the index of a character, or of the end of the text.
fn byte_offset(text: &str, index: i64) -> Result<usize, Fault> {
    let mut offsets = text.char_indices().map(|(offset, _)| offset).chain([text.len()]);
    let offset = usize::try_from(index).ok().and_then(|index| offsets.nth(index));
    offset.ok_or_else(|| format!("index out of range: {index}").into())
}

/// Reads an optional limit on a number of results. A negative one means no limit.
pub(super) fn limit(arg: Option<&Value<'_>>) -> Result<usize, Fault> {
    match arg {
        None => Ok(usize::MAX),
        Some(Value::Int(limit)) => Ok(usize::try_from(*limit).unwrap_or(usize::MAX)),
        Some(_) => Err(Fault::NoOverload),
    }
}

fn substring<'a>(args: &[Value<'a>], meter: &mut Meter) -> Outcome<'a> {
    match args {
        [Value::String(text), Value::Int(start)] => meter.string(&text[byte_offset(text, *start)?..]),
        [Value::String(_), Value::Int(start), Value::Int(end)] if start > end => {
            Err(format!("invalid substring range. start: {start}, end: {end}").into())
        }
        [Value::String(text), Value::Int(start), Value::Int(end)] => {
            meter.string(&text[byte_offset(text, *start)?..byte_offset(text, *end)?])
        }
        _ => Err(Fault::NoOverload),
    }
}

/// Implements `indexOf`, or `lastIndexOf` if `last`, on a string.
pub(super) fn index_of<'a>(args: &[Value<'a>], last: bool) -> Outcome<'a> {
    let (text, part, start) = match args {
        [Value::String(text), Value::String(part)] => (&**text, &**part, if last { text.len() } else { 0 }),
        [Value::String(text), Value::String(part), Value::Int(index)] => match byte_offset(text, *index) {
            Ok(start) => (&**text, &**part, start),
            Err(fault) if *index < 0 => return Err(fault),
            Err(_) if part.is_empty() => return Ok(Value::Int(*index)),
            Err(_) => return Ok(Value::Int(-1)),
        },
        _ => return Err(Fault::NoOverload),
    };
    let found = if last {
        text[..text.floor_char_boundary(start + part.len())].rfind(part)
    } else {
        text[start..].find(part).map(|offset| start + offset)
    };
    Ok(found.map_or(Value::Int(-1), |offset| Value::count(text[..offset].chars().count())))
}

fn replace<'a>(args: &[Value<'a>], meter: &mut Meter) -> Outcome<'a> {
    let [Value::String(text), Value::String(old), Value::String(new), ..] = args else { return Err(Fault::NoOverload) };
    let count = text.matches(&**old).take(limit(args.get(3))?).count();
    meter.allocate(count.saturating_mul(new.len()))?;
    meter.string(&text.replacen(&**old, new, count))
}

fn split<'a>(args: &[Value<'a>], meter: &mut Meter) -> Outcome<'a> {
    let [Value::String(text), Value::String(separator), ..] = args else { return Err(Fault::NoOverload) };
    let limit = limit(args.get(2))?;
    if !separator.is_empty() {
        return value::List::of_strings(text.splitn(limit, &**separator), meter);
    }
    let characters = text.char_indices().take(limit).enumerate().map(|(index, (offset, character))| {
        if index + 1 == limit { &text[offset..] } else { &text[offset..offset + character.len_utf8()] }
    });
    value::List::of_strings(characters, meter)
}

fn join<'a>(args: &[Value<'a>], meter: &mut Meter) -> Outcome<'a> {
    let (list, separator) = match args {
        [Value::List(list)] => (list, ""),
        [Value::List(list), Value::String(separator)] => (list, &**separator),
        _ => return Err(Fault::NoOverload),
    };
    let mut joined = String::new();
    for index in 0..list.len() {
        let Value::String(text) = list.at(index, meter)? else { return Err(Fault::NoOverload) };
        meter.allocate(separator.len() + text.len())?;
        joined.extend([if index == 0 { "" } else { separator }, &text]);
    }
    meter.string(&joined)
}

/// Returns a string literal. Control characters without a short escape are kept, unless `escape_all`.
pub(super) fn quote(text: &str, escape_all: bool) -> String {
    let mut quoted = String::from('"');
    for character in text.chars() {
        match "\x07\x08\x0c\n\r\t\x0b\\\"".find(character) {
            Some(index) => quoted.extend(["\\", &"abfnrtv\\\""[index..=index]]),
            None if escape_all && character.is_ascii_control() => {
                let _ = write!(quoted, "\\x{:02x}", u32::from(character));
            }
            None => quoted.push(character),
        }
    }
    quoted + "\""
}
