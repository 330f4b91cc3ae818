//! Lease strategy.

use corten_api::api::coordination::v1::Lease;
use corten_api::field::FieldErrors;
use corten_api::names::Names;
use corten_api::status::Status;
use corten_base::Timestamp;
use serde_json::Value;

use crate::kind::{Kind, names_of};
use crate::table::{AGE, NAME, column};
use crate::{ColumnHead, WriteContext, counts};

pub(crate) struct Leases;

impl Kind for Leases {
    type Object = Lease;

    const NAMES: Names<'static> = names_of::<Lease>("lease");
    const UNCONDITIONAL_UPDATE: bool = false;
    const QUALIFIED_FINALIZERS: bool = false;
    const CREATE_ON_UPDATE: bool = true;
    const COLUMNS: &'static [ColumnHead<'static>] = &[NAME, column("Holder"), AGE];

    fn cells(lease: &Lease, _now: Timestamp) -> Vec<Value> {
        let holder = lease.spec.as_ref().and_then(|spec| spec.holder_identity.clone()).unwrap_or_default();
        vec![holder.into()]
    }

    fn prepare(new: &mut Lease, _old: Option<&Lease>, _cx: &WriteContext<'_>) -> Result<(), Status> {
        // Drop the coordinated leader election fields: the feature is disabled in Kubernetes v1.36.
        if let Some(spec) = &mut new.spec {
            (spec.strategy, spec.preferred_holder) = (None, None);
        }
        Ok(())
    }

    fn validate(lease: &Lease, _old: Option<&Lease>, errs: &mut FieldErrors) {
        let Some(spec) = &lease.spec else { return };
        if let Some(seconds) = spec.lease_duration_seconds
            && seconds <= 0
        {
            errs.invalid("spec.leaseDurationSeconds", seconds, "must be greater than 0");
        }
        counts::not_negative(spec.lease_transitions, "spec.leaseTransitions", errs);
    }
}
