//! The command line, with one file per command. The steps of `up` are in `up/`.

pub(crate) mod app;
mod application;
mod bind_record;
mod build;
mod convert;
mod cp;
pub(crate) mod deploy;
mod down;
mod exec;
mod live;
mod logs;
mod ls;
mod one_off;
mod packed;
mod port;
mod ps;
mod pull;
mod release;
mod rm;
mod rollback;
mod run;
mod start;
mod stdio;
mod stop;
mod top;
mod up;

use std::collections::BTreeSet;
use std::process::ExitCode;
use std::time::Duration;

use anyhow::Context;
use async_trait::async_trait;
use clap::{Args, Subcommand};
use corten_platform::Signals;

use self::application::Application;
use crate::cluster::Cluster;
use crate::images::{Images, Registries};
use crate::load::{self, Environment};
use crate::object::{Kind, Object, pods};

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
    /// Return the project to its previous release; needs no files
    Rollback(rollback::Arguments),
    /// Run a one-off container with a service's settings
    Run(run::Arguments),
    /// Start the services that are stopped or have exited
    Start(start::Start),
    /// Stop the services, and free their ports
    Stop(stop::Arguments),
    /// Replace the containers of the services, with the same settings
    Restart(start::Restart),
    /// Remove the services that are stopped or have exited, and finished one-off containers
    Rm(rm::Arguments),
    /// Pull the images of the services, for the next `up`
    Pull(pull::Arguments),
    /// Build the images of the services, for the next `up`
    Build(build::Arguments),
    /// List the projects in the cluster
    Ls(ls::Arguments),
    /// List the project's containers
    Ps(ps::Arguments),
    /// Print the address at which a service's port is published
    Port(port::Arguments),
    /// List the processes in the containers
    Top(top::Arguments),
    /// Print the output of the containers
    Logs(logs::Arguments),
    /// Run a command in a service's container
    Exec(exec::Arguments),
    /// Copy files to or from a service's containers
    Cp(cp::Arguments),
    /// Print the Kubernetes manifests; needs no cluster
    Convert(convert::Arguments),
    /// Print the merged and interpolated Compose file; needs no cluster
    Config(convert::Config),
}

/// The machine on which the command runs.
#[async_trait(?Send)]
pub trait Host {
    /// Returns the name that this machine has, or would have, as a node; `None` if the program cannot run one.
    fn node_name(&self) -> Option<String>;

    /// Connects to the cluster.
    async fn connect(&self) -> anyhow::Result<Connection>;
}

/// The Docker API of a node.
pub trait DockerApi {
    /// Returns the path of its socket.
    fn socket(&self) -> std::path::PathBuf;

    /// Whether the source of a bind mount means it.
    fn is_at(&self, source: &std::path::Path) -> bool;
}

/// Access to a cluster.
pub struct Connection {
    /// API client.
    pub api: corten_client::Connection,
    /// The node that is this machine, if there is one.
    pub node: Option<String>,
    /// That node's images, if they are accessible.
    pub images: Option<Box<dyn Images>>,
    /// The client for the cluster's builder, which is used without `images`. Unlike `api`, it has timeouts.
    pub builder: corten_client::Connection,
    /// That node's Docker API, if it has one and is accessible.
    pub docker_api: Option<Box<dyn DockerApi>>,
    /// The data directories that Docker engines on that node may have, if they are accessible.
    pub docker_dirs: Vec<std::path::PathBuf>,
    /// The registries outside the cluster.
    pub registries: Box<dyn Registries>,
}

/// Runs a command.
///
/// # Errors
/// If the files are invalid, the cluster rejects a request, or a service fails to start.
pub fn run(arguments: &Arguments, host: &dyn Host) -> anyhow::Result<ExitCode> {
    let context = Invocation::new(&arguments.project, host)?;
    corten_cli::block_on(async {
        match &arguments.command {
            Command::Up(arguments) => Box::pin(up::run(arguments, &context)).await?,
            Command::Down(arguments) => Box::pin(down::run(arguments, &context)).await?,
            Command::Rollback(arguments) => {
                let (cluster, connection) = context.connect().await?;
                Box::pin(rollback::run(arguments, rollback::Jobs::Run, &cluster, &connection)).await?;
            }
            Command::Run(arguments) => return Box::pin(run::run(arguments, &context)).await,
            Command::Start(arguments) => Box::pin(start::start(arguments, &context)).await?,
            Command::Stop(arguments) => Box::pin(stop::run(arguments, &context)).await?,
            Command::Restart(arguments) => {
                let (cluster, connection) = context.connect().await?;
                Box::pin(start::restart(arguments, &cluster, &connection)).await?;
            }
            Command::Rm(arguments) => Box::pin(rm::run(arguments, &context)).await?,
            Command::Pull(arguments) => Box::pin(pull::run(arguments, &context)).await?,
            Command::Build(arguments) => Box::pin(build::run(arguments, &context)).await?,
            Command::Ls(arguments) => Box::pin(ls::run(arguments, &context)).await?,
            Command::Cp(arguments) => Box::pin(cp::run(arguments, &context.cluster().await?)).await?,
            Command::Top(arguments) => Box::pin(top::run(arguments, &context.cluster().await?)).await?,
            Command::Ps(arguments) => ps::run(arguments, &context.cluster().await?).await?,
            Command::Port(arguments) => port::run(arguments, &context.cluster().await?).await?,
            Command::Logs(arguments) => logs::run(arguments, &context.cluster().await?).await?,
            Command::Exec(arguments) => return Box::pin(exec::run(arguments, &context.cluster().await?)).await,
            Command::Convert(arguments) => convert::manifests(arguments, &context)?,
            Command::Config(arguments) => convert::config(arguments, &context)?,
        }
        Ok(ExitCode::SUCCESS)
    })
}

struct Invocation<'a> {
    options: &'a load::Options,
    environment: Environment,
    host: &'a dyn Host,
}

/// A project from this machine's files, and its place in the cluster.
struct Opened {
    project: load::Project,
    cluster: Cluster,
    connection: Connection,
    /// The application, whose settings the project has, if `deploy` or `app` has made it one.
    application: Option<Application>,
}

impl<'a> Invocation<'a> {
    fn new(options: &'a load::Options, host: &'a dyn Host) -> anyhow::Result<Self> {
        let directory = std::env::current_dir().context("cannot read the working directory")?;
        // The shells of Windows export neither. The variables replace them.
        let defaults = [("HOME", std::env::home_dir()), ("PWD", Some(directory.clone()))];
        let defaults = defaults.into_iter().filter_map(|(name, path)| Some((name.into(), path?.into_os_string())));
        let variables = defaults.filter(|_| cfg!(windows)).chain(std::env::vars_os());
        let variables =
            variables.filter_map(|(name, value)| Some((name.into_string().ok()?, value.into_string().ok()?)));
        Ok(Self {
            options,
            environment: Environment { directory, variables: variables.collect(), ..Environment::default() },
            host,
        })
    }

    fn load(&self, services: &[String]) -> anyhow::Result<load::Project> {
        load::load(self.options, &self.environment, services)
    }

    /// Returns the project's name. Without default files it is that of the directory, because an application may
    /// remember others.
    fn application_name(&self) -> anyhow::Result<String> {
        match load::project_name(self.options, &self.environment) {
            Err(error) if load::is_no_file(&error) => {
                load::directory_name(self.options, &self.environment).or(Err(error))
            }
            result => result,
        }
    }

    /// Connects, and loads the files for `selection` with a last override file.
    async fn open(&self, selection: &[String], overrides: Option<&str>) -> anyhow::Result<Opened> {
        let (options, environment, name) = (self.options, &self.environment, &self.application_name()?);
        let load = || load::load_with(options, environment, selection, overrides);
        let (cluster, mut connection) = match Box::pin(self.connect_to(name)).await {
            // A mistake in the files is reported without a cluster too.
            Err(error) => return Err(load().and_then(load::Project::prepare).err().unwrap_or(error)),
            Ok(connected) => connected,
        };
        let Some(mut application) = Application::read_if_allowed(&cluster).await? else {
            return Ok(Opened { project: load()?, cluster, connection, application: None });
        };
        connection.node.take_if(|_| application.settings.options.is_preview);
        let request = application::Request { options, environment, name, dockerfile: None, selection, overrides };
        let mut project = application.read_files(&request)?;
        application.configure(&mut project)?;
        Ok(Opened { project, cluster, connection, application: Some(application) })
    }

    async fn connect(&self) -> anyhow::Result<(Cluster, Connection)> {
        self.connect_to(&load::project_name(self.options, &self.environment)?).await
    }

    async fn connect_to(&self, project: &str) -> anyhow::Result<(Cluster, Connection)> {
        let connection = self.host.connect().await?;
        let cluster = Box::pin(Cluster::locate(&connection.api, project, self.options.namespace.as_deref())).await?;
        Ok((cluster, connection))
    }

    async fn cluster(&self) -> anyhow::Result<Cluster> {
        Ok(self.connect().await?.0)
    }

    /// Returns the workload names of the named services, or all. One that only the files have is left out.
    fn select_existing(
        &self,
        cluster: &Cluster,
        workloads: &[Object],
        services: &[String],
    ) -> anyhow::Result<BTreeSet<String>> {
        live::select(cluster, workloads, services).or_else(|error| {
            self.load(services).map_err(|_| error)?;
            let mut ids = live::select(cluster, workloads, &[])?;
            ids.retain(|id| services.iter().any(|service| cluster.scope.name(service) == *id));
            Ok(ids)
        })
    }
}

/// Fails unless each of the named services has a workload or a one-off container.
async fn require_services(cluster: &Cluster, services: &[String]) -> anyhow::Result<()> {
    if services.is_empty() {
        return Ok(());
    }
    let objects = cluster.list(&[&Kind::WORKLOADS[..], &[Kind::Pod]].concat()).await?;
    let mut services = services.to_vec();
    services.retain(|service| !objects.iter().any(|pod| pods::is_one_off(pod, std::slice::from_ref(service))));
    live::select(cluster, &objects, &services).map(drop)
}

/// Converts the value of `--wait-timeout`, where 0 means no limit.
fn wait_timeout(seconds: Option<u32>) -> Option<Duration> {
    seconds.filter(|seconds| *seconds > 0).map(|seconds| Duration::from_secs(seconds.into()))
}

/// Prints each distinct warning once.
fn warn(warnings: &[String]) {
    let mut seen = BTreeSet::new();
    warnings.iter().filter(|warning| seen.insert(*warning)).for_each(|warning| eprintln!("warning: {warning}"));
}
