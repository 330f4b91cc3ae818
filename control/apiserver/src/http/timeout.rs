//! The `timeout` query parameter.

use std::time::Duration;

use corten_api::duration;
use corten_api::status::Status;

use super::request::Query;

/// Returns the timeout that the client asked for. As upstream, zero and negative values set none.
pub(crate) fn requested(query: &Query) -> Option<Duration> {
    query.get("timeout").and_then(duration::parse).filter(|timeout| !timeout.is_zero())
}

/// The response to a request that exceeded its timeout. A write may still take effect.
pub(crate) fn exceeded(why: &str) -> Status {
    Status::failure(504, "Timeout", format!("Timeout: request did not complete within requested timeout - {why}"))
}

/// Rejects a `timeout` that is not a Go duration, with Go's wording.
pub(crate) fn validate(query: &Query) -> Result<(), Status> {
    let Some(text) = query.get("timeout").filter(|text| !text.is_empty()) else { return Ok(()) };
    let unsigned = text.strip_prefix(['-', '+']).unwrap_or(text);
    if duration::parse(unsigned).is_some() {
        return Ok(());
    }
    let is_number = |letter: char| letter.is_ascii_digit() || letter == '.';
    let is_unknown = |unit: &&str| !unit.is_empty() && duration::parse(&format!("1{unit}")).is_none();
    let why = match unsigned.split(is_number).find(is_unknown) {
        _ if !unsigned.starts_with(is_number) => "invalid duration".to_owned(),
        Some(unit) => format!("unknown unit {unit:?} in duration"),
        None if unsigned.ends_with(is_number) => "missing unit in duration".to_owned(),
        None => "invalid duration".to_owned(),
    };
    Err(Status::bad_request(format!("invalid timeout specified in the request URL - time: {why} {text:?}")))
}
