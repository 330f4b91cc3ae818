//! `corten status`.

use std::process::ExitCode;

use anyhow::{Context, ensure};
use corten_cli::health::Health;
use corten_cli::status::{Arguments, Status};
use corten_cli::{ClusterDirs, Output, control, jobs};
use corten_client::Connection;
use corten_config::Settings;
use serde::Serialize;

use crate::orphans::Orphans;
use crate::{instance, machine};

/// LSB init script exit code for "not running".
const NOT_RUNNING: u8 = 3;

#[derive(Default, Serialize)]
struct Report {
    #[serde(flatten)]
    status: Status,
    #[serde(flatten)]
    orphans: Orphans,
}

pub(super) fn run(arguments: &Arguments) -> anyhow::Result<ExitCode> {
    if arguments.jobs {
        return show_jobs(arguments).map(|()| ExitCode::SUCCESS);
    }
    let report = match arguments.remote.is_given() {
        true => Report { status: arguments.remote.run(Status::fetch_remote)?, ..Report::default() },
        false => local(&arguments.dirs)?,
    };
    let Report { status, orphans } = &report;
    match arguments.output {
        Output::Json => say!("{}", serde_json::to_string_pretty(&report)?),
        Output::Text if status.running => status.print(),
        Output::Text if orphans.is_empty() => say!("No cluster runs here. `corten up` starts one."),
        Output::Text => {
            say!("The cluster's process is gone, but {orphans}. `corten up` adopts them, `corten down` stops them.");
        }
    }
    Ok(if status.running { ExitCode::SUCCESS } else { ExitCode::from(NOT_RUNNING) })
}

fn show_jobs(arguments: &Arguments) -> anyhow::Result<()> {
    let show = async |connection: &Connection| jobs::show(connection, arguments.output).await;
    if arguments.remote.is_given() {
        return arguments.remote.run(show);
    }
    let (_, run_dir) = machine::directories(&arguments.dirs)?;
    ensure!(instance::find(&run_dir)?.is_some(), "no cluster runs here: `corten up` starts one");
    control::query(&run_dir, show)
}

fn local(dirs: &ClusterDirs) -> anyhow::Result<Report> {
    let (data_dir, run_dir) = machine::directories(dirs)?;
    let saved = Settings::load(&data_dir)?;
    let Some(running) = instance::find(&run_dir)? else {
        let settings = saved.filter(|saved| saved.paths.run_dir == run_dir);
        let settings = settings.unwrap_or_else(|| Settings::with_dirs(&data_dir, &run_dir));
        return Ok(Report { orphans: Orphans::count(&settings)?, ..Report::default() });
    };
    let mut status = Status::default();
    status.running = true;
    status.pid = Some(running.pid);
    status.api_server = saved.as_ref().map(|saved| saved.node.url());
    status.kubeconfig = saved.as_ref().and_then(Settings::admin_kubeconfig).map(|path| path.display().to_string());
    let worker = saved.filter(|saved| saved.node.is_worker()).map(|saved| saved.node.name);
    control::query(&run_dir, async |connection| status.fetch_local(connection, worker.as_deref()).await)
        .with_context(|| format!("process {} is running, but the API request failed", running.pid))?;
    if worker.is_none() {
        status.add_health(Health::fetch_local(&run_dir)?);
    }
    Ok(Report { status, ..Report::default() })
}
