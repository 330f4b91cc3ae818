//! Problems of the host that keep pods from working, each with its remedy.
//!
//! `info` reads the host, `checks` evaluates that information, and `monitor` publishes the result while the cluster
//! runs.

mod checks;
mod info;
mod monitor;

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::ranges::split_cidr;
use crate::settings::Settings;
pub(crate) use monitor::{Monitor, NO_QUORUM, PROBLEMS, fetch};

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) enum Severity {
    /// The cluster does not start.
    Fatal,
    /// Pods may be unable to start, resolve names or reach Services.
    Error,
    /// Pods work, but a feature does not.
    Warning,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Problem {
    pub(crate) severity: Severity,
    /// A stable CamelCase identifier.
    pub(crate) reason: String,
    pub(crate) message: String,
    pub(crate) remedy: String,
}

impl Problem {
    pub(crate) fn new(severity: Severity, reason: &str, message: impl Into<String>, remedy: impl Into<String>) -> Self {
        Self { severity, reason: reason.to_owned(), message: message.into(), remedy: remedy.into() }
    }

    pub(crate) fn breaks_pods(&self) -> bool {
        self.severity != Severity::Warning
    }
}

impl From<corten_network::Problem> for Problem {
    fn from(problem: corten_network::Problem) -> Self {
        Self::new(Severity::Error, problem.reason, problem.message, problem.remedy)
    }
}

impl fmt::Display for Problem {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let label = if self.breaks_pods() { "error" } else { "warning" };
        write!(formatter, "{label}: {} ({})\n    fix: {}", self.message, self.reason, self.remedy)
    }
}

/// Checks the host. The network crate checks the firewall, Service rules and DNS.
pub(crate) fn check(settings: &Settings) -> Vec<Problem> {
    checks::evaluate(&info::read(settings), settings)
}

/// Fails on the first fatal problem.
pub(crate) fn require(settings: &Settings) -> anyhow::Result<()> {
    match check(settings).into_iter().find(|problem| problem.severity == Severity::Fatal) {
        Some(Problem { message, remedy, .. }) => {
            anyhow::bail!("{message}: {remedy} (--ignore-preflight-errors starts the cluster anyway)")
        }
        None => Ok(()),
    }
}

/// Fails on the first problem that would leave a new node unable to run pods.
pub(crate) fn require_to_join(settings: &Settings) -> anyhow::Result<()> {
    let network = corten_network::diagnose(split_cidr(settings.ranges.cluster_cidr), !settings.disable_firewall_rules);
    // With --disable-firewall-rules, the firewall is the user's to open, before or after joining.
    let network = network.into_iter().filter(|_| !settings.disable_firewall_rules).map(Problem::from);
    match check(settings).into_iter().chain(network).find(Problem::breaks_pods) {
        Some(Problem { message, remedy, .. }) => {
            anyhow::bail!("{message}: {remedy} (--ignore-preflight-errors joins anyway)")
        }
        None => Ok(()),
    }
}
