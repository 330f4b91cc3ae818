//! Results of simulation runs.

use std::fmt;

use serde::{Deserialize, Serialize};

/// Result of one seed.
#[derive(Debug, Deserialize, Serialize)]
pub(crate) struct Report {
    pub(crate) seed: u64,
    pub(crate) steps: usize,
    /// Number of store commits.
    pub(crate) commits: usize,
    /// Hash of all writes, in order.
    pub(crate) hash: u64,
    pub(crate) violation: Option<Violation>,
}

impl Report {
    pub(crate) fn new(seed: u64) -> Self {
        Self { seed, steps: 0, commits: 0, hash: 0, violation: None }
    }
}

/// A violated invariant.
#[derive(Debug, Deserialize, Serialize)]
pub(crate) struct Violation {
    seed: u64,
    step: usize,
    promise: String,
    what: String,
    /// The trace lines before the violation.
    pub(crate) before: Vec<String>,
}

impl Violation {
    pub(crate) fn new(seed: u64, step: usize, promise: &str, what: String) -> Self {
        Self { seed, step, promise: promise.to_owned(), what, before: Vec::new() }
    }
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { seed, step, promise, what, before } = self;
        writeln!(f, "seed {seed}, step {step}: invariant violated: {promise}\n    {what}")?;
        before.iter().try_for_each(|line| writeln!(f, "      {line}"))?;
        write!(f, "    reproduce: cargo xtask sim --seed {seed} --trace")
    }
}
