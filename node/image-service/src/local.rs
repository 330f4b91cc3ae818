//! Adapts `corten-image` to the `Images` port.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::{Arc, OnceLock};

use async_trait::async_trait;
use corten_agent::ports::{self, Image, PULL_DENIED, PodState, PortError, SharedPull, SharedResponse};
use corten_image::{
    DiskReserve, Error, ImageRef, ImageStore, Origin, PeerPull, PeerResponse, PullOptions, Refusal, Registries,
};

use crate::peers::Peers;

/// Loads the registry configuration.
pub type LoadRegistries = dyn Fn() -> corten_image::Result<Registries> + Send + Sync;

/// Implements the `Images` port.
pub struct Images {
    /// The node's images.
    pub store: ImageStore,
    /// The space that pulls leave free.
    pub reserve: DiskReserve,
    /// Runtime of the CRI socket's pods, whose images the agent's garbage collection must not remove.
    pub cri_runtime: Option<Arc<dyn ports::Runtime>>,
    /// The name of the node.
    pub node_name: String,
    /// The agent's directory, which has its record of pulled images.
    pub agent_dir: PathBuf,
    /// Called before every pull.
    pub load_registries: Arc<LoadRegistries>,
    /// Set once the node has its connection to the control plane.
    pub peers: OnceLock<Peers>,
}

impl Images {
    /// Returns the store for the pulls of pods.
    pub(crate) fn pull_store(&self) -> ImageStore {
        self.store.clone().with_reserve(self.reserve.clone())
    }

    /// Starts to share imported images. Only the first call has an effect.
    pub fn share_with(&self, peers: Peers) {
        self.peers.get_or_init(|| peers);
    }
}

pub(crate) fn pull_failed(error: PortError) -> PortError {
    PortError { reason: "ErrImagePull", ..error }
}

pub(crate) fn port_error(error: Error) -> PortError {
    let reason = match error {
        Error::InvalidName { .. } => "InvalidImageName",
        Error::Pull { .. } | Error::Registry { .. } => "ErrImagePull",
        Error::Io { .. } | Error::Invalid { .. } | Error::Remove { .. } => "ImageInspectError",
    };
    PortError { reason, message: corten_base::chain(&error) }
}

pub(crate) fn image(image: corten_image::Image) -> Image {
    let corten_image::Image {
        id,
        tags,
        digests,
        size,
        entrypoint,
        cmd,
        env,
        working_dir,
        user,
        stop_signal,
        volumes,
        ..
    } = image;
    Image { id, tags, digests, size, entrypoint, cmd, env, working_dir, user, stop_signal, volumes, pinned: false }
}

/// Whether garbage collection may remove an image: only if it is known to come from a registry.
fn is_collectable(image: &corten_image::Image, pulled_by_agent: &BTreeSet<String>) -> bool {
    match image.origin {
        Origin::Pulled => true,
        Origin::Unknown => pulled_by_agent.contains(&image.id),
        Origin::Imported => false,
    }
}

/// Returns a (container ID, image) pair for each image that a container runs or mounts as a volume.
fn images_in_use(pods: &[PodState]) -> impl Iterator<Item = (&str, &str)> {
    let containers = pods.iter().flat_map(|pod| &pod.containers);
    containers.flat_map(|container| container.images().map(move |image| (container.id.as_str(), image)))
}

/// Runs blocking work on the image store and converts its error.
pub async fn store_call<T: Send + 'static>(
    work: impl FnOnce() -> corten_image::Result<T> + Send + 'static,
) -> Result<T, PortError> {
    match corten_base::blocking(work).await {
        Ok(result) => result.map_err(port_error),
        Err(error) => Err(PortError { reason: "ImageInspectError", message: error.to_string() }),
    }
}

#[async_trait]
impl ports::Images for Images {
    async fn find(&self, reference: &str) -> Result<Option<Image>, PortError> {
        let (store, reference) = (self.store.clone(), reference.to_owned());
        Ok(store_call(move || store.catalog().find(&reference)).await?.map(image))
    }

    async fn pull(&self, reference: &str, credential: Option<&(String, String)>) -> Result<Image, PortError> {
        let reference: ImageRef = reference.parse().map_err(port_error)?;
        // Loaded for every pull, so that edits and renewed certificates need no restart.
        let load = Arc::clone(&self.load_registries);
        let registries = store_call(move || load()).await.map_err(pull_failed)?;
        let options = PullOptions { registries, login: credential.cloned(), ..PullOptions::default() };
        self.pull_store().pull(&reference, options).await.map(image).map_err(|error| match error.refusal() {
            Some(Refusal::Unauthorized | Refusal::Forbidden) => PortError { reason: PULL_DENIED, ..port_error(error) },
            _ => pull_failed(port_error(error)),
        })
    }

    async fn list(&self) -> Result<Vec<Image>, PortError> {
        let (store, agent_dir) = (self.store.clone(), self.agent_dir.clone());
        let mut all: Vec<Image> = store_call(move || {
            let stored = store.catalog().list()?;
            let needs_record = stored.iter().any(|image| image.origin == Origin::Unknown);
            let pulled = if needs_record { corten_agent::pulled_images(&agent_dir) } else { BTreeSet::new() };
            let in_use = store.leases().pinned_images()?;
            let is_pinned =
                |image: &corten_image::Image| in_use.contains_key(&image.id) || !is_collectable(image, &pulled);
            Ok(stored.into_iter().map(|stored| Image { pinned: is_pinned(&stored), ..image(stored) }).collect())
        })
        .await?;
        if let Some(cri_runtime) = &self.cri_runtime {
            let pods = cri_runtime.list().await?;
            let pinned = |image: &Image| corten_cri::in_use(&image.id, &all, images_in_use(&pods)).is_some();
            let pinned: Vec<bool> = all.iter().map(pinned).collect();
            all.iter_mut().zip(pinned).for_each(|(image, pinned)| image.pinned |= pinned);
        }
        Ok(all)
    }

    async fn remove(&self, id: &str) -> Result<(), PortError> {
        let (store, id) = (self.store.clone(), id.to_owned());
        store_call(move || store.remover().remove(&id)).await
    }

    async fn sweep(&self) -> Result<(), PortError> {
        if let Some(cri_runtime) = &self.cri_runtime {
            let (pods, listed) = (cri_runtime.list().await?, self.list().await?);
            // No image has the empty ID, so this matches only if a container uses an image that is not listed.
            if corten_cri::in_use("", &listed, images_in_use(&pods)).is_some() {
                return Ok(());
            }
        }
        let store = self.store.clone();
        store_call(move || store.remover().sweep()).await
    }

    async fn pull_shared(&self, reference: &str) -> Result<SharedPull, PortError> {
        let reference: ImageRef = reference.parse().map_err(port_error)?;
        let found = |stored, node| SharedPull::Found { image: Box::new(image(stored)), node };
        let ready = match self.peers.get() {
            Some(peers) => peers.ready().await.map(|ready| (peers, ready)),
            None => None,
        };
        let Some((peers, ready)) = ready else {
            let store = self.store.clone();
            let imported = store_call(move || store.catalog().find_import(&reference)).await.map_err(pull_failed)?;
            return Ok(imported.map_or(SharedPull::Disabled, |stored| found(stored, self.node_name.clone())));
        };
        let pulled = Box::pin(peers.client.pull(&self.pull_store(), &reference, ready)).await;
        Ok(match pulled.map_err(port_error).map_err(pull_failed)? {
            PeerPull::Local(stored) => found(stored, self.node_name.clone()),
            PeerPull::Copied(stored, node) => found(stored, node),
            PeerPull::Missing(note) => SharedPull::Missing(note),
        })
    }

    async fn is_peer(&self, node: &str) -> bool {
        let Some(peers) = self.peers.get() else { return false };
        peers.contains(node).await
    }

    async fn serve_shared(&self, target: &str, range: Option<&str>) -> Result<SharedResponse, PortError> {
        let (store, target, range) = (self.store.clone(), target.to_owned(), range.map(str::to_owned));
        let response = store_call(move || store.respond(&target, range.as_deref())).await?;
        let PeerResponse { status, headers, body } = response;
        Ok(SharedResponse { status, headers, body })
    }
}
