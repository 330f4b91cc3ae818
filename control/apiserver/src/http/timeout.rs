//! The `timeout` query parameter.

use std::time::Duration;

use corten_api::status::Status;
use corten_base::duration;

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
    let invalid = |why| Status::bad_request(format!("invalid timeout specified in the request URL - {why}"));
    duration::parse_signed(text).map(drop).map_err(invalid)
}
