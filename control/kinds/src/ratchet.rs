//! Validation ratcheting: an update may keep the invalid values that the stored object has.
//!
//! An earlier release may have stored an object that a newer rule rejects. It must still be possible to scale such an
//! object, or to remove its finalizers.

use std::collections::HashSet;

use corten_api::field::{FieldError, FieldErrors};

/// A list with this many errors is truncated, so it cannot show that an update adds none.
const MAX_ERRORS: usize = 10_000;

/// Drops the errors that the stored object also has. `validate_stored` validates an update that changes nothing.
pub(crate) fn drop_stored_errors(errs: &mut FieldErrors, validate_stored: impl FnOnce(&mut FieldErrors)) {
    if errs.is_empty() || errs.0.len() > MAX_ERRORS {
        return;
    }
    let mut stored = FieldErrors::default();
    validate_stored(&mut stored);
    let stored: HashSet<_> = stored.0.iter().map(identity).collect();
    errs.0.retain(|error| !stored.contains(&identity(error)));
}

/// Identifies an error without the list indexes in its path, because an update can move an item.
fn identity(error: &FieldError) -> (String, String) {
    let is_index = |part: &str| part.bytes().all(|byte| byte.is_ascii_digit());
    (error.field.split(['[', ']']).filter(|part| !is_index(part)).collect(), error.problem.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stored_value_may_move_within_its_list() {
        let mut errs = FieldErrors::default();
        for (field, value) in [("ips[1]", "stored"), ("ips[0]", "new"), ("other[0]", "stored")] {
            errs.invalid(field, value, "invalid");
        }
        drop_stored_errors(&mut errs, |errs| errs.invalid("ips[0]", "stored", "invalid"));
        assert_eq!(errs.0.iter().map(|error| &error.field).collect::<Vec<_>>(), ["ips[0]", "other[0]"]);
    }

    #[test]
    fn a_truncated_list_is_kept() {
        let overflow = |errs: &mut FieldErrors| (0..2 * MAX_ERRORS).for_each(|_| errs.required("a", ""));
        let mut errs = FieldErrors::default();
        overflow(&mut errs);
        drop_stored_errors(&mut errs, overflow);
        assert!(!errs.is_empty());
    }
}
