//! `corten run`, `ps`, `logs`, `exec`, `stop` and `rm`: the Docker API of the running cluster.
//!
//! `DOCKER_HOST` is not used, so that these commands never act on another daemon.

use std::process::ExitCode;

use crate::containers::{Exec, Logs, Ps, Remove, Run, Stop};
use crate::{Client, ClusterDirs, Machine, block_on};

#[derive(clap::Subcommand)]
#[expect(missing_docs, reason = "a comment would replace the help text of the program")]
#[expect(private_interfaces, reason = "only clap constructs the arguments")]
pub enum Command {
    /// Run a container on this machine, like `docker run`
    Run(Box<Arguments<Run>>),
    /// List the containers of `corten run` and Docker's clients; pods are not shown
    Ps(Arguments<Ps>),
    /// Print the log of a container of `corten run` or of a Docker client; for pods, see `tail`
    Logs(Arguments<Logs>),
    /// Run a command in a container
    Exec(Box<Arguments<Exec>>),
    /// Stop containers
    Stop(Arguments<Stop>),
    /// Remove containers
    Rm(Arguments<Remove>),
}

#[derive(clap::Args)]
pub(crate) struct Arguments<T: clap::Args> {
    #[command(flatten)]
    command: T,
    #[command(flatten)]
    dirs: ClusterDirs,
}

impl<T: clap::Args> Arguments<T> {
    fn client(&self, machine: &dyn Machine) -> anyhow::Result<Client> {
        Ok(Client::new(machine.docker_socket(&self.dirs)?))
    }
}

/// Runs a command on the node of `machine`.
pub fn run(command: &Command, machine: &dyn Machine) -> anyhow::Result<ExitCode> {
    block_on(async {
        match command {
            Command::Run(run) => Ok(run.command.run(&run.client(machine)?).await),
            Command::Ps(ps) => ps.command.run(&ps.client(machine)?).await.map(|()| ExitCode::SUCCESS),
            Command::Logs(logs) => logs.command.run(&logs.client(machine)?).await,
            Command::Exec(exec) => exec.command.run(&exec.client(machine)?).await,
            Command::Stop(stop) => Ok(stop.command.run(&stop.client(machine)?).await),
            Command::Rm(remove) => Ok(remove.command.run(&remove.client(machine)?).await),
        }
    })
}
