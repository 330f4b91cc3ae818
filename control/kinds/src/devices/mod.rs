//! resource.k8s.io: Dynamic Resource Allocation (DRA) kinds.
//!
//! Wording and limits: pkg/apis/resource/validation of Kubernetes v1.36. CEL selector expressions are checked only for
//! length, because there is no CEL engine yet.

mod claim_templates;
mod claims;
mod classes;
mod names;
mod requests;
mod slices;
mod status;

use std::collections::BTreeSet;
use std::fmt::Debug;

use corten_api::field::FieldErrors;

pub(crate) use claim_templates::ResourceClaimTemplates;
pub(crate) use claims::ResourceClaims;
pub(crate) use classes::DeviceClasses;
pub(crate) use slices::ResourceSlices;

/// Maximum number of requests, constraints, configurations, selectors or results.
const MAX_ITEMS: usize = 32;
/// Maximum size of a CEL expression or of opaque driver parameters, in bytes.
const MAX_BYTES: usize = 10 << 10;

/// Adds a Duplicate error for each entry that repeats an earlier one.
fn no_duplicates<T: Ord + Debug>(
    values: impl Iterator<Item = T>,
    path: impl Fn(usize) -> String,
    errs: &mut FieldErrors,
) {
    let mut seen = BTreeSet::new();
    for (index, value) in values.enumerate() {
        if seen.contains(&value) {
            errs.duplicate(path(index), &value);
        } else {
            seen.insert(value);
        }
    }
}
