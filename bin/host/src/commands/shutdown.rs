//! `corten shutdown`.

use anyhow::bail;
use corten_cli::ClusterDirs;
use corten_config::Settings;

use crate::orphans::Orphans;
use crate::{instance, machine};

#[derive(clap::Args)]
pub(super) struct Arguments {
    #[command(flatten)]
    dirs: ClusterDirs,
}

pub(super) fn run(arguments: &Arguments) -> anyhow::Result<()> {
    let (data_dir, run_dir) = machine::directories(&arguments.dirs)?;
    let running = instance::find(&run_dir)?;
    if let Some(running) = &running {
        running.shut_down()?;
    }
    let orphans = Settings::load(&data_dir)?.as_ref().map(Orphans::count).transpose()?.unwrap_or_default();
    if !orphans.is_empty() {
        let why = if running.is_some() { "after the grace period" } else { "though their cluster's process is gone" };
        bail!("{orphans} {why}: `corten down` stops the remaining pods");
    }
    say!("{}", if running.is_some() { "all pods have ended" } else { "no cluster was running" });
    Ok(())
}
