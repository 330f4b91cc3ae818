//! `corten compose`, `deploy` and `app` on a machine that may be a node, with its images and its Docker API.

use std::path::PathBuf;
use std::process::ExitCode;

use anyhow::bail;
use async_trait::async_trait;
use corten_api::api::core::v1::Node;
use corten_cli::connection::ClusterOptions;
use corten_client::Api;
use corten_common::compose::{self, Command, ExternalRegistries, with_login};
use corten_compose::{Connection, Host, Images, LocalImage};
use corten_config::Settings;
use corten_image::{ImageRef, ImageStore, Origin, PullOptions};
use corten_roles::options::registries;
use kube::api::ListParams;
use serde_json::Value;

use crate::machine::{self, ThisMachine};

pub(super) fn run(command: &Command) -> anyhow::Result<ExitCode> {
    command.run(&ComposeHost { cluster: command.cluster() })
}

/// Runs the command that a server has started for a user of the dashboard.
pub(crate) fn run_confined() -> anyhow::Result<ExitCode> {
    #[derive(clap::Parser)]
    #[command(name = "corten", no_binary_name = true)]
    struct Arguments {
        #[command(subcommand)]
        command: Command,
    }
    run(&<Arguments as clap::Parser>::parse_from(corten_applications::confine()?).command)
}

struct ComposeHost<'a> {
    cluster: &'a ClusterOptions,
}

impl ComposeHost<'_> {
    /// Returns the settings of this machine's node, if there is one and the user may read them.
    fn settings(&self) -> Option<Settings> {
        Settings::load(&machine::data_dir(&self.cluster.dirs().data).ok()?).ok()?
    }
}

#[async_trait(?Send)]
impl Host for ComposeHost<'_> {
    fn node_name(&self) -> Option<String> {
        Some(self.settings().map_or_else(crate::address::node_name, |settings| settings.node.name))
    }

    async fn connect(&self) -> anyhow::Result<Connection> {
        let mut connection = compose::connect(self.cluster, &ThisMachine).await?;
        // The boot ID identifies this machine among the nodes of any cluster.
        let boot_id = std::fs::read_to_string("/proc/sys/kernel/random/boot_id").unwrap_or_default();
        let is_here = |node: &Node| {
            node.status.iter().flat_map(|status| &status.node_info).any(|info| info.boot_id == boot_id.trim())
        };
        let nodes =
            Api::<Node>::all(connection.api.client.clone()).list(&ListParams::default()).await.unwrap_or_default();
        let names: Vec<String> = nodes.into_iter().filter(is_here).filter_map(|node| node.metadata.name).collect();
        let settings = self.settings().filter(|settings| names.contains(&settings.node.name));
        let node = settings.as_ref().map(|settings| settings.node.name.clone()).or(names.into_iter().next());
        if let Some(settings) = settings.clone() {
            connection.registries = Box::new(ExternalRegistries(Box::new(move || registries::load_saved(&settings))));
        }
        let docker_dirs = settings.iter().flat_map(|settings| [dockerd_dir(), settings.paths.docker_dir()]).collect();
        let settings = settings.filter(|settings| settings.paths.external_runtime.is_none());
        let docker_api = settings.as_ref().map(|settings| Box::new(NodeDockerApi(settings.paths.clone())) as _);
        let images = settings.and_then(|settings| {
            let store = ImageStore::open(settings.paths.images_dir()).ok()?;
            Some(Box::new(NodeImages { store, settings }) as Box<dyn Images>)
        });
        Ok(Connection { node, images, docker_api, docker_dirs, ..connection })
    }
}

struct NodeDockerApi(corten_config::paths::Paths);

impl corten_compose::DockerApi for NodeDockerApi {
    fn socket(&self) -> PathBuf {
        self.0.docker_socket()
    }

    fn is_at(&self, source: &std::path::Path) -> bool {
        let sockets = Vec::from_iter([self.socket()].into_iter().chain(self.0.public_docker_socket.clone()));
        corten_docker::is_socket_of(source, &sockets)
    }
}

/// Returns the data directory that dockerd has, or would have, on this machine.
fn dockerd_dir() -> PathBuf {
    let config = std::fs::read("/etc/docker/daemon.json").unwrap_or_default();
    let config: serde_json::Value = serde_json::from_slice(&config).unwrap_or_default();
    config["data-root"].as_str().unwrap_or("/var/lib/docker").into()
}

struct NodeImages {
    store: ImageStore,
    settings: Settings,
}

#[async_trait(?Send)]
impl Images for NodeImages {
    async fn find(&self, name: &str) -> anyhow::Result<Option<LocalImage>> {
        let Some(image) = self.store.catalog().find(name)? else { return Ok(None) };
        let reference = name.parse::<ImageRef>()?;
        let tag = reference.to_string();
        let repository = tag.rsplit_once(':').map(|(repository, _)| repository);
        let digests = image.digests.iter().filter(|digest| digest.split('@').next() == repository);
        // A pulled image is named by its registry's digest instead, which covers all architectures.
        let pinned = digests.min().filter(|_| image.origin != Origin::Pulled).cloned();
        let config = self
            .store
            .catalog()
            .details(&image.id)?
            .map(|details| details.config["config"].clone())
            .unwrap_or_default();
        let remote = self.store.catalog().named_image(&image.id)?.map(|named| named.digests).unwrap_or_default();
        let remote = remote.iter().filter(|remote| remote.is_same_repository(&reference));
        let digest = remote.filter_map(ImageRef::digest).min().map(str::to_owned);
        Ok(Some(LocalImage {
            layers: self.store.layers(&image.id)?,
            id: image.id,
            pinned,
            digest,
            config,
            ..LocalImage::default()
        }))
    }

    async fn pull(&self, name: &str) -> anyhow::Result<()> {
        let image = name.parse()?;
        let registries = with_login(registries::load_saved(&self.settings)?, &image);
        self.store.pull(&image, PullOptions { registries, ..PullOptions::default() }).await?;
        Ok(())
    }

    async fn pull_from_cluster(&self, name: &str) -> anyhow::Result<()> {
        // The node's process knows the servers, and has the certificate.
        let client = corten_cli::Client::new(self.settings.paths.docker_socket());
        let mut response = client.post("/images/create").query("fromImage", name).send().await?;
        while let Some(line) = response.next_json::<Value>().await? {
            if let Some(error) = line["error"].as_str() {
                bail!("{error}");
            }
        }
        Ok(())
    }

    async fn build(&self, options: &corten_cli::build::Options) -> anyhow::Result<String> {
        corten_cli::build(&corten_cli::Client::new(self.settings.paths.docker_socket()), options).await
    }
}
