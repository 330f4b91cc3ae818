//! `corten deploy`: `up --build --wait` under a lock, with checks of the public URLs and a rollback of the whole project.
//!
//! Invariant: no service changes before the images are built, and each new host name leads to the cluster and has its
//! certificate. The requests that need no image are sent during the build.

mod findings;
pub(super) mod lock;
mod old_images;
mod preview;
mod project;
mod site;
mod update;

use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use clap::Args;

use super::{Connection, Host, Invocation, Signals};
use crate::cluster::Cluster;
use crate::load;
use lock::Lock;
use preview::Preview;
use site::Sites;

/// The connections that are opened with the first request, so that later concurrent ones wait for no handshake.
const SPARE_CONNECTIONS: usize = 20;

/// The arguments of `corten deploy`.
#[derive(Args)]
#[group(skip)]
#[command(about = None, after_help = "`corten compose logs`, `rollback` and `down` work on the result, also without a Compose file.")]
pub struct Arguments {
    /// Host name to serve, with http:// for no certificate; repeatable [default: `x-corten-ingress` in the Compose file]
    #[arg(long = "host", value_name = "[SERVICE=]HOST")]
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
    /// Deploy a preview, which is removed with its volumes this long after its last deployment, such as 3d
    #[arg(long, value_name = "TIME", requires_all = ["project_name", "hosts"], value_parser = preview::parse_ttl)]
    ttl: Option<Duration>,
    /// Path that must respond with a status below 400 [default: / must respond with one below 500]
    #[arg(long, value_name = "PATH", conflicts_with = "no_check", value_parser = site::parse_path)]
    check_path: Option<String>,
    /// Do not request the URLs, as when this machine cannot reach them
    #[arg(long)]
    no_check: bool,
    /// Time limit for the services to start
    #[arg(long, value_name = "SECONDS")]
    wait_timeout: Option<u32>,
    /// Remove services that are no longer in the file
    #[arg(long)]
    remove_orphans: bool,
    #[command(flatten)]
    project: load::Options,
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
    let project = project::load(arguments, &invocation.environment)?;
    let start = async {
        let mut connection = invocation.host.connect().await?;
        // A preview must not mount the directories that production has on this node.
        connection.node.take_if(|_| arguments.ttl.is_some());
        let cluster = locate(arguments, &connection, &project.name).await?;
        eprintln!("deploying {} to namespace {}", project.name, cluster.namespace);
        let (lock, expiry) = tokio::join!(Lock::acquire(&cluster), preview::find(&cluster));
        anyhow::Ok((lock?, expiry, cluster, connection))
    };
    let (lock, expiry, cluster, connection) = tokio::time::timeout(2 * lock::DURATION, Box::pin(start))
        .await
        .map_err(|_| anyhow::anyhow!("the API server does not respond; nothing has changed"))??;
    let work = async {
        let mut signals = Signals::new()?;
        let sites = Sites::new(arguments, &project, &cluster, &lock);
        let preview = Preview::begin(&cluster, &lock, expiry?, arguments.ttl).await?;
        let update =
            update::Update { arguments, project: &project, cluster: &cluster, connection: &connection, sites: &sites };
        let result = Box::pin(update.run(&mut signals)).await;
        let scheduled = match preview {
            Some(preview) => preview.schedule(&sites).await,
            None => Ok(()),
        };
        result.and(scheduled).map(|()| sites.urls())
    };
    lock.hold(Box::pin(work)).await?.iter().for_each(|url| say!("{url}"));
    Ok(())
}

async fn locate(arguments: &Arguments, connection: &Connection, project: &str) -> anyhow::Result<Cluster> {
    let client = &connection.api.client;
    // A preview cannot own a namespace.
    let namespace = arguments.project.namespace.as_deref().or(arguments.ttl.map(|_| client.default_namespace()));
    for client in std::iter::repeat_n(client.clone(), SPARE_CONNECTIONS) {
        tokio::spawn(async move { client.apiserver_version().await.ok() });
    }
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

/// Returns the start of a command for the project.
fn compose_command(cluster: &Cluster) -> String {
    format!("corten compose -n {} -p {}", cluster.namespace, cluster.project)
}
