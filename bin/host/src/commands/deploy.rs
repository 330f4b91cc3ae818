//! `corten deploy`.

use std::process::ExitCode;

use clap::Args;
use corten_cli::connection::ClusterOptions;

use super::compose::ComposeHost;

#[derive(Args)]
pub(super) struct Arguments {
    #[command(flatten)]
    deploy: corten_compose::DeployArguments,
    #[command(flatten)]
    cluster: ClusterOptions,
}

pub(super) fn run(arguments: &Arguments) -> anyhow::Result<ExitCode> {
    corten_compose::deploy(&arguments.deploy, &ComposeHost { cluster: &arguments.cluster })
}
