//! The accessors of timestamps and durations.

use jiff::civil::DateTime;

use super::Param::{self, Duration, Int, Str};
use super::{Function, Overload, function, method};
use crate::value::duration::{HOUR, MILLISECOND, MINUTE, SECOND};
use crate::value::{Fault, Meter, Outcome, Value};

pub(super) static FUNCTIONS: &[Function] = &[
    function("getFullYear", DATE_PART, |args, meter| part(args, meter, None, |time| time.year().into())),
    function("getMonth", DATE_PART, |args, meter| part(args, meter, None, |time| i64::from(time.month()) - 1)),
    function("getDate", DATE_PART, |args, meter| part(args, meter, None, |time| time.day().into())),
    function("getDayOfMonth", DATE_PART, |args, meter| part(args, meter, None, |time| i64::from(time.day()) - 1)),
    function("getDayOfYear", DATE_PART, |args, meter| {
        part(args, meter, None, |time| i64::from(time.day_of_year()) - 1)
    }),
    function("getDayOfWeek", DATE_PART, |args, meter| {
        part(args, meter, None, |time| time.weekday().to_sunday_zero_offset().into())
    }),
    function("getHours", TIME_PART, |args, meter| part(args, meter, Some(HOUR), |time| time.hour().into())),
    function("getMinutes", TIME_PART, |args, meter| part(args, meter, Some(MINUTE), |time| time.minute().into())),
    function("getSeconds", TIME_PART, |args, meter| part(args, meter, Some(SECOND), |time| time.second().into())),
    function("getMilliseconds", TIME_PART, |args, meter| {
        part(args, meter, Some(MILLISECOND), |time| time.millisecond().into())
    }),
];

const DATE_PART: &[Overload] = &[method(&[Param::Timestamp], Int), method(&[Param::Timestamp, Str], Int)];
const TIME_PART: &[Overload] =
    &[method(&[Param::Timestamp], Int), method(&[Param::Timestamp, Str], Int), method(&[Duration], Int)];

/// Returns a field of a timestamp, in UTC or a given zone, or the number of whole units in a duration.
fn part<'a>(args: &[Value<'a>], meter: &mut Meter, unit: Option<i128>, field: fn(DateTime) -> i64) -> Outcome<'a> {
    Ok(Value::Int(match (args, unit) {
        ([Value::Timestamp(time)], _) => field(time.civil(0)),
        ([Value::Timestamp(time), Value::String(zone)], _) => field(time.civil(time.offset_in(zone, meter)?)),
        ([Value::Duration(nanoseconds)], Some(unit)) => (i128::from(*nanoseconds) / unit) as i64,
        _ => return Err(Fault::NoOverload),
    }))
}
