//! Kubernetes' library for semantic versions. The comparisons are shared with quantities.

use std::rc::Rc;

use semver::Version;

use super::Param::{self, Bool, Int, Str};
use super::{Function, Overload, function, global, method};
use crate::cost::Cost;
use crate::types::Opaque;
use crate::value::{Fault, Outcome, Value};

pub(super) static FUNCTIONS: &[Function] = &[
    function(
        "semver",
        &[global(&[Str], SEMVER).costs(Cost::Parse(1)), global(&[Str, Bool], SEMVER).costs(Cost::Parse(1))],
        |args, meter| {
            meter.allocate(size_of::<Version>() + args[0].text_length())?;
            Ok(Value::Semver(Rc::new(parse(args)?)))
        },
    ),
    function(
        "isSemver",
        &[global(&[Str], Bool).costs(Cost::Parse(1)), global(&[Str, Bool], Bool).costs(Cost::Parse(1))],
        |args, _| match parse(args) {
            Err(Fault::NoOverload) => Err(Fault::NoOverload),
            parsed => Ok(Value::Bool(parsed.is_ok())),
        },
    ),
    function("major", PART, |args, _| part(args, |version| version.major)),
    function("minor", PART, |args, _| part(args, |version| version.minor)),
    function("patch", PART, |args, _| part(args, |version| version.patch)),
];

pub(super) const SEMVER: Param = Param::Opaque(Opaque::Semver);
const PART: &[Overload] = &[method(&[SEMVER], Int)];

fn parse(args: &[Value<'_>]) -> Result<Version, Fault> {
    let parsed = match args {
        [Value::String(text)] | [Value::String(text), Value::Bool(false)] => Version::parse(text),
        [Value::String(text), Value::Bool(true)] => Version::parse(&normalize(text)),
        _ => return Err(Fault::NoOverload),
    };
    parsed.map_err(|error| format!("invalid semantic version: {error}").into())
}

/// Removes a `v` and leading zeros, and adds a missing minor or patch number.
fn normalize(text: &str) -> String {
    let without_zeros = |part: &str| match part.trim_start_matches('0') {
        trimmed if part.len() > 1 && !trimmed.starts_with(|c: char| c.is_ascii_digit()) => format!("0{trimmed}"),
        trimmed if part.len() > 1 => trimmed.to_owned(),
        _ => part.to_owned(),
    };
    let mut parts: Vec<String> = text.strip_prefix('v').unwrap_or(text).splitn(3, '.').map(without_zeros).collect();
    if !text.contains(['+', '-']) {
        parts.resize(3, "0".to_owned());
    }
    parts.join(".")
}

fn part<'a>(args: &[Value<'a>], get: fn(&Version) -> u64) -> Outcome<'a> {
    if let [Value::Semver(version)] = args {
        Ok(Value::Int(get(version).cast_signed()))
    } else {
        Err(Fault::NoOverload)
    }
}
