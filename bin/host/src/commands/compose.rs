//! `corten compose`: connects corten-compose to the cluster and to this machine's images.

use std::process::ExitCode;

use async_trait::async_trait;
use clap::Args;
use corten_api::api::core::v1::Node;
use corten_cli::build::Dockerfile;
use corten_cli::connection::ClusterOptions;
use corten_client::Api;
use corten_compose::{BuildRequest, Connection, Host, Images, LocalImage};
use corten_config::{Settings, registries};
use corten_image::{ImageRef, ImageStore, Origin, PullOptions};
use kube::api::ListParams;

use crate::machine::{self, ThisMachine};

#[derive(Args)]
pub(super) struct Arguments {
    #[command(flatten)]
    cluster: ClusterOptions,
    #[command(flatten)]
    compose: corten_compose::Arguments,
}

pub(super) fn run(arguments: &Arguments) -> anyhow::Result<ExitCode> {
    corten_compose::run(&arguments.compose, arguments)
}

impl Arguments {
    /// Returns the settings of this machine's node, if there is one and the user may read them.
    fn settings(&self) -> Option<Settings> {
        Settings::load(&machine::data_dir(&self.cluster.dirs().data).ok()?).ok()?
    }
}

#[async_trait(?Send)]
impl Host for Arguments {
    fn node_name(&self) -> String {
        let host_name = || rustix::system::uname().nodename().to_string_lossy().to_lowercase();
        self.settings().map_or_else(host_name, |settings| settings.node.name)
    }

    async fn connect(&self) -> anyhow::Result<Connection> {
        let client = self.cluster.connect(&ThisMachine).await?.client;
        // The boot ID identifies this machine among the nodes of any cluster.
        let boot_id = std::fs::read_to_string("/proc/sys/kernel/random/boot_id").unwrap_or_default();
        let is_here = |node: &Node| {
            node.status.iter().flat_map(|status| &status.node_info).any(|info| info.boot_id == boot_id.trim())
        };
        let nodes = Api::<Node>::all(client.clone()).list(&ListParams::default()).await.unwrap_or_default();
        let names: Vec<String> = nodes.into_iter().filter(is_here).filter_map(|node| node.metadata.name).collect();
        let settings = self.settings().filter(|settings| names.contains(&settings.node.name));
        let node = settings.as_ref().map(|settings| settings.node.name.clone()).or(names.into_iter().next());
        let images = settings.filter(|settings| settings.paths.external_runtime.is_none()).and_then(|settings| {
            let store = ImageStore::open(settings.paths.images_dir()).ok()?;
            Some(Box::new(NodeImages { store, settings }) as Box<dyn Images>)
        });
        Ok(Connection { client, node, images })
    }
}

struct NodeImages {
    store: ImageStore,
    settings: Settings,
}

#[async_trait(?Send)]
impl Images for NodeImages {
    async fn find(&self, name: &str) -> anyhow::Result<Option<LocalImage>> {
        let Some(image) = self.store.catalog().find(name)? else { return Ok(None) };
        let tag = name.parse::<ImageRef>()?.to_string();
        let repository = tag.rsplit_once(':').map(|(repository, _)| repository);
        let digests = image.digests.iter().filter(|digest| digest.split('@').next() == repository);
        // A pulled image keeps its tag, under which nodes of another architecture find theirs.
        let pinned = digests.min().filter(|_| image.origin != Origin::Pulled).cloned();
        let config = self
            .store
            .catalog()
            .details(&image.id)?
            .map(|details| details.config["config"].clone())
            .unwrap_or_default();
        Ok(Some(LocalImage { layers: self.store.layers(&image.id)?, id: image.id, pinned, config }))
    }

    async fn pull(&self, name: &str) -> anyhow::Result<()> {
        let registries = registries::load_saved(&self.settings)?;
        self.store.pull(&name.parse()?, PullOptions { registries, ..PullOptions::default() }).await?;
        Ok(())
    }

    async fn build(&self, request: &BuildRequest) -> anyhow::Result<String> {
        let request = request.clone();
        let inline = request.dockerfile_inline.map(|text| Dockerfile::Inline(text.into_bytes()));
        let options = corten_cli::build::Options {
            context: request.context.into(),
            dockerfile: inline.or(request.dockerfile.map(Dockerfile::Path)).unwrap_or_default(),
            tags: request.tags,
            target: request.target,
            build_args: request.args,
            labels: request.labels,
            secrets: request.secrets,
            contexts: request.additional_contexts,
            extra_hosts: request.extra_hosts,
            network: request.network,
            no_cache: request.no_cache,
            pull: request.pull,
            ..Default::default()
        };
        corten_cli::build(&corten_cli::Client::new(self.settings.paths.docker_socket()), &options).await
    }
}
