//! The request headers that tell an extension API server who the user is.

use corten_api::status::Status;
use http::{HeaderMap, HeaderName, HeaderValue};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};

use crate::http::request::remove_headers;
use crate::identity::Identity;

pub(crate) const USER_HEADER: &str = "X-Remote-User";
pub(crate) const UID_HEADER: &str = "X-Remote-Uid";
pub(crate) const GROUP_HEADER: &str = "X-Remote-Group";
pub(crate) const EXTRA_PREFIX: &str = "X-Remote-Extra-";

/// The characters of an extra's key that are percent-encoded in a header name.
const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_');

/// Replaces all `X-Remote-*` headers with those of `user`.
pub(crate) fn set_user(headers: &mut HeaderMap, user: &Identity) -> Result<(), Status> {
    remove_headers(headers, "x-remote-");
    let mut append = |name: &str, value: &str| {
        let invalid = || Status::bad_request(format!("the user's {value:?} cannot be sent in the header {name}"));
        // The backend would trim the value, and see another user or group.
        let header = HeaderValue::from_bytes(value.as_bytes()).ok().filter(|_| value.trim_ascii() == value);
        let name = HeaderName::from_bytes(name.as_bytes()).map_err(|_| invalid())?;
        headers.try_append(name, header.ok_or_else(invalid)?).map(drop).map_err(|_| invalid())
    };
    append(USER_HEADER, &user.name)?;
    if !user.uid.is_empty() {
        append(UID_HEADER, &user.uid)?;
    }
    user.groups.iter().try_for_each(|group| append(GROUP_HEADER, group))?;
    for (key, values) in &user.extra {
        let name = format!("{EXTRA_PREFIX}{}", utf8_percent_encode(key, ESCAPED));
        values.iter().try_for_each(|value| append(&name, value))?;
    }
    Ok(())
}
