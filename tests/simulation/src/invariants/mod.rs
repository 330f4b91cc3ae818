//! The invariants, one per file.

mod budgets_hold_under_evictions;
mod counts_converge;
mod generations;
mod identity_is_unique;
mod job_completions;
mod max_surge;
mod max_unavailable;
mod no_excess_replicas;
mod no_idle_writes;
mod no_pod_is_counted_twice;
mod nothing_outlives_its_owner;

#[cfg(test)]
mod testing;

use crate::world::{Change, World};

/// An invariant, with any state needed to check it.
pub(crate) trait Invariant: Send {
    /// Returns the invariant as a sentence.
    fn description(&self) -> &'static str;

    /// Checks a change. `world` is the state after it. The error explains the violation.
    fn check_change(&mut self, _world: &World, _change: &Change) -> Result<(), String> {
        Ok(())
    }

    /// Checks the steady state after workload and faults have stopped. The error says what has not converged.
    fn check_converged(&self, _world: &World) -> Result<(), String> {
        Ok(())
    }
}

/// Constructors of all invariants.
pub(crate) const INVARIANTS: &[fn() -> Box<dyn Invariant>] = &[
    || Box::new(counts_converge::CountsConverge),
    || Box::<no_pod_is_counted_twice::NoPodIsCountedTwice>::default(),
    || Box::new(no_excess_replicas::NoExcessReplicas),
    || Box::<max_surge::MaxSurge>::default(),
    || Box::<max_unavailable::MaxUnavailable>::default(),
    || Box::new(identity_is_unique::IdentityIsUnique),
    || Box::<job_completions::JobCompletions>::default(),
    || Box::<budgets_hold_under_evictions::BudgetsHold>::default(),
    || Box::new(nothing_outlives_its_owner::NothingOutlivesItsOwner),
    || Box::new(no_idle_writes::NoIdleWrites),
];
