//! DynamicResources: device allocation is not implemented, so a pod with resource claims stays pending instead of
//! running without its devices.

use crate::framework::{Ahead, Cycle, Plugin, Rejection, State};

pub(crate) struct DynamicResources;

impl Plugin for DynamicResources {
    fn name(&self) -> &'static str {
        "DynamicResources"
    }

    fn before_filter(&self, cycle: &Cycle<'_>, _state: &mut State) -> Ahead {
        if cycle.wants.has_resource_claims {
            return Ahead::Refuse(Rejection::for_good("pods with resource claims cannot be scheduled by this cluster"));
        }
        Ahead::Skip
    }
}
