//! Sends pulls of the API server's names to the cluster's registry, and all others to the node's image service.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use async_trait::async_trait;
use corten_admin_api::images::{Holders, LOST, RegistryNames, UNAVAILABLE};
use corten_agent::ports::{self, Image, PortError, SharedPull, SharedResponse};
use corten_api::api::core::v1::Node;
use corten_api::api::discovery::v1::EndpointSlice;
use corten_client::{Informer, Informers, api_servers, server_address};
use corten_image::{
    ClusterRegistry, ImageKeys, ImageRef, ImageStore, ImageUsers, Origin, PullOptions, Registries, image_key,
};
use corten_pki::NodePki;
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use parking_lot::Mutex;

use crate::local::{Images, image, port_error, pull_failed, store_call};
use crate::queries;

/// Time to wait for the registry's names. Pulls from other registries must work while the server is unreachable.
const NAMES_TIMEOUT: Duration = Duration::from_secs(3);
/// Time that each server has to say whether it has an image.
const FIND_TIMEOUT: Duration = Duration::from_secs(5);
/// Time for all servers to say whether they have an image that this node has too. Evictions wait for it.
const CONFIRM_TIMEOUT: Duration = Duration::from_secs(5);
const EXTERNAL_RUNTIME: &str = "this node's external runtime does not use the node's credentials for the cluster's \
    registry: configure it to trust the cluster's CA, and give the pod imagePullSecrets with a token";

/// The `Images` port of a node that is connected to its cluster.
pub struct ClusterImages {
    local: Arc<dyn ports::Images>,
    /// `None` with an external runtime.
    store: Option<ImageStore>,
    /// The registry of the server that this node was started with.
    registry: ClusterRegistry,
    pki: NodePki,
    slices: Informer<EndpointSlice>,
    nodes: Informer<Node>,
    node_ip: IpAddr,
    client: kube::Client,
    /// The last names that the server gave.
    names: Mutex<Vec<String>>,
}

impl ClusterImages {
    /// Adds the registry of the API server at `url` to an image service. `builtin` is that service, unless the runtime
    /// is external.
    pub fn new(
        local: Arc<dyn ports::Images>,
        builtin: Option<&Images>,
        url: &str,
        client: kube::Client,
        informers: &Informers,
        node_ip: IpAddr,
        pki: &NodePki,
    ) -> anyhow::Result<Self> {
        let uri: http::Uri = url.parse().with_context(|| format!("invalid server URL {url}"))?;
        let (host, port) = uri.host().zip(uri.port_u16()).with_context(|| format!("{url} has no host or port"))?;
        Ok(Self {
            local,
            store: builtin.map(Images::pull_store),
            registry: ClusterRegistry::new(host.to_owned(), port, pki.peer_tls()?, pki.ca().pem())?,
            pki: pki.clone(),
            slices: informers.get(),
            nodes: informers.get(),
            node_ip,
            client,
            names: Mutex::default(),
        })
    }

    /// Returns the cluster's registry if `name` (`HOST` or `HOST:PORT`) is one of its names.
    pub async fn registry_named(&self, name: &str) -> Option<ClusterRegistry> {
        if !self.registry.may_be(name) {
            return None;
        }
        if !self.registry.has_name(name, &[]) {
            // Read for every pull, because the server may have restarted with other names.
            self.refresh_names().await;
        }
        let is_named = self.registry.has_name(name, &self.names.lock());
        is_named.then(|| self.registries(name).swap_remove(0))
    }

    /// Returns at least one registry; the one that `name` addresses comes first. The servers differ in their content only
    /// until all are upgraded.
    fn registries(&self, name: &str) -> Vec<ClusterRegistry> {
        let slice = self.slices.get("default", "kubernetes");
        let mut servers = slice.and_then(|slice| api_servers(&slice)).unwrap_or_default();
        servers.sort_by_key(|server| server.to_string() != name);
        let registry = |server: &SocketAddr| {
            let server = server_address(*server, self.node_ip, &self.nodes);
            ClusterRegistry::new(server.ip().to_string(), server.port(), self.pki.peer_tls().ok()?, self.pki.ca().pem())
                .ok()
        };
        // A single server may be reachable only at the address that this node was given.
        let is_single = servers.len() < 2;
        let others = servers.iter().filter_map(registry);
        let default = [self.registry.clone()].into_iter();
        if is_single { default.chain(others).collect() } else { others.chain(default).collect() }
    }

    /// Returns the first registry that has the image and true, or else one that responded and false. An error is
    /// returned only if none responds.
    async fn find_registry(&self, reference: &ImageRef) -> corten_image::Result<(ClusterRegistry, bool)> {
        let mut result = None;
        for registry in self.registries(reference.registry()) {
            match tokio::time::timeout(FIND_TIMEOUT, Box::pin(registry.contains(reference))).await {
                Ok(Ok(true)) => return Ok((registry, true)),
                Ok(Ok(false)) => result = result.filter(Result::is_ok).or(Some(Ok((registry, false)))),
                Ok(Err(error)) => result = result.or(Some(Err(error))),
                Err(_) => {}
            }
        }
        result.unwrap_or_else(|| Ok((self.registry.clone(), true)))
    }

    /// Returns the settings for a pull from the cluster's registry. If no server has the image, the pull reports why.
    pub(crate) async fn registries_for(&self, reference: &ImageRef) -> Registries {
        let found = self.find_registry(reference).await.map(|(registry, _)| registry);
        let registry = found.unwrap_or_else(|_| self.registries(reference.registry()).swap_remove(0));
        Registries::default().with_cluster(reference.registry(), registry)
    }

    /// Returns the name by digest under which nodes keep copies of a pushed tag.
    async fn name_of_copies(&self, tag: &ImageRef) -> Option<String> {
        let keys = [tag.to_string()];
        let found = tokio::time::timeout(NAMES_TIMEOUT, queries::holders(&self.client, &keys)).await.ok()?.ok()?;
        found.into_keys().find(|name| *name != keys[0])
    }

    /// Whether a server confirms that it has the image.
    async fn is_pushed(&self, reference: &ImageRef) -> bool {
        let registries = self.registries(reference.registry());
        let lookups: FuturesUnordered<_> =
            registries.iter().map(|registry| Box::pin(registry.confirms(reference))).collect();
        tokio::time::timeout(CONFIRM_TIMEOUT, lookups.any(std::future::ready)).await.unwrap_or(false)
    }

    /// Whether a name may be in the cluster's registry, judging without the network.
    fn may_be_in_registry(&self, reference: &ImageRef) -> bool {
        let names = self.names.lock();
        let name = reference.registry();
        self.registry.may_be(name)
            && (names.is_empty() || self.registry.has_port_of(name) || self.registry.has_name(name, &names))
    }

    /// Parses a reference if it may be a tag of the cluster's registry, and returns it with the node's store.
    fn registry_tag(&self, reference: &str) -> Option<(ImageRef, ImageStore)> {
        let name = reference.parse::<ImageRef>().ok();
        name.filter(|name| name.digest().is_none() && self.may_be_in_registry(name)).zip(self.store.clone())
    }

    /// Whether a digest has matched an image that the node has only from other repositories of the cluster's registry.
    /// Admission judges an image by its name, so such a one must be pulled.
    fn is_of_other_repository(&self, reference: &str, image: &Image) -> bool {
        let Some(wanted) = reference.parse::<ImageRef>().ok().filter(|name| name.digest().is_some()) else {
            return false;
        };
        let is_alias = self.registry.has_name(wanted.registry(), &self.names.lock());
        let is_same = |name: &ImageRef| {
            name.is_same_repository(&wanted) || (is_alias && name.repository() == wanted.repository())
        };
        let is_other = |name: &String| {
            name.parse::<ImageRef>().is_ok_and(|name| self.may_be_in_registry(&name) && !is_same(&name))
        };
        self.store.is_some() && !image.digests.is_empty() && image.digests.iter().all(is_other)
    }

    /// Whether an image can be pulled again. That is assumed for other registries than the cluster's.
    async fn is_replaceable(&self, image: &ImageKeys) -> bool {
        for name in &image.pulled_as {
            if self.may_be_in_registry(name) && !self.is_pushed(name).await {
                return false;
            }
        }
        !image.is_local
    }

    /// Returns the objects that name these images.
    pub async fn users(&self, images: &[ImageKeys]) -> std::io::Result<ImageUsers> {
        queries::users(&self.client, images).await
    }

    /// Parses a reference if it names the cluster's registry.
    async fn in_registry(&self, reference: &str) -> Option<ImageRef> {
        let reference: ImageRef = reference.parse().ok()?;
        self.registry_named(reference.registry()).await.map(|_| reference)
    }

    async fn refresh_names(&self) {
        match self.download_names().await {
            Ok(RegistryNames { names }) => *self.names.lock() = names,
            Err(error) => tracing::debug!(error = format!("{error:#}"), "cannot get the registry's names"),
        }
    }

    async fn download_names(&self) -> anyhow::Result<RegistryNames> {
        let request = http::Request::get(corten_admin_api::routes::REGISTRY.path()).body(Vec::new())?;
        let text = tokio::time::timeout(NAMES_TIMEOUT, Box::pin(self.client.request_text(request))).await??;
        Ok(serde_json::from_str(&text)?)
    }

    /// Says so if the cluster had the image, and no machine that is up has it now.
    async fn describe_loss(&self, reference: &str) -> Option<String> {
        let name = reference.parse::<ImageRef>().ok().filter(|_| self.store.is_some())?;
        // A pushed image is found by its repository, and an imported one by its digest alone.
        let keys = Vec::from_iter(image_key(reference).into_iter().chain([name.to_string()]));
        let found = tokio::time::timeout(NAMES_TIMEOUT, queries::holders(&self.client, &keys)).await.ok()?.ok()?;
        let holders: Holders = found.values().flatten().map(|(node, is_up)| (node.clone(), *is_up)).collect();
        if found.is_empty() || holders.values().any(|is_up| *is_up) {
            return None;
        }
        let nodes = Vec::from_iter(holders.into_keys()).join(", ");
        let problem = if nodes.is_empty() { LOST.to_owned() } else { format!("{UNAVAILABLE} ({nodes})") };
        Some(format!("{problem}: build, import or push it again"))
    }

    async fn pull_from_registry(
        &self,
        reference: &str,
        credential: Option<&(String, String)>,
    ) -> Result<Image, PortError> {
        match (self.in_registry(reference).await, &self.store) {
            (None, _) => self.local.pull(reference, credential).await,
            (Some(parsed), Some(store)) => {
                let registries = self.registries_for(&parsed).await;
                // A pod may start between `docker build` and `docker push`.
                let options = PullOptions { registries, keeps_unpushed: true, ..PullOptions::default() };
                store.pull(&parsed, options).await.map(image).map_err(port_error).map_err(pull_failed)
            }
            (Some(_), None) => {
                let explain =
                    |error: PortError| PortError { message: format!("{}; {EXTERNAL_RUNTIME}", error.message), ..error };
                self.local.pull(reference, credential).await.map_err(explain)
            }
        }
    }
}

#[async_trait]
impl ports::Images for ClusterImages {
    async fn pull(&self, reference: &str, credential: Option<&(String, String)>) -> Result<Image, PortError> {
        let error = match Box::pin(self.pull_from_registry(reference, credential)).await {
            Ok(image) => return Ok(image),
            Err(error) => error,
        };
        Err(match self.describe_loss(reference).await {
            Some(loss) => {
                PortError { message: format!("{loss}; its registry was asked too: {}", error.message), ..error }
            }
            None => error,
        })
    }

    async fn pull_shared(&self, reference: &str) -> Result<SharedPull, PortError> {
        if self.store.is_none() {
            return self.local.pull_shared(reference).await;
        }
        let Some(parsed) = self.in_registry(reference).await else { return self.local.pull_shared(reference).await };
        // A push outranks an import, or an image that was built under this name would hide all later pushes.
        if let (_, true) = self.find_registry(&parsed).await.map_err(port_error).map_err(pull_failed)? {
            return Ok(SharedPull::Disabled);
        }
        let imported = self.local.pull_shared(reference).await?;
        if !matches!(imported, SharedPull::Found { .. })
            && parsed.digest().is_none()
            && let Some(by_digest) = self.name_of_copies(&parsed).await
        {
            return self.local.pull_shared(&by_digest).await;
        }
        Ok(imported)
    }

    async fn find(&self, reference: &str) -> Result<Option<Image>, PortError> {
        if let Some((name, store)) = self.registry_tag(reference)
            && let Some(pushed) = store_call(move || store.catalog().find_superseding(&name)).await?
        {
            return Ok(Some(image(pushed)));
        }
        Ok(self.local.find(reference).await?.filter(|image| !self.is_of_other_repository(reference, image)))
    }

    async fn list(&self) -> Result<Vec<Image>, PortError> {
        self.local.list().await
    }

    async fn remove(&self, id: &str) -> Result<(), PortError> {
        self.local.remove(id).await
    }

    async fn still_needed(&self, ids: &[String]) -> Result<Vec<(String, String)>, PortError> {
        let Some(store) = self.store.clone().filter(|_| !ids.is_empty()) else { return Ok(Vec::new()) };
        let (mut images, pinned) =
            store_call(move || Ok((store.catalog().image_keys()?, store.leases().pinned_images()?))).await?;
        let in_docker = ids.iter().filter(|id| pinned.contains_key(*id));
        let mut needed: Vec<_> = in_docker.map(|id| (id.clone(), "a Docker container uses it".to_owned())).collect();
        self.refresh_names().await;
        let is_ours = |name: &ImageRef| self.may_be_in_registry(name);
        images.retain(|id, image| ids.contains(id) && (image.is_local || image.pulled_as.iter().any(is_ours)));
        let users = self.users(&images.values().cloned().collect::<Vec<_>>()).await;
        let deadline = tokio::time::Instant::now() + CONFIRM_TIMEOUT;
        for (id, image) in images {
            let why = match users.as_ref().map(|users| image.user(users)) {
                Ok(None) => continue,
                Ok(Some(user)) => format!("{user} names it"),
                Err(error) => format!("its users are unknown ({error})"),
            };
            if tokio::time::timeout_at(deadline, self.is_replaceable(&image)).await != Ok(true) {
                needed.push((id, format!("{why}, and this may be its last copy; use `corten image rm --force`")));
            }
        }
        Ok(needed)
    }

    async fn may_be_superseded(&self, reference: &str) -> bool {
        let Some((name, store)) = self.registry_tag(reference) else { return false };
        let is_local = move || {
            Ok(store.catalog().origin_of(&name) == Some(Origin::Imported)
                && store.catalog().find_superseding(&name)?.is_none())
        };
        store_call(is_local).await.unwrap_or(false)
    }

    async fn is_superseded(&self, reference: &str) -> bool {
        if self.may_be_superseded(reference).await
            && let Some(name) = self.in_registry(reference).await
        {
            return self.is_pushed(&name).await;
        }
        false
    }

    async fn sweep(&self) -> Result<(), PortError> {
        self.local.sweep().await
    }

    async fn is_peer(&self, node: &str) -> bool {
        self.local.is_peer(node).await
    }

    async fn serve_shared(&self, target: &str, range: Option<&str>) -> Result<SharedResponse, PortError> {
        self.local.serve_shared(target, range).await
    }
}
