//! `corten compose`, `deploy` and `app`: connects corten-compose to the cluster, its builder and other registries.

use std::process::ExitCode;

use async_trait::async_trait;
use clap::Args;
use corten_cli::connection::ClusterOptions;
use corten_cli::{Machine, credentials};
use corten_compose::{Connection, Host, Registries};
use corten_distribution::ImageRef;

#[derive(clap::Subcommand)]
#[expect(missing_docs, reason = "a comment would replace the help text of the program")]
#[expect(private_interfaces, reason = "only clap constructs the arguments")]
pub enum Command {
    /// Build a Dockerfile or a Compose file on the cluster, and serve it at a host name with HTTPS
    Deploy(Box<Deploy>),
    /// Manage a deployed application: its variables, host names, releases and logs
    App(Box<App>),
    /// Run a Compose file as cluster workloads
    Compose(Box<Compose>),
}

#[derive(Args)]
struct Deploy {
    #[command(flatten)]
    arguments: corten_compose::DeployArguments,
    #[command(flatten)]
    cluster: ClusterOptions,
}

#[derive(Args)]
struct App {
    #[command(flatten)]
    cluster: ClusterOptions,
    #[command(flatten)]
    arguments: corten_compose::AppArguments,
}

#[derive(Args)]
struct Compose {
    #[command(flatten)]
    cluster: ClusterOptions,
    #[command(flatten)]
    arguments: corten_compose::Arguments,
}

impl Command {
    /// Returns the options that select the cluster.
    #[must_use]
    pub fn cluster(&self) -> &ClusterOptions {
        match self {
            Self::Deploy(deploy) => &deploy.cluster,
            Self::App(app) => &app.cluster,
            Self::Compose(compose) => &compose.cluster,
        }
    }

    /// Runs the command.
    pub fn run(&self, host: &dyn Host) -> anyhow::Result<ExitCode> {
        match self {
            Self::Deploy(deploy) => corten_compose::deploy(&deploy.arguments, host),
            Self::App(app) => corten_compose::app(&app.arguments, host),
            Self::Compose(compose) => corten_compose::run(&compose.arguments, host),
        }
    }
}

/// Returns the connection of a machine that is not a node.
pub async fn connect(cluster: &ClusterOptions, machine: &dyn Machine) -> anyhow::Result<Connection> {
    let builder = cluster.connect(machine).await?;
    Ok(Connection {
        api: builder.clone().without_limits(),
        builder,
        node: None,
        images: None,
        docker_api: None,
        docker_dirs: Vec::new(),
        registries: Box::new(ExternalRegistries(Box::new(|| Ok(corten_distribution::Registries::default())))),
    })
}

/// The registries outside the cluster. The function loads their mirrors and TLS settings.
pub struct ExternalRegistries(pub Box<dyn Fn() -> anyhow::Result<corten_distribution::Registries>>);

#[async_trait(?Send)]
impl Registries for ExternalRegistries {
    fn host_of(&self, image: &str) -> Option<String> {
        Some(image.parse::<ImageRef>().ok()?.registry().to_owned())
    }

    async fn resolve(&self, image: &str) -> anyhow::Result<String> {
        let image = image.parse()?;
        let registries = self.0()?;
        Ok(with_login(registries, &image).describe(&image).await?.digest)
    }
}

/// Adds the credentials of `docker login` for an image's registry. A public image needs none, so a failure is a warning.
#[must_use]
pub fn with_login(registries: corten_distribution::Registries, image: &ImageRef) -> corten_distribution::Registries {
    let login =
        credentials::find(image.registry()).and_then(|found| Ok(found.map(serde_json::from_value).transpose()?));
    match login {
        Ok(Some(login)) => registries.with_login(image.registry(), &login),
        Ok(None) => registries,
        Err(error) => {
            eprintln!("warning: pulling without Docker's credentials: {error:#}");
            registries
        }
    }
}
