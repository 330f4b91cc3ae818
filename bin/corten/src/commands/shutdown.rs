//! `corten shutdown`.

use std::process::ExitCode;

use anyhow::bail;

use super::ClusterDirs;
use crate::settings::Settings;
use crate::{instance, remove};

#[derive(clap::Args)]
pub(super) struct Arguments {
    #[command(flatten)]
    dirs: ClusterDirs,
}

pub(super) fn run(arguments: &Arguments) -> anyhow::Result<ExitCode> {
    let (data_dir, run_dir) = arguments.dirs.absolute()?;
    let running = instance::find(&run_dir)?;
    if let Some(running) = &running {
        running.shut_down()?;
    }
    let pods = Settings::load(&data_dir)?.map_or(Ok(0), |settings| remove::count_orphans(&settings))?;
    if pods > 0 {
        let why = if running.is_some() { "after the grace period" } else { "though their cluster's process is gone" };
        bail!("{} {why}: `corten down` stops the remaining pods", remove::still_running(pods));
    }
    say!("{}", if running.is_some() { "all pods have ended" } else { "no cluster was running" });
    Ok(ExitCode::SUCCESS)
}
