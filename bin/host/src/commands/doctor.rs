//! `corten doctor`.

use std::process::ExitCode;

use corten_admin_api::problem::{Problem, Severity};
use corten_cli::connection::Remote;
use corten_cli::health::Health;
use corten_cli::status::{cluster_problems, node_problems, print_problem};
use corten_cli::{DataDir, Output, control};
use corten_client::Connection;
use corten_config::{Configuration, Settings, Values};

use crate::layers::Layers;
use crate::{checks, instance, listeners, machine, preflight};

const CHECKED_REMOTELY: &str = "Checked the server, and the readiness and the last report of every node";
const CHECKED: &str = "Checked the configuration, kernel, privileges, cgroups, file systems, addresses, ports, firewall, CA bundle and clock";

#[derive(clap::Args)]
pub(super) struct Arguments {
    /// Output format
    #[arg(short, long, value_enum, default_value_t)]
    output: Output,
    /// Check the cluster of this kubeconfig context through its API; --kubeconfig alone does so too
    #[arg(long, value_name = "NAME")]
    context: Option<String>,
    #[command(flatten)]
    flags: Values,
}

pub(super) fn run(arguments: &Arguments) -> anyhow::Result<ExitCode> {
    let ((mut problems, health), checked) = match remote(arguments)? {
        Some(remote) => (remote.run(check_remotely)?, CHECKED_REMOTELY),
        None => (check_this_machine(&arguments.flags)?, CHECKED),
    };
    problems.extend(health.as_ref().map(|health| health.problems(&problems)).unwrap_or_default());
    problems.sort_by_key(|problem| problem.severity);
    match arguments.output {
        Output::Json => say!("{:#}", serde_json::json!({"problems": problems})),
        Output::Text if problems.is_empty() => say!("{checked}: no problems found."),
        Output::Text => {
            say!("{checked}.");
            problems.iter().for_each(print_problem);
        }
    }
    if let Some(health) = health.filter(|_| arguments.output == Output::Text) {
        health.print();
    }
    Ok(if problems.iter().any(Problem::breaks_pods) { ExitCode::FAILURE } else { ExitCode::SUCCESS })
}

/// `--kubeconfig` is also an option of `up`. It names another cluster if it is the only one, and its file exists and is
/// not the one that this machine writes.
fn remote(Arguments { flags, context, .. }: &Arguments) -> anyhow::Result<Option<Remote>> {
    let remote = Remote { kubeconfig: flags.path("kubeconfig"), context: context.clone() };
    let is_alone = flags.0.keys().all(|name| name == "kubeconfig");
    if remote.context.is_some() {
        anyhow::ensure!(is_alone, "--context checks a cluster through its API: omit the options of `corten up`");
        return Ok(Some(remote));
    }
    let saved = || Settings::load(&machine::data_dir(&DataDir::default()).ok()?).ok()?;
    let is_foreign = |path: &std::path::PathBuf| {
        path.metadata().is_ok_and(|file| file.is_file() && file.len() > 0)
            && saved().is_none_or(|saved| saved.paths.kubeconfig != *path)
    };
    Ok((is_alone && remote.kubeconfig.as_ref().is_some_and(is_foreign)).then_some(remote))
}

async fn check_remotely(connection: &Connection) -> anyhow::Result<(Vec<Problem>, Option<Health>)> {
    Ok((cluster_problems(connection).await?, Some(Health::fetch(connection).await)))
}

fn check_this_machine(flags: &Values) -> anyhow::Result<(Vec<Problem>, Option<Health>)> {
    preflight::check_privileges()?;
    let layers = Layers::load(flags)?;
    let config = layers.resolve()?;
    layers.check_worker_options()?;
    preflight::check(&config)?;
    layers.check_node_name(&config.settings)?;
    Ok(match instance::find(&config.paths().run_dir)? {
        Some(running) => {
            let health = (!config.node().is_worker()).then(|| Health::fetch_local(&config.paths().run_dir));
            (check_running_cluster(&config.settings, running.pid), health.transpose()?)
        }
        None => (check_before_start(&config), None),
    })
}

/// The cluster process checks its own namespaces and environment, which may differ from this command's.
fn check_running_cluster(settings: &Settings, pid: i32) -> Vec<Problem> {
    control::query(&settings.paths.run_dir, node_problems).unwrap_or_else(|error| {
        let message = format!("the cluster process {pid} does not respond: {error:#}");
        let problem = Problem::new(Severity::Error, "NotResponding", message, "read its log, then restart it");
        checks::check(settings).into_iter().chain([problem]).collect()
    })
}

fn check_before_start(config: &Configuration) -> Vec<Problem> {
    let settings = &config.settings;
    let mut problems = checks::check(settings);
    problems.extend(listeners::check(config));
    problems.extend(checks::check_network(config));
    let resources =
        [preflight::check_capacity(config), preflight::check_free_space(settings)].into_iter().filter_map(Result::err);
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
