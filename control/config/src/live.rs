//! The configuration of this process, as it changes.

use std::sync::Arc;

use corten_admin_api::problem::{Problem, Severity};
use tokio::sync::watch;

use crate::configuration::Configuration;

/// The configuration with which the process started, and the current one.
#[derive(Clone)]
pub struct LiveConfig {
    started: Arc<Configuration>,
    current: watch::Sender<Arc<Configuration>>,
    phase: watch::Sender<Phase>,
    problems: watch::Sender<Vec<Problem>>,
}

/// How far the process has come in following the cluster's options. It only advances.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Phase {
    /// The options have not been compared with the store yet.
    Starting,
    /// That failed, and is retried.
    Unconfirmed,
    /// The process runs with them, or waits for its turn to restart.
    Current,
    /// The process must restart. Its new options are saved.
    Outdated,
}

impl LiveConfig {
    /// Starts with this configuration.
    #[must_use]
    pub fn new(started: Arc<Configuration>) -> Self {
        Self {
            current: watch::Sender::new(Arc::clone(&started)),
            started,
            phase: watch::Sender::new(Phase::Starting),
            problems: watch::Sender::default(),
        }
    }

    /// Returns the configuration with which the components were started.
    #[must_use]
    pub fn started(&self) -> &Arc<Configuration> {
        &self.started
    }

    /// Returns the current configuration. Only its live options are sure to be in effect.
    #[must_use]
    pub fn current(&self) -> Arc<Configuration> {
        Arc::clone(&self.current.borrow())
    }

    /// Subscribes to the problems of the configuration.
    #[must_use]
    pub fn problems(&self) -> watch::Receiver<Vec<Problem>> {
        self.problems.subscribe()
    }

    /// Waits until the options have been compared with the cluster's, or that has failed once. Never returns in a
    /// process that is about to restart.
    pub async fn reconciled(&self) {
        self.wait_for(|phase| matches!(phase, Phase::Unconfirmed | Phase::Current)).await;
    }

    /// Waits until the process must restart, and it is its turn.
    pub async fn outdated(&self) {
        self.wait_for(|phase| *phase == Phase::Outdated).await;
    }

    /// Ends the process, which then starts again.
    pub fn restart(&self) {
        self.advance(Phase::Outdated);
    }

    /// Subscribes to the current configuration.
    #[must_use]
    pub fn subscribe(&self) -> watch::Receiver<Arc<Configuration>> {
        self.current.subscribe()
    }

    /// Waits until the current configuration passes a test.
    pub async fn matches(&self, mut test: impl FnMut(&Configuration) -> bool) {
        let _ = self.subscribe().wait_for(|config| test(config)).await;
    }

    async fn wait_for(&self, is_reached: fn(&Phase) -> bool) {
        let _ = self.phase.subscribe().wait_for(is_reached).await;
    }

    /// Enters a phase, unless a later one has been reached.
    pub fn advance(&self, phase: Phase) {
        self.phase.send_modify(|reached| *reached = phase.max(*reached));
    }

    /// Sets the current configuration.
    pub fn replace(&self, config: Arc<Configuration>) {
        self.current.send_replace(config);
    }

    /// Sets the problems of the configuration.
    pub fn report(&self, problems: Vec<Problem>) {
        self.problems.send_if_modified(|reported| std::mem::replace(reported, problems) != *reported);
    }
}

/// Returns the problem of a node that has failed to apply the cluster's options.
#[must_use]
pub fn not_applied(node: &str, error: &str) -> Problem {
    let message = format!("{node} does not run with the cluster's options: {error}");
    let remedy = "correct the option with `corten config set`, or correct that machine and restart corten there";
    Problem::new(Severity::Warning, "OptionsNotApplied", message, remedy)
}
