//! Problems of the host that keep pods from working, each with its remedy.
//!
//! `info` reads the host, `rules` evaluates that information, and `monitor` publishes the result while the cluster
//! runs.

mod info;
mod monitor;
mod rules;

use corten_admin_api::problem::{Problem, Severity};
use corten_config::network::split_cidr;
use corten_config::{Configuration, Settings};

pub(crate) use monitor::Monitor;

/// Converts a problem that the network crate has found.
pub(crate) fn network_problem(problem: corten_network::Problem) -> Problem {
    let severity = if problem.is_warning() { Severity::Warning } else { Severity::Error };
    Problem::new(severity, problem.reason, problem.message, problem.remedy)
}

/// Checks the firewall and the kernel's network features before a start.
pub(crate) fn check_network(config: &Configuration) -> Vec<Problem> {
    let ranges: Vec<_> = config.network().ranges.cluster_cidrs().into_iter().map(split_cidr).collect();
    corten_network::diagnose(&ranges, !config.options.disable_firewall_rules).into_iter().map(network_problem).collect()
}

/// Checks the host. The network crate checks the firewall, Service rules and DNS.
pub(crate) fn check(settings: &Settings) -> Vec<Problem> {
    rules::evaluate(&info::read(settings), settings)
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
pub(crate) fn require_to_join(config: &Configuration) -> anyhow::Result<()> {
    // With --disable-firewall-rules, the firewall is the user's to open, before or after joining.
    let network = if config.options.disable_firewall_rules { Vec::new() } else { check_network(config) };
    match check(&config.settings).into_iter().chain(network).find(Problem::breaks_pods) {
        Some(Problem { message, remedy, .. }) => {
            anyhow::bail!("{message}: {remedy} (--ignore-preflight-errors joins anyway)")
        }
        None => Ok(()),
    }
}
