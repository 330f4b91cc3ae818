//! Kubernetes' quantity library.

use std::cmp::Ordering;
use std::rc::Rc;

use corten_api::quantity::{self, ParseQuantityError};

use super::Param::{self, Bool, Double, Int, Str};
use super::versions::SEMVER;
use super::{Function, Overload, function, global, method, with_string};
use crate::cost::Cost;
use crate::types::Opaque;
use crate::value::{Fault, Meter, Outcome, Quantity, Value};

pub(super) static FUNCTIONS: &[Function] = &[
    function("quantity", &[global(&[Str], QUANTITY).costs(Cost::Parse(1))], |args, meter| {
        with_string(args, |text| Quantity::parse(text).map_err(|error| error.to_string())?.into_value(meter))
    }),
    function("isQuantity", &[global(&[Str], Bool).costs(Cost::Parse(1))], |args, _| {
        with_string(args, |text| Ok(Value::Bool(Quantity::parse(text).is_ok())))
    }),
    function("sign", &[global(&[QUANTITY], Int)], |args, _| {
        Ok(Value::Int(receiver(args)?.value.cmp(&quantity::Quantity::ZERO) as i64))
    }),
    function("isInteger", &[method(&[QUANTITY], Bool)], |args, _| Ok(Value::Bool(receiver(args)?.integer().is_some()))),
    function("asInteger", &[method(&[QUANTITY], Int)], |args, _| {
        receiver(args)?.integer().map(Value::Int).ok_or_else(|| "cannot convert value to integer".into())
    }),
    function("asApproximateFloat", &[method(&[QUANTITY], Double)], |args, _| {
        Ok(Value::Double(receiver(args)?.approximate()))
    }),
    function("add", ARITHMETIC, |args, meter| combine(args, |left, right| left + right, meter)),
    function("sub", ARITHMETIC, |args, meter| combine(args, |left, right| left - right, meter)),
    function("isLessThan", COMPARISON, |args, _| Ok(Value::Bool(compare(args)?.is_lt()))),
    function("isGreaterThan", COMPARISON, |args, _| Ok(Value::Bool(compare(args)?.is_gt()))),
    function("compareTo", &[method(&[QUANTITY, QUANTITY], Int), method(&[SEMVER, SEMVER], Int)], |args, _| {
        Ok(Value::Int(compare(args)? as i64))
    }),
];

const QUANTITY: Param = Param::Opaque(Opaque::Quantity);
const ARITHMETIC: &[Overload] = &[method(&[QUANTITY, QUANTITY], QUANTITY), method(&[QUANTITY, Int], QUANTITY)];
const COMPARISON: &[Overload] = &[method(&[QUANTITY, QUANTITY], Bool), method(&[SEMVER, SEMVER], Bool)];

/// A quantity's text: its number, and its suffix as a power of 10 or of 1024.
struct Notation<'t> {
    number: &'t str,
    decimal_exponent: i32,
    binary_exponent: i32,
}

impl<'t> Notation<'t> {
    fn split(text: &'t str) -> Self {
        let (number, suffix) = text.split_at(text.find(char::is_alphabetic).unwrap_or(text.len()));
        let position = |suffixes: &[&str]| suffixes.iter().position(|other| *other == suffix).map(|index| index as i32);
        let decimal = position(&["n", "u", "m", "", "k", "M", "G", "T", "P", "E"]).map(|index| 3 * (index - 3));
        Self {
            number,
            decimal_exponent: decimal.or_else(|| suffix.get(1..)?.parse().ok()).unwrap_or(0),
            binary_exponent: position(&["", "Ki", "Mi", "Gi", "Ti", "Pi", "Ei"]).unwrap_or(0),
        }
    }
}

impl Quantity {
    fn parse(text: &str) -> Result<Self, ParseQuantityError> {
        let value = text.parse()?;
        let notation = Notation::split(text);
        let fraction_digits = notation.number.split_once('.').map_or(0, |(_, fraction)| fraction.len());
        Ok(Self { value, has_fraction: fraction_digits as i64 > i64::from(notation.decimal_exponent) })
    }

    fn into_value<'a>(self, meter: &mut Meter) -> Outcome<'a> {
        meter.allocate(2 * size_of::<Self>())?;
        Ok(Value::Quantity(Rc::new(self)))
    }

    fn integer(self) -> Option<i64> {
        let units = self.value.units();
        (!self.has_fraction && quantity::Quantity::from_units(units) == self.value).then_some(units)
    }

    fn approximate(self) -> f64 {
        let text = self.value.to_string();
        let Notation { number, decimal_exponent, binary_exponent } = Notation::split(&text);
        format!("{number}e{decimal_exponent}").parse().unwrap_or(f64::NAN) * 1024_f64.powi(binary_exponent)
    }
}

fn receiver(args: &[Value<'_>]) -> Result<Quantity, Fault> {
    if let Value::Quantity(quantity) = &args[0] { Ok(**quantity) } else { Err(Fault::NoOverload) }
}

fn combine<'a>(
    args: &[Value<'a>],
    operation: fn(quantity::Quantity, quantity::Quantity) -> quantity::Quantity,
    meter: &mut Meter,
) -> Outcome<'a> {
    let left = receiver(args)?;
    let right = match args[1] {
        Value::Int(units) => Quantity { value: quantity::Quantity::from_units(units), has_fraction: false },
        _ => receiver(&args[1..])?,
    };
    Quantity { value: operation(left.value, right.value), has_fraction: left.has_fraction || right.has_fraction }
        .into_value(meter)
}

fn compare(args: &[Value<'_>]) -> Result<Ordering, Fault> {
    match args {
        [Value::Quantity(left), Value::Quantity(right)] => Ok(left.value.cmp(&right.value)),
        [Value::Semver(left), Value::Semver(right)] => Ok(left.cmp_precedence(right)),
        _ => Err(Fault::NoOverload),
    }
}
