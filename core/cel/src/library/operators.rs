//! The operators of the language, and `size`.

use std::cmp::Ordering;

use super::Param::{A, B, Bool, Bytes, Double, Duration, Int, List, Map, Optional, Str, Timestamp, Uint};
use super::{Function, Implementation, Overload, function, global, method};
use crate::cost::Cost;
use crate::syntax::Selection;
use crate::value::{Fault, Meter, Outcome, Value, concatenate, contains, equal, order};

pub(super) static FUNCTIONS: &[Function] = &[
    function("_==_", &[global(&[A, A], Bool).costs(Cost::Equal)], |args, meter| {
        Ok(Value::Bool(equal(&args[0], &args[1], meter)?))
    }),
    function("_!=_", &[global(&[A, A], Bool).costs(Cost::Compare)], |args, meter| {
        Ok(Value::Bool(!equal(&args[0], &args[1], meter)?))
    }),
    function("!_", &[global(&[Bool], Bool)], |args, _| match args {
        [Value::Bool(value)] => Ok(Value::Bool(!value)),
        _ => Err(Fault::NoOverload),
    }),
    function("_<_", ORDERED, |args, _| compare(args, Ordering::is_lt)),
    function("_<=_", ORDERED, |args, _| compare(args, Ordering::is_le)),
    function("_>_", ORDERED, |args, _| compare(args, Ordering::is_gt)),
    function("_>=_", ORDERED, |args, _| compare(args, Ordering::is_ge)),
    function("_+_", ADD, add),
    function("_-_", SUBTRACT, subtract),
    function("_*_", NUMERIC, |args, _| arithmetic(args, i128::checked_mul, |left, right| left * right)),
    function("_/_", NUMERIC, |args, _| match args {
        [Value::Int(_), Value::Int(0)] | [Value::Uint(_), Value::Uint(0)] => Err("division by zero".into()),
        _ => arithmetic(args, i128::checked_div, |left, right| left / right),
    }),
    function("_%_", &[global(&[Int, Int], Int), global(&[Uint, Uint], Uint)], remainder),
    function("-_", &[global(&[Int], Int), global(&[Double], Double)], |args, _| match args {
        [Value::Int(value)] => value.checked_neg().map(Value::Int).ok_or_else(|| INTEGER_OVERFLOW.into()),
        [Value::Double(value)] => Ok(Value::Double(-value)),
        _ => Err(Fault::NoOverload),
    }),
    function(
        "@in",
        &[global(&[A, List(&A)], Bool).costs(Cost::Membership), global(&[A, Map(&A, &B)], Bool)],
        |args, meter| match &args[1] {
            Value::List(list) => Ok(Value::Bool(contains(list, &args[0], meter)?)),
            Value::Map(map) => Ok(Value::Bool(map.get(&args[0], meter)?.is_some())),
            _ => Err(Fault::NoOverload),
        },
    ),
    Function {
        name: "_?_:_",
        overloads: &[global(&[Bool, A, A], A).costs(Cost::Conditional)],
        implementation: Implementation::Conditional,
    },
    Function {
        name: "_[_]",
        overloads: &[
            global(&[List(&A), Int], A).costs(Cost::ListIndex),
            global(&[Map(&A, &B), A], B).costs(Cost::MapIndex),
            global(&[Optional(&List(&A)), Int], Optional(&A)),
            global(&[Optional(&Map(&A, &B)), A], Optional(&B)),
        ],
        implementation: Implementation::Index(Selection::Required),
    },
    Function {
        name: "_[?_]",
        overloads: &[
            global(&[List(&A), Int], Optional(&A)),
            global(&[Map(&A, &B), A], Optional(&B)),
            global(&[Optional(&List(&A)), Int], Optional(&A)),
            global(&[Optional(&Map(&A, &B)), A], Optional(&B)),
        ],
        implementation: Implementation::Index(Selection::Optional),
    },
    function("size", SIZE, |args, _| args[0].size().map(Value::count).ok_or(Fault::NoOverload)),
];

pub(super) const INTEGER_OVERFLOW: &str = "integer overflow";
pub(super) const UNSIGNED_OVERFLOW: &str = "unsigned integer overflow";

const ORDERED: &[Overload] = &[
    global(&[Bool, Bool], Bool),
    global(&[Int, Int], Bool),
    global(&[Int, Uint], Bool),
    global(&[Int, Double], Bool),
    global(&[Uint, Int], Bool),
    global(&[Uint, Uint], Bool),
    global(&[Uint, Double], Bool),
    global(&[Double, Int], Bool),
    global(&[Double, Uint], Bool),
    global(&[Double, Double], Bool),
    global(&[Str, Str], Bool).costs(Cost::Compare),
    global(&[Bytes, Bytes], Bool).costs(Cost::Compare),
    global(&[Timestamp, Timestamp], Bool),
    global(&[Duration, Duration], Bool),
];

const NUMERIC: &[Overload] =
    &[global(&[Int, Int], Int), global(&[Uint, Uint], Uint), global(&[Double, Double], Double)];

const ADD: &[Overload] = &[
    global(&[Int, Int], Int),
    global(&[Uint, Uint], Uint),
    global(&[Double, Double], Double),
    global(&[Str, Str], Str).costs(Cost::Concatenate),
    global(&[Bytes, Bytes], Bytes).costs(Cost::Concatenate),
    global(&[List(&A), List(&A)], List(&A)).costs(Cost::ConcatenateLists),
    global(&[Duration, Duration], Duration),
    global(&[Duration, Timestamp], Timestamp),
    global(&[Timestamp, Duration], Timestamp),
];

const SUBTRACT: &[Overload] = &[
    global(&[Int, Int], Int),
    global(&[Uint, Uint], Uint),
    global(&[Double, Double], Double),
    global(&[Duration, Duration], Duration),
    global(&[Timestamp, Duration], Timestamp),
    global(&[Timestamp, Timestamp], Duration),
];

const SIZE: &[Overload] = &[
    global(&[Str], Int),
    global(&[Bytes], Int),
    global(&[List(&A)], Int),
    global(&[Map(&A, &B)], Int),
    method(&[Str], Int),
    method(&[Bytes], Int),
    method(&[List(&A)], Int),
    method(&[Map(&A, &B)], Int),
];

fn compare<'a>(args: &[Value<'a>], test: fn(Ordering) -> bool) -> Outcome<'a> {
    Ok(Value::Bool(test(order(&args[0], &args[1])?)))
}

pub(super) fn add<'a>(args: &[Value<'a>], meter: &mut Meter) -> Outcome<'a> {
    match args {
        [Value::String(left), Value::String(right)] => meter.string(&[&**left, &**right].concat()),
        [Value::Bytes(left), Value::Bytes(right)] => meter.bytes(&[&**left, &**right].concat()),
        [Value::List(left), Value::List(right)] => concatenate(left, right, meter),
        [Value::Duration(left), Value::Duration(right)] => duration(i128::from(*left) + i128::from(*right)),
        [Value::Timestamp(time), Value::Duration(span)] | [Value::Duration(span), Value::Timestamp(time)] => {
            time.plus(i128::from(*span))
        }
        _ => arithmetic(args, i128::checked_add, |left, right| left + right),
    }
}

fn subtract<'a>(args: &[Value<'a>], _: &mut Meter) -> Outcome<'a> {
    match args {
        [Value::Duration(left), Value::Duration(right)] => duration(i128::from(*left) - i128::from(*right)),
        [Value::Timestamp(left), Value::Timestamp(right)] => duration(left.nanoseconds() - right.nanoseconds()),
        [Value::Timestamp(time), Value::Duration(span)] => time.plus(-i128::from(*span)),
        _ => arithmetic(args, i128::checked_sub, |left, right| left - right),
    }
}

fn remainder<'a>(args: &[Value<'a>], _: &mut Meter) -> Outcome<'a> {
    match args {
        [Value::Int(_), Value::Int(0)] | [Value::Uint(_), Value::Uint(0)] => Err("modulus by zero".into()),
        [Value::Int(left), Value::Int(right)] => {
            left.checked_rem(*right).map(Value::Int).ok_or_else(|| INTEGER_OVERFLOW.into())
        }
        [Value::Uint(left), Value::Uint(right)] => Ok(Value::Uint(left % right)),
        _ => Err(Fault::NoOverload),
    }
}

fn arithmetic<'a>(
    args: &[Value<'a>],
    integers: fn(i128, i128) -> Option<i128>,
    doubles: fn(f64, f64) -> f64,
) -> Outcome<'a> {
    match *args {
        [Value::Int(left), Value::Int(right)] => {
            let result = integers(left.into(), right.into()).and_then(|result| result.try_into().ok());
            result.map(Value::Int).ok_or_else(|| INTEGER_OVERFLOW.into())
        }
        [Value::Uint(left), Value::Uint(right)] => {
            let result = integers(left.into(), right.into()).and_then(|result| result.try_into().ok());
            result.map(Value::Uint).ok_or_else(|| UNSIGNED_OVERFLOW.into())
        }
        [Value::Double(left), Value::Double(right)] => Ok(Value::Double(doubles(left, right))),
        _ => Err(Fault::NoOverload),
    }
}

fn duration<'a>(nanoseconds: i128) -> Outcome<'a> {
    nanoseconds.try_into().map(Value::Duration).map_err(|_| INTEGER_OVERFLOW.into())
}
