//! `corten run`, `ps`, `logs`, `exec`, `stop` and `rm`: Docker containers of the running cluster.
//!
//! `DOCKER_HOST` is not used, so that these commands never act on another daemon.

use std::process::ExitCode;

use corten_cli::Client;
use corten_cli::containers::{Exec, Logs, Ps, Remove, Run, Stop};

use super::ClusterDirs;
use crate::settings::docker_socket;

#[derive(clap::Subcommand)]
pub(super) enum Containers {
    /// Run a container on this machine, like `docker run`
    Run(Box<Arguments<Run>>),
    /// List the containers of `corten run` and Docker's clients; pods are not shown
    Ps(Arguments<Ps>),
    /// Print a container's log
    Logs(Arguments<Logs>),
    /// Run a command in a container
    Exec(Box<Arguments<Exec>>),
    /// Stop containers
    Stop(Arguments<Stop>),
    /// Remove containers
    Rm(Arguments<Remove>),
}

#[derive(clap::Args)]
pub(super) struct Arguments<T: clap::Args> {
    #[command(flatten)]
    command: T,
    #[command(flatten)]
    dirs: ClusterDirs,
}

impl<T: clap::Args> Arguments<T> {
    fn client(&self) -> anyhow::Result<Client> {
        Ok(Client::new(docker_socket(&self.dirs.absolute()?.1)))
    }
}

pub(super) fn run(command: &Containers) -> anyhow::Result<ExitCode> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let result = runtime.block_on(async {
        match command {
            Containers::Run(run) => Ok(run.command.run(&run.client()?).await),
            Containers::Ps(ps) => ps.command.run(&ps.client()?).await.map(|()| ExitCode::SUCCESS),
            Containers::Logs(logs) => logs.command.run(&logs.client()?).await,
            Containers::Exec(exec) => exec.command.run(&exec.client()?).await,
            Containers::Stop(stop) => Ok(stop.command.run(&stop.client()?).await),
            Containers::Rm(remove) => Ok(remove.command.run(&remove.client()?).await),
        }
    });
    // A write to a full pipe may still be blocked.
    runtime.shutdown_background();
    result
}
