//! The invariants, one per file.

mod budgets_hold_under_evictions;
mod counts_converge;
mod generations;
mod identity_is_unique;
mod idle_is_idle;
mod jobs_end_at_their_completions;
mod no_pod_is_counted_twice;
mod nothing_outlives_its_owner;
mod rollouts_keep_enough;
mod rollouts_make_no_more;
mod sets_make_no_more;

#[cfg(test)]
mod testing;

use crate::world::{Change, World};

/// An invariant, with any state needed to check it.
pub(crate) trait Invariant: Send {
    /// Returns the invariant as a sentence.
    fn promise(&self) -> &'static str;

    /// Checks a change. `world` is the state after it. The error explains the violation.
    fn changed(&mut self, _world: &World, _change: &Change) -> Result<(), String> {
        Ok(())
    }

    /// Checks the steady state after workload and faults have stopped. The error says what has not converged.
    fn settled(&self, _world: &World) -> Result<(), String> {
        Ok(())
    }
}

/// Constructors of all invariants.
pub(crate) const INVARIANTS: &[fn() -> Box<dyn Invariant>] = &[
    || Box::new(counts_converge::CountsConverge),
    || Box::<no_pod_is_counted_twice::NoPodIsCountedTwice>::default(),
    || Box::new(sets_make_no_more::SetsMakeNoMore),
    || Box::<rollouts_make_no_more::RolloutsMakeNoMore>::default(),
    || Box::<rollouts_keep_enough::RolloutsKeepEnough>::default(),
    || Box::new(identity_is_unique::IdentityIsUnique),
    || Box::<jobs_end_at_their_completions::JobsEnd>::default(),
    || Box::<budgets_hold_under_evictions::BudgetsHold>::default(),
    || Box::new(nothing_outlives_its_owner::NothingOutlivesItsOwner),
    || Box::new(idle_is_idle::IdleIsIdle),
];
