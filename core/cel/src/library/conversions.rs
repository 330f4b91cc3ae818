//! Conversions between types.

use super::Param::{A, Bool, Bytes, Double, Duration, Dyn, Int, Meta, Str, Timestamp, Uint};
use super::network::{CIDR, IP};
use super::operators::{INTEGER_OVERFLOW, UNSIGNED_OVERFLOW};
use super::{Function, function, global};
use crate::cost::Cost;
use crate::types::{DURATION_NAME, TIMESTAMP_NAME};
use crate::value::{Fault, Meter, Outcome, Value, duration, to_text};

pub(super) static FUNCTIONS: &[Function] =
    &[
        function("type", &[global(&[A], Meta(&A))], |args, _| Ok(Value::Type(args[0].type_name()))),
        function("dyn", &[global(&[A], Dyn).costs(Cost::Identity)], |args, _| Ok(args[0].clone())),
        function("bool", &[global(&[Bool], Bool), global(&[Str], Bool)], to_bool),
        function(
            "int",
            &[
                global(&[Int], Int),
                global(&[Uint], Int),
                global(&[Double], Int),
                global(&[Str], Int),
                global(&[Duration], Int),
                global(&[Timestamp], Int),
            ],
            to_int,
        ),
        function(
            "uint",
            &[global(&[Uint], Uint), global(&[Int], Uint), global(&[Double], Uint), global(&[Str], Uint)],
            to_uint,
        ),
        function(
            "double",
            &[global(&[Double], Double), global(&[Int], Double), global(&[Uint], Double), global(&[Str], Double)],
            to_double,
        ),
        function(
            "string",
            &[
                global(&[Str], Str),
                global(&[Bool], Str),
                global(&[Int], Str),
                global(&[Uint], Str),
                global(&[Double], Str),
                global(&[Bytes], Str).costs(Cost::ToString),
                global(&[Duration], Str),
                global(&[Timestamp], Str),
                global(&[IP], Str),
                global(&[CIDR], Str),
            ],
            |args, meter| match &args[0] {
                Value::String(_) => Ok(args[0].clone()),
                other => meter.string(&to_text(other)?),
            },
        ),
        function("bytes", &[global(&[Bytes], Bytes), global(&[Str], Bytes).costs(Cost::ToBytes)], |args, meter| {
            match &args[0] {
                Value::Bytes(_) => Ok(args[0].clone()),
                Value::String(text) => meter.bytes(text.as_bytes()),
                _ => Err(Fault::NoOverload),
            }
        }),
        // As in cel-go, `duration(int)` is declared but fails.
        function(
            "duration",
            &[global(&[Duration], Duration), global(&[Int], Duration), global(&[Str], Duration)],
            |args, _| match &args[0] {
                Value::Duration(_) => Ok(args[0].clone()),
                Value::String(text) => parsed(duration::parse(text).map(Value::Duration), DURATION_NAME),
                _ => Err(Fault::NoOverload),
            },
        ),
        function(
            "timestamp",
            &[global(&[Timestamp], Timestamp), global(&[Int], Timestamp), global(&[Str], Timestamp)],
            |args, _| match &args[0] {
                Value::Timestamp(_) => Ok(args[0].clone()),
                Value::Int(seconds) => crate::value::Timestamp::EPOCH.plus(i128::from(*seconds) * duration::SECOND),
                Value::String(text) => match crate::value::Timestamp::parse(text) {
                    Some(time) => time.plus(0),
                    None => parsed(None, TIMESTAMP_NAME),
                },
                _ => Err(Fault::NoOverload),
            },
        ),
    ];

const TWO_TO_THE_63: f64 = (1_u64 << 63) as f64;

fn parsed<'a>(value: Option<Value<'a>>, type_name: &str) -> Outcome<'a> {
    value.ok_or_else(|| format!("type conversion error from 'string' to '{type_name}'").into())
}

fn to_bool<'a>(args: &[Value<'a>], _: &mut Meter) -> Outcome<'a> {
    match &args[0] {
        Value::Bool(value) => Ok(Value::Bool(*value)),
        Value::String(text) => match &**text {
            "1" | "t" | "T" | "true" | "True" | "TRUE" => Ok(Value::Bool(true)),
            "0" | "f" | "F" | "false" | "False" | "FALSE" => Ok(Value::Bool(false)),
            _ => parsed(None, "bool"),
        },
        _ => Err(Fault::NoOverload),
    }
}

fn to_int<'a>(args: &[Value<'a>], _: &mut Meter) -> Outcome<'a> {
    let value = match &args[0] {
        Value::Int(value) | Value::Duration(value) => Some(*value),
        Value::Uint(value) => i64::try_from(*value).ok(),
        Value::Double(value) => (value.abs() < TWO_TO_THE_63).then_some(*value as i64),
        Value::Timestamp(time) => Some(time.seconds),
        Value::String(text) => return parsed(text.parse().ok().map(Value::Int), "int"),
        _ => return Err(Fault::NoOverload),
    };
    value.map(Value::Int).ok_or_else(|| INTEGER_OVERFLOW.into())
}

fn to_uint<'a>(args: &[Value<'a>], _: &mut Meter) -> Outcome<'a> {
    let value = match &args[0] {
        Value::Uint(value) => Some(*value),
        Value::Int(value) => u64::try_from(*value).ok(),
        Value::Double(value) => (0.0..2.0 * TWO_TO_THE_63).contains(value).then_some(*value as u64),
        Value::String(text) => {
            return parsed(text.parse().ok().filter(|_| !text.starts_with('+')).map(Value::Uint), "uint");
        }
        _ => return Err(Fault::NoOverload),
    };
    value.map(Value::Uint).ok_or_else(|| UNSIGNED_OVERFLOW.into())
}

fn to_double<'a>(args: &[Value<'a>], _: &mut Meter) -> Outcome<'a> {
    match &args[0] {
        Value::Double(value) => Ok(Value::Double(*value)),
        Value::Int(value) => Ok(Value::Double(*value as f64)),
        Value::Uint(value) => Ok(Value::Double(*value as f64)),
        Value::String(text) => {
            let in_range = |value: &f64| value.is_finite() || !text.contains(|c: char| c.is_ascii_digit());
            parsed(text.parse().ok().filter(in_range).map(Value::Double), "double")
        }
        _ => Err(Fault::NoOverload),
    }
}
