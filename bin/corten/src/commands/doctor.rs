//! `corten doctor`.

use std::process::ExitCode;

use super::Output;
use crate::host::{self, Problem, Severity};
use crate::options::{Configuration, Values};
use crate::settings::Settings;
use crate::{control, instance, listeners, preflight, ranges};

const CHECKED: &str = "Checked the configuration, kernel, privileges, cgroups, file systems, addresses, ports, firewall, CA bundle and clock";

#[derive(clap::Args)]
pub(super) struct Arguments {
    /// Output format
    #[arg(short, long, value_enum, default_value_t)]
    output: Output,
    #[command(flatten)]
    flags: Values,
}

pub(super) fn run(arguments: &Arguments) -> anyhow::Result<ExitCode> {
    preflight::check_privileges()?;
    let configuration = Configuration::load(&arguments.flags)?;
    let settings = configuration.settings()?;
    configuration.check_worker_options()?;
    preflight::check(&settings)?;
    configuration.check_node_name(&settings)?;
    let mut problems = match instance::find(&settings.run_dir)? {
        Some(running) => check_running_cluster(&settings, running.pid),
        None => check_before_start(&settings),
    };
    problems.sort_by_key(|problem| problem.severity);
    match arguments.output {
        Output::Json => say!("{:#}", serde_json::json!({"problems": problems})),
        Output::Text if problems.is_empty() => say!("{CHECKED}: no problems found."),
        Output::Text => {
            say!("{CHECKED}.");
            problems.iter().for_each(|problem| say!("{problem}"));
        }
    }
    Ok(if problems.iter().any(Problem::breaks_pods) { ExitCode::FAILURE } else { ExitCode::SUCCESS })
}

/// The cluster process checks its own namespaces and environment, which may differ from this command's.
fn check_running_cluster(settings: &Settings, pid: i32) -> Vec<Problem> {
    control::query(&settings.run_dir, host::fetch).unwrap_or_else(|error| {
        let message = format!("the cluster process {pid} does not respond: {error:#}");
        let problem = Problem::new(Severity::Error, "NotResponding", message, "read its log, then restart it");
        host::check(settings).into_iter().chain([problem]).collect()
    })
}

fn check_before_start(settings: &Settings) -> Vec<Problem> {
    let mut problems = host::check(settings);
    problems.extend(listeners::check(settings));
    problems.extend(
        corten_network::diagnose(ranges::split_cidr(settings.ranges.cluster_cidr), !settings.disable_firewall_rules)
            .into_iter()
            .map(Problem::from),
    );
    let resources = [preflight::check_capacity(settings), preflight::check_free_space(settings)]
        .into_iter()
        .filter_map(Result::err);
    problems.extend(resources.map(|error| {
        Problem::new(
            Severity::Fatal,
            "InsufficientResources",
            format!("{error:#}"),
            "add resources, or change that option",
        )
    }));
    problems
}
