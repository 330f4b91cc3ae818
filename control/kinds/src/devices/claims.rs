//! ResourceClaim strategy.

use corten_api::api::resource::v1::ResourceClaim;
use corten_api::field::FieldErrors;
use corten_api::names::Names;
use corten_base::Timestamp;
use serde_json::Value;

use super::{requests, status};
use crate::kind::{Kind, names_of};
use crate::table::{AGE, NAME, column};
use crate::{ColumnHead, Subresource, text};

pub(crate) struct ResourceClaims;

impl Kind for ResourceClaims {
    type Object = ResourceClaim;

    const NAMES: Names<'static> = names_of::<ResourceClaim>("resourceclaim");
    const SUBRESOURCES: &'static [Subresource] = &[Subresource::Status];
    const RETURN_DELETED_OBJECT: bool = true;
    const COLUMNS: &'static [ColumnHead<'static>] = &[NAME, column("State"), AGE];

    fn cells(claim: &ResourceClaim, _now: Timestamp) -> Vec<Value> {
        let status = claim.status.clone().unwrap_or_default();
        let deleted = claim.metadata.deletion_timestamp.is_some();
        let states = [
            (deleted, "deleted"),
            (status.allocation.is_none() && !deleted, "pending"),
            (status.allocation.is_some(), "allocated"),
            (status.allocation.is_some() && status.reserved_for.is_some_and(|users| !users.is_empty()), "reserved"),
        ];
        let states: Vec<&str> = states.into_iter().filter(|(is, _)| *is).map(|(_, state)| state).collect();
        vec![states.join(",").into()]
    }

    fn default(claim: &mut ResourceClaim) {
        claim.spec.devices.iter_mut().for_each(requests::default);
    }

    fn validate(claim: &ResourceClaim, old: Option<&ResourceClaim>, errs: &mut FieldErrors) {
        if let Some(old) = old {
            text::unchanged(&claim.spec, &old.spec, "spec", errs);
        }
        if let Some(devices) = &claim.spec.devices {
            requests::validate(devices, "spec.devices", errs);
        }
    }

    fn validate_status(claim: &ResourceClaim, old: &ResourceClaim, errs: &mut FieldErrors) {
        status::validate(claim, old, errs);
    }
}
