//! The result of `string()`.

use super::{Fault, Value, duration};

/// Returns the result of `string(value)`.
pub(crate) fn to_text(value: &Value<'_>) -> Result<String, Fault> {
    Ok(match value {
        Value::String(text) => (**text).to_owned(),
        Value::Bool(value) => value.to_string(),
        Value::Int(value) => value.to_string(),
        Value::Uint(value) => value.to_string(),
        Value::Double(value) => double_to_text(*value),
        Value::Bytes(bytes) => {
            str::from_utf8(bytes).map_err(|_| "invalid UTF-8 in bytes, cannot convert to string")?.to_owned()
        }
        Value::Duration(nanoseconds) => duration::to_text(*nanoseconds),
        Value::Timestamp(time) => time.to_text(),
        Value::Ip(address) => address.to_string(),
        Value::Cidr(cidr) => format!("{}/{}", cidr.address, cidr.prefix_length),
        _ => return Err(Fault::NoOverload),
    })
}

/// Formats like Go's `%g`: the shortest digits, with an exponent below 0.0001 and from 1,000,000.
fn double_to_text(value: f64) -> String {
    if value.is_infinite() {
        return if value > 0.0 { "+Inf" } else { "-Inf" }.to_owned();
    }
    let scientific = format!("{value:e}");
    match scientific.split_once('e').map(|(digits, exponent)| (digits, exponent.parse::<i32>())) {
        Some((digits, Ok(exponent))) if !(-4..6).contains(&exponent) => format!("{digits}e{exponent:+03}"),
        _ => value.to_string(),
    }
}
