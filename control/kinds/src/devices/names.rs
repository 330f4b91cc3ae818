//! Validation of pool, attribute and capacity names.

use corten_api::field::{FieldErrors, Problem};

use crate::text;

/// Maximum lengths of a pool name and of an identifier, in bytes.
const MAX_POOL_NAME_LENGTH: usize = 253;
const MAX_IDENTIFIER_LENGTH: usize = 32;
const C_IDENTIFIER: &str = "a valid C identifier must start with alphabetic character or '_', followed by a string of alphanumeric characters or '_' (e.g. 'my_name',  or 'MY_NAME',  or 'MyName', regex used for validation is '[A-Za-z_][A-Za-z0-9_]*')";

pub(super) fn pool(name: &str, path: &str, errs: &mut FieldErrors) {
    if name.is_empty() {
        return errs.required(path, "");
    }
    if name.len() > MAX_POOL_NAME_LENGTH {
        errs.push(path, Problem::TooLong(MAX_POOL_NAME_LENGTH));
    }
    for part in name.split('/') {
        text::subdomain(part, path, errs);
    }
}

/// Validates `identifier` or `domain/identifier`.
pub(super) fn qualified(name: &str, path: &str, errs: &mut FieldErrors) {
    match name.split_once('/') {
        None if name.is_empty() => errs.required(path, "name required"),
        None => identifier(name, path, errs),
        Some((domain, id)) => {
            if domain.is_empty() {
                errs.required(path, "the domain must not be empty");
            } else {
                text::driver_name(domain, path, errs);
            }
            if id.is_empty() {
                errs.required(path, "the name must not be empty");
            } else {
                identifier(id, path, errs);
            }
        }
    }
}

/// Validates `domain/identifier`.
pub(super) fn fully_qualified(name: &str, path: &str, errs: &mut FieldErrors) {
    qualified(name, path, errs);
    if !name.is_empty() && !name.contains('/') {
        errs.invalid(path, name, "must include a domain");
    }
}

fn identifier(name: &str, path: &str, errs: &mut FieldErrors) {
    if name.len() > MAX_IDENTIFIER_LENGTH {
        errs.push(path, Problem::TooLong(MAX_IDENTIFIER_LENGTH));
    }
    let first = name.chars().next().is_some_and(|letter| letter.is_ascii_alphabetic() || letter == '_');
    if !first || !name.chars().all(|letter| letter.is_ascii_alphanumeric() || letter == '_') {
        errs.invalid(path, name, C_IDENTIFIER);
    }
}
