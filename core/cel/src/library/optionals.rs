//! Functions on optional values.

use super::Param::{A, Bool, List, Optional};
use super::{Function, Implementation, function, global, method};
use crate::value::{self, Fault, Meter, Outcome, Value};

pub(super) static FUNCTIONS: &[Function] = &[
    function("optional.none", &[global(&[], Optional(&A))], |_, _| Ok(Value::Optional(None))),
    function("optional.of", &[global(&[A], Optional(&A))], |args, meter| Value::optional(Some(args[0].clone()), meter)),
    function("optional.ofNonZeroValue", &[global(&[A], Optional(&A))], |args, meter| {
        Value::optional(Some(args[0].clone()).filter(|value| !is_zero(value)), meter)
    }),
    function("hasValue", &[method(&[Optional(&A)], Bool)], |args, _| match args {
        [Value::Optional(value)] => Ok(Value::Bool(value.is_some())),
        _ => Err(Fault::NoOverload),
    }),
    function("value", &[method(&[Optional(&A)], A)], |args, _| match args {
        [Value::Optional(value)] => value.as_deref().cloned().ok_or_else(|| "optional.none() dereference".into()),
        _ => Err(Fault::NoOverload),
    }),
    Function {
        name: "or",
        overloads: &[method(&[Optional(&A), Optional(&A)], Optional(&A))],
        implementation: Implementation::Alternative { unwrap: false },
    },
    Function {
        name: "orValue",
        overloads: &[method(&[Optional(&A), A], A)],
        implementation: Implementation::Alternative { unwrap: true },
    },
    function("first", &[method(&[List(&A)], Optional(&A))], |args, meter| match args {
        [Value::List(list)] => Value::optional(list.get(0, meter)?, meter),
        _ => Err(Fault::NoOverload),
    }),
    function("last", &[method(&[List(&A)], Optional(&A))], |args, meter| match args {
        [Value::List(list)] => Value::optional(list.get(list.len().saturating_sub(1), meter)?, meter),
        _ => Err(Fault::NoOverload),
    }),
    function("optional.unwrap", &[global(&[List(&Optional(&A))], List(&A))], unwrap),
    function("unwrapOpt", &[method(&[List(&Optional(&A))], List(&A))], unwrap),
];

fn is_zero(value: &Value<'_>) -> bool {
    match value {
        Value::Null | Value::Bool(false) | Value::Int(0) | Value::Uint(0) | Value::Duration(0) => true,
        Value::Double(number) => *number == 0.0,
        _ => value.size() == Some(0),
    }
}

/// Returns the values of the optionals in a list that have one.
fn unwrap<'a>(args: &[Value<'a>], meter: &mut Meter) -> Outcome<'a> {
    let [Value::List(list)] = args else { return Err(Fault::NoOverload) };
    let mut values = Vec::new();
    for element in list.to_vec(meter)? {
        let Value::Optional(value) = element else { return Err(Fault::NoOverload) };
        values.extend(value.as_deref().cloned());
    }
    value::List::build(values, meter)
}
