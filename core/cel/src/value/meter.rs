//! The limits of an evaluation.
//!
//! Cost is counted as in Kubernetes, where some operations cost far less than the work that they do: comparing two
//! nested lists costs as much as comparing two flat ones. Steps and bytes bound the real time and memory.

use super::{Fault, Outcome, Text, Value};
use crate::{COST_BUDGET, PER_CALL_COST_LIMIT};

/// The limit on the memory that the values of one evaluation and its lazy variables occupy.
const MAX_BYTES: usize = 128 << 20;
/// The limit on the steps of all evaluations that share a budget.
const MAX_STEPS: u64 = 50_000_000;
/// Reading or writing this many bytes takes about as long as evaluating one node.
const BYTES_PER_STEP: usize = 32;

/// The cost that a series of evaluations may still incur. The default is [`COST_BUDGET`].
#[derive(Clone, Debug)]
pub struct Budget {
    pub(crate) cost: u64,
    pub(crate) steps: u64,
}

impl Budget {
    /// Creates a budget.
    #[must_use]
    pub fn new(cost: u64) -> Self {
        Self { cost, steps: MAX_STEPS }
    }

    /// Returns the cost that is left.
    #[must_use]
    pub fn remaining(&self) -> u64 {
        self.cost
    }
}

impl Default for Budget {
    fn default() -> Self {
        Self::new(COST_BUDGET)
    }
}

pub(crate) struct Meter {
    /// The cost of the current expression.
    pub(crate) cost: u64,
    pub(crate) steps_left: u64,
    /// The memory of the values that the current expression may still refer to.
    pub(crate) bytes: usize,
    /// The memory of the results of lazy variables.
    pub(crate) retained_bytes: usize,
}

impl Default for Meter {
    fn default() -> Self {
        Self { cost: 0, steps_left: MAX_STEPS, bytes: 0, retained_bytes: 0 }
    }
}

impl Meter {
    pub(crate) fn charge(&mut self, cost: u64) -> Result<(), Fault> {
        self.cost = self.cost.saturating_add(cost);
        if self.cost > PER_CALL_COST_LIMIT { Err(Fault::Limit) } else { Ok(()) }
    }

    pub(crate) fn step(&mut self, steps: usize) -> Result<(), Fault> {
        self.steps_left = self.steps_left.saturating_sub(steps as u64);
        if self.steps_left == 0 { Err(Fault::Limit) } else { Ok(()) }
    }

    /// Counts the steps of reading some bytes.
    pub(crate) fn scan(&mut self, bytes: usize) -> Result<(), Fault> {
        self.step(1 + bytes / BYTES_PER_STEP)
    }

    /// Counts memory. Call it before an allocation whose size is not proportional to that of the arguments.
    pub(crate) fn allocate(&mut self, bytes: usize) -> Result<(), Fault> {
        self.bytes = self.bytes.saturating_add(bytes);
        if self.bytes.saturating_add(self.retained_bytes) > MAX_BYTES { Err(Fault::Limit) } else { self.scan(bytes) }
    }

    /// Counts the memory of the elements of a list.
    pub(crate) fn allocate_values(&mut self, count: usize) -> Result<(), Fault> {
        self.allocate(count.saturating_mul(size_of::<Value<'_>>()))
    }

    /// Creates a string value, and counts its memory.
    pub(crate) fn string<'a>(&mut self, text: &str) -> Outcome<'a> {
        self.allocate(text.len() + size_of::<Value<'_>>())?;
        Ok(Value::String(Text::Shared(text.into())))
    }

    /// Creates a bytes value, and counts its memory.
    pub(crate) fn bytes<'a>(&mut self, bytes: &[u8]) -> Outcome<'a> {
        self.allocate(bytes.len() + size_of::<Value<'_>>())?;
        Ok(Value::Bytes(bytes.into()))
    }
}
