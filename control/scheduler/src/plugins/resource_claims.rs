//! DynamicResources: device allocation is not implemented, so a pod with resource claims stays pending instead of
//! running without its devices.

use super::{CycleState, Plugin};
use crate::framework::{Cycle, PreFilterResult, Rejection};

pub(crate) struct DynamicResources;

impl Plugin for DynamicResources {
    fn pre_filter(&self, cycle: &Cycle<'_>, _state: &mut CycleState) -> PreFilterResult {
        if cycle.spec.has_resource_claims {
            return PreFilterResult::Reject(Rejection::unresolvable(
                "pods with resource claims cannot be scheduled by this cluster",
            ));
        }
        PreFilterResult::Skip
    }
}
