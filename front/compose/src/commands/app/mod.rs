//! `corten app`: the commands of `compose` for a deployed application, and the changes of its settings.
//!
//! Invariant: no command reads the application's files. A change is a deployment of the stored release.

mod env;
mod host;
mod list;
mod remove;
mod status;

use std::process::ExitCode;

use anyhow::{Context, bail, ensure};
use clap::{Args, Subcommand};
use corten_cli::Output;

use super::application::Application;
use super::deploy::Checks;
use super::deploy::lock::Lock;
use super::deploy::site::Sites;
use super::deploy::update::{Source, Update};
use super::run::Container;
use super::{Connection, Host, Invocation, Signals, exec, live, logs, rollback, start, up};
use crate::cluster::Cluster;
use crate::load;
use crate::names;
use crate::object::{Kind, Object, pods};

/// The arguments of `corten app`.
#[derive(Args)]
#[group(skip)]
pub struct Arguments {
    /// Application name [default: that of the working directory, as for `deploy`]
    #[arg(short = 'p', long, value_name = "NAME", global = true)]
    project_name: Option<String>,
    /// Namespace [default: the application's name; that of the context if you may not use that]
    #[arg(short = 'n', long, value_name = "NAME", global = true)]
    namespace: Option<String>,
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand)]
enum Command {
    /// List the applications
    #[command(alias = "ls")]
    List(Format),
    /// Show the release, the URLs, the services and their problems
    Status(Format),
    /// Print the output of the containers
    #[command(mut_arg("tail", |tail| tail.short(None)))]
    Logs(logs::Arguments),
    /// Run a command in a running container
    #[command(mut_arg("words", with_optional_service))]
    Exec(exec::Arguments),
    /// Run a command in a new container of the release, which is then removed
    #[command(mut_arg("words", with_optional_service))]
    Run(Container),
    /// Set the number of replicas of services
    Scale(Scale),
    /// Replace the containers, with the same settings
    Restart(Services),
    /// List the releases, and who made them
    Releases(Format),
    /// Return to an earlier release, with its variables and host names; data is not restored
    Rollback(rollback::Arguments),
    /// Remove the application with its volumes, settings and images
    #[command(alias = "rm")]
    Remove(remove::Arguments),
    /// Set, remove and list variables
    #[command(subcommand)]
    Env(env::Command),
    /// Add, remove and list host names
    #[command(subcommand)]
    Host(host::Command),
}

#[derive(Args)]
struct Format {
    /// Output format
    #[arg(short, long, value_enum, default_value_t)]
    output: Output,
}

#[derive(Args)]
struct Services {
    /// Services to restart [default: all that keep running]
    #[arg(value_name = "SERVICE")]
    services: Vec<String>,
}

#[derive(Args)]
struct Scale {
    /// The replicas of a service; a number alone is for the service with the host name
    #[arg(value_name = "[SERVICE=]N", required = true, value_parser = parse_scale)]
    counts: Vec<(String, u64)>,
    #[command(flatten)]
    change: Change,
}

/// The options of the commands that change a setting.
#[derive(Args)]
#[group(skip)]
struct Change {
    /// Only store the change, for the next deployment
    #[arg(long, conflicts_with_all = ["no_check", "wait_timeout"])]
    stage: bool,
    #[command(flatten)]
    checks: Checks,
}

fn with_optional_service(words: clap::Arg) -> clap::Arg {
    let help = "A service [default: the one with the host name], and a command with its arguments";
    words.num_args(1..).value_names(["[SERVICE] COMMAND"]).help(help)
}

fn parse_scale(text: &str) -> Result<(String, u64), &'static str> {
    up::parse_scale(&if text.contains('=') { text.to_owned() } else { format!("={text}") })
}

/// Runs a command.
///
/// # Errors
/// If the application does not exist, the cluster rejects a request, or a change does not become ready.
pub fn run(arguments: &Arguments, host: &dyn Host) -> anyhow::Result<ExitCode> {
    let (project_name, namespace) = (arguments.project_name.clone(), arguments.namespace.clone());
    let options = load::Options { project_name, namespace, ..load::Options::default() };
    let invocation = Invocation::new(&options, host)?;
    corten_cli::block_on(Box::pin(async {
        if let Command::List(format) = &arguments.command {
            return list::run(format.output, &invocation).await.map(|()| ExitCode::SUCCESS);
        }
        let rolls_out =
            matches!(arguments.command, Command::Env(_) | Command::Host(_) | Command::Scale(_) | Command::Rollback(_));
        let app = &Box::pin(App::find(&invocation, rolls_out)).await?;
        let (cluster, connection) = (&app.cluster, &app.connection);
        if !matches!(arguments.command, Command::Env(_) | Command::Host(_) | Command::Remove(_)) {
            app.require_deployed()?;
        }
        match &arguments.command {
            Command::List(_) => {}
            Command::Status(format) => Box::pin(status::status(format.output, app)).await?,
            Command::Releases(format) => Box::pin(status::releases(format.output, cluster)).await?,
            Command::Logs(arguments) => Box::pin(logs::run(arguments, cluster)).await?,
            Command::Exec(arguments) => {
                let services = app.objects.iter().filter(|object| object.is_workload()).map(pods::service);
                let arguments = arguments.with_words(app.with_service(arguments.words(), services)?);
                return Box::pin(exec::run(&arguments, cluster)).await;
            }
            Command::Run(container) => {
                let application = app.application().await?;
                let words =
                    app.with_service(container.words(), application.definition()?.images.keys().map(String::as_str))?;
                return Box::pin(super::run::stored(
                    container,
                    words,
                    &application,
                    app.cluster.clone(),
                    connection,
                    &invocation,
                ))
                .await;
            }
            Command::Scale(arguments) => Box::pin(scale(arguments, app)).await?,
            Command::Restart(Services { services }) => {
                let lasting =
                    app.objects.iter().filter(|object| object.kind() == Kind::Deployment && !object.is_stopped());
                let all = lasting.map(|workload| pods::service(workload).to_owned()).collect();
                let restart = start::Restart::waiting(if services.is_empty() { all } else { services.clone() });
                Lock::acquire(cluster).await?.hold(Box::pin(start::restart(&restart, cluster, connection))).await?;
            }
            Command::Rollback(arguments) => {
                let rollback = rollback::run(arguments, rollback::Jobs::Skip, cluster, connection);
                Lock::acquire(cluster).await?.hold(Box::pin(rollback)).await?;
            }
            Command::Remove(arguments) => Box::pin(remove::run(arguments, app)).await?,
            Command::Env(command) => Box::pin(env::run(command, app, &invocation)).await?,
            Command::Host(command) => Box::pin(host::run(command, app)).await?,
        }
        Ok(ExitCode::SUCCESS)
    }))
}

/// An application in the cluster.
struct App {
    cluster: Cluster,
    connection: Connection,
    /// Its workloads and their network objects.
    objects: Vec<Object>,
    /// An option or the files of a project have named it, and not only some working directory.
    is_named: bool,
}

impl App {
    async fn find(invocation: &Invocation<'_>, rolls_out: bool) -> anyhow::Result<Self> {
        let is_named = load::project_name(invocation.options, &invocation.environment).is_ok();
        let name = invocation.application_name().context("name the application with -p")?;
        let connection = invocation.host.connect().await?;
        if rolls_out {
            super::deploy::open_spare_connections(&connection);
        }
        let cluster = Cluster::locate(&connection.api, &name, invocation.options.namespace.as_deref()).await?;
        Ok(Self { objects: live::objects(&cluster).await?, cluster, connection, is_named })
    }

    fn is_deployed(&self) -> bool {
        self.objects.iter().any(Object::is_workload)
    }

    fn require_deployed(&self) -> anyhow::Result<()> {
        let Cluster { project, namespace, .. } = &self.cluster;
        ensure!(
            self.is_deployed(),
            "{project} is not deployed in namespace {namespace}\nhint: `corten app list` shows the names for -p and -n"
        );
        Ok(())
    }

    /// Returns the only service with a host name, or else the only one.
    fn default_service(&self) -> anyhow::Result<&str> {
        let is_routed = |workload: &&Object| {
            self.objects.iter().any(|it| it.kind() == Kind::Ingress && it.label(names::SERVICE) == workload.name())
        };
        let all = Vec::from_iter(self.objects.iter().filter(|object| object.is_workload()));
        match (&Vec::from_iter(all.iter().copied().filter(is_routed))[..], &all[..]) {
            ([only], _) | (_, [only]) => Ok(pods::service(only)),
            _ => bail!("name a service: {}", Vec::from_iter(all.iter().map(|it| pods::service(it))).join(", ")),
        }
    }

    /// Puts the default service before a command, unless that starts with one of the `services`.
    fn with_service<'a>(
        &self,
        words: &[String],
        mut services: impl Iterator<Item = &'a str>,
    ) -> anyhow::Result<Vec<String>> {
        let default = if services.any(|service| service == words[0]) { None } else { Some(self.default_service()?) };
        Ok(default.map(str::to_owned).into_iter().chain(words.iter().cloned()).collect())
    }

    /// Edits the settings under the lock, and rolls the result out as a release, which the history calls `summary`.
    async fn change(
        &self,
        change: &Change,
        summary: &str,
        edit: impl FnOnce(&mut Application) -> anyhow::Result<()>,
    ) -> anyhow::Result<()> {
        let (cluster, connection) = (&self.cluster, &self.connection);
        if !self.is_named && Application::read(cluster).await?.is_none() {
            self.require_deployed()?;
        }
        let lock = Lock::acquire(cluster).await?;
        let work = async {
            let previous = Application::read(cluster).await?.unwrap_or_else(Application::new);
            let mut application = previous.clone();
            edit(&mut application)?;
            application.check_size()?;
            if change.stage || !self.is_deployed() || application.definition.is_none() {
                // Exit code 0 must not suggest that a running application has the change.
                if self.is_deployed() && !change.stage {
                    application.definition().map_err(|error| anyhow::anyhow!("{error}, or add --stage"))?;
                }
                application.write(cluster).await?;
                eprintln!("stored for the next deployment of {} to namespace {}", cluster.project, cluster.namespace);
                return Ok(());
            }
            let sites = &Sites::new(&change.checks, application.settings.options.check_path.clone(), cluster, &lock);
            let (application, previous, checks) = (&application, &previous, &change.checks);
            let update =
                Update { source: Source::Stored, application, previous, summary, checks, cluster, connection, sites };
            let result = Box::pin(update.run(&mut Signals::new()?)).await;
            if result.is_err() && previous.is_complete() {
                eprintln!("the change was not stored; --stage keeps it for the next deployment");
            }
            result.and(super::deploy::preview::adopt_certificates(cluster, sites).await)
        };
        lock.hold(Box::pin(work)).await
    }

    /// Returns the record, which is empty for a project that only `up` has deployed.
    async fn application(&self) -> anyhow::Result<Application> {
        match Application::read(&self.cluster).await? {
            Some(application) => Ok(application),
            None => self.require_deployed().map(|()| Application::new()),
        }
    }
}

async fn scale(arguments: &Scale, app: &App) -> anyhow::Result<()> {
    let mut counts = Vec::new();
    for (name, count) in &arguments.counts {
        let name = if name.is_empty() { app.default_service()? } else { name };
        let workload = live::workload_of(&app.objects, name).with_context(|| format!("no such service: {name}"))?;
        ensure!(workload.kind() == Kind::Deployment, "{name} does not keep running, so it has no replicas");
        if *count > 1 && workload.recreates() && pods::claims(workload).next().is_some() {
            eprintln!("warning: the replicas of {name} share its volumes, which would corrupt a database");
        }
        counts.push((pods::service(workload).to_owned(), *count));
    }
    let summary = Vec::from_iter(counts.iter().map(|(name, count)| format!("{name}={count}"))).join(" ");
    let edit = |application: &mut Application| {
        for (name, count) in counts {
            application.definition.iter_mut().for_each(|definition| _ = definition.scale.remove(&name));
            application.settings.scale.insert(name, count);
        }
        Ok(())
    };
    app.change(&arguments.change, &format!("scale {summary}"), edit).await
}
