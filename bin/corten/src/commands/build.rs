//! `corten build`: build an image from a Dockerfile, in the running cluster's image store.

use std::process::ExitCode;

use super::ClusterDirs;
use crate::settings::docker_socket;

#[derive(clap::Args)]
pub(super) struct Arguments {
    #[command(flatten)]
    build: corten_cli::build::Arguments,
    #[command(flatten)]
    dirs: ClusterDirs,
}

pub(super) fn run(arguments: &Arguments) -> anyhow::Result<ExitCode> {
    let (_, run_dir) = arguments.dirs.absolute()?;
    let client = corten_cli::Client::new(docker_socket(&run_dir));
    tokio::runtime::Builder::new_current_thread().enable_all().build()?.block_on(arguments.build.run(&client))
}
