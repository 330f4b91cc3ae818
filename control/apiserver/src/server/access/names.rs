//! The names that can be added and revoked.

use corten_api::status::Status;

use crate::authn::revocation::is_component;
use crate::identity::Identity;

const MAX_NEW_BYTES: usize = 63;
/// The names of an OpenID provider can include its URL.
const MAX_REVOKED_BYTES: usize = 512;
/// Another name for the user of that file.
const ADMIN_FILE: &str = "admin.conf";

/// Whether a text is the name of an object, of at most this length.
pub(super) fn is_object_name(text: &str, max_bytes: usize) -> bool {
    let is_plain = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit();
    text.len() <= max_bytes
        && text.starts_with(is_plain)
        && text.ends_with(is_plain)
        && text.chars().all(|c| is_plain(c) || c == '-' || c == '.')
}

/// Checks the name of a new user. Without `:`, `#` and `@`, it differs from the default names of an OpenID provider.
pub(super) fn check_new(name: &str) -> Result<(), Status> {
    if is_component(name) || name == ADMIN_FILE || name == Identity::admin().name {
        return Err(Status::bad_request(format!("the name {name:?} is reserved: choose another")));
    }
    if !is_object_name(name, MAX_NEW_BYTES) {
        return Err(Status::bad_request(format!(
            "{name:?} is not a valid user name: use up to {MAX_NEW_BYTES} lowercase letters and digits, with hyphens \
             or dots between them"
        )));
    }
    Ok(())
}

/// Returns the user that `corten user revoke` means by a name.
pub(super) fn revocable(name: &str) -> Result<String, Status> {
    let why = match name {
        ADMIN_FILE => return Ok(Identity::admin().name),
        _ if name.is_empty() || name.len() > MAX_REVOKED_BYTES || name.contains(char::is_control) => {
            "is not a user name"
        }
        _ if name.starts_with("system:node:") => "is a node: use `corten node remove`",
        _ if name.starts_with("system:bootstrap:") => "is a join token: use `corten token delete`",
        _ if name.starts_with("system:serviceaccount:") => "is a service account: delete it to end its tokens",
        _ if is_component(name) => "is a part of the cluster, and cannot be revoked",
        _ => return Ok(name.to_owned()),
    };
    Err(Status::bad_request(format!("{name:?} {why}")))
}
