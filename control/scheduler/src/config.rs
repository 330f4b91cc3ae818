//! Scheduler configuration.

use corten_base::{Clock, Random};

use crate::decisions::Decisions;
use crate::metrics::Metrics;
use crate::profile::Profile;

/// Scheduler configuration.
#[derive(Clone)]
pub struct Config {
    /// The wall clock.
    pub clock: Clock,
    /// Breaks ties between nodes.
    pub random: Random,
    /// One for each `spec.schedulerName` that is served.
    pub profiles: Vec<Profile>,
    /// Records the explanations of decisions.
    pub decisions: Decisions,
    /// Records latencies.
    pub metrics: Metrics,
}

impl Config {
    /// The default profile alone.
    #[must_use]
    pub fn new(clock: Clock, random: Random) -> Self {
        Self {
            clock,
            random,
            profiles: vec![Profile::default()],
            decisions: Decisions::default(),
            metrics: Metrics::default(),
        }
    }
}
