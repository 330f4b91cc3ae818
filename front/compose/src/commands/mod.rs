//! The command line, with one file per command. The steps of `up` are in `up/`.

mod bind_record;
mod convert;
mod down;
mod exec;
mod logs;
mod ps;
mod up;

use std::collections::BTreeSet;
use std::process::ExitCode;

use anyhow::Context;
use async_trait::async_trait;
use clap::{Args, Subcommand};

use crate::cluster::{Cluster, Kind};
use crate::images::Images;
use crate::load::{self, Environment};
use crate::translate::names;

/// The arguments of `corten compose`.
#[derive(Args)]
#[group(skip)]
pub struct Arguments {
    #[command(flatten)]
    project: load::Options,
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand)]
enum Command {
    /// Create or update the services; changes roll out without failed requests
    Up(up::Arguments),
    /// Stop and remove the services; volumes are preserved
    Down(down::Arguments),
    /// List the project's containers
    Ps(ps::Arguments),
    /// Print the output of the containers
    Logs(logs::Arguments),
    /// Run a command in a service's container
    Exec(exec::Arguments),
    /// Print the Kubernetes manifests; needs no cluster
    Convert(convert::Arguments),
    /// Print the merged and interpolated Compose file; needs no cluster
    Config(convert::Arguments),
}

/// The machine on which the command runs.
#[async_trait(?Send)]
pub trait Host {
    /// Returns the name that this machine has, or would have, as a node.
    fn node_name(&self) -> String;

    /// Connects to the cluster.
    async fn connect(&self) -> anyhow::Result<Connection>;
}

/// Access to a cluster.
pub struct Connection {
    /// API client.
    pub client: kube::Client,
    /// The node that is this machine, if there is one.
    pub node: Option<String>,
    /// That node's images, if they are accessible.
    pub images: Option<Box<dyn Images>>,
}

/// Runs a command.
///
/// # Errors
/// If the files are invalid, the cluster rejects a request, or a service fails to start.
pub fn run(arguments: &Arguments, host: &dyn Host) -> anyhow::Result<ExitCode> {
    let variables =
        std::env::vars_os().filter_map(|(name, value)| Some((name.into_string().ok()?, value.into_string().ok()?)));
    let directory = std::env::current_dir().context("cannot read the working directory")?;
    let environment = Environment { directory, variables: variables.collect() };
    let context = Invocation { options: &arguments.project, environment, host };
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let result = runtime.block_on(async {
        match &arguments.command {
            Command::Up(arguments) => Box::pin(up::run(arguments, &context)).await?,
            Command::Down(arguments) => Box::pin(down::run(arguments, &context)).await?,
            Command::Ps(arguments) => ps::run(arguments, &context.cluster().await?).await?,
            Command::Logs(arguments) => logs::run(arguments, &context.cluster().await?).await?,
            Command::Exec(arguments) => return Box::pin(exec::run(arguments, &context.cluster().await?)).await,
            Command::Convert(arguments) => convert::manifests(arguments, &context)?,
            Command::Config(arguments) => convert::config(arguments, &context)?,
        }
        Ok(ExitCode::SUCCESS)
    });
    // `exec` may leave a thread that is blocked on standard input.
    runtime.shutdown_background();
    result
}

struct Invocation<'a> {
    options: &'a load::Options,
    environment: Environment,
    host: &'a dyn Host,
}

impl Invocation<'_> {
    fn load(&self, services: &[String]) -> anyhow::Result<load::Project> {
        load::load(self.options, &self.environment, services)
    }

    async fn cluster(&self) -> anyhow::Result<Cluster> {
        let project = load::project_name(self.options, &self.environment)?;
        Ok(Cluster::new(self.host.connect().await?.client, &project))
    }
}

/// Fails unless each of the named services has a workload.
async fn require_services(cluster: &Cluster, services: &[String]) -> anyhow::Result<()> {
    let workloads = cluster.list(&[Kind::Deployment, Kind::Job]).await?;
    let exists =
        |service: &&String| workloads.iter().any(|workload| crate::json::name(workload) == names::dns_label(service));
    match services.iter().find(|service| !exists(service)) {
        Some(service) => anyhow::bail!("no such service: {service} is not running in project {}", cluster.project),
        None => Ok(()),
    }
}

/// Prints each distinct warning once.
fn warn(warnings: &[String]) {
    let mut seen = BTreeSet::new();
    warnings.iter().filter(|warning| seen.insert(*warning)).for_each(|warning| eprintln!("warning: {warning}"));
}
