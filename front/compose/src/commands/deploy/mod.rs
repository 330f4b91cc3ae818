//! `corten deploy`: `up --build --wait` under a lock, with checks of the public URLs and a rollback of the whole project.
//!
//! Invariant: no service changes before the images are built, and each new host name leads to the cluster and has its
//! certificate. The requests that need no image are sent during the build.

pub(super) mod findings;
pub(super) mod lock;
pub(super) mod old_images;
pub(super) mod preview;
pub(super) mod project;
pub(super) mod review;
pub(super) mod site;
pub(super) mod update;

use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use anyhow::Context;
use clap::Args;

use super::application::Application;
use super::{Connection, Host, Invocation, Signals};
use crate::cluster::Cluster;
use crate::load;
use crate::translate::Scope;
use lock::Lock;
use preview::Preview;
use site::Sites;
use update::{Source, Update};

/// The connections that are opened with the first request, so that later concurrent ones wait for no handshake.
const SPARE_CONNECTIONS: usize = 20;

/// The arguments of `corten deploy`.
#[derive(Args)]
#[group(skip)]
#[command(about = None, after_help = "The cluster remembers the host names, variables and files, so the next deployment needs no options. `corten app` manages the result.")]
pub struct Arguments {
    /// Host name to serve, with http:// for no certificate; repeatable; replaces those of an earlier --host [default:
    /// `x-corten-ingress` in the Compose file]
    #[arg(long = "host", value_name = "[SERVICE=]HOST[/PATH]")]
    hosts: Vec<String>,
    /// The container's HTTP port [default: from `ports` or `expose`, or the image's EXPOSE]
    #[arg(long, requires = "hosts", value_parser = clap::value_parser!(u16).range(1..))]
    port: Option<u16>,
    /// Set a variable of the services that have a host name; repeatable
    #[arg(short, long, value_name = "NAME[=VALUE]")]
    env: Vec<String>,
    /// Set a build argument; repeatable
    #[arg(long, value_name = "NAME[=VALUE]")]
    build_arg: Vec<String>,
    /// Deploy this Dockerfile, and ignore Compose files [default: Dockerfile, if there is no Compose file]
    #[arg(long, value_name = "FILE", conflicts_with = "files")]
    dockerfile: Option<PathBuf>,
    /// Command, such as a migration, that must succeed before each update; empty for none [default:
    /// `x-corten-release` in the Compose file]
    #[arg(long, value_name = "COMMAND")]
    release_command: Option<String>,
    /// Start with the variables and options of this application in the same namespace
    #[arg(long, value_name = "NAME")]
    inherit_from: Option<String>,
    /// Do not use the options and --host names of earlier deployments; the variables stay
    #[arg(long)]
    forget_options: bool,
    /// Do not ask before removing a host name, variable or service, or opening a port
    #[arg(short, long)]
    yes: bool,
    /// Deploy a preview, which is removed with its volumes this long after its last deployment, such as 3d
    #[arg(long, value_name = "TIME", requires = "project_name", value_parser = preview::parse_ttl)]
    ttl: Option<Duration>,
    /// Path that must respond with a status below 400 [default: / must respond with one below 500]
    #[arg(long, value_name = "PATH", conflicts_with = "no_check", value_parser = site::parse_path)]
    check_path: Option<String>,
    #[command(flatten)]
    checks: Checks,
    /// Remove services that are no longer in the file
    #[arg(long)]
    remove_orphans: bool,
    #[command(flatten)]
    project: load::Options,
}

/// The options that decide when an update has succeeded.
#[derive(Args)]
#[group(skip)]
pub(super) struct Checks {
    /// Do not request the URLs, as when this machine cannot reach them
    #[arg(long)]
    no_check: bool,
    /// Time limit for the services to start
    #[arg(long, value_name = "SECONDS")]
    wait_timeout: Option<u32>,
}

/// Deploys the project in the working directory, and prints its URLs.
///
/// # Errors
/// If the new release does not serve them.
pub fn run(arguments: &Arguments, host: &dyn Host) -> anyhow::Result<ExitCode> {
    let invocation = Invocation::new(&arguments.project, host)?;
    corten_cli::block_on(Box::pin(deploy(arguments, &invocation))).map(|()| ExitCode::SUCCESS)
}

async fn deploy(arguments: &Arguments, invocation: &Invocation<'_>) -> anyhow::Result<()> {
    let (options, environment) = (invocation.options, &invocation.environment);
    let name = &match arguments.dockerfile {
        Some(_) => load::directory_name(options, environment)?,
        None => invocation.application_name()?,
    };
    let find = async {
        let mut connection = invocation.host.connect().await?;
        // A preview must not mount the directories that production has on this node.
        connection.node.take_if(|_| arguments.ttl.is_some());
        let cluster = locate(arguments, &connection, name).await?;
        // The lock reports a missing permission.
        let previous = Application::read_if_allowed(&cluster).await?.unwrap_or_else(Application::new);
        anyhow::Ok((cluster, connection, previous))
    };
    let (cluster, connection, previous) = in_time(Box::pin(find)).await?;
    let mut application = previous.clone();
    if let Some(source) = &arguments.inherit_from {
        let other = Cluster::new(connection.api.clone(), Scope::new(source, Some(&cluster.namespace)));
        let found = Application::read(&other).await?;
        let found = found
            .with_context(|| format!("--inherit-from: no application {source} in namespace {}", cluster.namespace))?;
        application.settings.inherit(found.settings);
    }
    let project = project::load(arguments, environment, name, &cluster.namespace, &mut application)?;
    application.check_size()?;
    if !project.kept.is_empty() {
        let kept = Vec::from_iter(project.kept.iter().map(String::as_str)).join(", ");
        eprintln!("keeping the stored {kept}, which this machine lacks; `corten app env unset` removes a variable");
    }
    let (lock, expiry) = tokio::join!(in_time(Lock::acquire(&cluster)), in_time(preview::find(&cluster)));
    let (lock, cluster, connection, checks) = (&lock?, &cluster, &connection, &arguments.checks);
    let work = async {
        let mut signals = Signals::new()?;
        let sites = &Sites::new(checks, application.settings.options.check_path.clone(), cluster, lock);
        let preview = Preview::begin(cluster, lock, expiry?, arguments.ttl).await?;
        let source =
            Source::Files { project: &project, remove_orphans: arguments.remove_orphans, is_confirmed: arguments.yes };
        let (application, previous) = (&application, &previous);
        let update = Update { source, application, previous, summary: "deploy", checks, cluster, connection, sites };
        let result = Box::pin(update.run(&mut signals)).await;
        let scheduled = match preview {
            Some(preview) => preview.schedule(sites).await,
            None => Ok(()),
        };
        result.and(scheduled).map(|()| sites.urls())
    };
    lock.hold(Box::pin(work)).await?.iter().for_each(|url| say!("{url}"));
    Ok(())
}

/// Limits the requests that precede the lock, which notices a lost connection afterwards.
async fn in_time<T>(requests: impl Future<Output = anyhow::Result<T>>) -> anyhow::Result<T> {
    let result = tokio::time::timeout(2 * lock::DURATION, requests).await;
    result.map_err(|_| anyhow::anyhow!("the API server does not respond; nothing has changed"))?
}

async fn locate(arguments: &Arguments, connection: &Connection, project: &str) -> anyhow::Result<Cluster> {
    let client = &connection.api.client;
    // A preview cannot own a namespace.
    let namespace = arguments.project.namespace.as_deref().or(arguments.ttl.map(|_| client.default_namespace()));
    open_spare_connections(connection);
    if arguments.ttl.is_some() && arguments.project.namespace.is_none() {
        // Otherwise `compose -p NAME down -v` would remove that project in place of the preview.
        let usual = Cluster::locate(&connection.api, project, None).await?;
        anyhow::ensure!(
            Some(&*usual.namespace) == namespace || usual.footprint().await?.is_empty(),
            "{project} exists in namespace {}, and is not a preview: choose another name with -p",
            usual.namespace
        );
    }
    Cluster::locate(&connection.api, project, namespace).await
}

/// Opens [`SPARE_CONNECTIONS`] in the background.
pub(super) fn open_spare_connections(connection: &Connection) {
    for client in std::iter::repeat_n(connection.api.client.clone(), SPARE_CONNECTIONS) {
        tokio::spawn(async move { client.apiserver_version().await.ok() });
    }
}

/// Returns a command of `corten app` for the project.
fn app_command(cluster: &Cluster, command: &str) -> String {
    format!("corten app {command} -n {} -p {}", cluster.namespace, cluster.project)
}
