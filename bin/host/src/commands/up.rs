//! `corten up`.

use std::process::{ExitCode, Stdio};

use anyhow::{Context, bail};
use corten_config::Values;

use crate::daemon::{self, Mode, Resume, trial};
use crate::layers::Layers;
use crate::report::Report;
use crate::{logging, preflight};

#[derive(clap::Args)]
pub(super) struct Arguments {
    #[command(flatten)]
    mode: Mode,
    #[command(flatten)]
    flags: Values,
}

pub(super) fn run(arguments: &Arguments) -> anyhow::Result<ExitCode> {
    match start(arguments) {
        Err(error) if arguments.mode.background || arguments.mode.is_trial() => {
            // After a restart, standard error is the log file even before logging has started.
            if arguments.mode.is_restart() {
                eprintln!("error: {error:#}");
            } else {
                tracing::error!("{error:#}");
            }
            // Once the cluster has reported ready, standard output is `/dev/null`.
            let _ = Report::Failed(format!("{error:#}")).send();
            Ok(ExitCode::FAILURE)
        }
        result => result.map(|()| ExitCode::SUCCESS),
    }
}

fn start(Arguments { mode, flags }: &Arguments) -> anyhow::Result<()> {
    // First, because an unprivileged user cannot read the saved settings either.
    preflight::check_privileges()?;
    match (mode.resume, flags.path("data-dir")) {
        (Some(Resume::Serve), Some(data_dir)) if trial::is_requested() => return trial::supervise(&data_dir, *mode),
        (Some(Resume::Trial), _) => trial::enter()?,
        _ => {}
    }
    let layers = match flags.path("data-dir") {
        Some(data_dir) if mode.resume.is_some() => Layers::resume(&data_dir)?,
        _ => Layers::load(flags)?,
    };
    if layers.options.detach && !mode.background && mode.resume.is_none() {
        return detach(&layers);
    }
    daemon::run(&layers, *mode)
}

/// Starts this program again in the background and waits for its report.
fn detach(layers: &Layers) -> anyhow::Result<()> {
    let log = logging::file(&layers.resolve()?.paths().run_dir);
    // The daemon must not hold the caller's pipes and locks, such as that of `flock FILE corten up -d`.
    close_fds::set_fds_cloexec(3, &[]);
    let mut child = daemon::command()
        .args(std::env::args_os().skip(1))
        .arg("--background")
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        .spawn()
        .context("cannot start the background process")?;
    match child.stdout.take().and_then(Report::receive) {
        Some(Report::Ready(summary)) => {
            say!("{summary}");
            Ok(())
        }
        Some(Report::Failed(error)) => {
            let _ = child.wait();
            bail!("{error}")
        }
        Some(Report::Stopped) | None => {
            let status = child.wait().context("cannot wait for the background process")?;
            bail!("the background process ended ({status}): see {}", log.display())
        }
    }
}
